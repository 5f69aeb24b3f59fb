//! Slow commands, misses and busy event loops.

use super::Severity::Look;
use super::{Advice, Evidence, HOUR_S};
use crate::phrase;
use crate::recorder::{Counter, LOOPS, Sample};
use crate::report::{Field, Table};
use crate::words::duration;

pub(super) fn latency(evidence: &Evidence<'_>) -> Option<Advice> {
    let busy = evidence.last(HOUR_S).filter(|sample| sample.count(Counter::Commands) >= 1000.0);
    let mut p99s = Vec::from_iter(busy.map(|sample| (sample.quantile_us(0.99), sample)));
    p99s.sort_by(|a, b| a.0.total_cmp(&b.0));
    let (usual, _) = *p99s.get(p99s.len() / 2)?;
    let (worst, when) = *p99s.last()?;
    let is_spike = worst >= 1000.0 && worst >= 10.0 * usual;
    if !is_spike {
        return None;
    }
    let title = phrase!("p99 latency rose to {0}", duration(worst / 1e6));
    let detail = phrase!(
        "{0} ago. It is usually below {1}.",
        evidence.ago(when),
        duration((usual / 1e6).max(1e-4))
    );
    Some(Advice::new(Look, title, detail, evidence.around(when)))
}

pub(super) fn slow_command(evidence: &Evidence<'_>) -> Option<Advice> {
    // A sample of one second ends earlier than its sum, so it gives the exact age.
    let samples = evidence.last(HOUR_S).chain(evidence.recorder.samples(1, 0));
    let worst = samples.max_by_key(|sample| (sample.slowest_us, -sample.end_s))?;
    if worst.slowest_us < 250_000 {
        return None;
    }
    let report = evidence.report;
    let took = duration(f64::from(worst.slowest_us) / 1e6);
    let is_logged = report.number(Field::SLOWEST_USEC) >= 0.99 * f64::from(worst.slowest_us);
    let ago = evidence.ago(worst);
    let link = evidence.around(worst);
    if !is_logged {
        let detail = phrase!("{0} ago. The slow log does not have it.", ago);
        return Some(Advice::new(Look, phrase!("A command took {0}", took), detail, link));
    }
    let user = report.text(Field::SLOWEST_USER);
    let addr = report.text(Field::SLOWEST_ADDR);
    let title = phrase!("{0} took {1}", report.text(Field::SLOWEST_COMMAND), took);
    let detail = phrase!("{0} ago, by user {1} from {2}.", ago, user, addr);
    Some(Advice::new(Look, title, detail, link))
}

pub(super) fn hit_ratio(evidence: &Evidence<'_>) -> Option<Advice> {
    let percent = |sum: Sample| {
        let lookups = sum.count(Counter::Hits) + sum.count(Counter::Misses);
        (lookups >= 10_000.0).then(|| (100.0 * sum.count(Counter::Hits) / lookups).round())
    };
    let (recent, before) = evidence.recent_and_before();
    let recent = percent(recent)?;
    let before = percent(before)?;
    let detail = phrase!("It was {0} % in the hour before.", before);
    if before - recent < 20.0 {
        return None;
    }
    Some(Advice::new(
        Look,
        phrase!("The hit ratio fell to {0} %", recent),
        detail,
        "overview".into(),
    ))
}

/// The busy percentages of the idlest and the busiest event loop, over the last `seconds` seconds.
/// Returns `None` if the history is shorter.
fn busy_range(evidence: &Evidence<'_>, seconds: i64) -> Option<(u32, u32)> {
    let loops = evidence.report.rows(Table::IO_THREAD).count().min(LOOPS);
    let sum = Sample::sum(evidence.recorder.samples(1, evidence.steady_s - seconds));
    if i64::from(sum.length_ms) < seconds * 900 {
        return None;
    }
    let percents = sum.busy_ms[..loops].iter().map(|ms| 100 * u32::from(*ms) / sum.length_ms);
    percents.clone().min().zip(percents.max())
}

/// Reports event loops that have had no idle time for half a minute. Commands then queue up.
pub(super) fn overload(evidence: &Evidence<'_>) -> Option<Advice> {
    let (least, _) = busy_range(evidence, 30)?;
    if least < 95 {
        return None;
    }
    let detail =
        phrase!("INFO commandstats shows with what, and ochre-cli --hotkeys with which keys.");
    Some(Advice::new(Look, phrase!("All event loops are busy"), detail, "overview".into()))
}

/// Reports a busy event loop beside an idle one.
/// One connection belongs to one loop, so few busy connections cannot use the other cores.
pub(super) fn uneven_loops(evidence: &Evidence<'_>) -> Option<Advice> {
    let (least, most) = busy_range(evidence, 60)?;
    let detail = phrase!(
        "One is {0} % busy, another {1} %. More connections spread the load.",
        most.min(100),
        least
    );
    if most < 90 || least > 30 {
        return None;
    }
    Some(Advice::new(Look, phrase!("The event loops are unevenly busy"), detail, "overview".into()))
}
