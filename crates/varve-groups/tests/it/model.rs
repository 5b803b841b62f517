//! A model of clients and a network that delays, repeats and loses messages. It checks the guarantees of a group:
//!
//! - No partition has two owners among the members of the group.
//! - A member that was removed commits nothing.
//! - An acknowledged commit is never lost, nor replaced by an older one.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use varve_groups::{Assignor, Command, CommittingMember, Groups, Heartbeat, NewOffset, Subscription};
use varve_types::{Offset, PartitionId, Timestamp};

const CLIENTS: usize = 4;
const PARTITIONS: u64 = 5;

/// One step. The numbers select a client or a message in transit.
#[derive(Clone, Debug)]
enum Step {
    /// A client sends a heartbeat. It does not wait for the answer to the one before, as after a timeout.
    Send(usize),
    /// A client processes a record of each of its partitions, and commits.
    Process(usize),
    /// A message arrives, and its answer too.
    Deliver(usize),
    /// A message arrives, and its answer is lost.
    DeliverWithoutAnswer(usize),
    /// A message arrives, and will arrive again.
    Repeat(usize),
    /// The coordinator assigns the partitions.
    Assign,
    /// The session of a client expires.
    Expire(usize),
    /// The replica restarts from a snapshot.
    Restart,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (0..CLIENTS).prop_map(Step::Send),
        4 => (0..CLIENTS).prop_map(Step::Process),
        8 => any::<usize>().prop_map(Step::Deliver),
        2 => any::<usize>().prop_map(Step::DeliverWithoutAnswer),
        2 => any::<usize>().prop_map(Step::Repeat),
        3 => Just(Step::Assign),
        1 => (0..CLIENTS).prop_map(Step::Expire),
        1 => Just(Step::Restart),
    ]
}

#[derive(Clone, Debug)]
enum Message {
    /// A heartbeat, with its number at the client.
    Heartbeat(usize, u64, Heartbeat),
    Commit(usize, Command, BTreeMap<PartitionId, u64>),
}

#[derive(Clone, Debug, Default)]
struct Client {
    epoch: u32,
    /// The partitions that it processes, with the next offset of each.
    owned: BTreeMap<PartitionId, u64>,
    /// The number of its last heartbeat. Answers to earlier ones are ignored.
    heartbeats: u64,
    commits: u64,
}

#[derive(Default)]
struct Model {
    groups: Groups,
    clients: [Client; CLIENTS],
    network: Vec<Message>,
    acknowledged: BTreeMap<PartitionId, u64>,
}

fn id(client: usize) -> String {
    format!("c{client}")
}

impl Model {
    fn run(&mut self, step: &Step) {
        match *step {
            Step::Send(number) => {
                self.clients[number].heartbeats += 1;
                let heartbeat = self.heartbeat(number);
                self.network.push(Message::Heartbeat(number, self.clients[number].heartbeats, heartbeat));
            }
            Step::Process(number) => self.process(number),
            Step::Deliver(message) => self.deliver(message, true, false),
            Step::DeliverWithoutAnswer(message) => self.deliver(message, false, false),
            Step::Repeat(message) => self.deliver(message, true, true),
            Step::Assign => self.assign(),
            Step::Expire(number) => {
                let group = "g".into();
                let member = id(number).into();
                let now = Timestamp::new(1);
                drop(self.groups.apply(&Command::Leave { group, member, keep_assignment: false, now }));
            }
            Step::Restart => {
                let restored = Groups::decode(&self.groups.encode()).unwrap();
                assert_eq!(restored, self.groups);
                self.groups = restored;
            }
        }
    }

    fn heartbeat(&self, number: usize) -> Heartbeat {
        let client = &self.clients[number];
        let subscription = Subscription { topics: vec!["t".into()], ..Subscription::default() };
        Heartbeat {
            group: "g".into(),
            member: id(number).into(),
            instance: None,
            epoch: client.epoch,
            subscription: (client.epoch == 0).then_some(subscription),
            owned: Some(client.owned.keys().copied().collect()),
            subject: None,
        }
    }

    fn process(&mut self, number: usize) {
        let client = &mut self.clients[number];
        if client.owned.is_empty() {
            return;
        }
        client.owned.values_mut().for_each(|next| *next += 1);
        client.commits += 1;
        let offset = |(partition, next): (&PartitionId, &u64)| NewOffset {
            partition: *partition,
            offset: Offset::new(*next),
            leader_epoch: -1,
            metadata: "".into(),
        };
        let member =
            CommittingMember { member: id(number).into(), epoch: client.epoch, sequence: client.commits };
        let commit = Command::Commit {
            group: "g".into(),
            member: Some(member),
            offsets: client.owned.iter().map(offset).collect(),
            subject: None,
            now: Timestamp::new(1),
        };
        self.network.push(Message::Commit(number, commit, client.owned.clone()));
    }

    fn assign(&mut self) {
        let Some(members) = self.groups.get("g").map(|group| group.members()) else { return };
        let partitions: Vec<PartitionId> = (1..=PARTITIONS).map(PartitionId::new).collect();
        let topics = [("t", partitions.as_slice())].into();
        let assignment = Assignor::Uniform.assign(&members.subscribers(), &topics);
        let revision = members.revision();
        self.groups.apply(&Command::Assign { group: "g".into(), revision, assignment }).unwrap();
    }

    fn deliver(&mut self, message: usize, answered: bool, repeated: bool) {
        if self.network.is_empty() {
            return;
        }
        let place = message % self.network.len();
        let message = if repeated { self.network[place].clone() } else { self.network.swap_remove(place) };
        match message {
            Message::Heartbeat(number, heartbeat_number, heartbeat) => {
                let before = self.groups.clone();
                let expected = self.groups.would_change(&heartbeat);
                let applied = self.groups.apply(&Command::Heartbeat(heartbeat));
                let has_changed = applied.as_ref().map(|_| self.groups != before).map_err(Clone::clone);
                assert_eq!(has_changed, expected, "the coordinator proposes only heartbeats with changes");
                // The client ignores answers to earlier heartbeats.
                if !answered || self.clients[number].heartbeats != heartbeat_number {
                    return;
                }
                if applied.is_err() {
                    let Client { heartbeats, commits, .. } = self.clients[number];
                    self.clients[number] = Client { heartbeats, commits, ..Client::default() };
                    return;
                }
                let group = self.groups.get("g").unwrap();
                let member = group.members().get(&id(number)).unwrap();
                let client = &mut self.clients[number];
                client.epoch = member.epoch;
                client.owned.retain(|partition, _| member.owned.contains_key(partition));
                for partition in member.owned.keys() {
                    let committed = group.offsets().get(partition).map_or(0, |offset| offset.offset.get());
                    client.owned.entry(*partition).or_insert(committed);
                }
            }
            Message::Commit(number, commit, positions) => {
                let was_member =
                    self.groups.get("g").is_some_and(|group| group.members().get(&id(number)).is_some());
                let before = self.groups.clone();
                match self.groups.apply(&commit) {
                    Err(_) => assert_eq!(self.groups, before, "a refused command has changed something"),
                    Ok(response) => {
                        assert!(was_member, "a removed member has committed");
                        let refused: BTreeSet<PartitionId> =
                            response.refused.into_iter().map(|(partition, _)| partition).collect();
                        let accepted = positions.into_iter().filter(|(id, _)| !refused.contains(id));
                        for (partition, offset) in accepted {
                            let newest = self.acknowledged.entry(partition).or_default();
                            *newest = offset.max(*newest);
                        }
                    }
                }
            }
        }
    }

    fn check(&self) {
        let Some(group) = self.groups.get("g") else {
            assert!(self.acknowledged.is_empty(), "offsets were lost");
            return;
        };
        for (partition, offset) in &self.acknowledged {
            let committed = group.offsets()[partition].offset.get();
            assert!(
                committed >= *offset,
                "{partition}: {offset} was acknowledged, and {committed} is stored"
            );
        }
        let mut owners = BTreeMap::new();
        for (number, client) in self.clients.iter().enumerate() {
            // A removed member learns this only from the answer to its next heartbeat.
            let is_member = self.groups.would_change(&self.heartbeat(number)).is_ok();
            for partition in client.owned.keys().filter(|_| is_member) {
                let other = owners.insert(*partition, number);
                assert_eq!(other, None, "partition {partition} has two owners");
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    #[test]
    fn groups_keep_their_guarantees(steps in prop::collection::vec(step(), 1..150)) {
        let mut model = Model::default();
        for step in &steps {
            model.run(step);
            model.check();
        }
    }
}
