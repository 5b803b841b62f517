//! Measures the processor time for metrics.

use crate::Failure;
use crate::report::Report;
use crate::servers::{Servers, create_topic};
use crate::statistics::median;
use std::path::Path;
use std::time::Duration;
use varve_client::{Client, ProducerRecord};

/// Number of rounds. Each one measures a server with metrics and one without, in alternating order.
const ROUNDS: u32 = 9;
/// Records per round that are sent in batches, without `--quick`.
const RECORDS: u32 = 400_000;
const RECORD_BYTES: usize = 1024;
/// Records per round that are sent one at a time, without `--quick`.
const SINGLE_RECORDS: u32 = 4_000;

/// Compares the processor time per record with and without metrics. Other programs on the machine do not affect it.
pub(crate) async fn measure(binary: &Path, dir: &Path, divisor: u32) -> Result<Report, Failure> {
    let mut report = Report::default();
    let (with, client_with, _) = Servers::start(binary, &dir.join("with"), 1, &["--metrics=true"]).await?;
    let (without, client_without, _) =
        Servers::start(binary, &dir.join("without"), 1, &["--metrics=false"]).await?;
    create_topic(&with, &client_with, "t", 1).await?;
    create_topic(&without, &client_without, "t", 1).await?;
    for (name, records, one_at_a_time) in
        [("in batches", RECORDS / divisor, false), ("one at a time", SINGLE_RECORDS / divisor, true)]
    {
        let mut ratios = Vec::new();
        let mut costs_with = Vec::new();
        let mut costs_without = Vec::new();
        for round in 0..ROUNDS {
            let mut cost_with = 0.0;
            let mut cost_without = 0.0;
            for turn in 0..2 {
                if (round + turn) % 2 == 0 {
                    cost_with = cost(&with, &client_with, records, one_at_a_time).await?;
                } else {
                    cost_without = cost(&without, &client_without, records, one_at_a_time).await?;
                }
            }
            ratios.push(cost_with / cost_without);
            costs_with.push(cost_with);
            costs_without.push(cost_without);
        }
        let cost_with = median(&mut costs_with);
        let cost_without = median(&mut costs_without);
        report.value(
            &format!("{name}: processor time per record, with and without metrics"),
            format!("{:.2} µs, {:.2} µs", cost_with * 1e6, cost_without * 1e6),
        );
        report.value(
            "increase with metrics (median of all rounds)",
            format!("{:+.1} %", (median(&mut ratios) - 1.0) * 100.0),
        );
    }
    Ok(report)
}

/// Returns the processor time of the server per record, in seconds.
async fn cost(servers: &Servers, client: &Client, records: u32, one_at_a_time: bool) -> Result<f64, Failure> {
    let producer =
        client.producer("t").linger(Duration::from_millis(if one_at_a_time { 0 } else { 5 })).build().await?;
    let value = vec![b'v'; RECORD_BYTES];
    let before = servers.usage()?.cpu;
    for _ in 0..records {
        let delivery = producer.send(ProducerRecord::new(value.clone())).await?;
        if one_at_a_time {
            delivery.await?;
        }
    }
    producer.close().await?;
    let used = servers.usage()?.cpu.saturating_sub(before);
    Ok(used.as_secs_f64() / f64::from(records))
}
