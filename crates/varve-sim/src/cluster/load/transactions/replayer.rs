//! A transactional producer whose requests arrive twice or late: during a transaction, it sends requests of earlier ones.
//! They must have no effect. It leaves its last transaction open, which the timeout must end.

use super::{TIMEOUT, note_failure};
use crate::check::Ending;
use crate::cluster::load::{Load, pause};
use crate::cluster::plan::{ORDERS, TRANSACTION_PARTITIONS};
use std::collections::VecDeque;
use varve_client::unstable::api::time::duration_to_proto;
use varve_client::unstable::api::v1;
use varve_client::{Client, ClientError};
use varve_env::{Entropy, SeededEntropy};

const NAME: &str = "replayer";
/// The number of earlier requests that are kept: those of about two transactions.
const REQUESTS_MAX: usize = 10;
/// Maximum pause after a record, in milliseconds.
const PAUSE_MS_MAX: u64 = 150;

#[derive(Clone)]
enum Request {
    Produce(Box<v1::ProduceRequest>),
    End(v1::EndTransactionRequest),
}

pub(super) async fn run(load: &Load, client: &Client, entropy: SeededEntropy) {
    let mut replayer = Replayer { load, client, entropy, requests: VecDeque::new() };
    while !load.is_over() {
        if let Err(error) = replayer.run_instance().await {
            note_failure(load, NAME, error);
            pause(&replayer.entropy, PAUSE_MS_MAX).await;
        }
    }
}

struct Replayer<'a> {
    load: &'a Load,
    client: &'a Client,
    entropy: SeededEntropy,
    /// The latest requests, including some that were never sent.
    requests: VecDeque<Request>,
}

impl Replayer<'_> {
    /// Runs transactions until a request fails, or the run is over.
    async fn run_instance(&mut self) -> Result<(), ClientError> {
        let journal = &self.load.journal;
        let init = v1::InitTransactionalProducerRequest {
            transactional_id: NAME.to_owned(),
            timeout: Some(duration_to_proto(TIMEOUT)),
            current: None,
        };
        let mut producer = self.client.unstable().call(init).await?.producer.unwrap_or_default();
        let instance = journal.session();
        loop {
            self.requests.drain(..self.requests.len().saturating_sub(REQUESTS_MAX));
            let ended = self.requests.len();
            let number = journal.begin_transaction(instance);
            // For the records that only arrive after the end.
            let late = journal.begin_transaction(journal.session());
            for partition in TRANSACTION_PARTITIONS.iter().filter(|partition| partition.topic == ORDERS) {
                let sent = produce_request(&producer, partition.number, 0, journal.value_in(number));
                let delayed = produce_request(&producer, partition.number, 1, journal.value_in(late));
                self.requests.extend([sent.clone(), delayed].map(Box::new).map(Request::Produce));
                self.client.unstable().produce(sent).await?;
                self.replay_one_of(ended).await;
                pause(&self.entropy, PAUSE_MS_MAX).await;
            }
            if self.load.is_over() {
                return Ok(());
            }
            let (outcome, before, after) = match self.entropy.below(2) {
                0 => (v1::TransactionOutcome::Abort, Ending::Aborted, Ending::Aborted),
                _ => (v1::TransactionOutcome::Commit, Ending::Unknown, Ending::Committed),
            };
            let end = v1::EndTransactionRequest { producer: Some(producer), outcome: outcome.into() };
            self.requests.push_back(Request::End(end.clone()));
            journal.end_transaction(number, before);
            producer = self.client.unstable().call(end).await?.producer.unwrap_or_default();
            journal.end_transaction(number, after);
        }
    }

    /// Sends one of the first `count` requests. The answer may be an error, or the same as before.
    async fn replay_one_of(&self, count: usize) {
        let index = usize::try_from(self.entropy.below(count.max(1) as u64)).unwrap_or(0);
        let result = match self.requests.iter().take(count).nth(index).cloned() {
            Some(Request::Produce(request)) => self.client.unstable().produce(*request).await.map(drop),
            Some(Request::End(request)) => self.client.unstable().call(request).await.map(drop),
            None => Ok(()),
        };
        if let Err(error) = result {
            note_failure(self.load, "a late request", error);
        }
    }
}

fn produce_request(
    producer: &v1::TransactionalProducer,
    partition: u32,
    first_sequence: i32,
    value: u64,
) -> v1::ProduceRequest {
    let text = Some(value.to_string().into());
    let v1::TransactionalProducer { transactional_id, producer_id, producer_epoch } = producer.clone();
    v1::ProduceRequest {
        topic: ORDERS.to_owned(),
        partition: Some(partition),
        records: vec![v1::ProduceRecord { key: text.clone(), value: text, ..Default::default() }],
        producer: Some(v1::ProducerState { producer_id, producer_epoch, first_sequence }),
        transactional_id,
        ..Default::default()
    }
}
