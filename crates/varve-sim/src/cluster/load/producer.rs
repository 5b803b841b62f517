//! Idempotent producers: pipelined, in order, each record once.

use super::{Load, pause};
use crate::check::{Outcome, Request};
use crate::cluster::host::chain;
use crate::cluster::journal::{Journal, Op, TopicPartition};
use crate::cluster::text::record_of;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;
use varve_client::types::Reason;
use varve_client::{Client, ClientError, Delivery, Producer};
use varve_env::{Entropy, SeededEntropy};

/// Limit of records in flight per producer.
const WINDOW: usize = 24;
/// Maximum pause between two records, in milliseconds.
const PAUSE_MS_MAX: u64 = 60;
/// The same in seeds with transactions, which have fewer faults and more other work.
const MIXED_PAUSE_MS_MAX: u64 = 500;
/// Maximum number of records without a pause.
const BURST_MAX: u64 = 12;
/// Longer than all faults, so that a failed record is a violation.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(120);
const ACK_TIMEOUT: Duration = Duration::from_secs(4);
/// Records appended after the recovery.
const PROBES: u64 = 20;
/// Errors that an authorized client must never get, even during faults.
const UNEXPECTED_ERRORS: [Reason; 7] = [
    Reason::Internal,
    Reason::DataLoss,
    Reason::Unimplemented,
    Reason::InvalidBatch,
    Reason::PermissionDenied,
    Reason::Unauthenticated,
    Reason::TlsFailed,
];

/// A producer of one partition with its pending records.
struct Session {
    partition: TopicPartition,
    journal: Journal,
    producer: Producer,
    in_flight: VecDeque<(Op, Delivery)>,
    /// The offset of the last acknowledged record. Later records must have higher ones.
    last: Option<u64>,
}

pub(super) async fn run(load: Load, client: Client, partition: TopicPartition, entropy: Rc<SeededEntropy>) {
    let Some(mut session) = Session::open(&load.journal, &client, partition, &*entropy).await else { return };
    let pause_ms_max = if load.plan.has_transactions() { MIXED_PAUSE_MS_MAX } else { PAUSE_MS_MAX };
    while !load.is_over() {
        for _ in 0..1 + entropy.below(BURST_MAX) {
            session.send().await;
        }
        pause(&*entropy, pause_ms_max).await;
    }
    session.finish().await;
}

/// Appends some records, which must succeed.
pub(in crate::cluster) async fn probe(load: &Load, client: &Client, partition: TopicPartition) {
    let entropy = SeededEntropy::new(0);
    let Some(mut session) = Session::open(&load.journal, client, partition, &entropy).await else { return };
    for _ in 0..PROBES {
        session.send().await;
    }
    session.finish().await;
}

impl Session {
    async fn open(
        journal: &Journal,
        client: &Client,
        partition: TopicPartition,
        entropy: &dyn Entropy,
    ) -> Option<Self> {
        let builder = client
            .producer(partition.topic)
            .delivery_timeout(DELIVERY_TIMEOUT)
            .ack_timeout(ACK_TIMEOUT)
            .linger(Duration::from_millis(entropy.below(20)))
            .batch_bytes(512 << entropy.below(5));
        match builder.build().await {
            Ok(producer) => {
                let journal = journal.clone();
                let in_flight = VecDeque::new();
                Some(Self { partition, journal, producer, in_flight, last: None })
            }
            Err(error) => {
                journal.report_violation(format!(
                    "cannot create a producer for {partition:?}: {}",
                    chain(&error)
                ));
                None
            }
        }
    }

    async fn send(&mut self) {
        if self.in_flight.len() >= WINDOW {
            self.await_oldest().await;
        }
        let value = self.journal.value();
        let op = self.journal.begin(self.partition, Request::Append { value });
        let record = record_of(value).partition(self.partition.number);
        match self.producer.send(record).await {
            Ok(delivery) => self.in_flight.push_back((op, delivery)),
            Err(error) => {
                self.journal.end(op, Outcome::Failed);
                self.journal.report_violation(format!("a record was rejected: {}", chain(&error)));
            }
        }
    }

    /// Waits for the outcome of the oldest record in flight.
    async fn await_oldest(&mut self) {
        let Some((op, delivery)) = self.in_flight.pop_front() else { return };
        match delivery.await {
            Ok(delivered) => {
                let offset = delivered.offset.map_or(u64::MAX, |offset| offset.get());
                self.journal.end(op, Outcome::Appended { offset });
                if self.last.is_some_and(|last| last >= offset) {
                    self.journal.report_violation(format!(
                        "a later record of a producer has offset {offset}, which is not after {:?}",
                        self.last
                    ));
                }
                self.last = Some(offset);
            }
            Err(error) => {
                self.journal.end(op, outcome_of(&error));
                self.journal.report_violation(format!("a record failed: {}", chain(&error)));
            }
        }
    }

    async fn finish(mut self) {
        while !self.in_flight.is_empty() {
            self.await_oldest().await;
        }
        if let Err(error) = self.producer.close().await {
            self.journal.report_violation(format!("cannot close a producer: {}", chain(&error)));
        }
    }
}

/// The possible outcome of a failed append.
pub(super) fn outcome_of(error: &ClientError) -> Outcome {
    if error.may_have_happened() { Outcome::Unknown } else { Outcome::Failed }
}

/// Whether an error is unexpected, rather than caused by a fault.
pub(super) fn is_unexpected(error: &ClientError) -> bool {
    match error.reason() {
        Some(reason) => UNEXPECTED_ERRORS.contains(&reason),
        None => true,
    }
}
