//! Clients that are near a limit, and logins or certificates that will fail.

use super::Severity::{Action, Look};
use super::{Advice, DAY_S, Evidence, HOUR_S};
use crate::phrase;
use crate::report::Field;
use crate::words::{duration, size};

pub(super) fn clients(evidence: &Evidence<'_>) -> Option<Advice> {
    let clients = evidence.report.number(Field::CONNECTED_CLIENTS);
    let most = evidence.report.number(Field::MAXCLIENTS);
    let detail =
        phrase!("{0} of {1} connections are in use. Further ones are refused.", clients, most);
    if most <= 0.0 || clients < 0.9 * most {
        return None;
    }
    Some(Advice::new(Action, phrase!("maxclients is almost reached"), detail, "nodes".into()))
}

/// The pending output in bytes from which a client is a finding. `limit` is its lowest limit, or 0.
pub fn output_warning(limit: u64) -> u64 {
    if limit == 0 { 64 << 20 } else { limit.div_ceil(2) }
}

pub(super) fn output_buffer(evidence: &Evidence<'_>) -> Option<Advice> {
    let bytes = evidence.report.number(Field::FULLEST_OUTPUT_BYTES);
    let limit = evidence.report.number(Field::FULLEST_OUTPUT_LIMIT);
    if bytes < output_warning(limit as u64) as f64 {
        return None;
    }
    let title =
        phrase!("Client {0} reads too slowly", evidence.report.text(Field::FULLEST_OUTPUT_ADDR));
    let detail = if limit > 0.0 {
        phrase!("{0} wait to be sent. Its lowest output limit is {1}.", size(bytes), size(limit))
    } else {
        phrase!("{0} wait to be sent. It has no output limit.", size(bytes))
    };
    Some(Advice::new(Look, title, detail, "nodes".into()))
}

/// Reports for an hour that the server has disconnected a client at a limit.
pub(super) fn cut_off(evidence: &Evidence<'_>) -> Option<Advice> {
    let ago_s = evidence.report.get(Field::LAST_CUT_OFF_SECONDS_AGO)?.number()?;
    if ago_s >= HOUR_S as f64 {
        return None;
    }

    let detail = match evidence.report.text(Field::LAST_CUT_OFF_LIMIT) {
        "output" => phrase!(
            "It had too much unsent output, and has lost replies or messages. The log names it."
        ),
        "input" => {
            phrase!("Its input exceeded client-query-buffer-limit, or the memory that was left.")
        }
        _ => {
            phrase!("All clients together exceeded maxmemory-clients, or the memory that was left.")
        }
    };
    let title = phrase!("A client was cut off {0} ago", duration(ago_s.max(1.0)));
    Some(Advice::new(Look, title, detail, "nodes".into()))
}

pub(super) fn certificate(evidence: &Evidence<'_>) -> Option<Advice> {
    let left_s =
        evidence.report.get(Field::CERTIFICATE_EXPIRY_TIME)?.number()? - evidence.unix_s as f64;
    if left_s >= 30.0 * DAY_S {
        return None;
    }
    let title = if left_s > 0.0 {
        phrase!("The TLS certificate expires in {0}", duration(left_s))
    } else {
        phrase!("The TLS certificate has expired")
    };
    let detail = phrase!("Replace the file, and set tls-cert-file again to load it.");
    let severity = if left_s < 7.0 * DAY_S { Action } else { Look };
    Some(Advice::new(severity, title, detail, "access".into()))
}

/// Reports a password file that has kept its old passwords, because it cannot be read.
pub(super) fn password_file(evidence: &Evidence<'_>) -> Option<Advice> {
    let detail = phrase!("The error was: {0}", evidence.report.get(Field::PASSWORD_FILE_ERROR)?);
    let title = phrase!("A password file would stop the next start");
    Some(Advice::new(Action, title, detail, "overview".into()))
}

/// Reports a node that this sentinel can neither watch nor reconfigure.
pub(super) fn sentinel_login(evidence: &Evidence<'_>) -> Option<Advice> {
    let node = evidence.report.get(Field::SENTINEL_REFUSED_BY)?;
    let title = phrase!("{0} refuses the login of this sentinel", node);
    let detail = phrase!("A failover may fail. Check auth-pass, sentinel-pass or masterauth-file.");
    Some(Advice::new(Action, title, detail, "nodes".into()))
}
