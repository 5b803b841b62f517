//! Clients that append values in batches and read.

use super::recorder::Recorder;
use crate::check::{Outcome, Request};
use std::cell::RefCell;
use varve_env::{Entropy, SeededEntropy};
use varve_replica::{Acks, Consistency, Partition, Produce, ProduceError, ReadError};
use varve_types::{
    BatchBuilder, Compression, Limits, Offset, ProducerEpoch, ProducerId, Sequence, Timestamp,
};

/// Limit of one read, in bytes.
const READ_BYTES: usize = 16 * 1024;

/// An idempotent producer. It survives power cuts: an append with an unknown outcome is retried with the same
/// sequence number.
#[derive(Debug)]
pub(crate) struct Producer {
    id: i64,
    sequence: i32,
    /// The append with an unknown outcome.
    pending: Option<PendingAppend>,
    /// The error of a rejected batch, which is a violation: the partition has lost the state of this producer.
    pub(crate) rejection: Option<String>,
    entropy: SeededEntropy,
}

#[derive(Clone, Copy, Debug)]
struct PendingAppend {
    op: u64,
    value: u64,
    padding: usize,
}

/// Allocates unique values.
#[derive(Debug, Default)]
pub(crate) struct Values(RefCell<u64>);

impl Values {
    fn next(&self) -> u64 {
        let mut last = self.0.borrow_mut();
        *last += 1;
        *last
    }
}

impl Producer {
    pub(crate) fn new(id: i64, seed: u64) -> Self {
        Self { id, sequence: 0, pending: None, rejection: None, entropy: SeededEntropy::new(seed) }
    }

    /// Appends until `count` appends are done, or the node is down.
    pub(crate) async fn run(
        &mut self,
        partition: &Partition,
        recorder: &Recorder,
        values: &Values,
        count: u64,
    ) {
        for _ in 0..count {
            let append = self.pending.unwrap_or_else(|| self.begin(recorder, values));
            self.pending = Some(append);
            match partition.produce(self.request(append)).await {
                Ok(produced) => {
                    let offset = produced.first_offset.unwrap_or_default().get();
                    recorder.complete(append.op, Outcome::Appended { offset });
                    self.sequence += 1;
                    self.pending = None;
                }
                Err(ProduceError::DiskFull) => tokio::task::yield_now().await,
                Err(
                    error @ (ProduceError::OutOfOrderSequence { .. }
                    | ProduceError::UnknownProducer { .. }
                    | ProduceError::Fenced { .. }),
                ) => {
                    self.rejection = Some(error.to_string());
                    return;
                }
                // The node is shutting down. The outcome is unknown, so the append is retried.
                Err(_) => return,
            }
        }
    }

    fn begin(&self, recorder: &Recorder, values: &Values) -> PendingAppend {
        let value = values.next();
        let padding = usize::try_from(self.entropy.below(4_000)).unwrap_or(0);
        PendingAppend { op: recorder.invoke(Request::Append { value }), value, padding }
    }

    fn request(&self, append: PendingAppend) -> Produce {
        let mut builder = BatchBuilder::new(Compression::None);
        builder.producer(ProducerId::new(self.id), ProducerEpoch::new(0), Sequence::new(self.sequence));
        let value = format!("{:020}{}", append.value, ".".repeat(append.padding));
        builder
            .push(Timestamp::new(0), None, Some(value.as_bytes()), &[])
            .expect("a record of 4 KB is within the limits");
        Produce {
            batch: builder.build().expect("one record is within the limits"),
            expected_offset: None,
            acks: Acks::Quorum,
            accept_unknown_producer: false,
            trace: None,
        }
    }
}

/// Reads the log in order from its start, and follows its end, until `count` reads are done or the node is down.
pub(crate) async fn consume(partition: &Partition, recorder: &Recorder, session: u64, count: u64) {
    let mut next = partition.progress().log_start_offset;
    for _ in 0..count {
        let op = recorder.invoke(Request::Read { session, linearizable: true });
        match read(partition, next).await {
            Ok((values, high_watermark)) => {
                let first_offset = next.get();
                next = next + values.len() as u64;
                let high_watermark = high_watermark.get();
                recorder.complete(op, Outcome::Read { first_offset, values, high_watermark });
            }
            Err(_) => return recorder.complete(op, Outcome::Failed),
        }
        tokio::task::yield_now().await;
    }
}

/// Reads the values from an offset, and the high watermark.
pub(crate) async fn read(partition: &Partition, from: Offset) -> Result<(Vec<u64>, Offset), ReadError> {
    let high_watermark = partition.barrier(Consistency::Linearizable).await?;
    let read = partition.read(from, Some(high_watermark), READ_BYTES).await?;
    let mut values = Vec::new();
    for stored in &read.batches {
        let records = stored.batch.records(&Limits::default()).expect("stored batches are valid");
        for record in records.iter() {
            let record = record.expect("stored records are valid");
            let value = record.value.unwrap_or_default();
            let digits = value.get(..20).and_then(|digits| std::str::from_utf8(digits).ok());
            if record.offset >= from && record.offset < high_watermark {
                // A modified record gives a value that was never appended, which the checker reports.
                values.push(digits.and_then(|digits| digits.parse().ok()).unwrap_or(u64::MAX));
            }
        }
    }
    Ok((values, high_watermark))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SyncMode;
    use crate::one_node::machine::Machine;

    #[tokio::test(start_paused = true)]
    async fn a_rejected_producer_is_reported() {
        let machine = Machine::new(1, SyncMode::Executed);
        let node = machine.start().await.expect("an empty disk can be opened");
        // The partition has none of the earlier batches.
        let mut producer = Producer { sequence: 1, ..Producer::new(1, 1) };
        producer.run(&node.partition, &Recorder::default(), &Values::default(), 1).await;
        assert!(producer.rejection.is_some());
    }
}
