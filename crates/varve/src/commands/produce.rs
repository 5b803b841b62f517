//! `varve produce`.
//!
//! [`input`] reads files on a thread of their own and splits them into records, [`deliveries`] tracks which records are
//! acknowledged, and [`retries`] says why none are.

mod deliveries;
mod input;
mod retries;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, ValueEnum};
use indicatif::ProgressBar;
use varve_client::{Acks, ClientError, PRODUCER_IN_FLIGHT_BYTES, Producer};
use varve_types::{Compression, Header, PushError, Reason, TopicName, meta};

use self::deliveries::{Deliveries, FailedRecord};
use self::input::{Chunk, Input, InputFormat, RecordReader};
use self::retries::RetryMessages;
use crate::cli::{ConnectArgs, Verbosity, topic_name};
use crate::commands::completion;
use crate::commands::connection::Connection;
use crate::failure::{Exit, Failure};
use crate::interrupt::Interrupt;
use crate::output::{Format, Output, is_interactive, table_or_json};
use crate::text::{EscapedBytes, human_bytes, human_count, number_from, parse_bytes, parse_duration};

const EXAMPLES: &str = "\
Examples:
  seq 1000 | varve produce events
  varve produce events monday.log tuesday.log
  journalctl -f | varve produce journal
  printf 'user-1:in\\nuser-2:out\\n' | varve produce logins -K :
  varve produce pictures --format raw --header type=image/png a.png b.png
  varve consume old -o jsonl | varve produce new --format json";
const NOTES: &str = "\
Once connected, the command retries until --timeout, also while a server restarts, and says why. A retry never appends a record twice. Ctrl-C stops \
reading, waits for the acknowledgements of sent records, and exits with 130; a second Ctrl-C does not wait.

--format json reads what `varve consume -o jsonl` writes. Only the value is required. Bytes that are not UTF-8 go in key_base64 \
and value_base64, also in a header:
  {\"key\": \"k\", \"value\": \"v\", \"headers\": [{\"name\": \"type\", \"value\": \"order\"}]}";

/// Limit of unacknowledged bytes for batches of the default size. A slow connection must deliver all of them within
/// `--timeout`, because the input is usually read much faster.
const IN_FLIGHT_BYTES: usize = 8 * 1024 * 1024;

/// Arguments of `produce`.
#[derive(Debug, Args)]
#[command(before_help = EXAMPLES, after_help = NOTES)]
pub(crate) struct ProduceArgs {
    /// Topic. By default, servers create missing topics
    #[arg(value_parser = topic_name, add = completion::topics())]
    topic: TopicName,
    /// Files to read, in this order; `-` is standard input [default: standard input]
    files: Vec<PathBuf>,
    /// Input format: line (each line is a record), raw (each file is a record), or json (each line is a JSON object
    /// with value, key, headers, create_time, or value_base64 and key_base64)
    #[arg(long, value_enum, default_value_t = InputFormat::Line, hide_possible_values = true)]
    format: InputFormat,
    /// End of a record in the format line, with the escapes \n \r \t \0 and \xHH
    #[arg(long, value_name = "TEXT", default_value = "\\n", value_parser = parse_delimiter)]
    delimiter: EscapedBytes,
    /// Separator between key and value in the format line [default: records have no key]
    #[arg(short = 'K', long, value_name = "TEXT", value_parser = parse_delimiter)]
    key_delimiter: Option<EscapedBytes>,
    /// Header for every record; can be given several times
    #[arg(short = 'H', long = "header", value_name = "NAME=VALUE", value_parser = parse_header)]
    headers: Vec<Header>,
    /// Partition for every record [default: by key, or evenly for records without a key]
    #[arg(short = 'P', long, value_name = "N", value_parser = number_from(0_u32))]
    partition: Option<u32>,
    /// When a record is acknowledged: quorum (a majority of replicas has it on disk), leader (the leader has it on
    /// disk), or none (no acknowledgement; records can be lost)
    #[arg(long, value_enum, default_value_t = AcksArg::Quorum, hide_possible_values = true)]
    acks: AcksArg,
    /// Compression of batches: none, lz4, zstd, snappy or gzip
    #[arg(short = 'z', long, value_name = "CODEC", default_value = "lz4")]
    compression: Compression,
    /// How long an incomplete batch waits for more records
    #[arg(long, value_name = "TIME", default_value = "5ms", value_parser = parse_duration)]
    linger: Duration,
    /// Maximum size of a batch
    #[arg(long, value_name = "SIZE", default_value = "1MiB", value_parser = parse_bytes)]
    batch_bytes: u64,
    /// Format of the summary: table (text on standard error) or json (on standard output)
    #[arg(short, long, default_value = "table", value_name = "FORMAT", value_parser = table_or_json())]
    output: Format,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl ProduceArgs {
    /// Limit of unacknowledged bytes.
    fn in_flight_bytes(&self) -> usize {
        // With a smaller limit, large batches would be sent before they are full.
        let batches = usize::try_from(self.batch_bytes).unwrap_or(usize::MAX).saturating_mul(4);
        batches.clamp(IN_FLIGHT_BYTES, PRODUCER_IN_FLIGHT_BYTES)
    }
}

/// When a record is acknowledged.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum AcksArg {
    /// When a majority of replicas has it on disk.
    Quorum,
    /// When the leader has it on disk.
    Leader,
    /// Never.
    None,
}

impl From<AcksArg> for Acks {
    fn from(acks: AcksArg) -> Self {
        match acks {
            AcksArg::Quorum => Self::Quorum,
            AcksArg::Leader => Self::Leader,
            AcksArg::None => Self::None,
        }
    }
}

/// Why the command stops sending.
enum StopReason {
    EndOfInput,
    Interrupted,
    /// The input cannot be read, or has an invalid record.
    InvalidInput(Failure),
    /// A record was not appended.
    Failed(FailedRecord),
}

impl StopReason {
    /// Adds the failure of a record. Only the failed record with the lowest index is reported, because the user
    /// continues there. Failures can arrive in another order than the records were sent.
    fn or_failed(self, failed: FailedRecord) -> Self {
        match self {
            Self::Interrupted => Self::Interrupted,
            Self::Failed(known) if known.index < failed.index => Self::Failed(known),
            Self::EndOfInput | Self::InvalidInput(_) | Self::Failed(_) => Self::Failed(failed),
        }
    }
}

/// Reads records and appends them to the topic.
pub(crate) async fn run(args: ProduceArgs, verbosity: Verbosity) -> Result<(), Failure> {
    // Opens the files first: a missing file must not leave a new topic behind.
    let input = Input::open(&args.files)?;
    let retries = Arc::new(RetryMessages::new(verbosity));
    let connection = Connection::open_with(&args.connect, args.connect.timeout, |builder| {
        let retries = Arc::clone(&retries);
        builder.on_retry(move |error, waited| retries.report(error, waited))
    });
    let connection = connection.await?;
    let producer = match producer(&args, &connection, verbosity).await {
        Ok(producer) => producer,
        Err(error) => {
            let action = format!("append to topic {}", args.topic);
            return Err(connection.topic_failure(action, &args.topic, &error).await);
        }
    };
    // Only after connecting: until then, a signal ends the process at once.
    let interrupt = Interrupt::install(2)?;
    let reader = RecordReader::new(&args, input.names.clone());
    let progress = if args.files.is_empty() && is_interactive() {
        verbosity.status("reading records from the terminal, one per line; Ctrl-D ends");
        // A bar would overwrite what the user types.
        ProgressBar::hidden()
    } else {
        let template = match input.len {
            Some(_) => {
                "{wide_bar} {binary_bytes}/{binary_total_bytes}  {binary_bytes_per_sec}  eta {eta}  {msg}"
            }
            None => "{spinner} {binary_bytes}  {binary_bytes_per_sec}  {msg}",
        };
        verbosity.progress_bar(input.len, template)
    };
    retries.print_above(progress.clone());
    let mut run = ProduceRun { producer, reader, progress, deliveries: Deliveries::new() };
    let reason = run.send_all(input, &interrupt).await;
    let reason = tokio::select! {
        biased;
        reason = run.wait_for_deliveries(reason) => reason,
        () = interrupt.wait_again() => StopReason::Interrupted,
    };
    run.progress.finish_and_clear();
    run.finish(&args, &connection, reason, verbosity)
}

/// Creates the producer, and reports if that has created the topic: its name may be misspelled.
async fn producer(
    args: &ProduceArgs,
    connection: &Connection,
    verbosity: Verbosity,
) -> Result<Producer, ClientError> {
    let exists = connection.client.admin().topic_exists(args.topic.as_str()).await?;
    let builder = connection.client.producer(args.topic.as_str());
    let producer = builder
        .acks(args.acks.into())
        .compression(args.compression)
        .linger(args.linger)
        .delivery_timeout(args.connect.timeout)
        // Over a slow connection, most of the time can pass before the first batch has arrived.
        .ack_timeout(args.connect.timeout)
        .stop_at_first_failure(true)
        .batch_bytes(usize::try_from(args.batch_bytes).unwrap_or(usize::MAX))
        .in_flight_bytes(args.in_flight_bytes())
        .build()
        .await?;
    if !exists {
        verbosity.status(&format!("created topic {}", args.topic));
    }
    Ok(producer)
}

struct ProduceRun {
    producer: Producer,
    reader: RecordReader,
    progress: ProgressBar,
    deliveries: Deliveries,
}

impl ProduceRun {
    /// Sends the records of the input until its end or the first failure. Does not wait for the last results.
    async fn send_all(&mut self, mut input: Input, interrupt: &Interrupt) -> StopReason {
        loop {
            let acknowledged = human_count(self.deliveries.acknowledged());
            self.progress.set_message(format!("{acknowledged} acknowledged"));
            let chunk = tokio::select! {
                biased;
                () = interrupt.wait() => return StopReason::Interrupted,
                delivered = self.deliveries.wait(), if !self.deliveries.is_empty() => match delivered {
                    Ok(()) => continue,
                    Err(failed) => return StopReason::Failed(failed),
                },
                chunk = input.next() => chunk,
            };
            let chunk = match chunk {
                Some(Ok(chunk)) => chunk,
                Some(Err(failure)) => return StopReason::InvalidInput(failure),
                None => return StopReason::EndOfInput,
            };
            let sent = tokio::select! {
                biased;
                () = interrupt.wait() => return StopReason::Interrupted,
                sent = self.send_chunk(chunk) => sent,
            };
            if let Err(reason) = sent {
                return reason;
            }
        }
    }

    /// Sends all records that are complete with this chunk.
    async fn send_chunk(&mut self, chunk: Chunk) -> Result<(), StopReason> {
        let chunk_bytes = match &chunk {
            Chunk::Bytes(bytes) => bytes.len() as u64,
            Chunk::EndOfSource => 0,
        };
        self.reader.push(chunk).map_err(StopReason::InvalidInput)?;
        while let Some(record) = self.reader.next().map_err(StopReason::InvalidInput)? {
            let bytes = input::record_bytes(&record);
            match self.producer.send(record).await {
                Ok(delivery) => self.deliveries.push(delivery, bytes),
                Err(error) => {
                    return Err(StopReason::Failed(FailedRecord { index: self.reader.last_index(), error }));
                }
            }
        }
        self.progress.inc(chunk_bytes);
        Ok(())
    }

    /// Waits for the result of every sent record.
    async fn wait_for_deliveries(&mut self, mut reason: StopReason) -> StopReason {
        if let Err(error) = self.producer.flush().await {
            tracing::debug!(%error, "flush failed");
        }
        while !self.deliveries.is_empty() {
            if let Err(failed) = self.deliveries.wait().await {
                reason = reason.or_failed(failed);
            }
        }
        reason
    }

    fn finish(
        &self,
        args: &ProduceArgs,
        connection: &Connection,
        reason: StopReason,
        verbosity: Verbosity,
    ) -> Result<(), Failure> {
        let summary = self.deliveries.summary(args.topic.as_str(), matches!(reason, StopReason::Interrupted));
        if matches!(reason, StopReason::EndOfInput) && self.deliveries.acknowledged() == 0 {
            verbosity.status("nothing was appended: the input is empty");
        } else {
            summary.lines().iter().for_each(|line| verbosity.status(line));
        }
        if self.reader.has_carriage_return() {
            verbosity.status(
                r"the records end with \r, because the lines end with \r\n; --delimiter '\r\n' removes it",
            );
        }
        let print_json = || {
            let mut out = Output::new();
            out.json(&summary)?;
            out.flush()
        };
        let printed = if args.output == Format::Json { print_json() } else { Ok(()) };
        match reason {
            // A closed standard output must not hide the other reasons.
            StopReason::EndOfInput => printed,
            StopReason::Interrupted => Err(Failure::silent(Exit::Interrupted)),
            StopReason::InvalidInput(failure) => Err(failure),
            StopReason::Failed(failed) => Err(self.record_failure(args, connection, &failed)),
        }
    }

    /// An error that says where the record was read.
    fn record_failure(&self, args: &ProduceArgs, connection: &Connection, failed: &FailedRecord) -> Failure {
        let position = self.reader.position(failed.index);
        let Some(RecordTooLarge { size, limit }) = RecordTooLarge::of(&failed.error) else {
            return connection.failure(format!("append {position} to topic {}", args.topic), &failed.error);
        };
        // Rounded, size and limit can look the same.
        let is_close = size.map(human_bytes) == limit.map(human_bytes);
        let format_size = |bytes| if is_close { format!("{bytes} bytes") } else { human_bytes(bytes) };
        let size = size.map_or_else(String::new, |size| format!(": {}", format_size(size)));
        let limit = limit.map_or_else(String::new, |limit| format!("; the limit is {}", format_size(limit)));
        Failure::new(Exit::General, format!("{position} is too large{size}{limit}")).hint(format!(
            "split the record, or raise the limit with `varve topic alter {} --record-bytes-max SIZE`",
            args.topic
        ))
    }
}

/// The size of a record that is too large, and the limit, as far as the error contains them.
struct RecordTooLarge {
    size: Option<u64>,
    limit: Option<u64>,
}

impl RecordTooLarge {
    fn of(error: &ClientError) -> Option<Self> {
        if let ClientError::Record(PushError::RecordTooLarge { found, limit }) = error {
            return Some(Self { size: Some(*found as u64), limit: Some(*limit as u64) });
        }
        let error = error.api()?;
        if error.reason != Reason::RecordTooLarge {
            return None;
        }
        Some(Self { size: error.number(meta::SIZE_BYTES), limit: error.number(meta::SIZE_BYTES_MAX) })
    }
}

fn parse_delimiter(text: &str) -> Result<EscapedBytes, String> {
    let delimiter: EscapedBytes = text.parse()?;
    if delimiter.as_bytes().is_empty() { Err("it is empty".into()) } else { Ok(delimiter) }
}

fn parse_header(text: &str) -> Result<Header, String> {
    let (name, value) = text.split_once('=').ok_or("use NAME=VALUE")?;
    Ok(Header { name: name.to_owned(), value: Some(value.to_owned().into()) })
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches;

    use super::*;
    use crate::cli::command;

    #[test]
    fn a_connection_with_three_megabits_per_second_is_fast_enough() {
        const BYTES_PER_SECOND: u64 = 3_000_000 / 8;
        let matches = command().try_get_matches_from(["varve", "produce", "events"]).expect("valid");
        let (_, matches) = matches.subcommand().expect("given");
        let args = ProduceArgs::from_arg_matches(matches).expect("valid");
        assert!(args.in_flight_bytes() as u64 <= BYTES_PER_SECOND * args.connect.timeout.as_secs());
    }

    #[test]
    fn the_first_missing_record_is_reported() {
        let failed = |index| FailedRecord { index, error: ClientError::Closed };
        let reported = |reason: StopReason| match reason {
            StopReason::Failed(failed) => Some(failed.index),
            _ => None,
        };
        assert_eq!(reported(StopReason::EndOfInput.or_failed(failed(7))), Some(7));
        assert_eq!(
            reported(StopReason::Failed(failed(9)).or_failed(failed(7)).or_failed(failed(8))),
            Some(7)
        );
        let invalid = StopReason::InvalidInput(Failure::silent(Exit::General));
        assert_eq!(
            reported(invalid.or_failed(failed(7))),
            Some(7),
            "records before invalid input are read first"
        );
    }
}
