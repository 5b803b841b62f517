//! Clients with linearizable reads: at random, they read the end offset of the log, or the next records. With
//! remote storage they also go back, so that they read from the store while faults occur.

use super::producer::is_unexpected;
use super::{Load, pause};
use crate::check::{Outcome, Request};
use crate::cluster::host::chain;
use crate::cluster::journal::TopicPartition;
use crate::cluster::text::{by_offset, value_of_message};
use std::rc::Rc;
use varve_client::unstable::api::v1;
use varve_client::unstable::api::v1::ReadConsistency;
use varve_client::{Client, ClientError};
use varve_env::{Entropy, SeededEntropy};

/// Maximum pause between two reads, in milliseconds.
const PAUSE_MS_MAX: u64 = 250;
/// With remote storage, a reader goes back before one of this many reads.
const SEEKS_ONE_IN: u64 = 8;

pub(super) async fn run(load: Load, client: Client, partition: TopicPartition, entropy: Rc<SeededEntropy>) {
    let mut session = load.journal.session();
    let mut next = 0;
    while load.end_of(partition).is_none() {
        pause(&*entropy, PAUSE_MS_MAX).await;
        if load.plan.is_remote(partition) && entropy.below(SEEKS_ONE_IN) == 0 {
            session = load.journal.session();
            next = entropy.below(next + 1);
        }
        let trimmed = load.journal.with_trims(partition, |trims| trims.requested);
        if next < trimmed {
            session = load.journal.session();
            next = trimmed;
        }
        let op = load.journal.begin(partition, Request::Read { session, linearizable: true });
        let read = if entropy.below(2) == 0 {
            read_tail(&client, partition).await
        } else {
            read(&client, partition, &mut next).await
        };
        match read {
            Ok(outcome) => load.journal.end(op, outcome),
            Err(error) => {
                load.journal.end(op, Outcome::Failed);
                if is_unexpected(&error) {
                    load.journal.report_violation(format!("a linearizable read failed: {}", chain(&error)));
                }
            }
        }
    }
}

async fn read_tail(client: &Client, partition: TopicPartition) -> Result<Outcome, ClientError> {
    let tail =
        client.unstable().get_tail(partition.topic, partition.number, ReadConsistency::Linearizable).await?;
    Ok(Outcome::Read { first_offset: 0, values: Vec::new(), high_watermark: tail.high_watermark })
}

async fn read(client: &Client, partition: TopicPartition, next: &mut u64) -> Result<Outcome, ClientError> {
    let start = Some(v1::read_from::Start::Offset(*next));
    let request = v1::ConsumeRequest {
        topic: partition.topic.to_owned(),
        partition: partition.number,
        from: Some(v1::ReadFrom { start, clamp: false }),
        bounds: Some(v1::ReadBounds { max_records: Some(50), ..Default::default() }),
        consistency: ReadConsistency::Linearizable.into(),
        ..Default::default()
    };
    let response = client.unstable().consume(request).await?;
    let records = response.records.iter().map(|record| (record.offset, value_of_message(record)));
    let first_offset = *next;
    let values = by_offset(first_offset, response.next_offset, records);
    *next += values.len() as u64;
    Ok(Outcome::Read { first_offset, values, high_watermark: response.high_watermark })
}
