//! An administrator who transfers leadership, as before maintenance.

use super::producer::is_unexpected;
use super::{Load, pause};
use crate::cluster::host::chain;
use crate::cluster::journal::TopicPartition;
use varve_client::{Client, ClientError};
use varve_env::{Entropy, SeededEntropy};

/// Maximum pause between two transfers, in milliseconds.
const PAUSE_MS_MAX: u64 = 4_000;

pub(super) async fn run(load: Load, client: Client, entropy: SeededEntropy) {
    let partitions: Vec<TopicPartition> = load.plan.partitions().collect();
    // The first transfer is at once, while most groups are idle.
    while !load.is_over() {
        // One of the partitions, or the controller.
        let index = usize::try_from(entropy.below(partitions.len() as u64 + 1)).unwrap_or(0);
        let result = transfer(&client, partitions.get(index).copied()).await;
        load.journal.note(&format!(
            "transferred the leadership of {:?}: {}",
            partitions.get(index),
            result.is_ok()
        ));
        if let Some(error) = result.err().filter(is_unexpected) {
            load.journal.report_violation(format!("cannot transfer leadership: {}", chain(&error)));
        }
        pause(&entropy, PAUSE_MS_MAX).await;
    }
}

async fn transfer(client: &Client, partition: Option<TopicPartition>) -> Result<(), ClientError> {
    match partition {
        Some(TopicPartition { topic, number }) => {
            client.admin().transfer_leadership(topic, number, None).await
        }
        None => client.admin().transfer_controller(None).await,
    }
    .map(drop)
}
