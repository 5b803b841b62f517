//! Compares Varve with other systems: NATS JetStream, Redis streams and Apache Kafka.
//!
//! Each has three servers and three replicas, and is measured with the same loads. Only one runs at a time. They take
//! turns, because the speed of the machine changes. [`Target`] and [`Connection`] are what a system has to provide.

mod chart;
mod kafka;
mod nats;
mod processes;
mod redis;
mod varve;

use crate::Failure;
use crate::loads::{BATCH_RECORDS, BATCHES, CALLERS, RECORD_BYTES};
use crate::report::thousands;
use crate::statistics::{median, quantile, rate};
use clap::ValueEnum;
use futures::future::try_join_all;
use processes::find;
use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Duration of a load, without `--quick`.
const LOAD_TIME: Duration = Duration::from_secs(4);
/// Number of records that are read at most.
const READ_RECORDS_MAX: usize = 300_000;

/// The options of `varve-bench peers`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Options {
    /// Systems to compare with.
    #[arg(value_enum, value_delimiter = ',', default_values_t = [Peer::Nats, Peer::Redis, Peer::Kafka])]
    peers: Vec<Peer>,
    /// Number of measurements of each system.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// File to which the chart is written.
    #[arg(long, default_value = "peers.svg")]
    svg: PathBuf,
}

/// A system to compare with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Peer {
    Nats,
    Redis,
    Kafka,
}

impl Peer {
    fn is_installed(self) -> bool {
        match self {
            Self::Nats => find("nats-server").is_some(),
            Self::Redis => find("redis-server").is_some(),
            Self::Kafka => find("kafka").is_some() && find("java").is_some(),
        }
    }
}

/// A system with one of its settings for durability.
#[derive(Clone, Copy, Debug)]
struct System {
    name: &'static str,
    /// `None` for Varve.
    peer: Option<Peer>,
    /// Whether a majority of the servers has synced a record to disk when it is acknowledged. Otherwise a majority has
    /// it in memory.
    synced: bool,
    /// The setting that determines this.
    setting: &'static str,
}

const SYSTEMS: [System; 7] = [
    System { name: "Varve", peer: None, synced: true, setting: "default" },
    System { name: "NATS, synced", peer: Some(Peer::Nats), synced: true, setting: "`sync_interval: always`" },
    System { name: "Redis, synced", peer: Some(Peer::Redis), synced: true, setting: "`appendfsync always`" },
    System { name: "Kafka, synced", peer: Some(Peer::Kafka), synced: true, setting: "`flush.messages=1`" },
    System { name: "NATS", peer: Some(Peer::Nats), synced: false, setting: "default" },
    System { name: "Redis", peer: Some(Peer::Redis), synced: false, setting: "`appendfsync everysec`" },
    System { name: "Kafka", peer: Some(Peer::Kafka), synced: false, setting: "default" },
];

/// A load, with the unit of its result.
struct Load {
    name: &'static str,
    unit: &'static str,
}

const LOADS: [Load; 4] = [
    Load { name: "One record at a time", unit: "µs" },
    Load { name: "64 callers, one request for each record", unit: "records/s" },
    Load { name: "Batches of 1,000 records", unit: "records/s" },
    Load { name: "Reading", unit: "records/s" },
];

/// A figure for each of [`LOADS`].
type Figures = [f64; LOADS.len()];

/// A running system that stores records of [`RECORD_BYTES`] in one replicated log.
trait Target: Send + Sync + 'static {
    type Connection: Connection;
    /// Whether a connection handles concurrent requests. If not, each caller has its own.
    const SHARES_CONNECTION: bool;

    fn connect(&self) -> impl Future<Output = Result<Self::Connection, Failure>> + Send;
}

trait Connection: Send + 'static {
    /// Appends records until a point in time, and at least once. At most `in_flight` records are unacknowledged: a
    /// system with batches sends them in one batch, and waits for its acknowledgement. Returns the number of appended
    /// records.
    fn append(
        &mut self,
        in_flight: usize,
        until: Instant,
    ) -> impl Future<Output = Result<usize, Failure>> + Send;

    /// Reads at least `count` records from the start of the log.
    fn read(&mut self, count: usize) -> impl Future<Output = Result<(), Failure>> + Send;
}

/// Measures all systems, writes the chart, and returns the table. `divisor` divides the work.
pub(crate) async fn measure(
    options: &Options,
    binary: &Path,
    dir: &Path,
    divisor: u32,
) -> Result<String, Failure> {
    let is_selected = |system: &System| system.peer.is_none_or(|peer| options.peers.contains(&peer));
    let mut systems: Vec<_> = SYSTEMS.into_iter().filter(is_selected).collect();
    for peer in options.peers.iter().filter(|peer| !peer.is_installed()) {
        eprintln!(
            "{peer:?} is left out, because it is not installed: crates/varve-bench/peers.sh installs it into target/peers"
        );
        systems.retain(|system| system.peer != Some(*peer));
    }
    let mut rounds: Vec<Vec<Figures>> = vec![Vec::new(); systems.len()];
    for round in 1..=options.rounds {
        for (system, figures) in systems.iter().zip(&mut rounds) {
            eprintln!("round {round}: {}", system.name);
            let dir = dir.join("peers");
            std::fs::create_dir_all(&dir)?;
            match measure_system(*system, binary, &dir, LOAD_TIME / divisor).await {
                Ok(found) => figures.push(found),
                Err(error) => eprintln!("{}: {error}\n{}", system.name, processes::last_output(&dir)),
            }
            std::fs::remove_dir_all(&dir)?;
        }
    }
    let measured: Vec<_> =
        systems.into_iter().zip(rounds).filter(|(_, rounds)| !rounds.is_empty()).map(medians).collect();
    std::fs::write(&options.svg, chart::draw(&measured))?;
    Ok(table(&measured)?)
}

fn medians((system, rounds): (System, Vec<Figures>)) -> (System, Figures) {
    let of_load = |load: usize| median(&mut rounds.iter().map(|figures| figures[load]).collect::<Vec<_>>());
    (system, std::array::from_fn(of_load))
}

/// Starts a system, measures it, and stops it.
async fn measure_system(
    system: System,
    binary: &Path,
    dir: &Path,
    time: Duration,
) -> Result<Figures, Failure> {
    match system.peer {
        None => run_loads(&varve::start(binary, dir).await?, time, time / 4).await,
        Some(Peer::Nats) => run_loads(&nats::start(dir, system.synced).await?, time, time / 4).await,
        Some(Peer::Redis) => run_loads(&redis::start(dir, system.synced).await?, time, time / 4).await,
        // The JVM compiles the server while it runs.
        Some(Peer::Kafka) => run_loads(&kafka::start(dir, system.synced).await?, time, time * 3).await,
    }
}

/// Measures all loads. Appending takes `time` for each load, and reading as long as it needs. Batches and concurrent
/// callers first run for `warm_up` without being measured.
async fn run_loads<T: Target>(target: &T, time: Duration, warm_up: Duration) -> Result<Figures, Failure> {
    append(target, BATCHES, BATCH_RECORDS, warm_up).await?;
    let (count, batches) = append(target, BATCHES, BATCH_RECORDS, time).await?;
    let mut connection = target.connect().await?;
    let count = count.min(READ_RECORDS_MAX);
    let started = Instant::now();
    connection.read(count).await?;
    let reading = rate(count as u64, started.elapsed());

    append(target, CALLERS, 1, warm_up).await?;
    let (_, concurrent) = append(target, CALLERS, 1, time).await?;

    let mut connection = target.connect().await?;
    let mut samples = Vec::new();
    let until = Instant::now() + time;
    while Instant::now() < until {
        let started = Instant::now();
        // This end time has already passed, so that only one record is appended.
        connection.append(1, started).await?;
        samples.push(started.elapsed());
    }
    Ok([quantile(&mut samples, 50).as_secs_f64() * 1e6, concurrent, batches, reading])
}

/// Appends records with concurrent requests, each with this number of records. If they share a connection, it sends the
/// records of all requests at once. Returns the number of appended records, and the records per second.
async fn append<T: Target>(
    target: &T,
    requests: usize,
    records: usize,
    time: Duration,
) -> Result<(usize, f64), Failure> {
    let (connections, in_flight) =
        if T::SHARES_CONNECTION { (1, requests * records) } else { (requests, records) };
    let mut opened = Vec::new();
    for _ in 0..connections {
        opened.push(target.connect().await?);
    }
    let started = Instant::now();
    let calls = opened.into_iter().map(|mut connection| {
        tokio::spawn(async move { connection.append(in_flight, started + time).await })
    });
    let counts = try_join_all(calls).await?.into_iter().collect::<Result<Vec<usize>, Failure>>()?;
    let count = counts.iter().sum();
    Ok((count, rate(count as u64, started.elapsed())))
}

fn table(measured: &[(System, Figures)]) -> Result<String, std::fmt::Error> {
    let mut text = "| | setting | acknowledged when a majority has".to_owned();
    for Load { name, unit } in LOADS {
        write!(text, " | {name}, {unit}")?;
    }
    writeln!(text, " |\n|---|---|---|{}", "---:|".repeat(LOADS.len()))?;
    for (System { name, synced, setting, .. }, figures) in measured {
        let durability = if *synced { "synced it to disk" } else { "it in memory" };
        write!(text, "| {name} | {setting} | {durability}")?;
        for figure in figures {
            write!(text, " | {}", thousands(*figure))?;
        }
        writeln!(text, " |")?;
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_has_the_median_of_each_load() {
        let rounds = vec![[3.0, 10.0, 1e6, 1.0], [1.0, 30.0, 3e6, 1.0], [2.0, 20.0, 2e6, 1.0]];
        let text = table(&[medians((SYSTEMS[1], rounds))]).unwrap();
        let row = "| NATS, synced | `sync_interval: always` | synced it to disk | 2 | 20 | 2,000,000 | 1 |\n";
        assert!(text.ends_with(row), "{text}");
    }
}
