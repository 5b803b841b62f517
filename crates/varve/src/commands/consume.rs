//! `varve consume`.

mod group;
pub(crate) mod render;
mod transactions;

use std::time::Duration;

use clap::{Args, ValueEnum};
use futures::FutureExt;
use tokio::time::{Instant, sleep};
use varve_api::v1::Topic;
use varve_client::{ClientError, ConsumedBatch, Consumer, ConsumerBuilder, Isolation};
use varve_console::display::position::{EndPosition, StartPosition, parse_end, parse_start, to_offset};
use varve_types::{Timestamp, TopicId, TopicName};

use self::render::{RawFormat, Renderer};
use self::transactions::TransactionNotes;
use crate::cli::{ConnectArgs, Verbosity, topic_name};
use crate::commands::completion;
use crate::commands::connection::Connection;
use crate::failure::{Exit, Failure};
use crate::interrupt::Interrupt;
use crate::output::{Format, Output, any_format, stdout_closed};
use crate::text::{EscapedBytes, human_duration, number_from, parse_duration, plural};
use crate::time::{format_time, now_ms};

/// How long the command waits at least for the leader of a partition before it uses the end that a follower knows.
const LEADER_TIMEOUT_MIN: Duration = Duration::from_secs(1);

const EXAMPLES: &str = "\
Examples:
  varve consume events --from start -n 5
  varve consume events --from -5
  varve consume events --from end --follow
  varve consume events --from @2026-11-23T02:00:00Z --until 1h -o jsonl
  varve consume logins --print-key --print-offset
  varve consume orders --key customer-42
  varve consume orders --group billing        in several terminals, to share the partitions";
const NOTES: &str = "\
Without --follow, the command reads one partition after another, each up to its current end. With --follow, it reads all \
partitions at the same time, including partitions that are added later. If the topic is deleted and created again, it \
continues with the first record of the new topic. The records of a partition are always in order.

With --group, the command joins a consumer group. The group gives each partition to one of its members, and stores the offsets of the \
records that were printed. A command that joins later continues there, and --from only applies to partitions without an offset.

While a transaction is open, a partition ends before its first record, unless --isolation is uncommitted. The command names \
the transaction on standard error.

Compaction and transactions leave gaps in the offsets. --from -N begins N offsets before the end of the last committed record, and \
can then print fewer than N records.

With --key, the servers search for the records: by the index of a compacted topic, and otherwise by a scan. -n counts the records with \
the key, but --from -N counts all offsets. `varve get` prints the newest value of a key.

On a terminal, control characters and bytes that are not UTF-8 are shown as escapes. Files and pipes get the records unchanged.";

/// Arguments of `consume`.
#[derive(Debug, Args)]
#[command(before_help = EXAMPLES, after_help = NOTES)]
pub(crate) struct ConsumeArgs {
    /// Topic
    #[arg(value_parser = topic_name, add = completion::topics())]
    topic: TopicName,
    /// Where to start in each partition: start, end, an offset, -N (the last N records), @TIME (RFC 3339, or seconds or
    /// milliseconds since 1970), or a duration such as 1h (records of the last hour)
    #[arg(long, value_name = "POSITION", default_value = "start", allow_hyphen_values = true, value_parser = parse_start)]
    from: StartPosition,
    /// Where to stop in each partition: end (the current end), an offset (exclusive), @TIME, or a duration such as 1h
    /// (before the records of the last hour)
    #[arg(long, value_name = "POSITION", value_parser = parse_end)]
    until: Option<EndPosition>,
    /// Print only the records with this key, which can have the escapes \n \r \t \0 and \xHH
    #[arg(short, long, value_name = "KEY", allow_hyphen_values = true)]
    key: Option<EscapedBytes>,
    /// Join this consumer group, and wait for new records at the end
    #[arg(short, long, value_name = "NAME", conflicts_with_all = ["until", "partition", "clamp", "key"])]
    #[arg(add = completion::groups())]
    group: Option<String>,
    /// Wait for new records at the end
    #[arg(short, long)]
    follow: bool,
    /// Stop after this number of records
    #[arg(short = 'n', long, value_name = "N", value_parser = number_from(0_u64))]
    max_records: Option<u64>,
    /// Partition to read [default: all partitions]
    #[arg(short = 'P', long, value_name = "N", value_parser = number_from(0_u32))]
    partition: Option<u32>,
    /// If an offset is outside of the log, use the nearest valid offset instead of failing
    #[arg(long)]
    clamp: bool,
    /// Which records of transactions to print
    #[arg(long, value_name = "LEVEL", value_enum, default_value_t)]
    isolation: IsolationLevel,
    /// With --follow or --group: exit with code 8 if there is no new record for this time
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    idle_timeout: Option<Duration>,
    /// Output format; raw prints only the values
    #[arg(short, long, default_value = "raw", value_name = "FORMAT", value_parser = any_format())]
    output: Format,
    #[command(flatten)]
    raw: RawFormat,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// The values of `--isolation`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
enum IsolationLevel {
    /// Only those of committed transactions
    #[default]
    Committed,
    /// Also those of open and aborted transactions
    Uncommitted,
}

impl From<IsolationLevel> for Isolation {
    fn from(level: IsolationLevel) -> Self {
        match level {
            IsolationLevel::Committed => Self::ReadCommitted,
            IsolationLevel::Uncommitted => Self::ReadUncommitted,
        }
    }
}

/// Reads records and prints them.
pub(crate) async fn run(args: ConsumeArgs, verbosity: Verbosity) -> Result<(), Failure> {
    args.check()?;
    let connection = Connection::open(&args.connect).await?;
    let topic = connection.topic(&args.topic).await?;
    if let Some(partition) = args.partition {
        check_partition(&args.topic, partition, topic.partitions.len())?;
    }
    let renderer = Renderer::new(args.output, args.raw.clone());
    let mut run = ConsumeRun {
        args: &args,
        connection,
        // Only after connecting: until then, a signal ends the process at once.
        interrupt: Interrupt::install(1)?,
        renderer,
        out: Output::new(),
        started: Instant::now(),
        started_ms: now_ms(),
        records_left: args.max_records,
        verbosity,
    };
    run.run(&topic).await
}

impl ConsumeArgs {
    /// Checks combinations of arguments that clap cannot check.
    fn check(&self) -> Result<(), Failure> {
        if self.follow && self.until == Some(EndPosition::End) {
            return Err(Failure::usage("--until end contradicts --follow, which continues at the end"));
        }
        if self.key.is_some() && self.isolation == IsolationLevel::Uncommitted {
            return Err(Failure::usage("--key only finds committed records: omit --isolation"));
        }
        let follows = self.follow || self.group.is_some();
        if self.idle_timeout.is_some() && !follows {
            return Err(Failure::usage("--idle-timeout requires --follow or --group"));
        }
        if follows && self.output == Format::Json {
            let failure =
                Failure::usage("-o json is one document, which would never end with --follow or --group");
            return Err(failure.hint("use -o jsonl, which prints one document per line"));
        }
        self.raw.check(self.output)
    }
}

struct ConsumeRun<'a> {
    args: &'a ConsumeArgs,
    connection: Connection,
    interrupt: Interrupt,
    renderer: Renderer,
    out: Output,
    started: Instant,
    /// Start of the command, in milliseconds since 1970. A position such as `1h` means the same time in each partition.
    started_ms: i64,
    /// Records until `--max-records`.
    records_left: Option<u64>,
    verbosity: Verbosity,
}

impl ConsumeRun<'_> {
    async fn run(&mut self, topic: &Topic) -> Result<(), Failure> {
        self.renderer.begin(&mut self.out)?;
        let args = self.args;
        let client = self.connection.client.clone();
        let notes = TransactionNotes { client, args, started_ms: self.started_ms, verbosity: self.verbosity };
        let follows = args.follow || args.group.is_some();
        let read = async {
            match &args.group {
                Some(group) => self.read_as_member(group, topic.partitions.len()).await,
                None => self.read_topic(topic).await,
            }
        };
        let result = tokio::select! {
            biased;
            result = read => result,
            never = notes.watch(topic), if follows => match never {},
        };
        // After an error, the output so far is still complete.
        self.renderer.end(&mut self.out)?;
        self.out.flush()?;
        result?;
        if self.records_left == Some(0) {
            return Ok(());
        }
        let held = if follows { Vec::new() } else { notes.held_partitions(topic) };
        if held.is_empty() && !self.renderer.has_written() {
            self.explain_empty();
        }
        notes.print(held).await;
        Ok(())
    }

    fn explain_empty(&self) {
        let has_end = self.args.until.is_some_and(|until| until != EndPosition::End);
        self.verbosity.status(&match self.args.from {
            _ if self.args.key.is_some() => "found no record with this key".to_owned(),
            _ if has_end => "there are no records in this range".to_owned(),
            StartPosition::Time(from) => {
                let from = format_time(from.unix_ms(self.started_ms));
                format!("found no record that was appended at or after {from}")
            }
            _ => "there are no records to read; --follow waits for new ones".to_owned(),
        });
    }

    async fn read_topic(&mut self, topic: &Topic) -> Result<(), Failure> {
        let id = topic.id.parse().ok();
        if self.args.follow || self.args.partition.is_some() {
            return self.read_partitions(id, self.args.partition, None).await;
        }
        for partition in &topic.partitions {
            if self.records_left == Some(0) {
                break;
            }
            // All partitions that had no leader at the start share one time limit. Otherwise, each of them would take
            // that long while most servers are down.
            let leader_timeout = partition.leader.is_none().then(|| {
                self.args.connect.timeout.saturating_sub(self.started.elapsed()).max(LEADER_TIMEOUT_MIN)
            });
            self.read_partitions(id, Some(partition.partition), leader_timeout).await?;
        }
        Ok(())
    }

    /// Reads one partition, or all partitions at the same time.
    async fn read_partitions(
        &mut self,
        topic: Option<TopicId>,
        partition: Option<u32>,
        leader_timeout: Option<Duration>,
    ) -> Result<(), Failure> {
        let mut builder = self.consumer(partition);
        if let Some(id) = topic {
            builder = builder.topic_id(id);
        }
        if let Some(timeout) = leader_timeout {
            builder = builder.leader_timeout(timeout);
        }
        let consumer = tokio::select! {
            biased;
            () = self.interrupt.wait() => return Err(Failure::silent(Exit::Interrupted)),
            consumer = builder.build() => consumer,
        };
        let mut consumer = consumer.map_err(|error| self.failure(&error))?;
        while let Some(batch) = self.next_batch(&mut consumer).await? {
            self.write(&batch)?;
        }
        Ok(())
    }

    /// A consumer of one partition, or of all partitions.
    fn consumer(&self, partition: Option<u32>) -> ConsumerBuilder {
        let args = self.args;
        let started_ms = self.started_ms;
        let builder = self.connection.client.consumer(args.topic.as_str());
        let mut builder = builder.from(args.from.read_from(started_ms)).clamp(args.clamp);
        if let Some(partition) = partition {
            builder = builder.partitions([partition]);
        }
        if let Some(key) = &args.key {
            builder = builder.key(key.as_bytes());
        }
        builder = builder.isolation(args.isolation.into()).retry_timeout(args.connect.timeout);
        builder = match args.until {
            None | Some(EndPosition::End) => builder,
            Some(EndPosition::Offset(offset)) => builder.until_offset(to_offset(offset)),
            Some(EndPosition::Time(time)) => builder.until_time(Timestamp::new(time.unix_ms(started_ms))),
        };
        if !args.follow {
            builder = builder.until_end();
        }
        match self.records_left {
            Some(records) => builder.max_records(records),
            None => builder,
        }
    }

    /// The next batch. Flushes the output before it waits. Prints a message if the topic was deleted and created again.
    async fn next_batch(&mut self, consumer: &mut Consumer) -> Result<Option<ConsumedBatch>, Failure> {
        loop {
            if self.interrupt.is_requested() {
                return Err(Failure::silent(Exit::Interrupted));
            }
            let batch = match consumer.next_batch().now_or_never() {
                Some(batch) => batch,
                None => {
                    self.out.flush()?;
                    let idle_timeout = self.args.idle_timeout.unwrap_or(Duration::MAX);
                    tokio::select! {
                        biased;
                        () = self.interrupt.wait() => return Err(Failure::silent(Exit::Interrupted)),
                        batch = consumer.next_batch() => batch,
                        closed = stdout_closed() => return Err(closed),
                        () = sleep(idle_timeout) => return Err(self.idle_failure()),
                    }
                }
            };
            match batch {
                Ok(batch) => return Ok(batch),
                Err(recreated @ ClientError::TopicRecreated { .. }) => {
                    self.out.flush()?;
                    self.verbosity.status(&recreated.to_string());
                }
                Err(error) => return Err(self.failure(&error)),
            }
        }
    }

    fn write(&mut self, batch: &ConsumedBatch) -> Result<(), Failure> {
        self.renderer.batch(&mut self.out, batch)?.map_err(|error| self.failure(&error))?;
        if let Some(left) = &mut self.records_left {
            *left = left.saturating_sub(batch.record_count());
        }
        Ok(())
    }

    fn idle_failure(&self) -> Failure {
        let idle = human_duration(self.args.idle_timeout.unwrap_or_default());
        Failure::new(Exit::Timeout, format!("topic {} had no new record for {idle}", self.args.topic))
    }

    fn failure(&self, error: &ClientError) -> Failure {
        self.connection.failure(format!("read topic {}", self.args.topic), error)
    }
}

/// Checks that a topic with `count` partitions has this one.
pub(crate) fn check_partition(topic: &TopicName, partition: u32, count: usize) -> Result<(), Failure> {
    if (partition as usize) < count {
        return Ok(());
    }
    let failure = Failure::new(Exit::NotFound, format!("topic {topic} has no partition {partition}"));
    Err(failure.hint(format!("it has {}, numbered from 0", plural(count, "partition"))))
}
