//! Acknowledgements of sent records: failures and the summary.

use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use futures::FutureExt;
use serde::Serialize;
use varve_client::{ClientError, Delivered, Delivery};

use crate::text::{human_bytes, human_count};

/// The records that were sent, in the order of the input.
pub(super) struct Deliveries {
    started: Instant,
    /// Records without a result yet, with their sizes.
    in_flight: VecDeque<(Delivery, usize)>,
    /// Records with a result: acknowledged or failed.
    completed: u64,
    acknowledged: u64,
    bytes: u64,
    partitions: BTreeMap<u32, PartitionSummary>,
}

/// A record that was not appended.
#[derive(Debug)]
pub(super) struct FailedRecord {
    /// Its index in the input, from 0.
    pub(super) index: u64,
    pub(super) error: ClientError,
}

/// The acknowledged records.
#[derive(Debug, Serialize)]
pub(super) struct Summary<'a> {
    topic: &'a str,
    records: u64,
    bytes: u64,
    seconds: f64,
    interrupted: bool,
    partitions: Vec<PartitionSummary>,
}

/// The acknowledged records of a partition. Records of other producers can lie between the first and the last offset.
#[derive(Debug, Clone, Copy, Serialize)]
struct PartitionSummary {
    partition: u32,
    records: u64,
    first_offset: Option<u64>,
    last_offset: Option<u64>,
}

impl Deliveries {
    pub(super) fn new() -> Self {
        Self {
            started: Instant::now(),
            in_flight: VecDeque::new(),
            completed: 0,
            acknowledged: 0,
            bytes: 0,
            partitions: BTreeMap::new(),
        }
    }

    /// Adds a sent record of this size.
    pub(super) fn push(&mut self, delivery: Delivery, bytes: usize) {
        self.in_flight.push_back((delivery, bytes));
    }

    /// Whether all sent records have a result.
    pub(super) fn is_empty(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Number of acknowledged records.
    pub(super) fn acknowledged(&self) -> u64 {
        self.acknowledged
    }

    /// Waits for the result of the oldest record, and then takes all available results. Cancel safe.
    ///
    /// # Errors
    /// The first record that has failed. The results after it are not taken yet.
    pub(super) async fn wait(&mut self) -> Result<(), FailedRecord> {
        if let Some((oldest, _)) = self.in_flight.front_mut() {
            let result = oldest.await;
            self.complete(result)?;
        }
        while let Some((oldest, _)) = self.in_flight.front_mut() {
            let Some(result) = oldest.now_or_never() else { break };
            self.complete(result)?;
        }
        Ok(())
    }

    pub(super) fn summary<'a>(&self, topic: &'a str, interrupted: bool) -> Summary<'a> {
        Summary {
            topic,
            records: self.acknowledged,
            bytes: self.bytes,
            seconds: self.started.elapsed().as_secs_f64(),
            interrupted,
            partitions: self.partitions.values().copied().collect(),
        }
    }

    /// Takes the result of the oldest record.
    fn complete(&mut self, result: Result<Delivered, ClientError>) -> Result<(), FailedRecord> {
        let index = self.completed;
        let bytes = self.in_flight.pop_front().map_or(0, |(_, bytes)| bytes);
        self.completed += 1;
        match result {
            Ok(delivered) => {
                self.acknowledged += 1;
                self.bytes += bytes as u64;
                self.add_to_partition(delivered);
                Ok(())
            }
            Err(error) => Err(FailedRecord { index, error }),
        }
    }

    fn add_to_partition(&mut self, delivered: Delivered) {
        let Delivered { partition, offset, .. } = delivered;
        let offset = offset.map(|offset| offset.get());
        let empty = PartitionSummary { partition, records: 0, first_offset: offset, last_offset: offset };
        let summary = self.partitions.entry(partition).or_insert(empty);
        summary.records += 1;
        // Offsets can be out of order if a batch was sent again with a new producer id.
        summary.first_offset = summary.first_offset.min(offset);
        summary.last_offset = summary.last_offset.max(offset);
    }
}

impl Summary<'_> {
    /// The summary as text.
    pub(super) fn lines(&self) -> Vec<String> {
        let rate = human_bytes((self.bytes as f64 / self.seconds.max(1e-9)) as u64);
        let total = format!(
            "{}{} {} ({}) acknowledged in {:.2} s, {rate}/s",
            if self.interrupted { "interrupted: " } else { "" },
            human_count(self.records),
            if self.records == 1 { "record" } else { "records" },
            human_bytes(self.bytes),
            self.seconds,
        );
        let partitions = self.partitions.iter().filter_map(|summary| {
            let first = summary.first_offset?;
            let last = summary.last_offset?;
            Some(format!("topic {} partition {}: offsets {first} to {last}", self.topic, summary.partition))
        });
        std::iter::once(total).chain(partitions).collect()
    }
}
