//! A shard for tests, which sends the requests of one transactional id at a time.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use varve_transactions::{
    Caller, Command, Operation, Producer, Protocol, Request, Response, TransactionError, TransactionalId,
    Transactions,
};
use varve_types::{Marker, PartitionId, ProducerEpoch, ProducerId, Timestamp, TransactionOutcome};

pub(crate) type Answer = Result<Response, TransactionError>;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Debug)]
pub(crate) struct Shard {
    pub(crate) state: Transactions,
    /// The fields of the next requests.
    pub(crate) name: Arc<str>,
    pub(crate) caller: Caller,
    pub(crate) written: Option<Marker>,
    /// The number of commands so far. It is also the time, and the source of producer ids.
    pub(crate) clock: i64,
}

impl Shard {
    pub(crate) fn new() -> Self {
        Self {
            state: Transactions::default(),
            name: "a".into(),
            caller: Caller::default(),
            written: None,
            clock: 0,
        }
    }

    /// A shard whose id is idle at an epoch of 32760 or more.
    pub(crate) fn at_epoch(epoch: i16) -> Self {
        fn raise(mut shard: Shard, epoch: i16) -> Shard {
            while shard.init(None).unwrap().producer.epoch.get() < epoch {}
            shard
        }
        static OLD: LazyLock<Shard> = LazyLock::new(|| raise(Shard::new(), 32_759));
        raise(OLD.clone(), epoch)
    }

    pub(crate) fn id(&self) -> &TransactionalId {
        self.state.get(&self.name).unwrap()
    }

    pub(crate) fn fresh_id(&self) -> ProducerId {
        ProducerId::new(self.clock)
    }

    pub(crate) fn apply(&mut self, command: &Command) -> Result<Option<Response>, TransactionError> {
        self.clock += 1;
        self.state.apply(command, Timestamp::new(self.clock))
    }

    pub(crate) fn request(&self, operation: Operation) -> Request {
        Request {
            name: Arc::clone(&self.name),
            caller: self.caller.clone(),
            written: self.written,
            operation,
        }
    }

    pub(crate) fn send(&mut self, operation: Operation) -> Answer {
        self.apply(&Command::Request(self.request(operation))).map(Option::unwrap)
    }

    pub(crate) fn init(&mut self, current: Option<Producer>) -> Answer {
        self.send(Operation::Init { timeout: TIMEOUT, current, fresh_id: self.fresh_id() })
    }

    pub(crate) fn add(&mut self, producer: Producer, ids: impl IntoIterator<Item = u64>) -> Answer {
        self.send(Operation::Add { producer, partitions: partitions(ids) })
    }

    pub(crate) fn end(
        &mut self,
        producer: Producer,
        outcome: TransactionOutcome,
        protocol: Protocol,
    ) -> Answer {
        self.send(Operation::End { producer, outcome, protocol })
    }

    /// Starts a producer, and opens a transaction with partition 1.
    pub(crate) fn open(&mut self) -> Producer {
        let producer = self.init(None).unwrap().producer;
        self.add(producer, [1]).unwrap().producer
    }

    /// The command for the timeout of the current transaction.
    pub(crate) fn abort_command(&self) -> Command {
        Command::Abort {
            name: Arc::clone(&self.name),
            producer: self.id().producer().id,
            number: self.id().number(),
        }
    }

    pub(crate) fn time_out(&mut self) -> Option<Response> {
        self.apply(&self.abort_command()).unwrap()
    }

    /// The command that completes the ending transaction, if there is one.
    pub(crate) fn written_command(&self) -> Command {
        let marker = self.id().marker().map(|marker| (Arc::clone(&self.name), marker));
        Command::Written { markers: marker.into_iter().collect() }
    }

    pub(crate) fn write_markers(&mut self) {
        self.apply(&self.written_command()).unwrap();
    }
}

pub(crate) fn partitions(ids: impl IntoIterator<Item = u64>) -> Vec<PartitionId> {
    ids.into_iter().map(PartitionId::new).collect()
}

pub(crate) fn with_epoch(producer: Producer, epoch: i16) -> Producer {
    Producer { epoch: ProducerEpoch::new(epoch), ..producer }
}

pub(crate) fn subject(name: &str) -> Caller {
    Caller { subject: Some(name.into()), may_use_others: false }
}
