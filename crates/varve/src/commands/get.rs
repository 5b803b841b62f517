//! `varve get`.

use clap::Args;
use varve_client::ConsumedRecord;
use varve_console::transactions::{HeldPartition, describe_transactions};
use varve_types::{BATCH_BYTES_MAX, BatchBuilder, Compression, HeaderRef, Limits, RecordRef, TopicName};

use crate::cli::{ConnectArgs, Verbosity, topic_name};
use crate::commands::completion;
use crate::commands::connection::Connection;
use crate::commands::consume::render::{RawFormat, Renderer};
use crate::failure::{Exit, Failure};
use crate::output::{Format, Output, any_format, printable};
use crate::record_json;
use crate::text::{EscapedBytes, number_from};
use crate::time::format_time;

const EXAMPLES: &str = "\
Examples:
  varve get users customer-42
  varve get users customer-42 -o json       with partition, offset, times and headers
  varve consume users --key customer-42     all records of the key";
const NOTES: &str = "\
The command finds every record that was acknowledged before it started. It exits with code 5 if the topic has no record with the \
key, or if the newest one has no value: then the key was deleted. Records of a transaction count from its commit on.

Clients use different hashes for keys, and partitions may have been added. So the command searches all partitions, and prints the \
record with the latest append time.

The servers use the index of a compacted topic. They scan other topics from the end, which takes long if the key is old or missing.";

/// Arguments of `get`.
#[derive(Debug, Args)]
#[command(before_help = EXAMPLES, after_help = NOTES)]
pub(crate) struct GetArgs {
    /// Topic
    #[arg(value_parser = topic_name, add = completion::topics())]
    topic: TopicName,
    /// Key, with the escapes \n \r \t \0 and \xHH
    key: EscapedBytes,
    /// Partition to search [default: all partitions]
    #[arg(short = 'P', long, value_name = "N", value_parser = number_from(0_u32))]
    partition: Option<u32>,
    /// Output format; raw prints only the value
    #[arg(short, long, default_value = "raw", value_name = "FORMAT", value_parser = any_format())]
    output: Format,
    #[command(flatten)]
    raw: RawFormat,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Prints the newest value of a key.
pub(crate) async fn run(args: GetArgs, verbosity: Verbosity) -> Result<(), Failure> {
    args.raw.check(args.output)?;
    let connection = Connection::open(&args.connect).await?;
    let topic = &args.topic;
    let mut get = connection.client.get(topic.as_str(), args.key.as_bytes());
    let mut place = format!("topic {topic}");
    if let Some(partition) = args.partition {
        get = get.partition(partition);
        place = format!("partition {partition} of {place}");
    }
    let (found, described) =
        tokio::join!(get.into_future(), connection.client.unstable().describe_topic(topic.as_str()));
    let found = match found {
        Ok(found) => found,
        Err(error) => {
            return Err(connection.topic_failure(format!("read topic {topic}"), topic, &error).await);
        }
    };
    // Without the description, the answer is still correct.
    if let Ok(described) = described {
        // A newer record is in the same partition, as a rule.
        let partition = found.as_ref().map(|record| record.partition).or(args.partition);
        let held = HeldPartition::of_topic(&described);
        let held = held.filter(|held| partition.is_none_or(|partition| held.partition == partition));
        for transaction in describe_transactions(&connection.client, held.collect()).await {
            verbosity.status(&format!("{transaction}: the result does not include its records"));
        }
    }
    let key = printable(args.key.as_bytes());
    let message = match found {
        Some(record) if record.value.is_some() => return print(&record, args.output, args.raw),
        Some(ConsumedRecord { partition, offset, append_time, .. }) => {
            let time = format_time(append_time.get());
            format!(
                "key {key} was deleted from topic {topic} at {time} (partition {partition}, offset {offset})"
            )
        }
        None => format!("{place} has no record with key {key}"),
    };
    Err(Failure::new(Exit::NotFound, message))
}

/// Prints a record as `consume` does, except that JSON is one object instead of a list.
fn print(found: &ConsumedRecord, format: Format, raw: RawFormat) -> Result<(), Failure> {
    // The formats take records that are part of a batch.
    let invalid = |error: &dyn std::error::Error| {
        Failure::new(Exit::General, format!("the server has sent an invalid record: {error}"))
    };
    let headers = found.headers.iter();
    let headers: Vec<_> =
        headers.map(|header| HeaderRef { name: &header.name, value: header.value.as_deref() }).collect();
    let limits = Limits { record_bytes_max: BATCH_BYTES_MAX, ..Limits::default() };
    let mut batch = BatchBuilder::with_limits(Compression::None, limits);
    let pushed = batch.push(found.create_time, found.key.as_deref(), found.value.as_deref(), &headers);
    pushed.map_err(|error| invalid(&error))?;
    let batch = batch.build().map_err(|error| invalid(&error))?;
    let records = batch.records(&limits).map_err(|error| invalid(&error))?;

    let mut out = Output::new();
    let mut renderer = Renderer::new(format, raw);
    for record in &records {
        let record = record_json::ConsumedRecord {
            topic: found.topic.as_str(),
            partition: found.partition,
            append_time_ms: found.append_time.get(),
            record: RecordRef { offset: found.offset, ..record.map_err(|error| invalid(&error))? },
        };
        if format == Format::Json {
            out.json(&record)?;
        } else {
            renderer.begin(&mut out)?;
            renderer.record(&mut out, &record)?;
        }
    }
    out.flush()
}
