use crate::cluster::until;
use crate::fixture::{Fixture, within};
use bytes::Bytes;
use std::num::ParseIntError;
use varve_replica::{COMMAND_BYTES_MAX, CommandLog, CommandLogSettings, ProduceError, StateMachine};
use varve_types::{PartitionId, Timestamp};

/// A command whose encoding exceeds the maximum size.
pub(crate) const TOO_LARGE: i64 = i64::MAX;

/// Commands from this value on are encoded with 8 KiB.
pub(crate) const LONG: i64 = 1_000_000;

/// Commands from this value on are encoded with 100 KiB.
pub(crate) const VERY_LONG: i64 = 1_000_000_000_000;

/// Adds numbers. `apply` rejects odd ones, and `admit` negative ones.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sum(pub(crate) i64);

impl StateMachine for Sum {
    type Command = i64;
    type Response = Result<i64, String>;
    type DecodeError = ParseIntError;

    fn encode(command: &i64) -> Bytes {
        let zeros = match *command {
            TOO_LARGE => COMMAND_BYTES_MAX,
            VERY_LONG.. => 100 * 1024,
            LONG.. => 8 * 1024,
            _ => 0,
        };
        format!("{}{command}", "0".repeat(zeros)).into()
    }

    fn decode(bytes: &[u8]) -> Result<i64, ParseIntError> {
        String::from_utf8_lossy(bytes).parse()
    }

    fn admit(&self, command: &i64) -> Result<(), Result<i64, String>> {
        if *command < 0 { Err(Err(format!("{command} is negative"))) } else { Ok(()) }
    }

    fn apply(&mut self, command: i64, _: Timestamp) -> Result<i64, String> {
        if command % 2 != 0 {
            return Err(format!("{command} is odd"));
        }
        self.0 += command;
        Ok(self.0)
    }

    fn snapshot(&self) -> Bytes {
        Self::encode(&self.0)
    }

    fn restore(snapshot: &[u8]) -> Result<Self, ParseIntError> {
        Self::decode(snapshot).map(Self)
    }
}

async fn open(fixture: &Fixture) -> CommandLog<Sum> {
    let (peers, group) = fixture.sole_member();
    let joined = CommandLog::join(
        &fixture.env,
        &fixture.storage,
        PartitionId::new(0),
        &peers,
        &group,
        Sum::default(),
        CommandLogSettings::default(),
    );
    let log = within(joined).await.unwrap();
    within(log.barrier_with_retries()).await.unwrap();
    log
}

#[tokio::test]
async fn commands_that_admit_rejects_are_not_proposed() {
    let fixture = Fixture::new();
    let log = open(&fixture).await;
    assert_eq!(within(log.propose(2)).await.unwrap(), Ok(2));
    let last = log.partition().status().last;
    assert_eq!(within(log.propose(-2)).await.unwrap(), Err("-2 is negative".to_owned()));
    assert_eq!((log.partition().status().last, log.state().0), (last, 2));
}

/// The commits of consumers must not use up the reserve, which would stop the node.
#[tokio::test]
async fn a_shard_rejects_commands_at_the_end_of_the_reserve() {
    let fixture = Fixture::new();
    let (peers, group) = fixture.sole_member();
    let shard = PartitionId::new(1);
    let settings = CommandLogSettings::default();
    let joined =
        CommandLog::join(&fixture.env, &fixture.storage, shard, &peers, &group, Sum::default(), settings);
    let log = within(joined).await.unwrap();
    assert_eq!(within(log.propose(2)).await.unwrap(), Ok(2));
    fixture.disk.set_free_bytes(Some(8 * 1024 * 1024));
    fixture.storage.tick();
    until("the disk is full", || log.is_disk_full().then_some(())).await;
    let refused = within(log.propose(4)).await;
    assert!(matches!(refused, Err(ProduceError::DiskFull)), "{refused:?}");
    fixture.disk.set_free_bytes(None);
    fixture.storage.tick();
    until("the disk has space", || (!log.is_disk_full()).then_some(())).await;
    assert_eq!(within(log.propose(4)).await.unwrap(), Ok(6));
}
