//! A model of Kafka consumers and a network that delays, repeats and loses messages, while the coordinator changes. It
//! checks the guarantees of a classic group:
//!
//! - No partition has two owners within one generation, as the members see it.
//! - After a member may have received its assignment in a generation, commits of older generations are rejected. So are
//!   those of members that have left or were replaced.
//! - An acknowledged commit is never lost, nor replaced by an older one.
//! - The newest process with an instance id is never fenced. Its client would stop.
//! - Once the faults end, the group becomes stable, and its members share all partitions.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use proptest::prelude::*;
use varve_groups::{
    ClassicGroupError, ClassicState, Command, JoinGroup, JoinedGroup, MemberIdentity, RequestId, SyncGroup,
};

use crate::coordinator::{Answer, Coordinator, GROUP, consumer};

const CLIENTS: usize = 4;
const PARTITIONS: u8 = 5;

/// One step. The numbers select a client or a message in transit.
#[derive(Clone, Debug)]
enum Step {
    /// A client sends its next request, unless it waits for an answer.
    Send(usize, Action),
    /// A client stops waiting for an answer, and sends the next request.
    Resend(usize, Action),
    /// Some seconds without faults.
    NoFaults(u8),
    Deliver(usize),
    Repeat(usize),
    Lose(usize),
    /// An answer arrives at its client.
    Answer(usize),
    LoseAnswer(usize),
    /// The log commits a change of the generation.
    CommitChange,
    /// The log commits offsets.
    CommitOffsets,
    Wait(u64),
    /// A client restarts. The coordinator may notice that the connection is closed.
    Crash(usize, bool),
    FailOver,
}

/// What a member of a stable group does next.
#[derive(Clone, Copy, Debug)]
enum Action {
    Heartbeat,
    /// Process a record of each partition, and commit.
    Commit,
    /// Join again, as after a change of topics.
    Join,
    Leave,
}

fn step() -> impl Strategy<Value = Step> {
    let action = prop_oneof![
        4 => Just(Action::Heartbeat),
        6 => Just(Action::Commit),
        1 => Just(Action::Join),
        1 => Just(Action::Leave),
    ];
    prop_oneof![
        12 => (0..CLIENTS, action.clone()).prop_map(|(client, action)| Step::Send(client, action)),
        1 => (0..CLIENTS, action).prop_map(|(client, action)| Step::Resend(client, action)),
        3 => (1..15u8).prop_map(Step::NoFaults),
        12 => any::<usize>().prop_map(Step::Deliver),
        1 => any::<usize>().prop_map(Step::Repeat),
        1 => any::<usize>().prop_map(Step::Lose),
        12 => any::<usize>().prop_map(Step::Answer),
        1 => any::<usize>().prop_map(Step::LoseAnswer),
        6 => Just(Step::CommitChange),
        6 => Just(Step::CommitOffsets),
        4 => (1..3_000u64).prop_map(Step::Wait),
        1 => (0..CLIENTS, any::<bool>()).prop_map(|(client, noticed)| Step::Crash(client, noticed)),
        1 => Just(Step::FailOver),
    ]
}

/// A message of a client. Messages are numbered for each client, which ignores answers to earlier ones.
#[derive(Clone, Debug)]
struct Message {
    client: usize,
    number: u64,
    request: Request,
}

#[derive(Clone, Debug)]
enum Request {
    Join(MemberIdentity),
    Sync(SyncGroup),
    Heartbeat(MemberIdentity, i32),
    Commit(MemberIdentity, i32, Vec<(u64, u64)>),
    Leave(MemberIdentity),
}

/// The answer to a request, or to a heartbeat or commit.
#[derive(Clone, Debug)]
enum Reply {
    Answer(Answer),
    Done(Result<(), ClassicGroupError>),
}

#[derive(Clone, Debug, Default)]
enum ClientState {
    #[default]
    Outside,
    Joined(JoinedGroup),
    Member {
        generation: i32,
        /// The partitions that it processes, with the next offset of each.
        owned: BTreeMap<u64, u64>,
    },
}

#[derive(Clone, Debug, Default)]
struct Client {
    identity: MemberIdentity,
    state: ClientState,
    /// The number of its last message.
    messages: u64,
    /// Whether it has the answer to that.
    is_answered: bool,
}

struct Model {
    coordinator: Coordinator,
    clients: Vec<Client>,
    network: Vec<Message>,
    waiting: Vec<(usize, u64, RequestId)>,
    replies: Vec<(usize, u64, Reply)>,
    /// Commits of offsets that are not applied yet.
    commits: VecDeque<(usize, u64, Command)>,
    /// Numbers the ids of members.
    ids: u64,
    owners: BTreeMap<(i32, u8), Arc<str>>,
    /// The newest generation whose assignment a member may have.
    started: i32,
    /// All ids of each static client.
    static_ids: BTreeMap<Arc<str>, BTreeSet<Arc<str>>>,
    /// The ids that must not commit any more.
    fenced: BTreeSet<Arc<str>>,
    acknowledged: BTreeMap<u64, u64>,
}

impl Model {
    fn new() -> Self {
        let mut coordinator = Coordinator::new();
        coordinator.is_log_paused = true;
        let mut clients = vec![Client::default(); CLIENTS];
        // Half of the members are static.
        for (number, client) in clients.iter_mut().enumerate().skip(CLIENTS / 2) {
            client.identity.instance = Some(format!("static-{number}").into());
        }
        Self {
            coordinator,
            clients,
            network: Vec::new(),
            waiting: Vec::new(),
            replies: Vec::new(),
            commits: VecDeque::new(),
            ids: 0,
            owners: BTreeMap::new(),
            started: 0,
            static_ids: BTreeMap::new(),
            fenced: BTreeSet::new(),
            acknowledged: BTreeMap::new(),
        }
    }

    fn run(&mut self, step: &Step) {
        let take = |number: usize, len: usize| (len > 0).then(|| number % len);
        match *step {
            Step::Send(client, action) if !self.is_waiting(client) => self.send(client, action),
            Step::Send(..) => {}
            Step::Resend(client, action) => self.send(client, action),
            Step::NoFaults(seconds) => (0..seconds).for_each(|_| self.pass_second()),
            Step::Deliver(message) => {
                if let Some(place) = take(message, self.network.len()) {
                    let message = self.network.swap_remove(place);
                    self.deliver(message);
                }
            }
            Step::Repeat(message) => {
                if let Some(place) = take(message, self.network.len()) {
                    self.deliver(self.network[place].clone());
                }
            }
            Step::Lose(message) => {
                take(message, self.network.len()).map(|place| self.network.swap_remove(place));
            }
            Step::Answer(reply) => {
                if let Some(place) = take(reply, self.replies.len()) {
                    let (client, number, reply) = self.replies.swap_remove(place);
                    self.receive(client, number, reply);
                }
            }
            Step::LoseAnswer(reply) => {
                take(reply, self.replies.len()).map(|place| self.replies.swap_remove(place));
            }
            Step::CommitChange => drop(self.coordinator.apply_next()),
            Step::CommitOffsets => self.commit_offsets(),
            Step::Wait(ms) => self.coordinator.advance(Duration::from_millis(ms)),
            Step::Crash(client, noticed) => self.crash(client, noticed),
            Step::FailOver => {
                self.coordinator.fail_over();
                self.waiting.clear();
                self.commits.clear();
            }
        }
        self.collect_answers();
        self.check_offsets();
    }

    fn crash(&mut self, client: usize, noticed: bool) {
        if noticed {
            for (_, _, request) in self.waiting.extract_if(.., |(waiting, ..)| *waiting == client) {
                self.coordinator.cancel(request);
            }
        }
        let Client { identity, messages, .. } = &self.clients[client];
        let identity = MemberIdentity { member: "".into(), instance: identity.instance.clone() };
        self.clients[client] = Client { identity, messages: messages + 1, ..Client::default() };
    }

    fn send(&mut self, number: usize, action: Action) {
        let client = &mut self.clients[number];
        let identity = client.identity.clone();
        let request = match (&mut client.state, action) {
            (ClientState::Member { generation, .. }, Action::Heartbeat) => {
                Request::Heartbeat(identity, *generation)
            }
            (ClientState::Member { generation, owned }, Action::Commit) => {
                owned.values_mut().for_each(|next| *next += 1);
                let offsets = owned.iter().map(|(partition, offset)| (*partition, *offset)).collect();
                Request::Commit(identity, *generation, offsets)
            }
            (ClientState::Member { .. }, Action::Leave) => Request::Leave(identity),
            (ClientState::Joined(joined), _) => Request::Sync(sync(identity, joined)),
            (ClientState::Outside | ClientState::Member { .. }, _) => {
                // A consumer stops processing its partitions before it joins.
                client.state = ClientState::Outside;
                Request::Join(identity)
            }
        };
        client.messages += 1;
        client.is_answered = false;
        self.network.push(Message { client: number, number: client.messages, request });
    }

    /// A message arrives at the coordinator.
    fn deliver(&mut self, Message { client, number, request }: Message) {
        // A connection keeps the order of its messages: commits that were sent before this message are lost.
        self.network.retain(|earlier| {
            earlier.client != client
                || earlier.number > number
                || !matches!(earlier.request, Request::Commit(..))
        });
        let coordinator = &mut self.coordinator;
        let waiting = match request {
            Request::Join(identity) => {
                self.ids += 1;
                let id: Arc<str> = format!("m{:05}", self.ids).into();
                if let (Some(instance), "") = (&identity.instance, &*identity.member) {
                    self.static_ids.entry(Arc::clone(instance)).or_default().insert(Arc::clone(&id));
                }
                let join = JoinGroup {
                    identity,
                    requires_id: client % 2 == 0,
                    may_skip_assignment: client % 2 == 0,
                    ..consumer("", &id)
                };
                coordinator.join(&join)
            }
            Request::Sync(sync) => coordinator.sync(&sync),
            Request::Leave(identity) => coordinator.leave(&[identity]),
            Request::Heartbeat(identity, generation) => {
                let result = coordinator.heartbeat(&identity, generation);
                return self.replies.push((client, number, Reply::Done(result)));
            }
            Request::Commit(identity, generation, offsets) => {
                match coordinator.check_commit(&identity, generation, &offsets) {
                    Ok(command) => self.commits.push_back((client, number, command)),
                    Err(error) => self.replies.push((client, number, Reply::Done(Err(error)))),
                }
                return;
            }
        };
        self.waiting.push((client, number, waiting));
    }

    fn commit_offsets(&mut self) {
        let Some((client, number, command)) = self.commits.pop_front() else { return };
        let result = self.coordinator.apply(&command).map(drop);
        let Command::Commit { member: Some(member), offsets, .. } = command else { unreachable!() };
        if result.is_ok() {
            assert!(i64::from(member.epoch) >= i64::from(self.started), "an old generation has committed");
            assert!(!self.fenced.contains(&member.member), "a fenced member has committed");
            for offset in offsets {
                let newest = self.acknowledged.entry(offset.partition.get()).or_default();
                *newest = offset.offset.get().max(*newest);
            }
        }
        self.replies.push((client, number, Reply::Done(result.map_err(ClassicGroupError::from))));
    }

    /// Takes the answers that the coordinator has given since the last step.
    fn collect_answers(&mut self) {
        let coordinator = &mut self.coordinator;
        self.waiting.retain(|(client, number, request)| match coordinator.answer(*request) {
            Some(answer) => {
                if let Answer::Synced(Ok(_)) = answer {
                    self.started = coordinator.groups.get(GROUP).unwrap().generation().id;
                }
                self.replies.push((*client, *number, Reply::Answer(answer)));
                false
            }
            None => true,
        });
    }

    /// An answer arrives at its client.
    fn receive(&mut self, number: usize, message: u64, reply: Reply) {
        let client = &mut self.clients[number];
        if client.messages != message || client.is_answered {
            return;
        }
        client.is_answered = true;
        let error = match reply {
            Reply::Answer(Answer::Joined(Ok(joined))) => {
                client.identity.member = Arc::clone(&joined.member);
                client.state = ClientState::Joined(joined);
                return;
            }
            Reply::Answer(Answer::Synced(Ok(synced))) => {
                let ClientState::Joined(JoinedGroup { generation, .. }) = client.state else {
                    unreachable!()
                };
                return self.start(number, generation, &synced.assignment);
            }
            Reply::Answer(Answer::Left(results)) => {
                if results == [Ok(())] {
                    self.fenced.insert(Arc::clone(&client.identity.member));
                }
                client.identity.member = "".into();
                client.state = ClientState::Outside;
                return;
            }
            Reply::Done(Ok(())) => return,
            Reply::Answer(Answer::Joined(Err(error)) | Answer::Synced(Err(error)))
            | Reply::Done(Err(error)) => error,
        };
        client.state = ClientState::Outside;
        match error {
            ClassicGroupError::MemberIdRequired { member } => client.identity.member = member,
            ClassicGroupError::UnknownMember => client.identity.member = "".into(),
            ClassicGroupError::FencedInstance => {
                // Messages of former processes may have been delayed until this one had joined.
                let ids = &self.static_ids[client.identity.instance.as_ref().unwrap()];
                assert!(ids.last() > Some(&client.identity.member), "the newest process was fenced");
                client.identity.member = "".into();
            }
            ClassicGroupError::RebalanceInProgress | ClassicGroupError::IllegalGeneration => {}
            other => panic!("{other}"),
        }
    }

    /// A client has received its partitions, and continues at their committed offsets.
    fn start(&mut self, number: usize, generation: i32, assignment: &[u8]) {
        // The offsets are read after all earlier commits.
        while !self.commits.is_empty() {
            self.commit_offsets();
        }
        let MemberIdentity { member, instance } = self.clients[number].identity.clone();
        let partitions = assignment.strip_prefix(b"p").unwrap_or_default();
        for partition in partitions {
            let name = instance.as_ref().unwrap_or(&member);
            let owner = self.owners.entry((generation, *partition)).or_insert_with(|| Arc::clone(name));
            assert_eq!(owner, name, "partition {partition} has two owners in generation {generation}");
        }
        if let Some(instance) = &instance {
            let former = self.static_ids[instance].iter().filter(|id| **id != member);
            let is_stored = |id: &&Arc<str>| {
                self.coordinator.groups.get(GROUP).unwrap().generation().members.contains_key(*id)
            };
            // This answer may have been delayed until the next process has replaced this one.
            self.fenced.extend(former.filter(|id| !is_stored(id)).filter(|id| **id < member).cloned());
        }
        let next = |partition: &u8| {
            let partition = u64::from(*partition);
            (partition, self.coordinator.committed(partition).unwrap_or(0))
        };
        let owned = partitions.iter().map(next).collect();
        self.clients[number].state = ClientState::Member { generation, owned };
    }

    fn check_offsets(&self) {
        for (partition, offset) in &self.acknowledged {
            let committed = self.coordinator.committed(*partition).unwrap();
            assert!(
                committed >= *offset,
                "{partition}: {offset} was acknowledged, and {committed} is stored"
            );
        }
    }

    /// Whether a client waits for an answer that may still come. It does not wait until its offsets are committed.
    fn is_waiting(&self, client: usize) -> bool {
        let last = (client, self.clients[client].messages);
        self.network.iter().any(|message| (message.client, message.number) == last)
            || self.waiting.iter().any(|(client, number, _)| (*client, *number) == last)
            || self.replies.iter().any(|(client, number, _)| (*client, *number) == last)
    }

    /// A second without faults. The log may take longer to commit offsets.
    fn pass_second(&mut self) {
        for client in 0..CLIENTS {
            if !self.is_waiting(client) {
                self.send(client, Action::Commit);
            }
        }
        while !self.network.is_empty() {
            let message = self.network.remove(0);
            self.deliver(message);
        }
        while self.coordinator.apply_next() {}
        while self.commits.len() > 2 * CLIENTS {
            self.commit_offsets();
        }
        self.collect_answers();
        for (client, number, reply) in std::mem::take(&mut self.replies) {
            self.receive(client, number, reply);
        }
        self.coordinator.advance(Duration::from_secs(1));
        self.collect_answers();
    }

    /// Ends all faults. The group must become stable in bounded time.
    fn recover(&mut self) {
        for _ in 0..200 {
            self.pass_second();
            if self.is_stable() {
                return;
            }
        }
        panic!("the group is not stable: {:?}\n{:?}", self.clients, self.coordinator);
    }

    fn is_stable(&self) -> bool {
        let mut partitions: BTreeSet<u64> = BTreeSet::new();
        for client in &self.clients {
            match &client.state {
                ClientState::Member { owned, .. } => partitions.extend(owned.keys()),
                _ => return false,
            }
        }
        let group = self.coordinator.groups.get(GROUP).unwrap();
        partitions.len() == usize::from(PARTITIONS)
            && group.member_count() == CLIENTS
            && !group.generation().has_lost_members
            && self.coordinator.classic.state(GROUP) == ClassicState::Stable
    }
}

/// The SyncGroup request of a member. The leader's request contains the assignment.
fn sync(identity: MemberIdentity, joined: &JoinedGroup) -> SyncGroup {
    let mut assignments: Vec<(Arc<str>, Vec<u8>)> =
        joined.members.iter().map(|member| (Arc::clone(&member.identity.member), b"p".to_vec())).collect();
    if joined.skips_assignment {
        assignments.clear();
    }
    let members = assignments.len().max(1);
    for partition in 0..PARTITIONS {
        if let Some((_, bytes)) = assignments.get_mut(usize::from(partition) % members) {
            bytes.push(partition);
        }
    }
    SyncGroup {
        group: GROUP.into(),
        identity,
        generation: joined.generation,
        protocol_type: Some(Arc::clone(&joined.protocol_type)),
        protocol: Some(Arc::clone(&joined.protocol)),
        assignments: assignments.into_iter().map(|(id, bytes)| (id, bytes.into())).collect(),
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    #[test]
    fn classic_groups_keep_their_guarantees(steps in prop::collection::vec(step(), 1..300)) {
        let mut model = Model::new();
        model.recover();
        for step in &steps {
            model.run(step);
        }
        model.recover();
    }
}
