//! Commands that use stores or share files: `varve backup`, `varve restore`, `varve topic branch` and
//! `varve cluster archive`. The servers do the work, except that backups can be read without a cluster.

use std::path::{Component, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand, ValueHint};
use indicatif::ProgressBar;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::sync::watch;
use varve_client::ClientError;
use varve_client::admin::{
    Admin, Backup, BackupOptions, BranchOptions, Progress, RestoreOptions, RestoredBackup, StoreStatus,
    TopicFailure,
};
use varve_console::display::position::{TimePosition, parse_time_position};
use varve_env::store::StoreUrl;
use varve_server::offline::{BackupProgress, BackupReader, BackupSummary, CloudStores};
use varve_types::{ApiError, Reason, Timestamp, TopicName};

use super::completion;
use super::connection::Connection;
use crate::cli::{ConnectArgs, Verbosity, topic_name};
use crate::config::settings::REPLICATION_FACTOR_MAX;
use crate::failure::{Exit, Failure, exit_code};
use crate::output::Column::{Number, Text};
use crate::output::{Format, Output, Table, any_format, or_dash, print_error, print_warning, table_or_json};
use crate::text::{
    count, human_bytes, human_count, human_duration, number_in, parse_duration, plural, similar_name,
};
use crate::time::{format_time, now_ms};

const STORE_HELP: &str = "s3://BUCKET/PREFIX, or a directory such as /mnt/backups";
const STORE_NOTES: &str = "\
The servers read and write the store, not this command. Each server needs access to it, and credentials in its environment, such \
as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. A directory must be shared by all servers, at the same path. For stores other than \
Amazon's that speak its protocol, add the endpoint: 's3://BUCKET/PREFIX?endpoint=http://HOST:PORT'.";
const READ_NOTES: &str = "\
A server reads the store, with its credentials. With --direct, or if no server answers, this command reads it with the credentials \
in its own environment, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.";

const BACKUP_EXAMPLES: &str = "\
Examples:
  varve backup s3://company-backups/varve            upload what is new since the last backup
  varve backup s3://company-backups/varve --exclude scratch
  varve backup list s3://company-backups/varve
  varve backup verify s3://company-backups/varve
  varve backup prune s3://company-backups/varve --keep 30d";
const PRUNE_EXAMPLES: &str = "\
Examples:
  varve backup prune s3://company-backups/varve --keep 30d --dry-run
  varve backup prune s3://company-backups/varve --keep 30d";
const POLICY_EXAMPLES: &str = "\
Examples:
  varve backup policy s3://company-backups/varve > policy.csv";
const RESTORE_EXAMPLES: &str = "\
Examples:
  varve restore s3://company-backups/varve --dry-run   show the plan, and change nothing
  varve restore s3://company-backups/varve             all topics and consumer groups
  varve restore s3://company-backups/varve --users     also the users
  varve restore s3://company-backups/varve --topic orders --topic users --replicas 1
  varve restore /mnt/backups --topic orders --as orders-noon --at 2026-12-01T12:00Z";
const BRANCH_EXAMPLES: &str = "\
Examples:
  varve topic branch orders orders-test
  varve topic branch orders orders-yesterday --at -1d --retention forever";
const BRANCH_NOTES: &str = "\
A branch starts with the records of its source, at the same offsets, and shares their files. Later records of either topic do not \
appear in the other, and each can be deleted without the other. The first branch of a topic takes as long as a copy of it.";
const ARCHIVE_EXAMPLES: &str = "\
Examples:
  varve cluster archive s3://company-log/prod        for topics with remote storage
  varve cluster archive                              show the store, its state and the last backup
  varve cluster archive --off";

/// Arguments of `backup`.
#[derive(Debug, Args)]
#[command(before_help = BACKUP_EXAMPLES, after_help = STORE_NOTES, args_conflicts_with_subcommands = true)]
pub(crate) struct BackupArgs {
    #[command(subcommand)]
    command: Option<BackupCommand>,
    #[arg(required = true, help = STORE_HELP, value_parser = parse_backup_store, value_hint = ValueHint::DirPath)]
    store: Option<StoreUrl>,
    /// Takes the store in `varve backup verfy STORE`, so that the error is about the mistyped command.
    #[arg(hide = true, value_name = "MORE", value_parser = |_: &str| Err::<String, _>("use only one store"))]
    _more: Option<String>,
    /// Back up only this topic; can be repeated. The backup is then partial
    #[arg(long = "topic", value_name = "TOPIC", value_parser = topic_name, add = completion::topics())]
    topics: Vec<TopicName>,
    /// Leave out this topic; can be repeated. The backup is then partial
    #[arg(long, value_name = "TOPIC", value_parser = topic_name, add = completion::topics())]
    exclude: Vec<TopicName>,
    /// Output format
    #[arg(short, long, default_value = "table", value_name = "FORMAT", value_parser = table_or_json())]
    output: Format,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Commands for existing backups.
#[derive(Debug, Subcommand)]
enum BackupCommand {
    /// List the backups in a store
    List(ListArgs),
    /// Read all files of a backup, and check them
    Verify(VerifyArgs),
    /// Delete old backups, and the files that only they need. This cannot be undone
    Prune(PruneArgs),
    /// Print the access control policy in a backup
    Policy(PolicyArgs),
}

/// Chooses who reads a store.
#[derive(Debug, Args)]
struct ReaderArgs {
    /// Read the store from this machine, without a cluster [default: only if no server answers]
    #[arg(long)]
    direct: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Who reads a store.
enum Reader {
    Cluster(Connection),
    Direct(BackupReader),
}

impl ReaderArgs {
    async fn open(&self, store: &StoreUrl, verbosity: Verbosity) -> Result<Reader, Failure> {
        if !self.direct {
            match Connection::open(&self.connect).await {
                Err(failure) if failure.exit == Exit::Unavailable => {
                    verbosity.status(&format!("{}; reading {store} from this machine", failure.message));
                }
                opened => return opened.map(Reader::Cluster),
            }
        }
        let reader = BackupReader::open(&CloudStores::default(), store);
        reader.map(Reader::Direct).map_err(|error| direct_failure(&format!("open {store}"), &error))
    }
}

/// Arguments of `backup list`.
#[derive(Debug, Args)]
#[command(after_help = READ_NOTES)]
struct ListArgs {
    #[arg(help = STORE_HELP, value_parser = parse_store, value_hint = ValueHint::DirPath)]
    store: StoreUrl,
    /// Output format; raw prints only the ids
    #[arg(short, long, default_value = "table", value_name = "FORMAT", value_parser = any_format())]
    output: Format,
    #[command(flatten)]
    reader: ReaderArgs,
}

/// Arguments of `backup verify`.
#[derive(Debug, Args)]
#[command(after_help = READ_NOTES)]
struct VerifyArgs {
    #[arg(help = STORE_HELP, value_parser = parse_store, value_hint = ValueHint::DirPath)]
    store: StoreUrl,
    /// Id of the backup [default: the newest]
    #[arg(long, value_name = "ID")]
    backup: Option<String>,
    /// Output format
    #[arg(short, long, default_value = "table", value_name = "FORMAT", value_parser = table_or_json())]
    output: Format,
    #[command(flatten)]
    reader: ReaderArgs,
}

/// Arguments of `backup prune`.
#[derive(Debug, Args)]
#[command(before_help = PRUNE_EXAMPLES, after_help = STORE_NOTES)]
struct PruneArgs {
    #[arg(help = STORE_HELP, value_parser = parse_store, value_hint = ValueHint::DirPath)]
    store: StoreUrl,
    /// Keep the backups of this time, for example 30d. The newest backup is always kept
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    keep: Duration,
    /// Delete the backups of the cluster with this id [default: the cluster of the server]
    #[arg(long, value_name = "ID")]
    cluster: Option<String>,
    /// Only show what would be deleted
    #[arg(long)]
    dry_run: bool,
    /// Output format
    #[arg(short, long, default_value = "table", value_name = "FORMAT", value_parser = table_or_json())]
    output: Format,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `backup policy`.
#[derive(Debug, Args)]
#[command(before_help = POLICY_EXAMPLES, after_help = READ_NOTES)]
struct PolicyArgs {
    #[arg(help = STORE_HELP, value_parser = parse_store, value_hint = ValueHint::DirPath)]
    store: StoreUrl,
    /// Id of the backup [default: the newest]
    #[arg(long, value_name = "ID")]
    backup: Option<String>,
    #[command(flatten)]
    reader: ReaderArgs,
}

/// Arguments of `restore`.
#[derive(Debug, Args)]
#[command(before_help = RESTORE_EXAMPLES, after_help = STORE_NOTES)]
pub(crate) struct RestoreArgs {
    #[arg(help = STORE_HELP, value_parser = parse_store, value_hint = ValueHint::DirPath)]
    store: StoreUrl,
    /// Id of the backup [default: the newest, or one that suits --at]
    #[arg(long, value_name = "ID")]
    backup: Option<String>,
    /// Restore only this topic; can be repeated
    #[arg(long = "topic", value_name = "TOPIC", value_parser = topic_name)]
    topics: Vec<TopicName>,
    /// Leave out this topic; can be repeated
    #[arg(long, value_name = "TOPIC", value_parser = topic_name, conflicts_with = "topics")]
    exclude: Vec<TopicName>,
    /// New name of the topic
    #[arg(long = "as", value_name = "NAME", value_parser = topic_name, requires = "topics")]
    rename: Option<TopicName>,
    /// Number of replicas, 1 to 7 [default: as in the backup]
    #[arg(short, long, alias = "replication-factor", value_name = "N")]
    #[arg(value_parser = number_in(1..=REPLICATION_FACTOR_MAX))]
    replicas: Option<u32>,
    /// Also create the users of the backup. Anybody who can write to the store can have added one: check them with
    /// --dry-run
    #[arg(long)]
    users: bool,
    /// Only show what would be restored
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    records: RecordArgs,
    /// Output format
    #[arg(short, long, default_value = "table", value_name = "FORMAT", value_parser = table_or_json())]
    output: Format,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `topic branch`.
#[derive(Debug, Args)]
#[command(before_help = BRANCH_EXAMPLES, after_help = BRANCH_NOTES)]
pub(crate) struct BranchArgs {
    /// Existing topic
    #[arg(value_parser = topic_name, add = completion::topics())]
    source: TopicName,
    /// Name of the new topic
    #[arg(value_parser = topic_name)]
    name: TopicName,
    #[command(flatten)]
    records: RecordArgs,
    /// Output format
    #[arg(short, long, default_value = "table", value_name = "FORMAT", value_parser = table_or_json())]
    output: Format,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Which records a restored topic or a branch gets and keeps.
#[derive(Debug, Args)]
struct RecordArgs {
    /// Take only the records appended until this time, such as 2026-12-01T12:00Z, or -1d for one day ago
    #[arg(long, value_name = "TIME", value_parser = parse_time_position, allow_hyphen_values = true)]
    at: Option<TimePosition>,
    /// Time that records are kept after they were first appended, such as 30d, or forever. In a restore of a whole
    /// backup, it only lengthens retentions [default: as in the original]
    #[arg(long, alias = "retention-age", value_name = "TIME", value_parser = parse_retention)]
    retention: Option<Duration>,
}

/// Arguments of `cluster archive`.
#[derive(Debug, Args)]
#[command(before_help = ARCHIVE_EXAMPLES, after_help = STORE_NOTES)]
pub(crate) struct ArchiveArgs {
    #[arg(help = STORE_HELP, value_parser = parse_store, value_hint = ValueHint::DirPath)]
    store: Option<StoreUrl>,
    /// Use no store. Refused while topics use it
    #[arg(long, conflicts_with = "store")]
    off: bool,
    /// Output format
    #[arg(short, long, default_value = "table", value_name = "FORMAT", value_parser = table_or_json())]
    output: Format,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// A backup in the output.
#[derive(Debug, Serialize)]
struct BackupRow {
    id: String,
    cluster_id: String,
    start_time: String,
    topic_count: u64,
    topics: Vec<String>,
    is_partial: bool,
    failed_topics: u64,
    excluded_topics: u64,
    partitions: u64,
    groups: u64,
    users: u64,
    size_bytes: u64,
}

impl BackupRow {
    fn new(backup: Backup) -> Self {
        Self {
            id: backup.id,
            cluster_id: backup.cluster_id,
            start_time: format_time(backup.start_time.get()),
            topic_count: backup.topic_count,
            topics: backup.topics,
            is_partial: backup.failed_topics > 0 || backup.excluded_topics > 0,
            failed_topics: backup.failed_topics,
            excluded_topics: backup.excluded_topics,
            partitions: backup.partitions,
            groups: backup.groups,
            users: backup.users,
            size_bytes: backup.size_bytes,
        }
    }

    fn of_summary(backup: BackupSummary) -> Self {
        Self {
            id: backup.id,
            cluster_id: backup.cluster,
            start_time: format_time(backup.started.get()),
            topic_count: backup.topics.len() as u64,
            topics: backup.topics,
            is_partial: backup.failed_topics > 0 || backup.excluded_topics > 0,
            failed_topics: backup.failed_topics,
            excluded_topics: backup.excluded_topics,
            partitions: backup.partitions,
            groups: backup.groups,
            users: backup.users,
            size_bytes: backup.size_bytes,
        }
    }

    /// Whether it has all topics, in words.
    fn state(&self) -> String {
        let topics = |number| count(number, "topic");
        match (self.failed_topics, self.excluded_topics) {
            (0, 0) => "complete".to_owned(),
            (failed, 0) => format!("partial: {} failed", topics(failed)),
            (0, excluded) => format!("partial: {} excluded", topics(excluded)),
            (failed, excluded) => format!("partial: {} failed, {excluded} excluded", topics(failed)),
        }
    }

    /// Its id, with its state if it is partial.
    fn label(&self) -> String {
        if self.is_partial { format!("{} ({})", self.id, self.state()) } else { self.id.clone() }
    }
}

impl RecordArgs {
    fn at(&self) -> Option<Timestamp> {
        self.at.map(|at| Timestamp::new(at.unix_ms(now_ms())))
    }
}

pub(crate) async fn run(args: BackupArgs, verbosity: Verbosity) -> Result<(), Failure> {
    match args.command {
        Some(BackupCommand::List(args)) => list(args, verbosity).await,
        Some(BackupCommand::Verify(args)) => verify(args, verbosity).await,
        Some(BackupCommand::Prune(args)) => prune(args).await,
        Some(BackupCommand::Policy(args)) => policy(args, verbosity).await,
        None => create(args, verbosity).await,
    }
}

async fn create(args: BackupArgs, verbosity: Verbosity) -> Result<(), Failure> {
    let store = args.store.expect("the store is required without a subcommand");
    let connection = Connection::open(&args.connect).await?;
    let mut options = BackupOptions::new().allow_failures();
    for topic in &args.topics {
        options = options.topic(topic.as_str());
    }
    for topic in &args.exclude {
        options = options.exclude(topic.as_str());
    }
    let created = with_progress(&connection, verbosity, async |admin| {
        admin.create_backup_with(store.as_str(), options).await
    });
    let created = created.await.map_err(|error| {
        let failure = connection.failure(format!("back up to {store}"), &error);
        match error.may_have_happened() {
            true => failure.hint("run the command again; it does not upload the same records twice"),
            false => failure,
        }
    })?;
    let backup = BackupRow::new(created.backup);
    let json = json!({
        "backup": backup, "uploaded_files": created.uploaded_files, "uploaded_bytes": created.uploaded_bytes,
        "failures": failures_json(&created.failures),
    });
    let printed = Output::new().print(args.output, &json, |out| {
        out.line(&format!("created backup {} in {store}", backup.label()))?;
        out.line(&format!(
            "{}, {}, {}; uploaded {} of {}",
            count(backup.topic_count, "topic"),
            count(backup.groups, "consumer group"),
            count(backup.users, "user"),
            human_bytes(created.uploaded_bytes),
            human_bytes(backup.size_bytes),
        ))
    });
    let hint = "the backup has the other topics; the next run does not upload the same records twice";
    report_failures("back up", &created.failures, hint).and(printed)
}

async fn list(args: ListArgs, verbosity: Verbosity) -> Result<(), Failure> {
    let store = &args.store;
    let action = format!("list the backups in {store}");
    let rows: Vec<BackupRow> = match args.reader.open(store, verbosity).await? {
        Reader::Cluster(connection) => {
            let backups = connection.client.admin().list_backups(store.as_str()).await;
            let backups = backups.map_err(|error| read_failure(&connection, action, &error))?;
            backups.into_iter().map(BackupRow::new).collect()
        }
        Reader::Direct(reader) => {
            let backups = reader.list().await.map_err(|error| direct_failure(&action, &error))?;
            // The directory may exist only on the servers.
            if backups.is_empty() && !args.reader.direct {
                let message = format!("no server answers, and this machine sees no backups in {store}");
                return Err(Failure::new(Exit::Unavailable, message));
            }
            backups.into_iter().map(BackupRow::of_summary).collect()
        }
    };
    let columns = [
        Text("BACKUP"),
        Text("STARTED"),
        Number("TOPICS"),
        Number("GROUPS"),
        Number("USERS"),
        Number("SIZE"),
        Text("CLUSTER"),
        Text("STATE"),
    ];
    Output::new().print_table(args.output, &rows, &columns, |row| {
        [
            row.id.clone(),
            row.start_time.clone(),
            row.topic_count.to_string(),
            row.groups.to_string(),
            row.users.to_string(),
            human_bytes(row.size_bytes),
            row.cluster_id.clone(),
            row.state(),
        ]
    })?;
    if rows.is_empty() && args.output == Format::Table {
        verbosity.status(&format!("there are no backups in {store}"));
    }
    Ok(())
}

async fn verify(args: VerifyArgs, verbosity: Verbosity) -> Result<(), Failure> {
    let store = &args.store;
    let id = args.backup.as_deref();
    let action = format!("verify the backup in {store}");
    let (backup, files, size_bytes, problems) = match args.reader.open(store, verbosity).await? {
        Reader::Cluster(connection) => {
            let verified = with_progress(&connection, verbosity, async |admin| {
                admin.verify_backup(store.as_str(), id).await
            });
            let verified = verified.await.map_err(|error| read_failure(&connection, action, &error))?;
            (BackupRow::new(verified.backup), verified.files, verified.size_bytes, verified.problems)
        }
        Reader::Direct(reader) => {
            let bar = progress_bar(verbosity);
            let (report, mut progress) = watch::channel(BackupProgress::default());
            let show = async {
                while progress.changed().await.is_ok() {
                    let now = *progress.borrow();
                    show_progress(
                        &bar,
                        (now.partitions_done, now.partitions_total),
                        (now.bytes_done, now.bytes_total),
                    );
                }
            };
            // The end of the verification closes the channel.
            let verify = async move {
                let verified = reader.verify(id, &report).await;
                drop(report);
                verified
            };
            let (verified, ()) = tokio::join!(verify, show);
            bar.finish_and_clear();
            let verified = verified.map_err(|error| direct_failure(&action, &error))?;
            (BackupRow::of_summary(verified.backup), verified.files, verified.bytes, verified.problems)
        }
    };
    let json = json!({"backup": backup, "files": files, "size_bytes": size_bytes, "problems": problems});
    let printed = Output::new().print(args.output, &json, |out| {
        if problems.is_empty() {
            let files = count(files, "file");
            out.line(&format!("backup {} is intact: {files}, {}", backup.label(), human_bytes(size_bytes)))?;
        }
        problems.iter().try_for_each(|problem| out.line(problem))
    });
    if problems.is_empty() {
        return printed;
    }
    // Also if the reader of the output has closed it.
    Err(Failure::new(Exit::Unhealthy, format!("backup {} in {store} is damaged", backup.id))
        .hint("create a new backup and verify it; older backups may need the same files"))
}

async fn prune(args: PruneArgs) -> Result<(), Failure> {
    let store = &args.store;
    let connection = Connection::open(&args.connect).await?;
    let admin = connection.client.admin();
    let pruned =
        admin.prune_backups_of(args.cluster.as_deref(), store.as_str(), args.keep, args.dry_run).await;
    let pruned =
        pruned.map_err(|error| read_failure(&connection, format!("prune the backups in {store}"), &error))?;
    let json = json!({
        "removed": pruned.removed, "kept": pruned.kept, "files": pruned.files, "size_bytes": pruned.size_bytes,
        "retained": pruned.retained, "dry_run": args.dry_run,
    });
    Output::new().print(args.output, &json, |out| {
        let deleted = if args.dry_run { "would delete" } else { "deleted" };
        pruned.removed.iter().try_for_each(|id| out.line(&format!("{deleted} backup {id}")))?;
        pruned.retained.iter().try_for_each(|line| out.line(line))?;
        out.line(&format!(
            "{deleted} {} and {} ({}), keeping {}",
            plural(pruned.removed.len(), "backup"),
            count(pruned.files, "file"),
            human_bytes(pruned.size_bytes),
            count(pruned.kept, "backup"),
        ))
    })
}

async fn policy(args: PolicyArgs, verbosity: Verbosity) -> Result<(), Failure> {
    let store = &args.store;
    let id = args.backup.as_deref();
    let action = format!("read the policy in {store}");
    let policy = match args.reader.open(store, verbosity).await? {
        Reader::Cluster(connection) => {
            let policy = connection.client.admin().backup_policy(store.as_str(), id).await;
            policy.map_err(|error| read_failure(&connection, action, &error))?
        }
        Reader::Direct(reader) => reader.policy(id).await.map_err(|error| direct_failure(&action, &error))?,
    };
    let policy = policy.ok_or_else(|| {
        Failure::new(Exit::NotFound, "the backup has no policy, because its server had none")
    })?;
    let mut out = Output::new();
    out.write(|out| out.write_all(policy.as_bytes()))?;
    out.flush()
}

pub(crate) async fn restore(args: RestoreArgs, verbosity: Verbosity) -> Result<(), Failure> {
    let store = &args.store;
    if args.rename.is_some() && args.topics.len() > 1 {
        return Err(Failure::usage("--as names only one topic").hint("run the command once for each topic"));
    }
    let options = restore_options(&args);
    let connection = Connection::open(&args.connect).await?;
    let restored = with_progress(&connection, verbosity, async |admin| {
        admin.restore_backup(store.as_str(), options).await
    });
    let restored = restored.await.map_err(|error| {
        let failure = read_failure(&connection, format!("restore from {store}"), &error);
        match error.reason() {
            Some(Reason::TopicExists) => failure.hint(
                "leave it out with --exclude, use another name with --topic TOPIC --as NAME, or delete the topic",
            ),
            Some(Reason::TopicNotFound) => {
                failure.hint("`varve backup list STORE -o json` shows the topics of each backup")
            }
            _ if error.may_have_happened() => failure.hint("run the command again; it continues the restore"),
            _ => failure,
        }
    })?;
    let json = restored_json(&restored, args.dry_run);
    let printed = Output::new().print(args.output, &json, |out| write_restored(out, &restored, args.dry_run));
    verbosity.status(&format!(
        "{} {}, {} and {}",
        if args.dry_run { "would restore" } else { "restored" },
        plural(restored.topics.len(), "topic"),
        count(restored.groups, "consumer group"),
        plural(restored.users.len(), "user"),
    ));
    if !args.dry_run && restored.topics.iter().any(|topic| topic.size_bytes > 0) {
        verbosity.status(
            "the topics can be used now, while the servers copy their records; keep the backup until `varve cluster \
             archive` shows that nothing is left to restore",
        );
    }
    print_warnings(&restored.warnings);
    let hint =
        "the same command continues the restore; --topic TOPIC --backup ID takes a topic from another backup";
    report_failures("restore", &restored.failures, hint).and(printed)
}

fn restored_json(restored: &RestoredBackup, dry_run: bool) -> Value {
    let time = |time: Option<Timestamp>| time.map(|time| format_time(time.get()));
    let topics = restored.topics.iter().map(|topic| {
        json!({
            "name": topic.name, "backup": topic.backup, "partitions": topic.partitions, "records": topic.records,
            "first_time": time(topic.first_time), "last_time": time(topic.last_time),
            "size_bytes": topic.size_bytes, "existed": topic.existed,
        })
    });
    json!({
        "topics": topics.collect::<Vec<_>>(), "failures": failures_json(&restored.failures), "groups": restored.groups,
        "users": restored.users, "skipped_users": restored.skipped_users, "warnings": restored.warnings,
        "dry_run": dry_run,
    })
}

/// Writes the plan of a restore: its topics and users.
fn write_restored(out: &mut Output, restored: &RestoredBackup, dry_run: bool) -> Result<(), Failure> {
    let state = if dry_run { "to restore" } else { "restored" };
    let time = |time: Option<Timestamp>| or_dash(time.map(|time| format_time(time.get())));
    let mut table = Table::new(&[
        Text("TOPIC"),
        Text("BACKUP"),
        Number("PARTITIONS"),
        Number("RECORDS"),
        Number("SIZE"),
        Text("FIRST"),
        Text("LAST"),
        Text("STATE"),
    ]);
    for topic in &restored.topics {
        table.row([
            topic.name.clone(),
            topic.backup.clone(),
            topic.partitions.to_string(),
            human_count(topic.records),
            human_bytes(topic.size_bytes),
            time(topic.first_time),
            time(topic.last_time),
            (if topic.existed { "restored earlier" } else { state }).to_owned(),
        ]);
    }
    table.write(out)?;
    if restored.users.is_empty() && restored.skipped_users.is_empty() {
        return Ok(());
    }
    let mut table = Table::new(&[Text("USER"), Text("STATE")]);
    for name in &restored.users {
        table.row([name.clone(), state.to_owned()]);
    }
    for name in &restored.skipped_users {
        table.row([name.clone(), "not restored without --users".to_owned()]);
    }
    out.line("")?;
    table.write(out)
}

fn failures_json(failures: &[TopicFailure]) -> Vec<Value> {
    let convert = |TopicFailure { topic, error, .. }: &TopicFailure| json!({"topic": topic, "reason": error.reason.name(), "message": error.message});
    failures.iter().map(convert).collect()
}

/// Prints an error for each topic that has failed, and fails with the exit code of the first.
fn report_failures(verb: &str, failures: &[TopicFailure], hint: &str) -> Result<(), Failure> {
    let Some(first) = failures.first() else { return Ok(()) };
    for TopicFailure { topic, error, .. } in failures {
        print_error(&format!("cannot {verb} topic {topic}: {error}"), None);
    }
    let message = format!("{} failed", plural(failures.len(), "topic"));
    Err(Failure::new(exit_code(first.error.reason), message).hint(hint))
}

fn restore_options(args: &RestoreArgs) -> RestoreOptions {
    let mut options = RestoreOptions::new().allow_failures();
    for topic in &args.topics {
        options = options.topic(topic.as_str());
    }
    for topic in &args.exclude {
        options = options.exclude(topic.as_str());
    }
    if args.users {
        options = options.users();
    }
    if args.dry_run {
        options = options.dry_run();
    }
    if let Some(id) = &args.backup {
        options = options.backup(id);
    }
    if let Some(name) = &args.rename {
        options = options.rename(name.as_str());
    }
    if let Some(replicas) = args.replicas {
        options = options.replication_factor(replicas);
    }
    if let Some(time) = args.records.at() {
        options = options.at(time);
    }
    if let Some(time) = args.records.retention {
        options = options.retention_time(time);
    }
    options
}

pub(crate) async fn branch(args: BranchArgs, verbosity: Verbosity) -> Result<(), Failure> {
    let BranchArgs { source, name, .. } = &args;
    let mut options = BranchOptions::new();
    if let Some(time) = args.records.at() {
        options = options.at(time);
    }
    if let Some(time) = args.records.retention {
        options = options.retention_time(time);
    }
    let connection = Connection::open(&args.connect).await?;
    let branched = with_progress(&connection, verbosity, async |admin| {
        admin.branch_topic(source.as_str(), name.as_str(), options).await
    });
    let branched = match branched.await {
        Ok(branched) => branched,
        Err(error) => {
            return Err(connection.topic_failure(format!("create branch {name}"), source, &error).await);
        }
    };
    let partitions = branched.topic.partitions.len();
    let json = json!({
        "name": name.as_str(), "source": source.as_str(), "partitions": partitions,
        "shared_bytes": branched.shared_bytes, "warnings": branched.warnings,
    });
    Output::new().print(args.output, &json, |out| {
        let partitions = plural(partitions, "partition");
        let shared = human_bytes(branched.shared_bytes);
        out.line(&format!("created topic {name} ({partitions}), which shares {shared} with {source}"))
    })?;
    print_warnings(&branched.warnings);
    Ok(())
}

pub(crate) async fn archive(args: ArchiveArgs, verbosity: Verbosity) -> Result<(), Failure> {
    let connection = Connection::open(&args.connect).await?;
    let admin = connection.client.admin();
    if args.store.is_some() || args.off {
        let changed = admin.set_store(args.store.as_ref().map(StoreUrl::as_str)).await;
        changed.map_err(|error| connection.failure("change the store of the cluster", &error))?;
        verbosity.status(&match &args.store {
            Some(store) => format!("topics with remote storage now move their old records to {store}"),
            None => "the cluster now has no store".to_owned(),
        });
        if args.output == Format::Table {
            return Ok(());
        }
    }
    let status = admin.describe_store().await;
    let status = status.map_err(|error| connection.failure("describe the store of the cluster", &error))?;
    let last_backup = status.last_backup.as_ref();
    let json = json!({
        "store": status.store, "problems": status.problems, "remote_bytes": status.remote_bytes,
        "restoring_bytes": status.restoring_bytes,
        "last_backup": last_backup.map(|last| json!({"store": last.store, "start_time": format_time(last.start_time.get())})),
    });
    Output::new().print(args.output, &json, |out| {
        status_lines(&status).iter().try_for_each(|(name, value)| out.line(&format!("{name:<16} {value}")))
    })
}

/// The names and values that `cluster archive` shows.
fn status_lines(status: &StoreStatus) -> Vec<(&'static str, String)> {
    let mut lines = vec![("store", status.store.clone().unwrap_or_else(|| "none".into()))];
    if status.store.is_some() {
        lines.push(("size", human_bytes(status.remote_bytes)));
        if status.problems.is_empty() {
            lines.push(("state", "ok".into()));
        }
    }
    lines.extend(status.problems.iter().map(|problem| ("problem", problem.clone())));
    let restoring = match status.restoring_bytes {
        // The size leaves out partitions whose leaders have not answered.
        0 if !status.problems.is_empty() => "unknown, because of the problems".into(),
        0 => "nothing".into(),
        bytes => format!("{}; keep the backup until they are copied", human_bytes(bytes)),
    };
    lines.push(("left to restore", restoring));
    let last_backup = status.last_backup.as_ref().map(|last| {
        let started_ms = last.start_time.get();
        let age = Duration::from_secs(u64::try_from(now_ms().saturating_sub(started_ms)).unwrap_or(0) / 1000);
        format!("{} ({} ago) in {}", format_time(started_ms), human_duration(age), last.store)
    });
    lines.push(("last backup", last_backup.unwrap_or_else(|| "none".into())));
    lines
}

/// Makes a long call, with a progress bar on a terminal.
async fn with_progress<T>(
    connection: &Connection,
    verbosity: Verbosity,
    call: impl AsyncFnOnce(Admin<'_>) -> T,
) -> T {
    let bar = progress_bar(verbosity);
    let report = |now: Progress| {
        show_progress(&bar, (now.partitions_done, now.partitions_total), (now.bytes_done, now.bytes_total));
    };
    let result = call(connection.client.admin().on_progress(&report)).await;
    bar.finish_and_clear();
    result
}

fn progress_bar(verbosity: Verbosity) -> ProgressBar {
    verbosity.progress_bar(None, "{elapsed} {wide_bar} {msg}")
}

/// Each pair has the finished part and the total.
fn show_progress(bar: &ProgressBar, partitions: (u64, u64), bytes: (u64, u64)) {
    let mut message = format!("{}/{} partitions", partitions.0, partitions.1);
    let (done, total) = match bytes {
        (_, 0) => partitions,
        (done, total) => {
            message += &format!(", {} of {}", human_bytes(done), human_bytes(total));
            bytes
        }
    };
    // A bar of length 0 would be full.
    bar.set_length(total.max(1));
    bar.set_position(done);
    bar.set_message(message);
}

/// Ignores `--quiet`: nothing else shows that a restore or a branch has fewer records than expected.
fn print_warnings(warnings: &[String]) {
    warnings.iter().for_each(|warning| print_warning(warning));
}

/// Converts the error of a request that reads backups. Damage is then in the store, not on a server.
fn read_failure(connection: &Connection, action: String, error: &ClientError) -> Failure {
    let failure = connection.failure(action, error);
    match error.reason() {
        Some(Reason::DataLoss) => failure.hint("`varve backup verify STORE --backup ID` checks each backup"),
        _ => failure,
    }
}

/// Converts an error of this program's own access to a store.
fn direct_failure(action: &str, error: &ApiError) -> Failure {
    Failure::new(exit_code(error.reason), format!("cannot {action}: {error}"))
        .hint("this command has read the store itself, with the files and credentials of this machine")
}

/// Parses the address of a store. A relative directory becomes absolute. It needs a `/`, so that a bucket without its
/// scheme, or a mistyped word, does not become a directory.
fn parse_store(text: &str) -> Result<StoreUrl, String> {
    let parse = |text: &str| text.parse::<StoreUrl>().map_err(|error| error.to_string());
    if text.split('/').next().is_some_and(|first| first.contains(':')) {
        return parse(text);
    }
    if !text.contains('/') && text != "." {
        return Err(format!("use an address such as s3://BUCKET/PREFIX, or ./{text} for a directory"));
    }
    let absolute = std::path::absolute(text).map_err(|error| format!("use an absolute path: {error}"))?;
    // The directory may exist only on the servers, so `..` is resolved without the file system.
    let mut path = PathBuf::new();
    for component in absolute.components() {
        if component == Component::ParentDir {
            path.pop();
        } else {
            path.push(component);
        }
    }
    parse(path.to_str().ok_or("use a path in UTF-8")?)
}

/// Like [`parse_store`], where the word may be meant as a subcommand of `backup`.
fn parse_backup_store(text: &str) -> Result<StoreUrl, String> {
    parse_store(text).map_err(|error| {
        let commands = BackupCommand::augment_subcommands(clap::Command::new("backup"));
        if commands.find_subcommand(text).is_some() {
            return format!("write 'varve backup {text}' before all flags");
        }
        match similar_name(text, commands.get_subcommands().map(clap::Command::get_name)) {
            Some(command) => format!("did you mean 'varve backup {command}'?"),
            None => error,
        }
    })
}

/// Parses a duration, or `forever`, which is 0 as in the settings of topics.
fn parse_retention(text: &str) -> Result<Duration, String> {
    match text {
        "forever" => Ok(Duration::ZERO),
        _ => parse_duration(text).map_err(|_| "use a duration such as 30d, or forever".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relative_directories_become_absolute() {
        let absolute = std::env::current_dir().unwrap().join("b");
        assert_eq!(parse_store("./a/../b"), parse_store(absolute.to_str().unwrap()));
        assert!(parse_store("./b").is_ok());
    }

    #[test]
    fn mistakes_do_not_become_directories() {
        for (arguments, expected) in [
            ("backup verfy", "did you mean 'varve backup verify'?"),
            ("backup verfy s3://a/b", "did you mean 'varve backup verify'?"),
            ("backup --no-context list s3://a/b", "write 'varve backup list' before all flags"),
            ("backup company", "./company for a directory"),
            ("backup s3://a/b s3://a/c", "use only one store"),
            ("backup s3:/a", "invalid value"),
            ("backup", "<STORE>"),
            ("backup prune s3://a/b", "--keep"),
            ("restore s3://a/b --as orders", "--topic"),
            ("cluster archive off", "invalid value"),
        ] {
            let words = ["varve"].into_iter().chain(arguments.split(' '));
            let error = crate::cli::command().try_get_matches_from(words).expect_err(arguments).to_string();
            assert!(error.contains(expected), "{expected:?} is not in {error}");
        }
    }
}
