//! A producer without transactions in the partitions that have them. Its records are often behind an open transaction.

use super::note_failure;
use crate::check::Ending;
use crate::cluster::load::{Load, pause};
use crate::cluster::plan::ORDERS;
use varve_client::Client;
use varve_client::unstable::api::v1;
use varve_env::{Entropy, SeededEntropy};

/// Maximum pause after a record, in milliseconds.
const PAUSE_MS_MAX: u64 = 200;

pub(super) async fn run(load: &Load, client: &Client, entropy: SeededEntropy) {
    let journal = &load.journal;
    while !load.is_over() {
        // A record with an unknown outcome may arrive after the next one, so each has a producer of its own.
        let number = journal.begin_transaction(journal.session());
        journal.end_transaction(number, Ending::Unknown);
        let text = Some(journal.value_in(number).to_string().into());
        let request = v1::ProduceRequest {
            topic: ORDERS.to_owned(),
            partition: Some(entropy.below(2) as u32),
            records: vec![v1::ProduceRecord { key: text.clone(), value: text, ..Default::default() }],
            ..Default::default()
        };
        match client.unstable().produce(request).await {
            Ok(_) => journal.acknowledge_plain_record(number),
            Err(error) => note_failure(load, "the plain producer", error),
        }
        pause(&entropy, PAUSE_MS_MAX).await;
    }
}
