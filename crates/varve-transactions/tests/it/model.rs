//! Random commands, also repeated and late ones, must keep the guarantees of the coordinator.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use proptest::sample::{Index, select};
use varve_transactions::{Caller, Command, Operation, Protocol, Request, TransactionalId, Transactions};
use varve_types::{Marker, ProducerEpoch, ProducerId, Timestamp, TransactionOutcome};

use crate::shard::{Shard, TIMEOUT, partitions, subject};

#[derive(Clone, Debug)]
enum Step {
    Init,
    Recover,
    Add(u64),
    End(TransactionOutcome, Protocol),
    Abort,
    Written,
    /// The next requests report the current marker as written.
    CarryWritten,
    Expire,
    Select(&'static str, Caller),
    /// Applies an earlier command again.
    Repeat(Index),
}

fn step() -> impl Strategy<Value = Step> {
    let outcome = select(vec![TransactionOutcome::Commit, TransactionOutcome::Abort]);
    let protocol = select(vec![Protocol::Old, Protocol::New]);
    let caller = select(vec![Caller::default(), subject("alice"), subject("alice"), subject("bob")]);
    prop_oneof![
        2 => Just(Step::Init),
        2 => Just(Step::Recover),
        10 => (0..4_u64).prop_map(Step::Add),
        8 => (outcome, protocol).prop_map(|(outcome, protocol)| Step::End(outcome, protocol)),
        2 => Just(Step::Abort),
        4 => Just(Step::Written),
        4 => Just(Step::CarryWritten),
        1 => Just(Step::Expire),
        2 => (select(vec!["a", "b"]), caller).prop_map(|(name, caller)| Step::Select(name, caller)),
        10 => any::<Index>().prop_map(Step::Repeat),
    ]
}

struct Model {
    shard: Shard,
    history: Vec<Command>,
    /// The marker of each transaction that was decided, by producer id and number.
    decided: BTreeMap<(ProducerId, u32), Marker>,
    /// The highest epoch of each producer id, in the state or in a marker.
    epochs: BTreeMap<ProducerId, ProducerEpoch>,
}

impl Model {
    fn command(&mut self, step: &Step) -> Command {
        let shard = &mut self.shard;
        let fresh_id = shard.fresh_id();
        let init = |current| Operation::Init { timeout: TIMEOUT, current, fresh_id };
        let Some(producer) = shard.state.get(&shard.name).map(TransactionalId::producer) else {
            return Command::Request(shard.request(init(None)));
        };
        let operation = match *step {
            Step::Init => init(None),
            Step::Recover => init(Some(producer)),
            Step::Add(partition) => Operation::Add { producer, partitions: partitions([partition]) },
            Step::End(outcome, protocol) => Operation::End { producer, outcome, protocol },
            Step::Abort => return shard.abort_command(),
            Step::Written => return shard.written_command(),
            Step::CarryWritten => {
                shard.written = shard.id().marker();
                return Command::NoOp;
            }
            Step::Expire => return Command::Expire { before: Timestamp::new(shard.clock - 2) },
            Step::Select(name, ref caller) => {
                shard.name = name.into();
                shard.caller = caller.clone();
                return Command::NoOp;
            }
            Step::Repeat(index) => return with_fresh_id(index.get(&self.history).clone(), fresh_id),
        };
        Command::Request(shard.request(operation))
    }

    fn run(&mut self, step: &Step) {
        let command = self.command(step);
        assert_eq!(Command::decode(&command.encode()).unwrap(), command);
        let before = self.shard.state.clone();
        let result = self.shard.apply(&command);
        let after = self.shard.state.clone();

        if let Command::Request(request) = &command {
            match before.check(request) {
                Ok(None) => assert!(result.is_ok() && after != before),
                checked => assert!(checked == result && after == before),
            }
            // A producer is never told an outcome other than the one in the markers.
            if let (Operation::End { outcome, .. }, Ok(Some(response))) = (&request.operation, result) {
                assert_eq!(response.last_outcome, Some(*outcome));
                assert!(response.marker.is_none_or(|marker| marker.outcome == *outcome));
                assert!(!after.get(&request.name).unwrap().is_open());
            }
        }
        for (name, old) in before.iter() {
            match after.get(name) {
                Some(new) => check_change(old, new, reported_marker(&command)),
                None => assert!(old.started_at().is_none() && matches!(command, Command::Expire { .. })),
            }
        }
        for (_, id) in after.iter() {
            let highest = self.epochs.entry(id.producer().id).or_default();
            assert!((highest.get()..i16::MAX).contains(&id.producer().epoch.get()));
            *highest = id.producer().epoch;
            if let Some(marker) = id.marker() {
                assert_eq!(
                    *self.decided.entry((marker.producer, marker.number.get())).or_insert(marker),
                    marker
                );
                let highest = self.epochs.entry(marker.producer).or_default();
                assert!(marker.epoch >= *highest);
                *highest = marker.epoch;
            }
        }
        check_indexes(&after);
        self.history.push(command);
    }
}

/// A client's retry is a new command, so it has an unused producer id.
fn with_fresh_id(mut command: Command, id: ProducerId) -> Command {
    if let Command::Request(Request { operation: Operation::Init { fresh_id, .. }, .. }) = &mut command {
        *fresh_id = id;
    }
    command
}

fn reported_marker(command: &Command) -> Option<Marker> {
    match command {
        Command::Request(request) => request.written,
        Command::Written { markers } => markers.first().map(|(_, marker)| *marker),
        _ => None,
    }
}

/// Numbers rise by one for each transaction, and a transaction keeps its partitions until its markers are written.
fn check_change(old: &TransactionalId, new: &TransactionalId, written: Option<Marker>) {
    let has_begun = new.is_open() && !old.is_open();
    assert_eq!(new.number(), if has_begun { old.number().next() } else { old.number() });
    assert!(old.owner().is_none() || old.owner() == new.owner());
    if old.is_open() {
        assert!(old.partitions().collect::<BTreeSet<_>>().is_subset(&new.partitions().collect()));
        assert!(!new.is_open() || new.producer() == old.producer());
    } else if old.marker().is_some() && old.marker() != written {
        assert_eq!(new, old);
    }
}

fn check_indexes(state: &Transactions) {
    // Decoding builds the indexes and counts the sizes anew.
    let snapshot = state.encode();
    assert!(Transactions::decode(&snapshot).unwrap() == *state);
    assert!(snapshot.len() <= state.size_bytes() + 2);
    assert_eq!(state.active().count(), state.iter().filter(|(_, id)| id.started_at().is_some()).count());
    for (name, id) in state.active() {
        let producer = id.marker().map_or(id.producer().id, |marker| marker.producer);
        assert_eq!(state.find_active(producer), Some((name, id)));
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, ..ProptestConfig::default() })]

    #[test]
    fn transactions_keep_their_guarantees(epoch in 32_760..32_767_i16, steps in prop::collection::vec(step(), 1..80)) {
        let shard = Shard::at_epoch(epoch);
        let mut model = Model { shard, history: vec![Command::NoOp], decided: BTreeMap::new(), epochs: BTreeMap::new() };
        for step in &steps {
            model.run(step);
        }
    }

    #[test]
    fn damaged_commands_and_snapshots_cause_no_panic(position: Index, byte: u8) {
        let damage = |mut bytes: Vec<u8>| {
            *position.get_mut(&mut bytes) = byte;
            bytes
        };
        let mut shard = Shard { caller: subject("alice"), ..Shard::at_epoch(32_765) };
        let producer = shard.open();
        let end = Operation::End {
            producer,
            outcome: TransactionOutcome::Commit,
            protocol: Protocol::New,
        };
        let command = Command::Request(shard.request(end));
        if let Ok(mut damaged) = Transactions::decode(&damage(shard.state.encode())) {
            _ = damaged.apply(&command, Timestamp::new(0));
        }
        if let Ok(damaged) = Command::decode(&damage(command.encode())) {
            _ = shard.apply(&damaged);
        }
    }
}
