//! Measures the processor time and memory of idle servers.

use crate::Failure;
use crate::report::Report;
use crate::servers::{Servers, Usage, create_topic};
use std::path::Path;
use std::time::{Duration, Instant};

/// Duration of each measurement without `--quick`.
const IDLE_TIME: Duration = Duration::from_secs(20);
/// Partitions of the two topics. The second one is created after the first measurement, and makes 100 in total.
const PARTITIONS: [u32; 2] = [1, 99];

/// Measures one server, and then a cluster of three.
pub(crate) async fn measure(binary: &Path, dir: &Path, divisor: u32) -> Result<Report, Failure> {
    let mut report = Report::default();
    for nodes in [1, 3] {
        let dir = dir.join(nodes.to_string());
        let (servers, client, _) = Servers::start(binary, &dir, nodes, &[]).await?;
        let mut partitions = 0;
        for (number, more) in PARTITIONS.iter().enumerate() {
            partitions += more;
            create_topic(&servers, &client, &format!("idle-{number}"), *more).await?;
            // Wait until the creation has no further effect.
            tokio::time::sleep(IDLE_TIME / divisor / 4).await;
            let (share, used) = measure_idle(&servers, divisor).await?;
            let name = format!(
                "{nodes} idle servers with {partitions} partitions: processor time, as a share of one core"
            );
            report.value(&name, format!("{:.2} %", share * 100.0));
            report.value(
                "memory of the largest server",
                format!("{:.1} MB", used.memory_bytes_max as f64 / 1e6),
            );
        }
    }
    Ok(report)
}

/// Returns the processor time of all servers as a share of one core, and their resources at the end.
pub(crate) async fn measure_idle(servers: &Servers, divisor: u32) -> Result<(f64, Usage), Failure> {
    let before = servers.usage()?;
    let started = Instant::now();
    tokio::time::sleep(IDLE_TIME / divisor).await;
    let after = servers.usage()?;
    let share = after.cpu.saturating_sub(before.cpu).as_secs_f64() / started.elapsed().as_secs_f64();
    Ok((share, after))
}
