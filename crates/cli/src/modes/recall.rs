//! `--vset-recall`: measures how much of the true result the graph of a vector set finds.
//!
//! Each query vector mixes the components of some random elements. It is searched for twice, in the
//! graph and with TRUTH.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use ochre_base::rng::Rng;

use crate::connection::{Connection, string};
use crate::options::{Options, Recall};
use crate::words::text;
use crate::{interrupt, out, say};

/// The recalls, in percent, for which the report tells the share of queries that reach them.
const THRESHOLDS: [f64; 10] = [0.0, 50.0, 60.0, 70.0, 80.0, 85.0, 90.0, 95.0, 99.0, 100.0];

/// Queries until Ctrl-C, or `-r` times if that is more than one.
pub(super) fn run(options: &Options, key: &[u8]) -> Result<()> {
    let mut connection = options.target.connect()?;
    let no_dimension = || format!("Cannot get dimension for key {}", text(key));
    let dimension = connection.call(&[b"VDIM", key])?.integer().with_context(no_dimension)?;
    let Recall { elements, count, ef } = options.recall;

    say!("Testing the recall of {}, with {dimension} dimensions.", text(key));
    say!(
        "Each query mixes {elements} element(s), and asks for {count} with EF {ef}. Ctrl-C ends the test."
    );

    interrupt::catch();
    let mut rng = Rng::new(std::process::id().into());
    let mut recalls = Vec::new();
    let mut sum = 0.0;
    while !interrupt::is_pending()
        && (options.repeat <= 1 || recalls.len() < options.repeat as usize)
    {
        let vector = mixed_vector(&mut connection, key, elements, &mut rng)?;
        let recall = recall_of(&mut connection, key, &vector, options.recall)?;
        recalls.push(recall);
        sum += recall;
        if out::is_interactive() {
            let mean = sum / recalls.len() as f64;
            out::styled(&format!(
                "\x1b[0G\x1b[2KQueries: {} | Avg recall: {mean:.2}%",
                recalls.len()
            ));
        }
    }

    report(recalls);
    Ok(())
}

/// A vector that has each component from one of some random elements, as text.
fn mixed_vector(
    connection: &mut Connection,
    key: &[u8],
    elements: u32,
    rng: &mut Rng,
) -> Result<Vec<String>> {
    let names = connection.ask(&[b"VRANDMEMBER", key, elements.to_string().as_bytes()])?;
    let mut vectors = Vec::new();
    for name in names.items().unwrap_or_default().iter().filter_map(|name| name.bytes()) {
        // Another client may have removed the element.
        let vector = connection.ask(&[b"VEMB", key, name])?;
        vectors.extend(vector.items().map(|all| Vec::from_iter(all.iter().map(string))));
    }
    let dimension = vectors.iter().map(Vec::len).min().context("The vector set is gone")?;
    Ok((0..dimension)
        .map(|at| vectors[rng.below(vectors.len() as u64) as usize][at].clone())
        .collect())
}

/// The share of the nearest elements that the graph finds, in percent.
fn recall_of(
    connection: &mut Connection,
    key: &[u8],
    vector: &[String],
    recall: Recall,
) -> Result<f64> {
    let mut search = |last: String| -> Result<BTreeSet<Vec<u8>>> {
        let line =
            format!("VALUES {} {} COUNT {} {last}", vector.len(), vector.join(" "), recall.count);
        let words =
            Vec::from_iter([b"VSIM", key].into_iter().chain(line.split(' ').map(str::as_bytes)));
        let reply = connection.ask(&words)?;
        Ok(reply
            .items()
            .unwrap_or_default()
            .iter()
            .filter_map(|it| it.bytes())
            .map(Vec::from)
            .collect())
    };
    let found = search(format!("EF {}", recall.ef))?;
    let truth = search("TRUTH".to_owned())?;
    ensure!(!truth.is_empty(), "The vector set is gone");
    Ok(100.0 * found.intersection(&truth).count() as f64 / truth.len() as f64)
}

fn report(mut recalls: Vec<f64>) {
    recalls.sort_by(f64::total_cmp);
    say!("\n\nTotal queries:   {}", recalls.len());
    let (Some(least), Some(most)) = (recalls.first(), recalls.last()) else { return };
    let count = recalls.len() as f64;
    let mean = recalls.iter().sum::<f64>() / count;
    let variance = recalls.iter().map(|recall| (recall - mean).powi(2)).sum::<f64>() / count;
    say!("Average recall:  {mean:.2}%");
    say!("Median recall:   {:.2}%", recalls[recalls.len() / 2]);
    say!("StdDev:          {:.2}%", variance.sqrt());
    say!("Min recall:      {least:.2}%");
    say!("Max recall:      {most:.2}%");
    say!("\nAt least    % of queries");
    for threshold in THRESHOLDS {
        let reaching = recalls.len() - recalls.partition_point(|recall| *recall < threshold);
        say!("{threshold:6.1}%  {:14.2}%", 100.0 * reaching as f64 / count);
    }
}
