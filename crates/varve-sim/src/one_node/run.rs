//! One run: rounds of operations, each ended by a power cut, and a final check of the log.

use super::client::{Producer, Values, consume, read};
use super::machine::{Machine, Node};
use super::recorder::Recorder;
use crate::SyncMode;
use crate::check::{Event, Outcome, Violation, check};
use futures::future::join_all;
use futures::join;
use varve_env::disk::CrashMode;
use varve_env::{Entropy, SeededEntropy};
use varve_types::Offset;

const ROUNDS: u64 = 8;
const PRODUCERS: u64 = 4;
const APPENDS_MAX: u64 = 60;
const READS_MAX: u64 = 30;
/// Maximum number of disk changes before a power cut.
const CHANGES_MAX: u64 = 200;

/// The result of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OneNodeReport {
    /// The seed.
    pub seed: u64,
    /// A digest of all operations in order. Equal runs have equal digests.
    pub digest: u64,
    /// Acknowledged appends.
    pub acknowledged: usize,
    /// Violated guarantees.
    pub violations: Vec<Violation>,
    /// Another failure: the node did not start after the last power cut, its log could not be read, or it rejected a
    /// batch of an idempotent producer.
    pub failure: Option<String>,
}

impl OneNodeReport {
    /// Whether all guarantees hold.
    #[must_use]
    pub fn is_ok(&self) -> bool {
        self.violations.is_empty() && self.failure.is_none()
    }
}

/// Runs a seed.
///
/// # Panics
/// If the runtime cannot be created.
#[must_use]
pub fn run(seed: u64, sync: SyncMode) -> OneNodeReport {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.expect("a runtime without threads and sockets can be created").block_on(simulate(seed, sync))
}

async fn simulate(seed: u64, sync: SyncMode) -> OneNodeReport {
    let entropy = SeededEntropy::new(seed ^ 0x5157_0000);
    let recorder = Recorder::default();
    let values = Values::default();
    let mut producers: Vec<_> = (0..PRODUCERS).map(|n| producer(n, seed)).collect();
    let mut machine = Machine::new(seed, sync);
    for round in 0..ROUNDS {
        machine.disk.halt_after(1 + entropy.below(CHANGES_MAX));
        // If the power is cut during the start, the next round starts the node again.
        if let Ok(node) = machine.start().await {
            run_clients(&node, &mut producers, &recorder, &values, round, &entropy).await;
        }
        let mode = [CrashMode::SyncedOnly, CrashMode::Torn, CrashMode::ProcessOnly][pick(&entropy, 3)];
        machine.cut_power(mode);
    }
    let log = match machine.start().await {
        Ok(node) => read_log(&node).await,
        Err(error) => Err(format!("cannot start the node: {error}")),
    };
    let rejection = producers.into_iter().find_map(|producer| producer.rejection);
    let failure = log.as_ref().err().cloned().or(rejection);
    report(seed, &recorder, &log.unwrap_or_default(), failure)
}

fn producer(n: u64, seed: u64) -> Producer {
    Producer::new(i64::try_from(n).unwrap_or(0), seed ^ (n << 32))
}

async fn run_clients(
    node: &Node,
    producers: &mut [Producer],
    recorder: &Recorder,
    values: &Values,
    round: u64,
    entropy: &SeededEntropy,
) {
    let appends: Vec<_> = producers.iter().map(|_| entropy.below(APPENDS_MAX)).collect();
    let writing = producers
        .iter_mut()
        .zip(appends)
        .map(|(producer, count)| producer.run(&node.partition, recorder, values, count));
    let reading = consume(&node.partition, recorder, round, entropy.below(READS_MAX));
    join!(join_all(writing), reading);
    node.storage.tick();
    // Sometimes stops cleanly. The power can be cut meanwhile, so the result does not matter.
    if entropy.below(3) == 0 {
        drop(node.storage.close());
    }
}

async fn read_log(node: &Node) -> Result<Vec<u64>, String> {
    let mut log = Vec::new();
    loop {
        let (values, high_watermark) = read(&node.partition, Offset::new(log.len() as u64))
            .await
            .map_err(|error| format!("cannot read the log: {error}"))?;
        if values.is_empty() && Offset::new(log.len() as u64) != high_watermark {
            return Err(format!("the log ends at {}, below its high watermark {high_watermark}", log.len()));
        }
        if values.is_empty() {
            return Ok(log);
        }
        log.extend(values);
    }
}

fn report(seed: u64, recorder: &Recorder, log: &[u64], failure: Option<String>) -> OneNodeReport {
    let history = recorder.events();
    let is_acknowledged =
        |event: &&Event| matches!(event, Event::Complete { outcome: Outcome::Appended { .. }, .. });
    let acknowledged = history.iter().filter(is_acknowledged).count();
    let violations = check(&history, Offset::new(0), log);
    OneNodeReport { seed, digest: recorder.digest(), acknowledged, violations, failure }
}

fn pick(entropy: &SeededEntropy, count: u64) -> usize {
    usize::try_from(entropy.below(count)).unwrap_or(0)
}
