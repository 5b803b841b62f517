//! Conditional producers: append at the expected end of the log, or not at all.

use super::producer::{is_unexpected, outcome_of};
use super::{Load, pause};
use crate::check::{Outcome, Request};
use crate::cluster::host::chain;
use crate::cluster::journal::TopicPartition;
use crate::cluster::text::message_of;
use std::rc::Rc;
use varve_client::Client;
use varve_client::unstable::api::v1::{ProduceRequest, ReadConsistency};
use varve_env::SeededEntropy;

/// Maximum pause between two appends, in milliseconds.
const PAUSE_MS_MAX: u64 = 300;

pub(super) async fn run(load: Load, client: Client, partition: TopicPartition, entropy: Rc<SeededEntropy>) {
    while !load.is_over() {
        pause(&*entropy, PAUSE_MS_MAX).await;
        // The offset may be outdated. The append is then rejected.
        let consistency = ReadConsistency::Committed;
        if let Ok(tail) = client.unstable().get_tail(partition.topic, partition.number, consistency).await {
            append(&load, &client, partition, tail.high_watermark).await;
        }
    }
}

async fn append(load: &Load, client: &Client, partition: TopicPartition, expected: u64) {
    let journal = &load.journal;
    let value = journal.value();
    let request = ProduceRequest {
        topic: partition.topic.to_owned(),
        partition: Some(partition.number),
        records: vec![message_of(value)],
        expected_offset: Some(expected),
        ..Default::default()
    };
    let op = journal.begin(partition, Request::Append { value });
    match client.unstable().produce(request).await {
        Ok(appended) => {
            let offset = appended.first_offset.unwrap_or(u64::MAX);
            journal.end(op, Outcome::Appended { offset });
            if offset != expected {
                journal.report_violation(format!("an append conditional on {expected} has offset {offset}"));
            }
        }
        Err(error) => {
            journal.end(op, outcome_of(&error));
            if is_unexpected(&error) {
                journal.report_violation(format!("a conditional append failed: {}", chain(&error)));
            }
        }
    }
}
