//! Compares the answers to transactional producers with those of Apache Kafka.
//!
//! An error code determines whether a client repeats a request, aborts its transaction, or stops. Each scenario runs
//! with three sets of request versions, and `transaction_dialogue.txt` has the answers of Kafka 4.4.0.
//!
//! Never edit this file of answers. To record it again, start one Kafka server, and run this test with its address in
//! `VARVE_RECORD_KAFKA`. The server needs these settings:
//!
//! ```text
//! offsets.topic.replication.factor=1
//! transaction.state.log.replication.factor=1
//! transaction.state.log.min.isr=1
//! ```

use std::net::SocketAddr;
use std::time::{Duration, Instant, SystemTime};

use futures::future::join_all;
use varve_kafka::{
    AddOffsetsToTxnRequest, AddPartitionsToTxnRequest, AddPartitionsToTxnTopic, CreatableTopic,
    CreateTopicsRequest, DescribeProducersRequest, DescribeProducersTopic, DescribeTransactionsRequest,
    EndTxnRequest, ErrorCode, FindCoordinatorRequest, InitProducerIdRequest, ListTransactionsRequest,
    OffsetFetchRequest, OffsetFetchRequestTopic, ProduceRequest, Request, TxnOffsetCommitRequest,
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic, WritableTxnMarker, WritableTxnMarkerTopic,
    WriteTxnMarkersRequest,
};
use varve_types::{ProducerEpoch, ProducerId, Sequence};

use self::Step::{
    Abort, AbortInPartition, Add, AddGroup, AddUnknownTopic, AwaitTimeout, Commit, CommitOffset,
    CommitOffsetAsStranger, Describe, DescribeProducer, FetchStableOffset, Init, InitWithTimeout, List,
    OtherProducerId, Produce, ProduceAfterGap, ProduceOutside, ProduceWithoutId, Resume, Rewind,
};
use super::{KafkaClient, append, batch, produce};
use crate::support::{TOPIC, TestNode};
use crate::test_cluster::until;

const RECORDED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/kafka/transaction_dialogue.txt");

const SCENARIOS: &[(&str, &[Step])] = &[
    ("commit", &[Init, Describe, Add, Produce, Produce, Describe, DescribeProducer, Commit, Describe]),
    ("abort", &[Init, Add, Produce, Abort, Describe, DescribeProducer, Add, Produce, Commit]),
    ("list", &[Init, List, Add, Produce, List]),
    ("commit without transaction", &[Init, Commit]),
    ("abort without transaction", &[Init, Abort]),
    ("commit after commit", &[Init, Add, Produce, Commit, Commit]),
    ("abort after commit", &[Init, Add, Produce, Commit, Abort]),
    ("commit after abort", &[Init, Add, Produce, Abort, Commit]),
    ("abort after abort", &[Init, Add, Produce, Abort, Abort]),
    ("retry of commit", &[Init, Add, Produce, Commit, Rewind, Abort, Commit]),
    ("retry of abort", &[Init, Add, Produce, Abort, Rewind, Commit, Abort]),
    ("late batch", &[Init, Add, Produce, Commit, Rewind, Produce]),
    ("fenced while idle", &[Init, Init, Rewind, Add, Produce, AddGroup, CommitOffset, Commit, Abort]),
    ("fenced while open", &[Init, Add, Produce, Init, Rewind, Add, Produce, CommitOffset, Commit, Abort]),
    ("fenced instance resumes", &[Init, Init, Rewind, Resume]),
    ("resume", &[Init, Resume, Rewind, Resume, Add, Produce, Commit]),
    ("resume while open", &[Init, Add, Produce, Resume, Add, Produce, Commit]),
    ("resume with unknown id", &[Resume]),
    ("unknown id", &[Describe, Add, Produce, AddGroup, CommitOffset, Commit, Abort]),
    ("other producer id", &[Init, OtherProducerId, Add, Produce, AddGroup, CommitOffset, Commit, Resume]),
    ("unknown topic", &[Init, AddUnknownTopic, Describe]),
    ("invalid timeout", &[InitWithTimeout(i32::MAX), InitWithTimeout(0)]),
    ("commit after timeout", &[InitWithTimeout(1), AwaitTimeout, Add, Produce, Commit]),
    ("abort after timeout", &[InitWithTimeout(1), AwaitTimeout, Abort]),
    ("resume after timeout", &[InitWithTimeout(1), AwaitTimeout, Resume]),
    ("produce without add", &[Init, Produce]),
    ("produce without id", &[Init, Add, ProduceWithoutId]),
    ("produce outside", &[Init, Add, Produce, ProduceOutside]),
    ("first sequence", &[Init, Add, ProduceAfterGap]),
    ("gap in sequence", &[Init, Add, Produce, ProduceAfterGap]),
    ("offsets", &[Init, AddGroup, CommitOffset, FetchStableOffset, Commit, FetchStableOffset]),
    ("aborted offsets", &[Init, AddGroup, CommitOffset, Abort, FetchStableOffset]),
    ("offsets without add", &[Init, CommitOffset]),
    (
        "offsets of a stranger",
        &[Init, AddGroup, CommitOffsetAsStranger, CommitOffset, CommitOffsetAsStranger],
    ),
    ("abort in one partition", &[Init, Add, Produce, AbortInPartition]),
];

/// Where Varve deliberately differs: the end of the step's name, and Varve's answer.
const DIFFERENCES: &[(&str, &str)] = &[
    // Kafka aborts a part of a transaction that its producer can still commit.
    ("abort in one partition, 4 AbortInPartition", "INVALID_TXN_STATE"),
    // Kafka Streams recovers from this code, but stops after Kafka's INVALID_TXN_STATE.
    ("new, commit after timeout, 5 Commit", "PRODUCER_FENCED"),
    // Kafka has ILLEGAL_GENERATION while the group does not exist. Clients abort after both codes.
    ("offsets of a stranger, 3 CommitOffsetAsStranger", "UNKNOWN_MEMBER_ID"),
];

/// The versions of the requests of a client.
struct Versions {
    name: &'static str,
    init: i16,
    add: i16,
    commit_offset: i16,
    end: i16,
    produce: i16,
}

/// The last versions without `PRODUCER_FENCED`, the last ones of the old protocol, and the new protocol (KIP-890).
const VERSIONS: [Versions; 3] = [
    Versions { name: "early", init: 3, add: 1, commit_offset: 3, end: 1, produce: 10 },
    Versions { name: "old", init: 4, add: 3, commit_offset: 4, end: 4, produce: 11 },
    Versions { name: "new", init: 5, add: 3, commit_offset: 5, end: 5, produce: 12 },
];

#[derive(Clone, Copy, Debug)]
enum Step {
    /// `InitProducerId` of a new instance.
    Init,
    /// The same with this transaction timeout, in milliseconds.
    InitWithTimeout(i32),
    /// `InitProducerId` with the id and epoch that the producer has.
    Resume,
    /// Continues as before the last `InitProducerId` or `EndTxn`: as a former instance, or as if the answer was lost.
    Rewind,
    /// Continues with a producer id that does not belong to the transactional id.
    OtherProducerId,
    /// `AddPartitionsToTxn`. The new protocol omits it.
    Add,
    /// The same with a second topic, which does not exist.
    AddUnknownTopic,
    /// `AddOffsetsToTxn`. The new protocol omits it.
    AddGroup,
    Produce,
    /// Skips some sequence numbers.
    ProduceAfterGap,
    /// A batch that is not transactional.
    ProduceOutside,
    /// A transactional batch in a request without a transactional id.
    ProduceWithoutId,
    /// `TxnOffsetCommit` without a member.
    CommitOffset,
    /// The same for a member that the group does not have.
    CommitOffsetAsStranger,
    /// `OffsetFetch` with `require_stable`.
    FetchStableOffset,
    Commit,
    Abort,
    /// `WriteTxnMarkers`, as `kafka-transactions abort` sends it.
    AbortInPartition,
    /// Opens a transaction, and waits until the server has aborted it.
    AwaitTimeout,
    Describe,
    DescribeProducer,
    /// `ListTransactions` with each kind of filter.
    List,
}

/// The id and epoch of a producer, and its next sequence number.
#[derive(Clone, Copy)]
struct Identity {
    id: i64,
    epoch: i16,
    sequence: i32,
}

/// An id that no server has issued.
const UNKNOWN_PRODUCER: Identity = Identity { id: 1 << 40, epoch: 0, sequence: 0 };

/// No transaction of a scenario lasts this long.
const TIMEOUT_MS: i32 = 600_000;

struct Producer {
    client: KafkaClient,
    versions: &'static Versions,
    /// The transactional id, and the name of the consumer group.
    name: String,
    current: Identity,
    /// See [`Step::Rewind`].
    former: Identity,
}

impl Producer {
    /// Returns the answer of the server, if the step sends a request.
    async fn perform(&mut self, step: Step) -> Option<String> {
        Some(match step {
            Add | AddGroup if self.versions.end >= 5 => return None,
            Rewind => {
                self.current = self.former;
                return None;
            }
            OtherProducerId => {
                self.current = UNKNOWN_PRODUCER;
                return None;
            }
            Init => self.init(TIMEOUT_MS, -1, -1).await,
            InitWithTimeout(timeout_ms) => self.init(timeout_ms, -1, -1).await,
            Resume => self.init(TIMEOUT_MS, self.current.id, self.current.epoch).await,
            Add => self.add(&[TOPIC]).await,
            AddUnknownTopic => self.add(&[TOPIC, "unknown"]).await,
            AddGroup => self.add_group().await,
            Produce | ProduceAfterGap | ProduceOutside | ProduceWithoutId => self.produce(step).await,
            CommitOffset => self.commit_offset("", -1).await,
            CommitOffsetAsStranger => self.commit_offset("stranger", 3).await,
            FetchStableOffset => self.fetch_stable_offset().await,
            Commit => self.end(true).await,
            Abort => self.end(false).await,
            AbortInPartition => self.abort_in_partition().await,
            AwaitTimeout => self.await_timeout().await,
            Describe => self.describe().await,
            DescribeProducer => self.describe_producer().await,
            List => self.list().await,
        })
    }

    /// Repeats a request after temporary errors, as clients do. Returns the last response and its code.
    async fn ask<R: Request + Clone>(
        &mut self,
        version: i16,
        request: R,
        code: impl Fn(&R::Response) -> ErrorCode,
    ) -> (R::Response, ErrorCode) {
        const TEMPORARY: [ErrorCode; 7] = [
            ErrorCode::NOT_LEADER_OR_FOLLOWER,
            ErrorCode::REQUEST_TIMED_OUT,
            ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
            ErrorCode::COORDINATOR_NOT_AVAILABLE,
            ErrorCode::NOT_COORDINATOR,
            ErrorCode::NOT_ENOUGH_REPLICAS,
            ErrorCode::CONCURRENT_TRANSACTIONS,
        ];
        let mut backoff = Backoff::new();
        loop {
            let response = self.client.ask_in(version, request.clone()).await;
            let code = code(&response);
            if !TEMPORARY.contains(&code) || !backoff.wait().await {
                return (response, code);
            }
        }
    }

    async fn find_coordinators(&mut self) {
        for key_type in [0, 1] {
            let request = FindCoordinatorRequest { key_type, key: self.name.clone(), ..Default::default() };
            assert_eq!(self.ask(2, request, |response| response.error_code).await.1, ErrorCode::NONE);
        }
    }

    async fn init(&mut self, transaction_timeout_ms: i32, producer_id: i64, producer_epoch: i16) -> String {
        let transactional_id = Some(self.name.clone());
        let request =
            InitProducerIdRequest { transactional_id, transaction_timeout_ms, producer_id, producer_epoch };
        let (response, code) = self.ask(self.versions.init, request, |response| response.error_code).await;
        self.continue_as(code, response.producer_id, response.producer_epoch).await
    }

    async fn end(&mut self, committed: bool) -> String {
        let request = EndTxnRequest {
            transactional_id: self.name.clone(),
            producer_id: self.current.id,
            producer_epoch: self.current.epoch,
            committed,
        };
        let (response, code) = self.ask(self.versions.end, request, |response| response.error_code).await;
        match self.versions.end {
            ..5 => self.continue_as(code, self.current.id, self.current.epoch).await,
            _ => self.continue_as(code, response.producer_id, response.producer_epoch).await,
        }
    }

    /// Takes the id and epoch of a response, and waits for the markers, so that the next answers do not depend on time.
    async fn continue_as(&mut self, code: ErrorCode, id: i64, epoch: i16) -> String {
        if code != ErrorCode::NONE {
            return format!("{code:?}");
        }
        self.await_state(|state| !state.contains("Prepare")).await;
        self.former = self.current;
        if (id, epoch) == (self.current.id, self.current.epoch) {
            return "same epoch".to_owned();
        }
        self.current = Identity { id, epoch, sequence: 0 };
        // Not the epoch itself: each repetition of InitProducerId raises it.
        let change = match id == self.former.id {
            true if epoch > self.former.epoch => "higher epoch",
            true => "lower epoch",
            false => "new id",
        };
        change.to_owned()
    }

    async fn add(&mut self, topics: &[&str]) -> String {
        let topic = |name: &&str| AddPartitionsToTxnTopic { name: (*name).to_owned(), partitions: vec![0] };
        let request = AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: self.name.clone(),
            v3_and_below_producer_id: self.current.id,
            v3_and_below_producer_epoch: self.current.epoch,
            v3_and_below_topics: topics.iter().map(topic).collect(),
        };
        let (response, _) = self
            .ask(self.versions.add, request, |response| {
                response.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
            })
            .await;
        let mut results = response.results_by_topic_v3_and_below;
        results.sort_by(|a, b| a.name.cmp(&b.name));
        let codes = results.iter().map(|topic| topic.results_by_partition[0].partition_error_code);
        codes.map(|code| format!("{code:?}")).collect::<Vec<_>>().join(", ")
    }

    async fn add_group(&mut self) -> String {
        let request = AddOffsetsToTxnRequest {
            transactional_id: self.name.clone(),
            producer_id: self.current.id,
            producer_epoch: self.current.epoch,
            group_id: self.name.clone(),
        };
        format!("{:?}", self.ask(self.versions.add, request, |response| response.error_code).await.1)
    }

    async fn produce(&mut self, step: Step) -> String {
        let Identity { id, epoch, sequence } = self.current;
        let sequence = if matches!(step, ProduceAfterGap) { sequence + 5 } else { sequence };
        let mut batch = batch(&["x"]);
        batch.producer(ProducerId::new(id), ProducerEpoch::new(epoch), Sequence::new(sequence));
        batch.transactional(!matches!(step, ProduceOutside));
        let request = ProduceRequest {
            transactional_id: (!matches!(step, ProduceWithoutId)).then(|| self.name.clone()),
            timeout_ms: 30_000,
            ..produce(-1, batch.build().unwrap().into_bytes())
        };
        let (_, code) = self
            .ask(self.versions.produce, request, |response| {
                response.responses[0].partition_responses[0].error_code
            })
            .await;
        if code == ErrorCode::NONE {
            self.current.sequence = sequence + 1;
        }
        format!("{code:?}")
    }

    async fn commit_offset(&mut self, member: &str, generation_id: i32) -> String {
        let partitions = vec![TxnOffsetCommitRequestPartition { committed_offset: 1, ..Default::default() }];
        let request = TxnOffsetCommitRequest {
            transactional_id: self.name.clone(),
            group_id: self.name.clone(),
            producer_id: self.current.id,
            producer_epoch: self.current.epoch,
            generation_id,
            member_id: member.to_owned(),
            group_instance_id: None,
            topics: vec![TxnOffsetCommitRequestTopic { name: TOPIC.to_owned(), partitions }],
        };
        let version = self.versions.commit_offset;
        let (_, code) =
            self.ask(version, request, |response| response.topics[0].partitions[0].error_code).await;
        format!("{code:?}")
    }

    async fn fetch_stable_offset(&mut self) -> String {
        let topic = OffsetFetchRequestTopic {
            name: TOPIC.to_owned(),
            partition_indexes: vec![0],
            ..Default::default()
        };
        let request = OffsetFetchRequest {
            group_id: self.name.clone(),
            topics: Some(vec![topic]),
            require_stable: true,
            ..Default::default()
        };
        let (response, _) = self.ask(7, request, |response| response.error_code).await;
        let partition = &response.topics[0].partitions[0];
        format!("{:?}, offset {}", partition.error_code, partition.committed_offset)
    }

    async fn abort_in_partition(&mut self) -> String {
        let marker = WritableTxnMarker {
            producer_id: self.current.id,
            producer_epoch: self.current.epoch,
            topics: vec![WritableTxnMarkerTopic { name: TOPIC.to_owned(), partition_indexes: vec![0] }],
            ..Default::default()
        };
        let request = WriteTxnMarkersRequest { markers: vec![marker] };
        let (_, code) =
            self.ask(1, request, |response| response.markers[0].topics[0].partitions[0].error_code).await;
        format!("{code:?}")
    }

    /// The answer to the first request is ignored: if it is repeated, the timeout may have passed.
    async fn await_timeout(&mut self) -> String {
        match self.versions.end {
            ..5 => self.add(&[TOPIC]).await,
            _ => self.produce(Produce).await,
        };
        self.current.sequence = 0;
        self.await_state(|state| state.starts_with("CompleteAbort")).await
    }

    async fn await_state(&mut self, is_reached: impl Fn(&str) -> bool) -> String {
        let mut backoff = Backoff::new();
        loop {
            let state = self.describe().await;
            if is_reached(&state) {
                return state;
            }
            assert!(backoff.wait().await, "{} remains {state}", self.name);
        }
    }

    async fn describe(&mut self) -> String {
        let request = DescribeTransactionsRequest { transactional_ids: vec![self.name.clone()] };
        let (response, code) =
            self.ask(0, request, |response| response.transaction_states[0].error_code).await;
        if code != ErrorCode::NONE {
            return format!("{code:?}");
        }
        let found = &response.transaction_states[0];
        let partitions: usize = found.topics.iter().map(|topic| topic.partitions.len()).sum();
        let state = &found.transaction_state;
        format!("{state}, {partitions} partitions, timeout {} ms", found.transaction_timeout_ms)
    }

    async fn describe_producer(&mut self) -> String {
        let topics = vec![DescribeProducersTopic { name: TOPIC.to_owned(), partition_indexes: vec![0] }];
        let request = DescribeProducersRequest { topics };
        let (response, code) =
            self.ask(0, request, |response| response.topics[0].partitions[0].error_code).await;
        let producers = &response.topics[0].partitions[0].active_producers;
        let Some(found) = producers.iter().find(|producer| producer.producer_id == self.current.id) else {
            return format!("{code:?}");
        };
        let state = if found.current_txn_start_offset >= 0 { "open" } else { "not open" };
        let behind = i32::from(self.current.epoch) - found.producer_epoch;
        format!("{state}, {behind} epochs behind, sequence {}", found.last_sequence)
    }

    async fn list(&mut self) -> String {
        let own =
            ListTransactionsRequest { producer_id_filters: vec![self.current.id], ..Default::default() };
        let in_state =
            |state: &str| ListTransactionsRequest { state_filters: vec![state.to_owned()], ..own.clone() };
        let matching = |pattern: &str| ListTransactionsRequest {
            transactional_id_pattern: Some(pattern.to_owned()),
            ..own.clone()
        };
        let mut answers = Vec::new();
        for request in [
            own.clone(),
            in_state("Ongoing"),
            in_state("Dead"),
            in_state("Sleeping"),
            matching(".*list.*"),
            matching("list"),
            matching("("),
        ] {
            let (response, code) = self.ask(2, request, |response| response.error_code).await;
            let states: Vec<_> =
                response.transaction_states.iter().map(|found| &found.transaction_state).collect();
            answers.push(format!("{code:?} {states:?} {:?}", response.unknown_state_filters));
        }
        answers.join(", ")
    }
}

/// Pauses between the attempts of a request.
struct Backoff {
    deadline: Instant,
}

impl Backoff {
    fn new() -> Self {
        Self { deadline: Instant::now() + Duration::from_secs(60) }
    }

    /// Returns whether there is time for another attempt.
    async fn wait(&mut self) -> bool {
        tokio::time::sleep(Duration::from_millis(100)).await;
        Instant::now() < self.deadline
    }
}

/// Runs all scenarios, and returns a line for each answer.
async fn run_dialogue(addr: SocketAddr) -> Vec<String> {
    let mut client = KafkaClient::connect(addr).await;
    let topic = CreatableTopic {
        name: TOPIC.to_owned(),
        num_partitions: 1,
        replication_factor: 1,
        ..Default::default()
    };
    until(async || {
        client.ask(CreateTopicsRequest { topics: vec![topic.clone()], ..Default::default() }).await;
        (append(&mut client, &["first"]).await.is_ok(), "the partition has no leader")
    })
    .await;
    // A server that is recorded may know the names of an earlier run.
    let run = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
    let run_scenario = async |versions: &'static Versions, scenario: &str, steps: &[Step]| {
        let mut producer = Producer {
            client: KafkaClient::connect(addr).await,
            versions,
            name: format!("{run}-{}-{}", versions.name, scenario.replace(' ', "-")),
            current: UNKNOWN_PRODUCER,
            former: UNKNOWN_PRODUCER,
        };
        producer.find_coordinators().await;
        let mut lines = Vec::new();
        for (number, step) in (1..).zip(steps) {
            let answer = producer.perform(*step).await;
            lines.extend(
                answer.map(|answer| format!("{}, {scenario}, {number} {step:?}: {answer}", versions.name)),
            );
        }
        lines
    };
    let mut lines = Vec::new();
    // One after another: Kafka verifies the batches of several producers together, and answers all of them with the codes
    // for the version of one.
    for versions in &VERSIONS {
        let scenarios = SCENARIOS.iter().map(|(scenario, steps)| run_scenario(versions, scenario, steps));
        lines.extend(join_all(scenarios).await.concat());
    }
    lines
}

#[tokio::test(flavor = "multi_thread")]
async fn transactional_producers_get_the_answers_of_kafka() {
    if let Ok(addr) = std::env::var("VARVE_RECORD_KAFKA") {
        let lines = run_dialogue(addr.parse().unwrap()).await;
        return std::fs::write(RECORDED, lines.join("\n") + "\n").unwrap();
    }
    let node = TestNode::start().await;
    let answers = run_dialogue(node.node.rpc_addr()).await;
    let recorded = std::fs::read_to_string(RECORDED).unwrap();
    assert_eq!(answers.len(), recorded.lines().count(), "record the dialogue again");
    let mut unexpected = Vec::new();
    for (answer, recorded) in answers.iter().zip(recorded.lines()) {
        let (step, kafka) = recorded.split_once(": ").unwrap();
        let difference = DIFFERENCES.iter().find(|(name, _)| step.ends_with(name));
        let expected = difference.map_or(kafka, |(_, varve)| varve);
        if *answer != format!("{step}: {expected}") {
            unexpected.push(format!("{answer}, instead of {expected}"));
        }
    }
    assert!(unexpected.is_empty(), "{}", unexpected.join("\n"));
}
