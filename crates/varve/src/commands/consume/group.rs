//! `varve consume --group`.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use varve_client::{GroupConsumer, OffsetReset, Rebalance, TopicPartition};

use super::ConsumeRun;
use crate::failure::{Exit, Failure};
use crate::output::stdout_closed;
use crate::text::plural;

/// After this time without a partition, a new member prints that it is waiting. Usually, it gets a partition earlier.
const ASSIGNMENT_TIME: Duration = Duration::from_secs(1);

impl ConsumeRun<'_> {
    /// Reads the partitions that the group assigns, until the limit of records or an interrupt. Commits the offsets of
    /// printed records. `partitions` is the number of partitions of the topic.
    pub(super) async fn read_as_member(&mut self, group: &str, partitions: usize) -> Result<(), Failure> {
        let topic = self.args.topic.clone();
        let verbosity = self.verbosity;
        let builder = self.connection.client.group(group).topics([&topic]).client_id("varve consume");
        let builder = builder.from(self.args.from.read_from(self.started_ms)).on_rebalance(move |change| {
            let (verb, partitions) = match change {
                Rebalance::Assigned(partitions) => ("reading", partitions),
                Rebalance::Revoked(partitions) | Rebalance::Lost(partitions) => {
                    ("stopped reading", partitions)
                }
            };
            let numbers: Vec<String> =
                partitions.iter().map(|partition| partition.partition.to_string()).collect();
            let noun = if numbers.len() == 1 { "partition" } else { "partitions" };
            verbosity.status(&format!("{verb} {noun} {} of topic {topic}", numbers.join(", ")));
        });
        let builder = builder.isolation(self.args.isolation.into());
        let builder = builder.on_offset_reset(move |reset| verbosity.status(&describe_reset(reset)));
        let joined = tokio::select! {
            biased;
            () = self.interrupt.wait() => return Err(Failure::silent(Exit::Interrupted)),
            joined = builder.join() => joined,
        };
        let mut consumer = joined
            .map_err(|error| self.connection.failure(format!("join consumer group {group}"), &error))?;
        let result = self.read_group(&mut consumer, partitions).await;
        // Commits the offsets of printed records, also after an interrupt, or if the output was closed.
        let left = consumer.leave().await;
        result?;
        left.map_err(|error| {
            self.connection.failure(format!("commit offsets of consumer group {group}"), &error)
        })
    }

    async fn read_group(&mut self, consumer: &mut GroupConsumer, partitions: usize) -> Result<(), Failure> {
        let idle_timeout = self.args.idle_timeout;
        let mut idle_since = Instant::now();
        // One check is enough, and none is needed after a batch: the member has a partition then.
        let mut checks_assignment = true;
        while self.records_left != Some(0) {
            let idle_time_left =
                idle_timeout.map_or(Duration::MAX, |timeout| timeout.saturating_sub(idle_since.elapsed()));
            let batch = tokio::select! {
                biased;
                () = self.interrupt.wait() => return Err(Failure::silent(Exit::Interrupted)),
                batch = consumer.next_batch() => batch,
                closed = stdout_closed() => return Err(closed),
                () = sleep(idle_time_left) => return Err(self.idle_failure()),
                () = sleep(ASSIGNMENT_TIME), if checks_assignment => {
                    checks_assignment = false;
                    if consumer.partitions().is_empty() {
                        self.explain_waiting(partitions);
                    }
                    continue;
                }
            };
            let mut batch = batch.map_err(|error| self.failure(&error))?;
            if let Some(left) = self.records_left {
                // The records after the limit are neither printed nor committed.
                batch.truncate(left);
            }
            let partition = TopicPartition { topic: batch.topic.clone(), partition: batch.partition };
            // If the output fails, `leave` must not commit the end of this batch.
            consumer.set_processed(partition.clone(), batch.wanted.start);
            self.write(&batch)?;
            // Others may wait for the output, and the next batch may take long.
            self.out.flush()?;
            consumer.set_processed(partition, batch.wanted.end);
            idle_since = Instant::now();
            checks_assignment = false;
        }
        Ok(())
    }

    /// Explains that the member has no partition, so that the command does not seem to hang.
    fn explain_waiting(&self, partitions: usize) {
        let topic = &self.args.topic;
        self.verbosity.status(&match partitions {
            1 => format!("the only partition of topic {topic} belongs to another member; waiting for it"),
            _ => format!(
                "all {partitions} partitions of topic {topic} belong to other members; waiting for one"
            ),
        });
    }
}

/// A warning about a jump to another offset, which the user would not notice otherwise.
fn describe_reset(reset: &OffsetReset) -> String {
    let OffsetReset { partition: TopicPartition { topic, partition }, from, to, .. } = reset;
    match to.distance_from(*from) {
        Some(skipped) => {
            let skipped = plural(usize::try_from(skipped).unwrap_or(usize::MAX), "record");
            format!(
                "warning: skipped {skipped} of partition {partition} of topic {topic}, because the log now starts at offset {to}"
            )
        }
        None => format!(
            "warning: continuing at offset {to} of partition {partition} of topic {topic}, because the log ends before offset {from} of the group"
        ),
    }
}
