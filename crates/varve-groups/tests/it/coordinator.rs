//! A coordinator of classic groups with a simulated log.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use varve_groups::{
    ClassicEffect, ClassicGroupError, ClassicGroups, Command, ConsumerGroupError, Groups, JoinGroup,
    JoinedGroup, MemberIdentity, NewOffset, OFFSET_METADATA_BYTES_MAX, Protocol, RequestId, Response,
    SyncGroup, SyncedGroup,
};
use varve_types::{Offset, PartitionId, Timestamp};

pub(crate) const GROUP: &str = "g";

/// The largest command that a replicated log accepts.
const COMMAND_BYTES_MAX: usize = 1024 * 1024;

/// The answer to a request that may have waited.
#[derive(Clone, Debug)]
pub(crate) enum Answer {
    Joined(Result<JoinedGroup, ClassicGroupError>),
    Synced(Result<SyncedGroup, ClassicGroupError>),
    Left(Vec<Result<(), ClassicGroupError>>),
}

#[derive(Debug)]
pub(crate) struct Coordinator {
    pub(crate) groups: Groups,
    pub(crate) classic: ClassicGroups,
    pub(crate) now: Duration,
    /// Whether commands wait until [`Coordinator::apply_next`] is called.
    pub(crate) is_log_paused: bool,
    log: VecDeque<Command>,
    answers: HashMap<RequestId, Answer>,
    requests: u64,
}

impl Coordinator {
    pub(crate) fn new() -> Self {
        let groups = Groups::default();
        let now = Duration::from_secs(100);
        let classic = ClassicGroups::new(now, &groups);
        let log = VecDeque::new();
        let answers = HashMap::new();
        Self { groups, classic, now, is_log_paused: false, log, answers, requests: 0 }
    }

    /// Another node becomes the leader. Commands that were not committed are lost, and so are the requests that wait.
    pub(crate) fn fail_over(&mut self) {
        self.log.clear();
        let restored = Groups::decode(&self.groups.encode()).unwrap();
        assert_eq!(restored, self.groups);
        self.groups = restored;
        self.classic = ClassicGroups::new(self.now, &self.groups);
    }

    pub(crate) fn apply(&mut self, command: &Command) -> Result<Response, ConsumerGroupError> {
        let encoded = command.encode();
        assert!(encoded.len() <= COMMAND_BYTES_MAX, "the log refuses the command");
        // What the log stores must decode to the same command.
        self.groups.apply(&Command::decode(&encoded).unwrap())
    }

    fn run(&mut self, effects: Vec<ClassicEffect>) {
        for effect in effects {
            let (request, answer) = match effect {
                ClassicEffect::Joined { request, result } => (request, Answer::Joined(result)),
                ClassicEffect::Synced { request, result } => (request, Answer::Synced(result)),
                ClassicEffect::Left { request, results } => (request, Answer::Left(results)),
                ClassicEffect::Propose { group, change, subject } => {
                    let now = Timestamp::new(i64::try_from(self.now.as_millis()).unwrap());
                    self.log.push_back(Command::ChangeGeneration { group, change, subject, now });
                    continue;
                }
            };
            assert!(self.answers.insert(request, answer).is_none(), "a request was answered twice");
        }
        assert!(self.log.len() <= 1, "a group has several commands in flight");
        while !self.is_log_paused && self.apply_next() {}
    }

    /// Applies the next command of the log, and reports the outcome. Returns false if there is none.
    pub(crate) fn apply_next(&mut self) -> bool {
        let Some(command) = self.log.pop_front() else { return false };
        let outcome = self.apply(&command);
        // A coordinator that does not learn the outcome proposes the command again.
        assert_eq!(self.apply(&command), outcome);
        let effects = self.classic.proposal_completed(self.now, &self.groups, &GROUP.into(), outcome);
        self.run(effects);
        true
    }

    /// Lets time pass.
    pub(crate) fn advance(&mut self, time: Duration) {
        let until = self.now + time;
        for _ in 0..10_000 {
            let Some(deadline) = self.classic.next_deadline().filter(|deadline| *deadline <= until) else {
                self.now = until;
                return;
            };
            self.now = self.now.max(deadline);
            let effects = self.classic.tick(self.now, &self.groups);
            self.run(effects);
        }
        panic!("the coordinator does not process a deadline");
    }

    fn next_request(&mut self) -> RequestId {
        self.requests += 1;
        RequestId(self.requests)
    }

    pub(crate) fn join(&mut self, join: &JoinGroup) -> RequestId {
        let request = self.next_request();
        let effects = self.classic.join(self.now, &self.groups, request, join);
        self.run(effects);
        request
    }

    pub(crate) fn sync(&mut self, sync: &SyncGroup) -> RequestId {
        let request = self.next_request();
        let effects = self.classic.sync(self.now, &self.groups, request, sync);
        self.run(effects);
        request
    }

    pub(crate) fn leave(&mut self, members: &[MemberIdentity]) -> RequestId {
        let request = self.next_request();
        let effects = self.classic.leave(self.now, &self.groups, request, &GROUP.into(), members);
        self.run(effects);
        request
    }

    pub(crate) fn cancel(&mut self, request: RequestId) {
        let effects = self.classic.cancel(self.now, &self.groups, &GROUP.into(), request);
        self.run(effects);
    }

    pub(crate) fn heartbeat(
        &mut self,
        member: &MemberIdentity,
        generation: i32,
    ) -> Result<(), ClassicGroupError> {
        self.classic.heartbeat(self.now, GROUP, member, generation)
    }

    /// Checks a commit, and returns the command to propose.
    pub(crate) fn check_commit(
        &mut self,
        member: &MemberIdentity,
        generation: i32,
        offsets: &[(u64, u64)],
    ) -> Result<Command, ClassicGroupError> {
        let member = self.classic.check_commit(self.now, &self.groups, GROUP, member, generation)?;
        let offset = |(partition, offset): &(u64, u64)| NewOffset {
            partition: PartitionId::new(*partition),
            offset: Offset::new(*offset),
            leader_epoch: -1,
            metadata: "".into(),
        };
        let offsets = offsets.iter().map(offset).collect();
        let now = Timestamp::new(1);
        Ok(Command::Commit { group: GROUP.into(), member, offsets, subject: None, now })
    }

    pub(crate) fn commit(
        &mut self,
        member: &MemberIdentity,
        generation: i32,
        partition: u64,
        offset: u64,
    ) -> Result<(), ClassicGroupError> {
        let command = self.check_commit(member, generation, &[(partition, offset)])?;
        assert!(self.apply(&command)?.refused.is_empty());
        Ok(())
    }

    pub(crate) fn committed(&self, partition: u64) -> Option<u64> {
        Some(self.groups.get(GROUP)?.offsets().get(&PartitionId::new(partition))?.offset.get())
    }

    /// Removes and returns the answer to a request, if it has one.
    pub(crate) fn answer(&mut self, request: RequestId) -> Option<Answer> {
        self.answers.remove(&request)
    }

    pub(crate) fn joined(&mut self, request: RequestId) -> Option<Result<JoinedGroup, ClassicGroupError>> {
        match self.answer(request)? {
            Answer::Joined(result) => Some(result),
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn synced(&mut self, request: RequestId) -> Option<Result<SyncedGroup, ClassicGroupError>> {
        match self.answer(request)? {
            Answer::Synced(result) => Some(result),
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn left(&mut self, request: RequestId) -> Option<Vec<Result<(), ClassicGroupError>>> {
        match self.answer(request)? {
            Answer::Left(results) => Some(results),
            other => panic!("{other:?}"),
        }
    }
}

/// Commits offsets for another group until the shard accepts no more.
pub(crate) fn fill_shard(groups: &mut Groups) {
    let is_refused = |number| groups.apply(&large_commit("large", None, number)).is_err();
    assert!((0..1_000).any(is_refused), "the size of a shard is not limited");
}

/// A commit of 400 KiB. Commits with different numbers have different partitions.
pub(crate) fn large_commit(group: &str, subject: Option<&str>, number: u64) -> Command {
    let offset = |partition| NewOffset {
        partition: PartitionId::new(partition),
        offset: Offset::new(1),
        leader_epoch: -1,
        metadata: "x".repeat(OFFSET_METADATA_BYTES_MAX).into(),
    };
    Command::Commit {
        group: group.into(),
        member: None,
        offsets: (number * 100..(number + 1) * 100).map(offset).collect(),
        subject: subject.map(Arc::from),
        now: Timestamp::new(1),
    }
}

/// The JoinGroup request of a consumer with version 3 of the protocol, which needs only one request. The session
/// timeout is 10 s, and the rebalance timeout 60 s.
pub(crate) fn consumer(id: &str, new_id: &str) -> JoinGroup {
    JoinGroup {
        group: GROUP.into(),
        identity: dynamic(id),
        new_id: new_id.into(),
        session_timeout_ms: 10_000,
        rebalance_timeout_ms: 60_000,
        protocol_type: "consumer".into(),
        protocols: vec![protocol("range", &subscription(&["t"], b""))],
        ..JoinGroup::default()
    }
}

pub(crate) fn protocol(name: &str, metadata: &[u8]) -> Protocol {
    Protocol { name: name.into(), metadata: metadata.into() }
}

/// The metadata of a consumer, as Kafka's clients encode it.
pub(crate) fn subscription(topics: &[&str], user_data: &[u8]) -> Vec<u8> {
    let mut bytes = vec![0, 0];
    bytes.extend(u32::try_from(topics.len()).unwrap().to_be_bytes());
    for topic in topics {
        bytes.extend(u16::try_from(topic.len()).unwrap().to_be_bytes());
        bytes.extend(topic.as_bytes());
    }
    bytes.extend(u32::try_from(user_data.len()).unwrap().to_be_bytes());
    bytes.extend(user_data);
    bytes
}

pub(crate) fn dynamic(id: &str) -> MemberIdentity {
    MemberIdentity { member: id.into(), instance: None }
}

pub(crate) fn static_member(id: &str, instance: &str) -> MemberIdentity {
    MemberIdentity { member: id.into(), instance: Some(instance.into()) }
}

pub(crate) fn assignments(assignments: &[(&str, &str)]) -> Vec<(Arc<str>, Arc<[u8]>)> {
    assignments.iter().map(|(id, assignment)| (Arc::from(*id), Arc::from(assignment.as_bytes()))).collect()
}
