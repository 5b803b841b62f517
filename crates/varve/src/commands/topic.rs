//! `varve topic`.

mod describe;

use std::io::{BufRead, Write, stderr, stdin};
use std::time::Duration;

use clap::{Args, Subcommand};
use futures::{StreamExt, stream};
use tokio::time::{Instant, sleep};
use varve_api::v1::{AlterTopicRequest, CleanupPolicy, CreateTopicRequest, Topic, TopicSettings};
use varve_client::{Client, ClientError, ReadFrom};
use varve_console::display::position::{EndPosition, parse_end};
use varve_console::display::topics::parse_cleanup_policy;
use varve_types::{Reason, Timestamp, TopicName, meta};

use self::describe::{TopicDescription, TopicRow};
use crate::cli::{ConnectArgs, Verbosity, topic_name};
use crate::commands::connection::{Connection, REQUESTS_AT_ONCE};
use crate::commands::watch::WatchArgs;
use crate::commands::{backup, completion};
use crate::config::settings::REPLICATION_FACTOR_MAX;
use crate::failure::{Exit, Failure};
use crate::output::Column::{Number, State, Text};
use crate::output::{
    Format, Output, any_format, is_interactive, one_line, or_dash, print_error, table_json_or_jsonl,
};
use crate::text::{number_from, number_in, parse_bytes, parse_ms, parse_ratio, plural};
use crate::time::{format_time, now_ms};

/// Interval between two checks for leaders of a new topic.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(500);
const LEADER_PROGRESS_TIMEOUT: Duration = Duration::from_secs(5);

const CREATE_EXAMPLES: &str = "\
Examples:
  varve topic create events --partitions 4 --replication-factor 3 --retention-age 7d
  varve topic create clicks --remote-storage --local-retention 6h
  varve topic create users --cleanup-policy compact";
const ALTER_EXAMPLES: &str = "\
Examples:
  varve topic alter events --retention-bytes 10GiB
  varve topic alter events --retention-bytes default
  varve topic alter events --replication-factor 3";
const ALTER_NOTES: &str = "\
With the value `default`, the topic uses the setting of the servers again.";
const TRIM_EXAMPLES: &str = "\
Examples:
  varve topic trim events --before 7d                               in all partitions
  varve topic trim events --partition 3 --before 100000 --yes       for scripts";

/// Commands for topics.
#[derive(Debug, Subcommand)]
pub(crate) enum TopicCommand {
    /// Create a topic
    Create(CreateArgs),
    /// List all topics
    List(ListArgs),
    /// Show the settings, partitions and offsets of a topic
    Describe(DescribeArgs),
    /// Change the settings or the number of replicas of a topic, or add partitions
    Alter(AlterArgs),
    /// Create a topic that starts with the records of another one, and shares their files
    Branch(backup::BranchArgs),
    /// Delete a topic with all its records. This cannot be undone
    Delete(DeleteArgs),
    /// Delete the oldest records of a topic. This cannot be undone
    Trim(TrimArgs),
}

/// Arguments of `topic create`.
#[derive(Debug, Args)]
#[command(before_help = CREATE_EXAMPLES)]
pub(crate) struct CreateArgs {
    /// Name: 1 to 249 letters, digits, '.', '_' and '-'
    #[arg(value_parser = topic_name)]
    topic: TopicName,
    /// Number of partitions [default: the setting of the server]
    #[arg(short, long, value_name = "N", value_parser = number_from(1_u32))]
    partitions: Option<u32>,
    /// Number of replicas, 1 to 7. A topic has fewer replicas while the cluster has fewer servers [default: the
    /// setting of the server]
    #[arg(short, long, alias = "replicas", value_name = "N")]
    #[arg(value_parser = number_in(1..=REPLICATION_FACTOR_MAX))]
    replication_factor: Option<u32>,
    #[command(flatten)]
    settings: TopicSettingArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `topic list`.
#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// Also show the records, the size of one replica, and the state of each topic
    #[arg(long)]
    wide: bool,
    /// Output format; raw prints only the names
    #[arg(short, long, default_value = "table", value_name = "FORMAT", value_parser = any_format())]
    output: Format,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `topic describe`.
#[derive(Debug, Args)]
pub(crate) struct DescribeArgs {
    /// Topic
    #[arg(value_parser = topic_name, add = completion::topics())]
    topic: TopicName,
    /// Output format
    #[arg(short, long, default_value = "table", value_name = "FORMAT", value_parser = table_json_or_jsonl())]
    output: Format,
    #[command(flatten)]
    watch: WatchArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `topic alter`.
#[derive(Debug, Args)]
#[command(before_help = ALTER_EXAMPLES, after_help = ALTER_NOTES)]
pub(crate) struct AlterArgs {
    /// Topic
    #[arg(value_parser = topic_name, add = completion::topics())]
    topic: TopicName,
    /// New number of partitions, at least the current one. Keys can then map to other partitions
    #[arg(short, long, value_name = "N", value_parser = number_from(1_u32))]
    partitions: Option<u32>,
    /// New number of replicas, 1 to 7. The servers add or remove replicas in the background
    #[arg(short, long, alias = "replicas", value_name = "N")]
    #[arg(value_parser = number_in(1..=REPLICATION_FACTOR_MAX))]
    replication_factor: Option<u32>,
    #[command(flatten)]
    settings: TopicSettingArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `topic delete`.
#[derive(Debug, Args)]
pub(crate) struct DeleteArgs {
    /// Topic
    #[arg(value_parser = topic_name, add = completion::topics())]
    topic: TopicName,
    /// Delete without a confirmation
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `topic trim`.
#[derive(Debug, Args)]
#[command(before_help = TRIM_EXAMPLES)]
pub(crate) struct TrimArgs {
    /// Topic
    #[arg(value_parser = topic_name, add = completion::topics())]
    topic: TopicName,
    /// The first record to keep: an offset, end (keep none), @TIME (RFC 3339, or seconds or milliseconds since 1970), or
    /// a duration such as 7d (keep the records of the last 7 days)
    #[arg(long, value_name = "POSITION", value_parser = parse_end)]
    before: EndPosition,
    /// Partition [default: all partitions]. Required with an offset if the topic has several partitions
    #[arg(short = 'P', long, value_name = "N", value_parser = number_from(0_u32))]
    partition: Option<u32>,
    /// Delete without a confirmation
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(crate) async fn run(command: TopicCommand, verbosity: Verbosity) -> Result<(), Failure> {
    match command {
        TopicCommand::Create(args) => create(args, verbosity).await,
        TopicCommand::List(args) => list(args, verbosity).await,
        TopicCommand::Describe(args) => describe(args).await,
        TopicCommand::Alter(args) => alter(args, verbosity).await,
        TopicCommand::Branch(args) => backup::branch(args, verbosity).await,
        TopicCommand::Delete(args) => delete(args, verbosity).await,
        TopicCommand::Trim(args) => trim(args, verbosity).await,
    }
}

async fn create(args: CreateArgs, verbosity: Verbosity) -> Result<(), Failure> {
    let connection = Connection::open(&args.connect).await?;
    let request = CreateTopicRequest {
        name: args.topic.to_string(),
        partitions: args.partitions.unwrap_or(0),
        replication_factor: args.replication_factor.unwrap_or(0),
        settings: Some(args.settings.to_proto()),
    };
    let created = connection.client.unstable().create_topic(request).await;
    let created =
        created.map_err(|error| connection.failure(format!("create topic {}", args.topic), &error))?;
    let partitions = created.partitions.len();
    let replicas = created.partitions.first().map_or(0, |partition| partition.replicas.len());
    let led = wait_for_leaders(&connection.client, created, verbosity).await;
    verbosity.status(&format!("created topic {} ({})", args.topic, plural(partitions, "partition")));
    if args.replication_factor.is_some_and(|factor| replicas < factor as usize) {
        let replicas = plural(replicas, "replica");
        verbosity.status(&format!("each partition has {replicas} until the cluster has more servers"));
    }
    if led < partitions {
        let leaderless = plural(partitions - led, "partition");
        verbosity.status(&format!("{leaderless} without a leader yet; `varve cluster health` shows why"));
    }
    Ok(())
}

async fn list(args: ListArgs, verbosity: Verbosity) -> Result<(), Failure> {
    let connection = Connection::open(&args.connect).await?;
    let topics = connection.list_topics().await?;
    let rows: Vec<TopicRow> = if args.wide {
        let topics = connection.topics(topics.into_iter().map(|topic| topic.name).collect()).await?;
        let servers = connection.servers().await?;
        topics.into_iter().map(|topic| TopicRow::wide(topic, &servers)).collect()
    } else {
        topics.into_iter().map(TopicRow::new).collect()
    };
    let mut columns = vec![Text("TOPIC"), Number("PARTITIONS"), Number("REPLICAS")];
    if args.wide {
        columns.extend([Number("RECORDS"), Number("SIZE"), State("STATE")]);
    }
    let has_origins = rows.iter().any(|row| row.origin_cell().is_some());
    if has_origins {
        columns.push(Text("ORIGIN"));
    }
    Output::new().print_table(args.output, &rows, &columns, |row| {
        row.cells().into_iter().chain(has_origins.then(|| or_dash(row.origin_cell())))
    })?;
    if rows.is_empty() && args.output == Format::Table {
        verbosity.status(&connection.explain_empty("topics"));
    }
    Ok(())
}

async fn describe(args: DescribeArgs) -> Result<(), Failure> {
    let connection = Connection::open(&args.connect).await?;
    args.watch
        .run(async || {
            let topic = connection.topic(&args.topic).await?;
            let description = TopicDescription::new(&topic, &connection.servers().await?);
            args.watch.output()?.print(args.output, &description, |out| description.write(out))
        })
        .await
}

async fn alter(args: AlterArgs, verbosity: Verbosity) -> Result<(), Failure> {
    if args.partitions.is_none() && args.replication_factor.is_none() && args.settings.is_empty() {
        return Err(
            Failure::usage("no setting to change").hint("`varve topic alter --help` lists the settings")
        );
    }
    let connection = Connection::open(&args.connect).await?;
    let request = AlterTopicRequest {
        name: args.topic.to_string(),
        settings: Some(args.settings.to_proto()),
        partitions: args.partitions,
        replication_factor: args.replication_factor,
        reset_settings: args.settings.reset(),
    };
    if let Err(error) = connection.client.unstable().alter_topic(request).await {
        return Err(connection
            .topic_failure(format!("alter topic {}", args.topic), &args.topic, &error)
            .await);
    }
    verbosity.status(&format!("altered topic {}", args.topic));
    if args.replication_factor.is_some() {
        verbosity.status(
            "replicas are added or removed in the background; `varve cluster health --watch` shows the progress",
        );
    }
    Ok(())
}

async fn delete(args: DeleteArgs, verbosity: Verbosity) -> Result<(), Failure> {
    check_confirmation(args.yes, &format!("deleting topic {}", args.topic))?;
    let connection = Connection::open(&args.connect).await?;
    let topic = connection.topic(&args.topic).await?;
    if !args.yes {
        confirm(&describe::summary(&topic), &args.topic)?;
    }
    if let Err(error) = connection.client.admin().delete_topic(args.topic.as_str()).await {
        return Err(connection
            .topic_failure(format!("delete topic {}", args.topic), &args.topic, &error)
            .await);
    }
    verbosity.status(&format!("deleted topic {}", args.topic));
    Ok(())
}

async fn trim(args: TrimArgs, verbosity: Verbosity) -> Result<(), Failure> {
    let topic = &args.topic;
    check_confirmation(args.yes, &format!("deleting records of topic {topic}"))?;
    let connection = Connection::open(&args.connect).await?;
    let partitions: Vec<u32> = match args.partition {
        Some(partition) => vec![partition],
        None => connection.topic(topic).await?.partitions.iter().map(|found| found.partition).collect(),
    };
    if partitions.len() > 1 && matches!(args.before, EndPosition::Offset(_)) {
        let message = format!("topic {topic} has {} partitions, each with its own offsets", partitions.len());
        return Err(Failure::usage(message).hint("add --partition N, or use a time such as --before 7d"));
    }
    // A position such as `7d` means the same time in each partition.
    let started_ms = now_ms();
    if !args.yes {
        let records = match args.before {
            EndPosition::End => "all records".to_owned(),
            EndPosition::Offset(offset) => format!("all records before offset {offset}"),
            EndPosition::Time(time) => {
                format!("all records before {}", format_time(time.unix_ms(started_ms)))
            }
        };
        let place = match partitions.as_slice() {
            [partition] => format!("partition {partition}"),
            all => format!("({} partitions)", all.len()),
        };
        confirm(&format!("{records} of topic {topic} {place}"), topic)?;
    }
    let client = &connection.client;
    let before = args.before;
    let trims = stream::iter(partitions).map(|partition| async move {
        (partition, trim_partition(client, topic, partition, before, started_ms).await)
    });
    // Partitions without a leader take the whole time limit, and must not keep the others from being trimmed.
    let mut trims = trims.buffered(REQUESTS_AT_ONCE);
    let mut last_failure: Option<Failure> = None;
    while let Some((partition, trimmed)) = trims.next().await {
        match trimmed {
            Ok(start) => {
                verbosity.status(&format!("topic {topic} partition {partition} now starts at offset {start}"))
            }
            Err(error) => {
                let failure = trim_failure(&connection, topic, partition, &error).await;
                // The last failure is the result of the command.
                if let Some(earlier) = last_failure.replace(failure) {
                    print_error(&earlier.message, earlier.hint.as_deref());
                }
                // Then the others would fail for the same reason.
                if matches!(
                    error.reason(),
                    Some(Reason::PermissionDenied | Reason::Unauthenticated | Reason::TopicNotFound)
                ) {
                    break;
                }
            }
        }
    }
    last_failure.map_or(Ok(()), Err)
}

/// Deletes the records of a partition before a position, and returns the new log start offset. `now_ms` is the time to
/// which durations refer.
async fn trim_partition(
    client: &Client,
    topic: &TopicName,
    partition: u32,
    before: EndPosition,
    now_ms: i64,
) -> Result<u64, ClientError> {
    let first_kept = match before {
        EndPosition::Offset(offset) => {
            return client.admin().trim_topic(topic.as_str(), partition, offset).await;
        }
        EndPosition::End => ReadFrom::End,
        EndPosition::Time(time) => ReadFrom::Time(Timestamp::new(time.unix_ms(now_ms))),
    };
    let offset = client.find_offset(topic.as_str(), partition, first_kept).await?;
    client.admin().trim_topic(topic.as_str(), partition, offset.get()).await
}

async fn trim_failure(
    connection: &Connection,
    topic: &TopicName,
    partition: u32,
    error: &ClientError,
) -> Failure {
    let action = format!("trim topic {topic} partition {partition}");
    let failure = connection.topic_failure(action, topic, error).await;
    let end = error.api().and_then(|error| error.number(meta::HIGH_WATERMARK));
    match (error.reason(), end) {
        (Some(Reason::OffsetBeyondTail), Some(end)) => {
            failure.hint(format!("--before {end} deletes all records of the partition"))
        }
        _ => failure,
    }
}

/// Checks that the command has `--yes`, or can ask the user. `action` is the beginning of a sentence.
fn check_confirmation(yes: bool, action: &str) -> Result<(), Failure> {
    if yes || is_interactive() {
        return Ok(());
    }
    let message = format!("{action} requires a confirmation, and there is no terminal");
    Err(Failure::usage(message).hint("add --yes to delete without a confirmation"))
}

/// Asks the user to type the name of the topic before `what` is deleted.
///
/// # Errors
/// If the answer is something else.
fn confirm(what: &str, topic: &TopicName) -> Result<(), Failure> {
    let failure =
        |error: std::io::Error| Failure::new(Exit::General, format!("cannot read the answer: {error}"));
    let mut out = stderr().lock();
    write!(out, "This deletes {} permanently.\nType the name of the topic to confirm: ", one_line(what))
        .map_err(failure)?;
    out.flush().map_err(failure)?;
    let mut answer = String::new();
    stdin().lock().read_line(&mut answer).map_err(failure)?;
    if answer.trim() == topic.as_str() {
        Ok(())
    } else {
        Err(Failure::new(Exit::General, "nothing was deleted: the answer is not the name of the topic"))
    }
}

/// Settings of a topic that replace those of the server.
#[derive(Debug, Args)]
struct TopicSettingArgs {
    /// Minimum size that a partition keeps, for example 10GiB; older segments are deleted. 0 keeps all records
    #[arg(long, value_name = "SIZE", value_parser = or_default(parse_bytes))]
    retention_bytes: Option<Setting>,
    /// Time that a partition keeps records, for example 12h or 7d. 0 keeps all records
    #[arg(long, value_name = "TIME", value_parser = or_default(parse_ms))]
    retention_age: Option<Setting>,
    /// Size at which a partition starts a new segment file
    #[arg(long, value_name = "SIZE", value_parser = or_default(parse_bytes))]
    segment_bytes: Option<Setting>,
    /// Maximum size of a record (key, value and headers); at most 8188KiB
    #[arg(long, value_name = "SIZE", value_parser = or_default(parse_bytes))]
    record_bytes_max: Option<Setting>,
    /// Treatment of old records: delete (by age and size; the default), compact (keep the newest record of each key), or
    /// compact,delete
    #[arg(long, value_name = "POLICY", value_parser = or_default(parse_cleanup_policy))]
    cleanup_policy: Option<Setting<CleanupPolicy>>,
    /// Age below which records are not compacted [default: 0]
    #[arg(long, value_name = "TIME", value_parser = or_default(parse_ms))]
    min_compaction_lag: Option<Setting>,
    /// Age at which records are due for compaction, whatever the dirty ratio [default: no limit]
    #[arg(long, value_name = "TIME", value_parser = or_default(parse_ms))]
    max_compaction_lag: Option<Setting>,
    /// Share of a partition that has to be uncompacted before compaction starts, 0 to 1 [default: 0.5]
    #[arg(long, value_name = "RATIO", value_parser = or_default(parse_ratio))]
    min_cleanable_dirty_ratio: Option<Setting<f64>>,
    /// Time that a deletion (a record without a value) stays readable after it was compacted [default: 1d]
    #[arg(long, value_name = "TIME", value_parser = or_default(parse_ms))]
    delete_retention: Option<Setting>,
    /// Age at which records can be compacted although their segment is not complete [default: 1m]
    #[arg(long, value_name = "TIME", value_parser = or_default(parse_ms))]
    segment_age: Option<Setting>,
    /// Move old records to the store of the cluster (`varve cluster archive`). With =false, no further records move
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(value_parser = or_default(|text| text.parse::<bool>().map_err(|_| "use true or false".to_owned())))]
    remote_storage: Option<Setting<bool>>,
    /// With remote storage: age at which records move to the store. 0 is no limit [default: 1d, unless
    /// --local-retention-bytes is set]
    #[arg(long, value_name = "TIME", value_parser = or_default(parse_ms))]
    local_retention: Option<Setting>,
    /// With remote storage: size on the disks beyond which the oldest records of a partition move to the store
    /// [default: no limit]
    #[arg(long, value_name = "SIZE", value_parser = or_default(parse_bytes))]
    local_retention_bytes: Option<Setting>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Setting<T = u64> {
    /// That of the server.
    Default,
    Value(T),
}

impl<T> Setting<T> {
    fn value(self) -> Option<T> {
        match self {
            Self::Value(value) => Some(value),
            Self::Default => None,
        }
    }
}

/// Returns a parser for a value, or the word `default`.
fn or_default<T>(
    parse: fn(&str) -> Result<T, String>,
) -> impl Fn(&str) -> Result<Setting<T>, String> + Clone {
    move |text: &str| match text {
        "default" => Ok(Setting::Default),
        _ => parse(text).map(Setting::Value),
    }
}

impl TopicSettingArgs {
    fn is_empty(&self) -> bool {
        self.to_proto() == TopicSettings::default() && self.reset().is_empty()
    }

    /// The settings with a value.
    fn to_proto(&self) -> TopicSettings {
        let value = |setting: Option<Setting>| setting.and_then(Setting::value);
        TopicSettings {
            retention_bytes: value(self.retention_bytes),
            retention_ms: value(self.retention_age),
            segment_bytes: value(self.segment_bytes),
            record_bytes_max: value(self.record_bytes_max),
            cleanup_policy: self.cleanup_policy.and_then(Setting::value).map(Into::into),
            min_compaction_lag_ms: value(self.min_compaction_lag),
            max_compaction_lag_ms: value(self.max_compaction_lag),
            min_cleanable_dirty_ratio: self.min_cleanable_dirty_ratio.and_then(Setting::value),
            delete_retention_ms: value(self.delete_retention),
            segment_ms: value(self.segment_age),
            remote_storage: self.remote_storage.and_then(Setting::value),
            local_retention_ms: value(self.local_retention),
            local_retention_bytes: value(self.local_retention_bytes),
        }
    }

    /// The settings with the value `default`, by the names of their fields in [`TopicSettings`].
    fn reset(&self) -> Vec<String> {
        let settings = [
            ("retention_bytes", self.retention_bytes == Some(Setting::Default)),
            ("retention_ms", self.retention_age == Some(Setting::Default)),
            ("segment_bytes", self.segment_bytes == Some(Setting::Default)),
            ("record_bytes_max", self.record_bytes_max == Some(Setting::Default)),
            ("cleanup_policy", self.cleanup_policy == Some(Setting::Default)),
            ("min_compaction_lag_ms", self.min_compaction_lag == Some(Setting::Default)),
            ("max_compaction_lag_ms", self.max_compaction_lag == Some(Setting::Default)),
            ("min_cleanable_dirty_ratio", self.min_cleanable_dirty_ratio == Some(Setting::Default)),
            ("delete_retention_ms", self.delete_retention == Some(Setting::Default)),
            ("segment_ms", self.segment_age == Some(Setting::Default)),
            ("remote_storage", self.remote_storage == Some(Setting::Default)),
            ("local_retention_ms", self.local_retention == Some(Setting::Default)),
            ("local_retention_bytes", self.local_retention_bytes == Some(Setting::Default)),
        ];
        let reset = settings.into_iter().filter(|(_, is_default)| *is_default);
        reset.map(|(field, _)| field.to_owned()).collect()
    }
}

/// Waits until all partitions of a new topic have a leader. Gives up if no further partition gets one within
/// [`LEADER_PROGRESS_TIMEOUT`]. Returns the number of partitions with a leader.
async fn wait_for_leaders(client: &Client, created: Topic, verbosity: Verbosity) -> usize {
    let count_led =
        |topic: &Topic| topic.partitions.iter().filter(|partition| partition.leader.is_some()).count();
    let name = created.name.clone();
    let partitions = created.partitions.len();
    let mut led = count_led(&created);
    if led == partitions {
        return led;
    }
    let mut last_progress = Instant::now();
    let bar =
        verbosity.progress_bar(Some(partitions as u64), "{wide_bar} {pos}/{len} partitions have a leader");
    while led < partitions && last_progress.elapsed() < LEADER_PROGRESS_TIMEOUT {
        bar.set_position(led as u64);
        sleep(LEADER_POLL_INTERVAL).await;
        // The topic exists, so a failed request is no error of the command.
        let Ok(topic) = client.unstable().describe_topic(&name).await else { continue };
        if count_led(&topic) > led {
            (led, last_progress) = (count_led(&topic), Instant::now());
        }
    }
    bar.finish_and_clear();
    led
}
