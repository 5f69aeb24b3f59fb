//! Produces every row of the "At 3 a.m." pages, and demands the alert that the row names.
//!
//! The alert's finding must show in RECORDER FINDINGS, which the doctor and the console print. The
//! metrics of that moment then go through the shipped rules, in `promtool`. [`rows`] has the faults.

mod rows;

use std::path::Path;
use std::process::Command;
use std::sync::Mutex;

use ochre_testkit::{Client, TempDir};

use super::metrics::packaged;
use super::{get, open_port};
use crate::sentinel::watch::eventually;

/// The alerts that must fire within ten seconds. The others may wait for a quarter of an hour.
const URGENT: &[&str] = &[
    "OchreCluster",
    "OchreDelayed",
    "OchreFailedNode",
    "OchreMassDeletion",
    "OchrePersistence",
    "OchreRefused",
    "OchreRestarted",
    "OchreSetAside",
];
const PAGES: [&str; 6] = ["slow", "memory", "no-writes", "replica", "no-failover", "data-gone"];

/// A row of a page.
#[derive(Debug, Clone)]
struct Row {
    /// The first cell.
    symptom: String,
    /// The last cell: the name of an alert, or `-`.
    alert: String,
}

fn rows_of(page: &str) -> Vec<Row> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../../docs/at-3am/{page}.md"));
    let text = std::fs::read_to_string(path).unwrap();
    let rows = text.lines().filter_map(|line| {
        let cells = Vec::from_iter(line.strip_prefix("| ")?.strip_suffix(" |")?.split(" | "));
        Some(Row { symptom: cells[0].into(), alert: cells[cells.len() - 1].into() })
    });
    rows.filter(|row| row.alert == "-" || row.alert.starts_with("Ochre")).collect()
}

impl Row {
    /// Begins to watch a server, before its fault.
    fn watch(&self, mut client: Client) -> Witness<'_> {
        let metrics_port = open_port(&mut client, "metrics-port");
        Witness { row: self, client, metrics_port, before: get(metrics_port, "/metrics").body }
    }
}

/// The doctor and Prometheus, as they watch one server.
struct Witness<'a> {
    row: &'a Row,
    client: Client,
    metrics_port: u16,
    /// The metrics before the fault.
    before: String,
}

impl Witness<'_> {
    /// Waits for a finding with these words. Its rule must be that of the row's alert, which must fire.
    fn finds(&mut self, words: &str) {
        let alerts = std::fs::read_to_string(packaged("prometheus/alerts.yaml")).unwrap();
        let (_, rest) = alerts.split_once(&format!("alert: {}\n", self.row.alert)).unwrap();
        let rule = rest.split('"').nth(1).unwrap();
        let mut metrics = String::new();
        eventually(&format!("{rule} says {words:?} for {:?}", self.row.symptom), || {
            metrics = get(self.metrics_port, "/metrics").body;
            let findings = self.client.line("RECORDER FINDINGS");
            let mut texts = findings.items().unwrap().iter().map(ochre_testkit::line::show);
            let is_silent = format!("ochre_finding_level{{rule=\"{rule}\"}} 0");
            texts.any(|it| it.contains(&format!("\"{rule}\"")) && it.contains(words))
                && !metrics.contains(&is_silent)
        });
        self.alerts(Some(&metrics));
    }

    /// The row's alert must fire if these metrics follow the first ones; `None` if the server is gone.
    fn alerts(&self, after: Option<&str>) {
        let mut series = vec![("up", format!("1 {}+0x200", u8::from(after.is_some())))];
        for (name, first) in self.before.lines().filter_map(|line| line.rsplit_once(' ')) {
            if !name.starts_with("ochre_finding_level") && !name.starts_with("redis_up") {
                continue;
            }
            let value = |line: &str| Some(line.strip_prefix(name)?.strip_prefix(' ')?.to_owned());
            let next = after.and_then(|metrics| metrics.lines().find_map(value));
            let rest = next.map_or_else(|| "stale".into(), |next| format!("{next}+0x200"));
            series.push((name, format!("{first} {rest}")));
        }
        let input = |(name, values): &(&str, String)| {
            format!("      - {{series: '{name}', values: '{values}'}}\n")
        };
        let alert = &self.row.alert;
        // The fault begins between the first two scrapes, at 0 and 5 seconds.
        let time = if URGENT.contains(&alert.as_str()) { "10s" } else { "16m" };
        let test = format!(
            "rule_files: ['{}']\nevaluation_interval: 5s\ntests:\n  - interval: 5s\n    input_series:\n{}    \
             promql_expr_test:\n      - expr: count(ALERTS{{alertname=\"{alert}\",alertstate=\"firing\"}})\n        \
             eval_time: {time}\n        exp_samples: [{{labels: '{{}}', value: 1}}]\n",
            packaged("prometheus/alerts.yaml").display(),
            String::from_iter(series.iter().map(input)),
        );
        let dir = TempDir::new("alert");
        std::fs::write(dir.join("test.yaml"), test).unwrap();
        let mut promtool = Command::new("promtool");
        let output = promtool.args(["test", "rules"]).arg(dir.join("test.yaml")).output().unwrap();
        assert!(output.status.success(), "{:?}: {output:?}", self.row);
    }
}

/// Pairs each row that names an alert with its fault.
fn cases() -> Vec<(Row, rows::Fault)> {
    let all = Vec::from_iter(PAGES.into_iter().flat_map(rows_of));
    let silent = all.iter().filter(|row| row.alert == "-").map(|row| row.symptom.as_str());
    assert_eq!(Vec::from_iter(silent), rows::NO_FAULT_OF_THE_SERVER);
    let alerting = Vec::from_iter(all.iter().filter(|row| row.alert != "-"));
    assert_eq!(alerting.len(), rows::FAULTS.len());
    let pair = |(row, (start, fault)): (&Row, &(&str, rows::Fault))| {
        assert!(row.symptom.starts_with(start), "{row:?} is not {start:?}");
        (row.clone(), *fault)
    };
    alerting.into_iter().zip(rows::FAULTS).map(pair).collect()
}

#[test]
fn each_row_has_a_fault_and_the_chinese_page_names_the_same_alerts() {
    assert!(!cases().is_empty());
    let alerts = |rows: Vec<Row>| Vec::from_iter(rows.into_iter().map(|row| row.alert));
    assert_eq!(alerts(rows_of("../zh-CN/at-3am")), alerts(PAGES.map(rows_of).concat()));
    // A row that forgets its last cell would escape the test.
    for page in PAGES {
        let path =
            Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../../docs/at-3am/{page}.md"));
        let text = std::fs::read_to_string(path).unwrap();
        let lines = text.lines().filter(|it| it.starts_with("| ") && !it.ends_with("| alert |"));
        assert_eq!(lines.count(), rows_of(page).len(), "{page}");
    }
}

#[test]
#[ignore = "needs promtool: cargo xtask ci peers"]
fn every_row_raises_its_finding_and_its_alert() {
    let cases = Mutex::new(cases());
    let failed = Mutex::new(Vec::new());
    let next = || cases.lock().unwrap().pop();
    let work = || {
        while let Some((row, fault)) = next() {
            if std::panic::catch_unwind(|| fault(&row)).is_err() {
                failed.lock().unwrap().push(row.symptom);
            }
        }
    };
    // Most faults wait for a timeout of the server, so three run at a time.
    std::thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(work);
        }
    });
    assert_eq!(failed.into_inner().unwrap(), [""; 0]);
}
