//! The load: clients that append and read, and record the results.

mod administrator;
mod conditional_producer;
mod consumer;
mod copies;
mod group_member;
mod intruder;
mod linearizable_reader;
mod operator;
mod producer;
mod transactions;

use super::clock::SkewedClock;
use super::journal::{Journal, TopicPartition};
use super::network::SimNetwork;
use super::plan::Plan;
use super::security::{BACKUP_OPERATOR, Certificates};
use futures::future::LocalBoxFuture;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use varve_client::Client;
use varve_client::unstable::UnstableOptions;
use varve_env::store::MemoryStores;
use varve_env::telemetry::Telemetry;
use varve_env::{Blocking, Entropy, Env, SeededEntropy, TaskSpawn};

pub(super) use consumer::read_replica;
pub(super) use copies::check_copies;
pub(super) use producer::probe;
pub(super) use transactions::{probe_transaction, read_after_transactions};

/// The hosts of clients.
pub(super) const CLIENT_HOSTS: [&str; 2] = ["client-1", "client-2"];
/// Limit for a call. Longer than all faults, so that a failed call is a violation.
const CALL_TIMEOUT: Duration = Duration::from_secs(120);
/// Limit for one attempt of a call.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

/// The load of a run.
#[derive(Clone, Debug)]
pub(super) struct Load {
    pub(super) plan: Rc<Plan>,
    pub(super) journal: Journal,
    seed: u64,
    certificates: Option<Certificates>,
    stores: MemoryStores,
    /// Whether clients must start no more appends.
    is_over: Rc<Cell<bool>>,
    /// The number of tasks that append, or make copies.
    appending: Rc<Cell<usize>>,
    /// The number of members of the consumer group that are done.
    members_done: Rc<Cell<usize>>,
    /// The final ends of the partitions, where consumers stop.
    ends: Rc<RefCell<BTreeMap<TopicPartition, u64>>>,
    operations: Rc<RefCell<operator::Operations>>,
}

impl Load {
    pub(super) fn new(
        seed: u64,
        plan: &Rc<Plan>,
        journal: &Journal,
        certificates: Option<Certificates>,
        stores: MemoryStores,
    ) -> Self {
        Self {
            plan: Rc::clone(plan),
            journal: journal.clone(),
            seed,
            certificates,
            stores,
            is_over: Rc::default(),
            appending: Rc::default(),
            members_done: Rc::default(),
            ends: Rc::default(),
            operations: Rc::default(),
        }
    }

    /// Stops new appends. Pending ones continue.
    pub(super) fn stop_appending(&self) {
        self.is_over.set(true);
    }

    /// The number of tasks that still wait for an append.
    pub(super) fn appending(&self) -> usize {
        self.appending.get()
    }

    /// Whether the consumer group has processed all records, and reads no more.
    pub(super) fn is_group_done(&self) -> bool {
        self.members_done.get() == CLIENT_HOSTS.len()
    }

    /// Sets the final end of a partition, so that its consumers stop there.
    pub(super) fn stop_reading(&self, partition: TopicPartition, end: u64) {
        self.ends.borrow_mut().insert(partition, end);
    }

    fn is_over(&self) -> bool {
        self.is_over.get()
    }

    /// Whether the consumer group has processed all records.
    fn is_processed(&self) -> bool {
        let is_processed = |partition: TopicPartition| {
            self.end_of(partition).is_some_and(|end| self.journal.processed(partition) >= end)
        };
        self.plan.partitions().all(is_processed)
    }

    fn end_of(&self, partition: TopicPartition) -> Option<u64> {
        self.ends.borrow().get(&partition).copied()
    }

    /// Runs a task that appends, after a delay. Counts it as appending until it ends.
    async fn append_after(self, delay: Duration, task: impl Future<Output = ()>) {
        self.appending.set(self.appending.get() + 1);
        tokio::time::sleep(delay).await;
        task.await;
        self.appending.set(self.appending.get() - 1);
    }

    /// Runs all clients of one host.
    pub(super) async fn run(self, host: usize) -> turmoil::Result {
        let client = self.connect(host as u64, CLIENT_HOSTS[host]).await?;
        let mut tasks = JoinSet::new();
        for (number, partition) in self.plan.partitions().enumerate() {
            let entropy = SeededEntropy::new(self.seed ^ ((host as u64) << 48) ^ ((number as u64) << 56));
            // Appends begin later in each partition, so that faults also affect idle groups.
            let delay = Duration::from_millis(self.plan.faults_ms / 8 * number as u64);
            for task in self.tasks(host, &client, partition, delay, entropy) {
                tasks.spawn_local(task);
            }
        }
        let entropy = SeededEntropy::new(self.seed ^ ((host as u64) << 48) ^ 0x6772);
        tasks.spawn_local(group_member::run(self.clone(), client.clone(), entropy));
        if self.plan.has_transactions() {
            tasks.spawn_local(transactions::run(self.clone(), client.clone(), host));
        }
        if host == 0 && self.plan.backs_up {
            let client = self.connect(102, BACKUP_OPERATOR).await?;
            let load = self.clone();
            let operator = async move { operator::Operator::new(&load, &client).run().await };
            tasks.spawn_local(self.clone().append_after(Duration::ZERO, operator));
        }
        if host == 1 {
            tasks.spawn_local(administrator::run(
                self.clone(),
                client,
                SeededEntropy::new(self.seed ^ 0x7374),
            ));
        }
        if let (0, Some(certificates)) = (host, &self.certificates) {
            let entropy = SeededEntropy::new(self.seed ^ 0x7372);
            tasks.spawn_local(intruder::run(self.clone(), certificates.clone(), entropy));
        }
        tasks.join_all().await;
        Ok(())
    }

    /// The clients of a partition on one host. Appends begin after `delay`. Only the first host has a conditional
    /// producer.
    fn tasks(
        &self,
        host: usize,
        client: &Client,
        partition: TopicPartition,
        delay: Duration,
        entropy: SeededEntropy,
    ) -> Vec<LocalBoxFuture<'static, ()>> {
        let entropy = Rc::new(entropy);
        let producer = producer::run(self.clone(), client.clone(), partition, Rc::clone(&entropy));
        let consumer = consumer::run(self.clone(), client.clone(), partition);
        let reader = linearizable_reader::run(self.clone(), client.clone(), partition, Rc::clone(&entropy));
        let mut tasks: Vec<LocalBoxFuture<'static, ()>> =
            vec![Box::pin(self.clone().append_after(delay, producer)), Box::pin(consumer), Box::pin(reader)];
        if host == 0 {
            let producer = conditional_producer::run(self.clone(), client.clone(), partition, entropy);
            tasks.push(Box::pin(self.clone().append_after(delay, producer)));
        }
        tasks
    }

    /// Connects a client with this name; in a secured cluster, with its certificate.
    pub(super) async fn connect(
        &self,
        number: u64,
        name: &str,
    ) -> Result<Client, Box<dyn std::error::Error>> {
        let builder = Client::builder()
            .env(self.env(number))
            .call_timeout(CALL_TIMEOUT)
            .attempt_timeout(ATTEMPT_TIMEOUT);
        let builder = match &self.certificates {
            Some(certificates) => builder.tls(certificates.of_client(name)?),
            None => builder,
        };
        Ok(builder.connect(&self.plan.address()).await?)
    }

    /// The environment of a client.
    fn env(&self, number: u64) -> Env {
        Env {
            clock: Arc::new(SkewedClock::default()),
            entropy: Arc::new(SeededEntropy::new(self.seed ^ number ^ 0x0063_6C69_656E_7400)),
            spawn: Arc::new(TaskSpawn),
            blocking: Blocking::Inline,
            network: Arc::new(SimNetwork),
            telemetry: Telemetry::off(),
            ..Env::real()
        }
    }
}

/// Selects a random item. There must be one.
fn pick<'a, T>(entropy: &dyn Entropy, items: &'a [T]) -> &'a T {
    &items[entropy.below(items.len() as u64) as usize]
}

/// Waits for a random time up to this limit, in milliseconds.
async fn pause(entropy: &dyn Entropy, ms_max: u64) {
    tokio::time::sleep(Duration::from_millis(entropy.below(1 + ms_max))).await;
}
