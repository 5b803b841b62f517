//! `varve transaction`.

use std::time::Duration;

use clap::{Args, Subcommand};
use serde::Serialize;
use varve_client::admin::{TransactionDescription, TransactionState};
use varve_console::display::groups::format_lag;
use varve_types::Reason;

use crate::cli::{ConnectArgs, Verbosity};
use crate::commands::completion;
use crate::commands::connection::Connection;
use crate::failure::{Exit, Failure};
use crate::output::Column::{Number, Text};
use crate::output::{Format, Output, Table, any_format, or_dash, table_json_or_jsonl};
use crate::text::human_duration;
use crate::time::{format_time, now_ms};

const LIST_EXAMPLES: &str = "\
Examples:
  varve transaction list                       the transactions that consumers wait for
  varve transaction list --all -o raw          the names of all transactional ids";

const DESCRIBE_EXAMPLES: &str = "\
Examples:
  varve transaction describe payments";

const ABORT_EXAMPLES: &str = "\
Examples:
  varve transaction abort payments";

const ABORT_NOTES: &str = "\
The records and offsets of the transaction are discarded, as after its timeout. If its producer still runs, the commit \
fails.";

/// Commands for transactions.
#[derive(Debug, Subcommand)]
pub(crate) enum TransactionCommand {
    /// List the transactions that have not ended
    List(ListArgs),
    /// Show the current or last transaction of a transactional id, and its partitions
    Describe(DescribeArgs),
    /// Abort an open transaction, so that consumers need not wait for its timeout
    Abort(AbortArgs),
}

/// Arguments of `transaction list`.
#[derive(Debug, Args)]
#[command(before_help = LIST_EXAMPLES)]
pub(crate) struct ListArgs {
    /// Also list the transactional ids whose last transaction has ended
    #[arg(long)]
    all: bool,
    /// Output format; raw prints only the names
    #[arg(short, long, default_value = "table", value_name = "FORMAT", value_parser = any_format())]
    output: Format,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `transaction describe`.
#[derive(Debug, Args)]
#[command(before_help = DESCRIBE_EXAMPLES)]
pub(crate) struct DescribeArgs {
    /// Transactional id
    #[arg(add = completion::transactions())]
    name: String,
    /// Output format
    #[arg(short, long, default_value = "table", value_name = "FORMAT", value_parser = table_json_or_jsonl())]
    output: Format,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `transaction abort`.
#[derive(Debug, Args)]
#[command(before_help = ABORT_EXAMPLES, after_help = ABORT_NOTES)]
pub(crate) struct AbortArgs {
    /// Transactional id
    #[arg(add = completion::transactions())]
    name: String,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(crate) async fn run(command: TransactionCommand, verbosity: Verbosity) -> Result<(), Failure> {
    match command {
        TransactionCommand::List(args) => list(args, verbosity).await,
        TransactionCommand::Describe(args) => describe(args).await,
        TransactionCommand::Abort(args) => abort(args, verbosity).await,
    }
}

async fn list(args: ListArgs, verbosity: Verbosity) -> Result<(), Failure> {
    let connection = Connection::open(&args.connect).await?;
    let admin = connection.client.admin();
    let (listed, what) = match args.all {
        true => (admin.list_transactional_ids().await, "transactional ids"),
        false => (admin.list_transactions().await, "open transactions"),
    };
    let listed = listed.map_err(|error| connection.failure("list transactions", &error))?;
    let rows: Vec<TransactionRow<'_>> = listed.iter().map(TransactionRow::new).collect();
    let columns = [Text("TRANSACTION"), Text("STATE"), Number("AGE"), Number("TIMEOUT")];
    Output::new().print_table(args.output, &rows, &columns, TransactionRow::cells)?;
    if rows.is_empty() && args.output == Format::Table {
        verbosity.status(&connection.explain_empty(what));
    }
    Ok(())
}

async fn describe(args: DescribeArgs) -> Result<(), Failure> {
    let connection = Connection::open(&args.connect).await?;
    let found = connection.client.admin().describe_transaction(&args.name).await;
    let found =
        found.map_err(|error| connection.failure(format!("describe transaction {}", args.name), &error))?;
    let partitions = found.partitions.iter();
    let partitions = partitions.map(|of| PartitionRow { topic: of.topic.as_str(), partition: of.partition });
    let details = TransactionDetails { row: TransactionRow::new(&found), partitions: partitions.collect() };
    Output::new().print(args.output, &details, |out| details.write(out))
}

async fn abort(args: AbortArgs, verbosity: Verbosity) -> Result<(), Failure> {
    let connection = Connection::open(&args.connect).await?;
    let name = &args.name;
    match connection.client.admin().abort_transaction(name).await {
        Ok(()) => verbosity.status(&format!("aborted transaction {name}")),
        Err(error) if error.reason() == Some(Reason::TransactionState) => {
            let failure = Failure::new(Exit::Precondition, format!("{name} has no open transaction"));
            return Err(failure.hint(format!("`varve transaction describe {name}` shows its outcome")));
        }
        Err(error) => return Err(connection.failure(format!("abort transaction {name}"), &error)),
    }
    Ok(())
}

#[derive(Debug, Serialize)]
struct TransactionRow<'a> {
    transactional_id: &'a str,
    state: &'static str,
    producer_id: i64,
    producer_epoch: i32,
    timeout_ms: u64,
    /// `null` after the transaction has ended, like `age_ms`.
    start_time: Option<String>,
    age_ms: Option<u64>,
}

impl<'a> TransactionRow<'a> {
    fn new(transaction: &'a TransactionDescription) -> Self {
        let state = match transaction.state {
            TransactionState::Empty => "empty",
            TransactionState::Open => "open",
            TransactionState::Committing => "committing",
            TransactionState::Aborting => "aborting",
            TransactionState::Committed => "committed",
            TransactionState::Aborted => "aborted",
            _ => "unknown",
        };
        let start_ms = transaction.start_time.map(|time| time.get());
        Self {
            transactional_id: &transaction.name,
            state,
            producer_id: transaction.producer_id,
            producer_epoch: transaction.producer_epoch,
            timeout_ms: u64::try_from(transaction.timeout.as_millis()).unwrap_or(u64::MAX),
            start_time: start_ms.map(format_time),
            age_ms: start_ms.map(|start| u64::try_from(now_ms().saturating_sub(start)).unwrap_or(0)),
        }
    }

    fn cells(&self) -> [String; 4] {
        [
            self.transactional_id.to_owned(),
            self.state.to_owned(),
            or_dash(self.age_ms.map(format_lag)),
            format_ms(self.timeout_ms),
        ]
    }
}

/// A transaction as `transaction describe` shows it.
#[derive(Debug, Serialize)]
struct TransactionDetails<'a> {
    #[serde(flatten)]
    row: TransactionRow<'a>,
    partitions: Vec<PartitionRow<'a>>,
}

#[derive(Debug, Serialize)]
struct PartitionRow<'a> {
    topic: &'a str,
    partition: u32,
}

impl TransactionDetails<'_> {
    fn write(&self, out: &mut Output) -> Result<(), Failure> {
        let row = &self.row;
        out.line(&format!("transaction {} ({})", row.transactional_id, row.state))?;
        if let (Some(time), Some(age_ms)) = (&row.start_time, row.age_ms) {
            out.line(&format!("  {:<9} {time}, {} ago", "began", format_lag(age_ms)))?;
        }
        out.line(&format!("  {:<9} {}", "timeout", format_ms(row.timeout_ms)))?;
        out.line(&format!("  {:<9} {}, epoch {}", "producer", row.producer_id, row.producer_epoch))?;
        if self.partitions.is_empty() {
            return Ok(());
        }
        out.line("")?;
        let mut table = Table::new(&[Text("TOPIC"), Number("PARTITION")]);
        self.partitions.iter().for_each(|row| table.row([row.topic.to_owned(), row.partition.to_string()]));
        table.write(out)
    }
}

fn format_ms(ms: u64) -> String {
    human_duration(Duration::from_millis(ms))
}
