//! `varve group`.

use clap::{Args, Subcommand};
use futures::{StreamExt, stream};
use serde::Serialize;
use varve_api::time::ms_from_timestamp;
use varve_api::v1;
use varve_client::ClientError;
use varve_client::admin::{OffsetChange, ResetError};
use varve_console::display::groups::{GroupLag, UNKNOWN_LAG, format_lag, lag_ms, member_name, state_name};
use varve_console::display::position::{StartPosition, parse_start};
use varve_console::transactions::{HeldPartition, describe_transactions};
use varve_types::{Offset, Reason, TopicName};

use crate::cli::{ConnectArgs, Verbosity, topic_name};
use crate::commands::completion;
use crate::commands::connection::{Connection, REQUESTS_AT_ONCE};
use crate::commands::watch::WatchArgs;
use crate::failure::{Exit, Failure};
use crate::output::Column::{Number, State, Text};
use crate::output::{Format, Output, Table, any_format, or_dash, table_json_or_jsonl};
use crate::text::{count, human_count, number_from, plural};
use crate::time::{format_time, now_ms};

const DESCRIBE_EXAMPLES: &str = "\
Examples:
  varve group describe billing
  varve group describe billing --watch         follow how the lag changes";

const RESET_EXAMPLES: &str = "\
Examples:
  varve group reset billing --topic orders --to start --dry-run
  varve group reset billing --topic orders --to 1h
  varve group reset billing --topic orders --partition 3 --to 1200";

/// Commands for consumer groups.
#[derive(Debug, Subcommand)]
pub(crate) enum GroupCommand {
    /// List all consumer groups, and how far they are behind
    List(ListArgs),
    /// Show the members of a consumer group, its offsets, and how far it is behind
    Describe(DescribeArgs),
    /// Set the offsets of a consumer group, to process records again or to skip them. Stop its members first
    Reset(ResetArgs),
    /// Delete a consumer group that has no members, or its offsets of a topic that it no longer reads
    Delete(DeleteArgs),
}

/// Arguments of `group list`.
#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// Output format; raw prints only the names
    #[arg(short, long, default_value = "table", value_name = "FORMAT", value_parser = any_format())]
    output: Format,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `group describe`.
#[derive(Debug, Args)]
#[command(before_help = DESCRIBE_EXAMPLES)]
pub(crate) struct DescribeArgs {
    /// Consumer group
    #[arg(add = completion::groups())]
    group: String,
    /// Output format
    #[arg(short, long, default_value = "table", value_name = "FORMAT", value_parser = table_json_or_jsonl())]
    output: Format,
    #[command(flatten)]
    watch: WatchArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `group reset`.
#[derive(Debug, Args)]
#[command(before_help = RESET_EXAMPLES)]
pub(crate) struct ResetArgs {
    /// Consumer group. It is created if it does not exist
    #[arg(add = completion::groups())]
    group: String,
    /// Topic
    #[arg(long, value_name = "TOPIC", value_parser = topic_name, add = completion::topics())]
    topic: TopicName,
    /// Partition [default: all partitions]
    #[arg(short = 'P', long, value_name = "N", value_parser = number_from(0_u32))]
    partition: Option<u32>,
    /// The next record to process: start, end, an offset, -N (the last N records), @TIME (RFC 3339, or seconds or
    /// milliseconds since 1970), or a duration such as 1h (records of the last hour)
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true, value_parser = parse_start)]
    to: StartPosition,
    /// Show the new offsets without setting them
    #[arg(long)]
    dry_run: bool,
    /// Output format
    #[arg(short, long, default_value = "table", value_name = "FORMAT", value_parser = table_json_or_jsonl())]
    output: Format,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `group delete`.
#[derive(Debug, Args)]
pub(crate) struct DeleteArgs {
    /// Consumer group
    #[arg(add = completion::groups())]
    group: String,
    /// Delete only the offsets of this topic. Members that read other topics can keep running
    #[arg(long, value_name = "TOPIC", value_parser = topic_name, add = completion::topics())]
    topic: Option<TopicName>,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(crate) async fn run(command: GroupCommand, verbosity: Verbosity) -> Result<(), Failure> {
    match command {
        GroupCommand::List(args) => list(args, verbosity).await,
        GroupCommand::Describe(args) => describe(args).await,
        GroupCommand::Reset(args) => reset(args, verbosity).await,
        GroupCommand::Delete(args) => delete(args, verbosity).await,
    }
}

async fn list(args: ListArgs, verbosity: Verbosity) -> Result<(), Failure> {
    let connection = Connection::open(&args.connect).await?;
    let groups = connection.call("list consumer groups", v1::ListGroupsRequest {}).await?.groups;
    let rows = stream::iter(&groups).map(async |group| {
        if args.output == Format::Raw {
            return GroupRow::new(group, None);
        }
        // The lag is unknown if the group was deleted meanwhile, or its coordinator does not answer.
        let described = connection.client.unstable().describe_group(&group.name).await.ok();
        GroupRow::new(group, described.and_then(|described| GroupLag::of(&described.positions)))
    });
    let rows: Vec<GroupRow> = rows.buffered(REQUESTS_AT_ONCE).collect().await;
    let columns = [Text("GROUP"), State("STATE"), Number("MEMBERS"), Number("LAG"), Number("LAG TIME")];
    Output::new().print_table(args.output, &rows, &columns, GroupRow::cells)?;
    if rows.is_empty() && args.output == Format::Table {
        verbosity.status(&connection.explain_empty("consumer groups"));
    }
    Ok(())
}

async fn describe(args: DescribeArgs) -> Result<(), Failure> {
    let connection = Connection::open(&args.connect).await?;
    args.watch
        .run(async || {
            let group = match connection.client.unstable().describe_group(&args.group).await {
                Ok(group) => group,
                Err(error) => return Err(failure(&connection, "describe", &args.group, &error).await),
            };
            let mut description = GroupDescription::new(&args.group, &group);
            let held = HeldPartition::of_group(&group).collect();
            description.open_transactions = describe_transactions(&connection.client, held).await;
            args.watch.output()?.print(args.output, &description, |out| description.write(out))
        })
        .await
}

async fn delete(args: DeleteArgs, verbosity: Verbosity) -> Result<(), Failure> {
    let connection = Connection::open(&args.connect).await?;
    if let Some(topic) = &args.topic {
        return delete_offsets(&connection, &args.group, topic, verbosity).await;
    }
    if let Err(error) = connection.client.admin().delete_group(&args.group).await {
        return Err(failure(&connection, "delete", &args.group, &error).await);
    }
    verbosity.status(&format!("deleted consumer group {}", args.group));
    Ok(())
}

async fn delete_offsets(
    connection: &Connection,
    group: &str,
    topic: &TopicName,
    verbosity: Verbosity,
) -> Result<(), Failure> {
    let positions = match connection.client.unstable().describe_group(group).await {
        Ok(described) => described.positions,
        Err(error) => return Err(failure(connection, "describe", group, &error).await),
    };
    let of_topic = positions.iter().filter(|position| position.topic == topic.as_str());
    let partitions: Vec<u32> = of_topic.map(|position| position.partition).collect();
    if partitions.is_empty() {
        let message = format!("consumer group {group} has no offsets of topic {topic}");
        let topics = positions.iter().map(|position| position.topic.as_str());
        return Err(Failure::new(Exit::NotFound, message).did_you_mean(topic.as_str(), topics));
    }
    if let Err(error) =
        connection.client.admin().delete_group_offsets(group, topic.as_str(), &partitions).await
    {
        return Err(failure(connection, "delete offsets of", group, &error).await);
    }
    verbosity.status(&format!("deleted the offsets of topic {topic} in consumer group {group}"));
    Ok(())
}

async fn reset(args: ResetArgs, verbosity: Verbosity) -> Result<(), Failure> {
    let connection = Connection::open(&args.connect).await?;
    let client = &connection.client;
    let to = args.to.read_from(now_ms());
    let planned = client.admin().plan_group_reset(&args.group, &args.topic, args.partition, to).await;
    let changes = match planned {
        Ok(changes) => changes,
        Err(error) => return Err(reset_failure(&connection, &args, error).await),
    };
    if !args.dry_run
        && let Err(error) = client.admin().apply_group_reset(&args.group, &args.topic, &changes).await
    {
        return Err(failure(&connection, "reset", &args.group, &error).await);
    }
    let rows: Vec<ResetRow<'_>> =
        changes.iter().map(|change| ResetRow::new(args.topic.as_str(), change)).collect();
    let columns = [Text("TOPIC"), Number("PARTITION"), Number("CURRENT"), Number("NEW")];
    Output::new().print_table(args.output, &rows, &columns, ResetRow::cells)?;
    verbosity.status(&match args.dry_run {
        true => "nothing was changed; run the command without --dry-run to set these offsets".to_owned(),
        false => format!("consumer group {} continues at these offsets", args.group),
    });
    Ok(())
}

async fn reset_failure(connection: &Connection, args: &ResetArgs, error: ResetError) -> Failure {
    match &error {
        ResetError::NoPartition { .. } => Failure::new(Exit::NotFound, error.to_string()),
        ResetError::NoOffset { start, end, .. } => {
            let hint = format!("use an offset from {start} to {end}; the next new record gets offset {end}");
            Failure::new(Exit::OutOfRange, error.to_string()).hint(hint)
        }
        ResetError::Client(error) if error.reason() == Some(Reason::TopicNotFound) => {
            connection.topic_failure(format!("describe topic {}", args.topic), &args.topic, error).await
        }
        ResetError::Client(error) => failure(connection, "reset", &args.group, error).await,
        _ => Failure::new(Exit::General, error.to_string()),
    }
}

/// Converts an error about a group, and suggests a similar group if it does not exist.
async fn failure(connection: &Connection, action: &str, group: &str, error: &ClientError) -> Failure {
    let failure = connection.failure(format!("{action} consumer group {group}"), error);
    match error.reason() {
        Some(Reason::GroupNotFound) => {
            let groups = connection.client.unstable().list_groups().await.unwrap_or_default();
            failure.did_you_mean(group, groups.iter().map(|group| group.name.as_str()))
        }
        Some(Reason::GroupNotEmpty) => {
            failure.hint(format!("stop its members first; `varve group describe {group}` shows them"))
        }
        _ => failure,
    }
}

#[derive(Debug, Serialize)]
struct GroupRow<'a> {
    group: &'a str,
    state: &'static str,
    members: u32,
    #[serde(skip)]
    lag: Option<GroupLag>,
    /// As in [`GroupDescription`].
    lag_records: Option<u64>,
    lag_ms: Option<u64>,
}

impl<'a> GroupRow<'a> {
    fn new(group: &'a v1::GroupSummary, lag: Option<GroupLag>) -> Self {
        Self {
            group: &group.name,
            state: state_name(group.state()),
            members: group.members,
            lag,
            lag_records: lag.map(|lag| lag.records),
            lag_ms: lag.map(|lag| lag.ms),
        }
    }

    fn cells(&self) -> [String; 5] {
        [
            self.group.to_owned(),
            self.state.to_owned(),
            self.members.to_string(),
            or_dash(self.lag.map(GroupLag::records_cell)),
            or_dash(self.lag_ms.map(format_lag)),
        ]
    }
}

#[derive(Debug, Serialize)]
struct ResetRow<'a> {
    topic: &'a str,
    partition: u32,
    current_offset: Option<u64>,
    new_offset: u64,
}

impl<'a> ResetRow<'a> {
    fn new(topic: &'a str, change: &OffsetChange) -> Self {
        let current_offset = change.current.map(Offset::get);
        let new_offset = change.new.get();
        Self { topic, partition: change.partition, current_offset, new_offset }
    }

    fn cells(&self) -> [String; 4] {
        [
            self.topic.to_owned(),
            self.partition.to_string(),
            or_dash(self.current_offset),
            self.new_offset.to_string(),
        ]
    }
}

/// A group as `group describe` shows it.
#[derive(Debug, Serialize)]
struct GroupDescription<'a> {
    group: &'a str,
    state: &'static str,
    assignor: &'a str,
    #[serde(skip)]
    lag: Option<GroupLag>,
    /// Records that are not processed yet, in the partitions with a known lag; `null` if that is unknown.
    lag_records: Option<u64>,
    /// How long the oldest of them has waited.
    lag_ms: Option<u64>,
    /// The oldest transactions for which consumers of committed records wait, in words.
    open_transactions: Vec<String>,
    members: Vec<MemberRow<'a>>,
    partitions: Vec<PositionRow<'a>>,
}

#[derive(Debug, Serialize)]
struct MemberRow<'a> {
    id: &'a str,
    instance_id: &'a str,
    client_id: &'a str,
    host: &'a str,
    partitions: usize,
}

#[derive(Debug, Serialize)]
struct PositionRow<'a> {
    topic: &'a str,
    partition: u32,
    committed_offset: Option<u64>,
    committed_at: Option<String>,
    end_offset: Option<u64>,
    lag_records: Option<u64>,
    lag_ms: Option<u64>,
    member_id: &'a str,
}

impl<'a> GroupDescription<'a> {
    fn new(name: &'a str, group: &'a v1::DescribeGroupResponse) -> Self {
        let lag = GroupLag::of(&group.positions);
        let members = group.members.iter().map(|member| MemberRow {
            id: &member.id,
            instance_id: &member.instance_id,
            client_id: &member.client_id,
            host: &member.client_host,
            partitions: member.assigned.iter().map(|assigned| assigned.partitions.len()).sum(),
        });
        let partitions: Vec<PositionRow<'_>> = group
            .positions
            .iter()
            .map(|position| PositionRow {
                topic: &position.topic,
                partition: position.partition,
                committed_offset: position.committed_offset,
                committed_at: position.committed_at.as_ref().and_then(ms_from_timestamp).map(format_time),
                end_offset: position.end_offset,
                lag_records: position.lag_records,
                lag_ms: lag_ms(position),
                member_id: &position.member_id,
            })
            .collect();
        Self {
            group: name,
            state: state_name(group.state()),
            assignor: &group.assignor,
            lag,
            lag_records: lag.map(|lag| lag.records),
            lag_ms: lag.map(|lag| lag.ms),
            open_transactions: Vec::new(),
            members: members.collect(),
            partitions,
        }
    }

    fn write(&self, out: &mut Output) -> Result<(), Failure> {
        let members = plural(self.members.len(), "member");
        out.line(&format!("consumer group {} ({}, {members})", self.group, self.state))?;
        out.line(&format!("  {:<9} {}", "lag", self.lag_text()))?;
        for transaction in &self.open_transactions {
            out.line(&format!("  {:<9} {transaction}", "held back"))?;
        }
        out.line(&format!("  {:<9} {}", "assignor", self.assignor))?;
        if !self.members.is_empty() {
            out.line("")?;
            let mut table = Table::new(&[Text("MEMBER"), Text("CLIENT"), Text("HOST"), Number("PARTITIONS")]);
            for member in &self.members {
                let id = member_name(member.id, member.instance_id);
                let client = if member.client_id.is_empty() { "-" } else { member.client_id };
                table.row([id, client, member.host, &member.partitions.to_string()].map(str::to_owned));
            }
            table.write(out)?;
        }
        if !self.partitions.is_empty() {
            out.line("")?;
            let mut table = Table::new(&[
                Text("TOPIC"),
                Number("PARTITION"),
                Number("COMMITTED"),
                Number("END"),
                Number("LAG"),
                Number("LAG TIME"),
                Text("MEMBER"),
            ]);
            self.partitions.iter().for_each(|row| table.row(self.position_cells(row)));
            table.write(out)?;
        }
        Ok(())
    }

    fn lag_text(&self) -> String {
        let Some(lag) = self.lag else { return format!("unknown: {UNKNOWN_LAG}") };
        format!("{}{}, {}", lag.at_least(), count(lag.records, "record"), format_lag(lag.ms))
    }

    fn position_cells(&self, row: &PositionRow<'_>) -> [String; 7] {
        let member = self.members.iter().find(|member| member.id == row.member_id);
        let member = member.map(|member| member_name(member.id, member.instance_id));
        [
            row.topic.to_owned(),
            row.partition.to_string(),
            or_dash(row.committed_offset),
            or_dash(row.end_offset),
            or_dash(row.lag_records.map(human_count)),
            or_dash(row.lag_ms.map(format_lag)),
            or_dash(member),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lag_of_a_group_is_that_of_all_partitions() {
        let position = |partition, lag_records, seconds| v1::GroupPosition {
            topic: "orders".into(),
            partition,
            lag_records,
            lag_time: Some(varve_api::prost_types::Duration { seconds, nanos: 0 }),
            ..v1::GroupPosition::default()
        };
        let positions = vec![position(0, Some(5), 3), position(1, None, 0), position(2, Some(7), 90)];
        let response = v1::DescribeGroupResponse { positions, ..v1::DescribeGroupResponse::default() };
        let group = GroupDescription::new("billing", &response);
        assert_eq!((group.lag_records, group.lag_ms), (Some(12), Some(90_000)));
        assert_eq!(group.lag_text(), "at least 12 records, 1m30s");

        // The group has committed an offset, but the leader does not answer.
        let silent = v1::GroupPosition { committed_offset: Some(5), ..v1::GroupPosition::default() };
        let response = v1::DescribeGroupResponse { positions: vec![silent], ..Default::default() };
        let group = GroupDescription::new("billing", &response);
        assert_eq!((group.lag_records, group.lag_ms), (None, None));
        assert!(group.lag_text().starts_with("unknown"), "{}", group.lag_text());
    }
}
