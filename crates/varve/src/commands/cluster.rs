//! `varve cluster`.

mod health;

use std::convert::Infallible;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use clap::{Args, Subcommand};
use futures::future::try_join_all;
use futures::{StreamExt, stream};
use serde::Serialize;
use tokio::time::{Instant, sleep};
use varve_api::v1::{self, Server, ServerState};
use varve_client::types::NodeId;
use varve_types::{Reason, TopicName};

use super::connection::{Connection, REQUESTS_AT_ONCE};
use super::watch::WatchArgs;
use super::{backup, completion};
use crate::cli::{ConnectArgs, Verbosity, topic_name};
use crate::failure::{Exit, Failure};
use crate::output::Column::{Number, State, Text};
use crate::output::{Format, Output, any_format, or_dash, table_or_json};
use crate::text::{human_duration, number_from, parse_duration, plural};

/// Default time limit of `cluster decommission --wait`.
const DECOMMISSION_TIMEOUT: &str = "30m";
const DECOMMISSION_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Longest time to read the version of a server.
const VERSION_TIMEOUT: Duration = Duration::from_secs(3);

const TRANSFER_EXAMPLES: &str = "\
Examples:
  varve cluster transfer-leadership events 0
  varve cluster transfer-leadership events 0 --to node-2
  varve cluster transfer-leadership --controller --to 3";
const TRANSFER_NOTES: &str = "\
With --to, the server also becomes the preferred leader of the partition. Without it, the leadership returns to the preferred \
leader after 15 seconds.";

const RECOVER_EXAMPLES: &str = "\
Examples:
  varve cluster recover --server varve://10.0.0.3:8400              show which servers do not answer
  varve cluster recover --server varve://10.0.0.3:8400 --lost 1,2 --accept-data-loss";
const RECOVER_NOTES: &str = "\
For a controller without a leader. For half a minute, all remaining servers must agree. Then the one with the newest metadata \
continues alone: it exits, and leads the controller after its next start. If you have sent the command to another server, the error \
names the right one.

Switch off the lost servers first. A server that you merely cannot reach is not lost.";

const RECOVER_PARTITION_EXAMPLES: &str = "\
Examples:
  varve cluster recover-partition --all --accept-data-loss
  varve cluster recover-partition events 0 --to node-3 --accept-data-loss
  varve cluster recover-partition events 0 --recreate --accept-data-loss     if no replica is intact";
const RECOVER_PARTITION_NOTES: &str = "\
For a partition without a leader. It continues with one replica, which is then copied to other servers. New records get the offsets \
of lost ones, so stop the consumers of the topic first, and reset their offsets afterwards.";

const DECOMMISSION_EXAMPLES: &str = "\
Examples:
  varve cluster decommission node-3 --wait
  varve cluster decommission 3 --cancel";
const DECOMMISSION_NOTES: &str = "\
The cluster continues the decommission in the background. When it is complete, the process of the server exits with 0.";

const READMIT_EXAMPLES: &str = "\
Examples:
  varve cluster readmit node-3";
const READMIT_NOTES: &str = "\
A cluster with certificates rejects the name of a server that was decommissioned or declared lost. After this command, each \
certificate with this name can join again, unless it is revoked. The server needs an empty data directory.";

const MAINTENANCE_EXAMPLES: &str = "\
Examples:
  varve cluster maintenance node-3 --for 4h
  varve cluster maintenance node-3 --cancel";
const MAINTENANCE_NOTES: &str = "\
After 15 seconds, other servers begin to lead its partitions. Until the time has passed, the server gets no more replicas, and \
those that it has are not replaced while it is down.";

const INIT_EXAMPLES: &str = "\
Examples:
  varve cluster init --server varve://10.0.0.1:8400
  varve cluster init --server varve://10.0.0.1:8400 --if-missing     for scripts that can run again";
const INIT_NOTES: &str = "\
For servers that were all started with --start-join-addrs and without --bootstrap. Run this command once, for one of the servers; \
the others then join its cluster.";

/// Commands for the cluster.
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Show a summary of the cluster
    Info(InfoArgs),
    /// List the servers of the cluster
    Members(MembersArgs),
    /// Check the health of the cluster
    Health(health::HealthArgs),
    /// Transfer the leadership of a partition or of the controller to another server
    TransferLeadership(TransferArgs),
    /// Let the controller continue after most of its voters were lost for good
    Recover(RecoverArgs),
    /// Let a partition continue after most of its replicas were lost for good
    RecoverPartition(RecoverPartitionArgs),
    /// Move all replicas away from a server, and remove it from the cluster
    Decommission(DecommissionArgs),
    /// Let a server that was removed join the cluster again
    Readmit(ReadmitArgs),
    /// Keep the replicas of a server in place during planned work
    Maintenance(MaintenanceArgs),
    /// Set or show the store to which topics with remote storage move their old records
    Archive(backup::ArchiveArgs),
    /// Create a cluster from servers that were started without --bootstrap
    Init(InitArgs),
}

/// Arguments of `cluster info`.
#[derive(Debug, Args)]
pub(crate) struct InfoArgs {
    /// Output format
    #[arg(short, long, default_value = "table", value_name = "FORMAT", value_parser = table_or_json())]
    output: Format,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `cluster members`.
#[derive(Debug, Args)]
pub(crate) struct MembersArgs {
    /// Also show the version of each server
    #[arg(long)]
    wide: bool,
    /// Output format; raw prints only the addresses
    #[arg(short, long, default_value = "table", value_name = "FORMAT", value_parser = any_format())]
    output: Format,
    #[command(flatten)]
    watch: WatchArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `cluster transfer-leadership`.
#[derive(Debug, Args)]
#[command(before_help = TRANSFER_EXAMPLES, after_help = TRANSFER_NOTES)]
pub(crate) struct TransferArgs {
    /// Topic
    #[arg(value_parser = topic_name, required_unless_present = "controller", requires = "partition")]
    #[arg(add = completion::topics())]
    topic: Option<TopicName>,
    /// Partition
    #[arg(required_unless_present = "controller", value_parser = number_from(0_u32))]
    partition: Option<u32>,
    /// Transfer the leadership of the controller
    #[arg(long, conflicts_with_all = ["topic", "partition"])]
    controller: bool,
    /// Id or name of the new leader [default: any up-to-date replica]
    #[arg(long, value_name = "SERVER", add = completion::servers())]
    to: Option<ServerRef>,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `cluster recover`.
#[derive(Debug, Args)]
#[command(before_help = RECOVER_EXAMPLES, after_help = RECOVER_NOTES)]
pub(crate) struct RecoverArgs {
    /// Ids of the servers that are lost for good
    #[arg(long, value_name = "ID,...", value_delimiter = ',', value_parser = number_from(1_u64))]
    lost: Vec<u64>,
    /// Continue; changes that only lost servers have are lost. Without this flag, the command changes nothing
    #[arg(long)]
    accept_data_loss: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `cluster recover-partition`.
#[derive(Debug, Args)]
#[command(before_help = RECOVER_PARTITION_EXAMPLES, after_help = RECOVER_PARTITION_NOTES)]
pub(crate) struct RecoverPartitionArgs {
    /// Topic
    #[arg(value_parser = topic_name, required_unless_present = "all", requires = "partition")]
    #[arg(add = completion::topics())]
    topic: Option<TopicName>,
    /// Partition
    #[arg(required_unless_present = "all", value_parser = number_from(0_u32))]
    partition: Option<u32>,
    /// Recover every partition without a leader
    #[arg(long, conflicts_with_all = ["topic", "partition", "to"])]
    all: bool,
    /// Id or name of the server whose replica continues [default: the newest intact replica]
    #[arg(long, value_name = "SERVER", add = completion::servers())]
    to: Option<ServerRef>,
    /// If no replica is intact, start the partition again without records
    #[arg(long, conflicts_with = "to")]
    recreate: bool,
    /// Confirm that records which only other replicas have are lost
    #[arg(long, required = true)]
    accept_data_loss: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `cluster decommission`.
#[derive(Debug, Args)]
#[command(before_help = DECOMMISSION_EXAMPLES, after_help = DECOMMISSION_NOTES)]
pub(crate) struct DecommissionArgs {
    /// Id or name of the server
    #[arg(value_name = "SERVER", add = completion::servers())]
    node: ServerRef,
    /// Cancel a decommission, and use the server again
    #[arg(long, conflicts_with = "wait")]
    cancel: bool,
    /// Wait until the server has left the cluster, at most this time [default: 30m]
    #[arg(short, long, value_name = "TIME", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = DECOMMISSION_TIMEOUT, value_parser = parse_duration)]
    wait: Option<Duration>,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `cluster readmit`.
#[derive(Debug, Args)]
#[command(before_help = READMIT_EXAMPLES, after_help = READMIT_NOTES)]
pub(crate) struct ReadmitArgs {
    /// Name of the server
    name: String,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `cluster maintenance`.
#[derive(Debug, Args)]
#[command(before_help = MAINTENANCE_EXAMPLES, after_help = MAINTENANCE_NOTES)]
pub(crate) struct MaintenanceArgs {
    /// Id or name of the server
    #[arg(value_name = "SERVER", add = completion::servers())]
    node: ServerRef,
    /// Time after which the maintenance ends by itself
    #[arg(long = "for", value_name = "TIME", value_parser = parse_duration, required_unless_present = "cancel")]
    time: Option<Duration>,
    /// End the maintenance now
    #[arg(long, conflicts_with = "time")]
    cancel: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `cluster init`.
#[derive(Debug, Args)]
#[command(before_help = INIT_EXAMPLES, after_help = INIT_NOTES)]
pub(crate) struct InitArgs {
    /// Succeed if the server already belongs to a cluster
    #[arg(long)]
    if_missing: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(crate) async fn run(command: ClusterCommand, verbosity: Verbosity) -> Result<(), Failure> {
    match command {
        ClusterCommand::Info(args) => info(args).await,
        ClusterCommand::Members(args) => members(args).await,
        ClusterCommand::Health(args) => health::run(args).await,
        ClusterCommand::TransferLeadership(args) => transfer_leadership(args, verbosity).await,
        ClusterCommand::Recover(args) => recover(args, verbosity).await,
        ClusterCommand::RecoverPartition(args) => recover_partition(args, verbosity).await,
        ClusterCommand::Decommission(args) => decommission(args, verbosity).await,
        ClusterCommand::Readmit(args) => readmit(args, verbosity).await,
        ClusterCommand::Maintenance(args) => maintenance(args, verbosity).await,
        ClusterCommand::Archive(args) => backup::archive(args, verbosity).await,
        ClusterCommand::Init(args) => init(args, verbosity).await,
    }
}

/// A server on the command line: its id or its name, which never consists only of digits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ServerRef {
    Id(u64),
    Name(String),
}

impl ServerRef {
    /// Finds the server in the cluster.
    pub(super) async fn find(&self, connection: &Connection) -> Result<Server, Failure> {
        self.find_in(&connection.servers().await?)
    }

    fn find_in(&self, servers: &[Server]) -> Result<Server, Failure> {
        // A lost server is only found by its id, because another server can have its name.
        let not_lost = servers.iter().filter(|server| server.state() != ServerState::Lost);
        let found = match self {
            Self::Id(id) => servers.iter().find(|server| server.id == *id),
            Self::Name(name) => not_lost.clone().find(|server| server.name == *name),
        };
        found.cloned().ok_or_else(|| {
            let failure = Failure::new(Exit::NotFound, format!("the cluster has no server {self}"))
                .hint("`varve cluster members` lists the servers");
            match self {
                Self::Id(_) => failure,
                Self::Name(name) => failure.did_you_mean(name, not_lost.map(|server| server.name.as_str())),
            }
        })
    }
}

impl FromStr for ServerRef {
    type Err = Infallible;

    fn from_str(text: &str) -> Result<Self, Infallible> {
        Ok(text.parse().map_or_else(|_| Self::Name(text.to_owned()), Self::Id))
    }
}

impl fmt::Display for ServerRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Id(id) => write!(f, "{id}"),
            Self::Name(name) => f.write_str(name),
        }
    }
}

/// `server 2 (node-2)`.
fn server_label(server: &Server) -> String {
    format!("server {} ({})", server.id, server.name)
}

/// `server 2 (node-2)`, or `server 2` if the server is not in the list.
fn label_of_id(servers: &[Server], id: NodeId) -> String {
    let server = servers.iter().find(|server| server.id == id.get());
    server.map_or_else(|| format!("server {id}"), server_label)
}

#[derive(Debug, Serialize)]
struct ClusterInfo {
    cluster_id: String,
    /// Id of the server.
    controller_leader: Option<u64>,
    #[serde(skip)]
    controller: String,
    servers: usize,
    servers_alive: usize,
    topics: usize,
    partitions: u32,
    healthy: bool,
    problems: Vec<String>,
}

async fn info(args: InfoArgs) -> Result<(), Failure> {
    let info = cluster_info(&Connection::open(&args.connect).await?).await?;
    Output::new().print(args.output, &info, |out| {
        for (name, text) in info.lines() {
            out.write(|out| write!(out, "{name:<10}  "))?;
            if name == "health" { out.state_line(&text)? } else { out.line(&text)? }
        }
        Ok(())
    })
}

async fn cluster_info(connection: &Connection) -> Result<ClusterInfo, Failure> {
    let client = &connection.client;
    let (members, topics, health) = futures::join!(
        client.unstable().servers(),
        client.unstable().list_topics(),
        client.unstable().cluster_health()
    );
    let members = members.map_err(|error| connection.failure("list the servers", &error))?;
    let topics = topics.map_err(|error| connection.failure("list topics", &error))?;
    let health = health.map_err(|error| connection.failure("check the health of the cluster", &error))?;
    let leader = |id| format!("led by {}", label_of_id(&members.servers, NodeId::new(id)));
    Ok(ClusterInfo {
        controller_leader: health.controller_leader,
        controller: health.controller_leader.map_or_else(|| "no leader".into(), leader),
        servers: members.servers.len(),
        servers_alive: members.servers.iter().filter(|server| server.alive).count(),
        cluster_id: members.cluster_id,
        topics: topics.len(),
        // The number in the health check includes internal topics.
        partitions: topics.iter().map(|topic| topic.partitions).sum(),
        healthy: health.healthy,
        problems: health.problems,
    })
}

impl ClusterInfo {
    fn lines(&self) -> [(&'static str, String); 5] {
        let alive = match self.servers_alive {
            alive if alive == self.servers => "all alive".to_owned(),
            alive => format!("{alive} alive"),
        };
        let health = match (self.healthy, self.problems.as_slice()) {
            (true, _) => "healthy".to_owned(),
            (false, []) => "unhealthy".to_owned(),
            (false, [only]) => format!("unhealthy: {only}"),
            (false, [first, rest @ ..]) => format!("unhealthy: {first} (and {} more)", rest.len()),
        };
        let partitions = plural(self.partitions as usize, "partition");
        [
            ("cluster", self.cluster_id.clone()),
            ("controller", self.controller.clone()),
            ("servers", format!("{}, {alive}", self.servers)),
            ("topics", format!("{}, with {partitions}", self.topics)),
            ("health", health),
        ]
    }
}

#[derive(Debug, Serialize)]
struct Member<'a> {
    id: u64,
    name: &'a str,
    rpc_addr: &'a str,
    gossip_addr: &'a str,
    rack: &'a str,
    state: &'static str,
    alive: bool,
    controller_voter: bool,
    controller_leader: bool,
    replicas: u32,
    leaders: u32,
    feature_level: u32,
    /// Only with `--wide`, and if it is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<String>,
}

async fn members(args: MembersArgs) -> Result<(), Failure> {
    let connection = Connection::open(&args.connect).await?;
    args.watch
        .run(async || {
            let servers = connection.servers().await?;
            let mut members: Vec<Member<'_>> = servers.iter().map(Member::new).collect();
            if args.wide {
                let versions = servers.iter().map(|server| read_version(&connection, server));
                for (member, version) in members.iter_mut().zip(try_join_all(versions).await?) {
                    member.version = version;
                }
            }
            print_members(&args, &members)
        })
        .await
}

fn print_members(args: &MembersArgs, members: &[Member<'_>]) -> Result<(), Failure> {
    let out = args.watch.output()?;
    if args.output == Format::Raw {
        return out.print_list(Format::Raw, members, |out| {
            members.iter().try_for_each(|member| out.line(member.rpc_addr))
        });
    }
    let mut columns = vec![
        Number("ID"),
        Text("NAME"),
        Text("ADDRESS"),
        Text("GOSSIP"),
        Text("RACK"),
        State("STATE"),
        State("ALIVE"),
        State("CONTROLLER"),
        Number("REPLICAS"),
        Number("LEADERS"),
    ];
    if args.wide {
        columns.push(Text("VERSION"));
    }
    out.print_table(args.output, members, &columns, |member| {
        let version = args.wide.then(|| or_dash(member.version.as_ref()));
        member.cells().into_iter().chain(version)
    })
}

/// Reads the version of a server from its metrics. `None` if the server does not answer, or collects no metrics.
///
/// # Errors
/// If the client may not read the metrics.
async fn read_version(connection: &Connection, server: &Server) -> Result<Option<String>, Failure> {
    if !server.alive {
        return Ok(None);
    }
    match tokio::time::timeout(VERSION_TIMEOUT, connection.client.unstable().metrics(&server.rpc_addr)).await
    {
        Ok(Ok(metrics)) => Ok(find_version(&metrics).map(str::to_owned)),
        Ok(Err(error)) if error.reason() == Some(Reason::PermissionDenied) => {
            Err(connection.failure(format!("read the version of {}", server.name), &error))
        }
        Ok(Err(_)) | Err(_) => Ok(None),
    }
}

/// The label `version` of the metric `varve.build.info`.
fn find_version(metrics: &str) -> Option<&str> {
    let build = metrics.lines().find(|line| line.starts_with("varve_build_info{"))?;
    let (_, version) = build.split_once("version=\"")?;
    version.split('"').next()
}

impl<'a> Member<'a> {
    fn new(server: &'a Server) -> Self {
        Self {
            id: server.id,
            name: &server.name,
            rpc_addr: &server.rpc_addr,
            gossip_addr: &server.gossip_addr,
            rack: &server.rack,
            state: match server.state() {
                ServerState::Active if server.maintenance_end_time.is_some() => "maintenance",
                ServerState::Active => "active",
                ServerState::Draining => "draining",
                ServerState::Lost => "lost",
                ServerState::Unspecified => "unknown",
            },
            alive: server.alive,
            controller_voter: server.controller_voter,
            controller_leader: server.is_leader,
            replicas: server.replicas,
            leaders: server.leaders,
            feature_level: server.feature_level,
            version: None,
        }
    }

    fn cells(&self) -> [String; 10] {
        let or_dash = |text: &str| if text.is_empty() { "-".to_owned() } else { text.to_owned() };
        let controller = match (self.controller_leader, self.controller_voter) {
            (true, _) => "leader",
            (false, true) => "voter",
            (false, false) => "learner",
        };
        [
            self.id.to_string(),
            self.name.to_owned(),
            self.rpc_addr.to_owned(),
            or_dash(self.gossip_addr),
            or_dash(self.rack),
            self.state.to_owned(),
            if self.alive { "yes" } else { "no" }.to_owned(),
            controller.to_owned(),
            self.replicas.to_string(),
            self.leaders.to_string(),
        ]
    }
}

async fn transfer_leadership(args: TransferArgs, verbosity: Verbosity) -> Result<(), Failure> {
    let connection = Connection::open(&args.connect).await?;
    let to = match &args.to {
        Some(server) => Some(NodeId::new(server.find(&connection).await?.id)),
        None => None,
    };
    let client = &connection.client;
    let (group, leader) = match (&args.topic, args.partition) {
        (Some(topic), Some(partition)) => {
            let group = format!("{topic}/{partition}");
            match client.admin().transfer_leadership(topic.as_str(), partition, to).await {
                Ok(leader) => (group, leader),
                Err(error) => {
                    let action = format!("transfer the leadership of {group}");
                    return Err(connection.topic_failure(action, topic, &error).await);
                }
            }
        }
        _ => {
            let leader = client.admin().transfer_controller(to).await;
            let failure = |error| connection.failure("transfer the leadership of the controller", &error);
            ("the controller".to_owned(), leader.map_err(failure)?)
        }
    };
    print_leader(&connection, leader, &group, verbosity).await;
    Ok(())
}

async fn recover_partition(args: RecoverPartitionArgs, verbosity: Verbosity) -> Result<(), Failure> {
    let connection = Connection::open(&args.connect).await?;
    let (Some(topic), Some(partition)) = (&args.topic, args.partition) else {
        return recover_all(&connection, args.recreate, verbosity).await;
    };
    let to = match &args.to {
        Some(server) => Some(NodeId::new(server.find(&connection).await?.id)),
        None => None,
    };
    let group = format!("{topic}/{partition}");
    match connection.client.admin().recover_partition(topic.as_str(), partition, to, args.recreate).await {
        Ok(leader) => print_leader(&connection, leader, &group, verbosity).await,
        Err(error) => return Err(connection.topic_failure(format!("recover {group}"), topic, &error).await),
    }
    Ok(())
}

async fn print_leader(connection: &Connection, leader: NodeId, group: &str, verbosity: Verbosity) {
    // Only for the name of the leader: the command has succeeded.
    let servers = connection.servers().await.unwrap_or_default();
    verbosity.status(&format!("{} now leads {group}", label_of_id(&servers, leader)));
}

/// Lets each partition without a leader continue with its newest replica.
async fn recover_all(connection: &Connection, recreate: bool, verbosity: Verbosity) -> Result<(), Failure> {
    let leaderless = health::leaderless_partitions(connection).await?;
    let servers = connection.servers().await?;
    let count = leaderless.len();
    let recoveries = stream::iter(leaderless).map(|(topic, partition)| async move {
        let recovered = connection.client.admin().recover_partition(&topic, partition, None, recreate).await;
        (format!("{topic}/{partition}"), recovered)
    });
    let mut recoveries = recoveries.buffer_unordered(REQUESTS_AT_ONCE);
    let mut failed = 0;
    while let Some((group, recovered)) = recoveries.next().await {
        match recovered {
            Ok(leader) => verbosity.status(&format!("{} now leads {group}", label_of_id(&servers, leader))),
            Err(error) => {
                failed += 1;
                verbosity.status(&format!("{group} still has no leader: {error}"));
            }
        }
    }
    if failed == 0 {
        verbosity.status(&format!("{} continued", plural(count, "partition")));
        return Ok(());
    }
    let message = format!("{failed} of {} still have no leader", plural(count, "partition"));
    Err(Failure::new(Exit::Unhealthy, message)
        .hint("start the servers that can still start, and repeat the command; with --recreate, partitions without an intact replica start again without records"))
}

async fn recover(args: RecoverArgs, verbosity: Verbosity) -> Result<(), Failure> {
    let lost: Vec<NodeId> = args.lost.iter().copied().map(NodeId::new).collect();
    if args.accept_data_loss {
        verbosity.status("checking for half a minute that all remaining servers agree");
    }
    let recovered = Connection::recover_controller(&args.connect, &lost, args.accept_data_loss).await;
    recovered.map_err(|failure| match failure.exit {
        Exit::Precondition => failure.hint(
            "start the servers that do not answer; if they are lost for good, switch them off, and name them, as in --lost 1,2",
        ),
        _ => failure,
    })?;
    verbosity.status(match args.accept_data_loss {
        true => "the server exits, and leads the controller after its next start: start it, unless a service manager does",
        false => "the controller can continue with this server: repeat the command with --accept-data-loss",
    });
    Ok(())
}

async fn decommission(args: DecommissionArgs, verbosity: Verbosity) -> Result<(), Failure> {
    let connection = Connection::open(&args.connect).await?;
    let server = args.node.find(&connection).await?;
    let id = server.id;
    let label = server_label(&server);
    let action = if args.cancel { "cancel the decommission of" } else { "decommission" };
    let request = v1::DecommissionServerRequest { id, cancel: args.cancel };
    let response = connection.call(format!("{action} {label}"), request).await?.server.unwrap_or_default();
    if args.cancel {
        verbosity.status(&format!("canceled the decommission of {label}"));
        return Ok(());
    }
    verbosity.status(&format!("draining {label}: {}", replicas_left(&response)));
    match args.wait {
        Some(timeout) => wait_until_removed(&connection, response, timeout, verbosity).await,
        None => {
            verbosity.status(&format!(
                "`varve cluster decommission {id} --wait` waits until it has left the cluster"
            ));
            Ok(())
        }
    }
}

async fn wait_until_removed(
    connection: &Connection,
    mut server: Server,
    timeout: Duration,
    verbosity: Verbosity,
) -> Result<(), Failure> {
    let label = server_label(&server);
    let deadline = Instant::now() + timeout;
    loop {
        let members = connection.servers().await?;
        let Some(current) = members.into_iter().find(|member| member.id == server.id) else {
            verbosity.status(&format!("{label} has left the cluster, and its process exits"));
            return Ok(());
        };
        if current.state() == ServerState::Active {
            let message = format!("the decommission of {label} was canceled");
            return Err(Failure::new(Exit::Precondition, message));
        }
        if current.replicas != server.replicas {
            verbosity.status(&replicas_left(&current));
        }
        server = current;
        if Instant::now() + DECOMMISSION_POLL_INTERVAL >= deadline {
            let timeout = human_duration(timeout);
            let left = replicas_left(&server);
            let message = format!("{label} is still in the cluster after {timeout}: {left}");
            return Err(Failure::new(Exit::Timeout, message)
                .hint("the decommission continues; `varve cluster health` shows problems"));
        }
        sleep(DECOMMISSION_POLL_INTERVAL).await;
    }
}

async fn readmit(args: ReadmitArgs, verbosity: Verbosity) -> Result<(), Failure> {
    let connection = Connection::open(&args.connect).await?;
    let name = &args.name;
    connection.call(format!("readmit {name}"), v1::ReadmitServerRequest { name: name.clone() }).await?;
    verbosity.status(&format!("{name} can join the cluster again, with an empty data directory"));
    Ok(())
}

fn replicas_left(server: &Server) -> String {
    format!("{} left to move", plural(server.replicas as usize, "replica"))
}

async fn maintenance(args: MaintenanceArgs, verbosity: Verbosity) -> Result<(), Failure> {
    let connection = Connection::open(&args.connect).await?;
    let server = args.node.find(&connection).await?;
    let label = server_label(&server);
    let time = args.time.unwrap_or_default();
    let action = if args.cancel { "end" } else { "begin" };
    let changed = connection.client.admin().maintain(NodeId::new(server.id), time).await;
    changed.map_err(|error| connection.failure(format!("{action} the maintenance of {label}"), &error))?;
    verbosity.status(&match args.cancel {
        true => format!("{label} is no longer in maintenance"),
        false => format!("{label} is in maintenance for {}", human_duration(time)),
    });
    Ok(())
}

async fn init(args: InitArgs, verbosity: Verbosity) -> Result<(), Failure> {
    let target = args.connect.target()?;
    let members = target.address.members().len();
    if members > 1 {
        let failure = Failure::usage(format!("{target} has the addresses of {members} servers"));
        return Err(failure.hint("use --server with the address of one server; the others join its cluster"));
    }
    let connection = Connection::open(&args.connect).await?;
    match connection.client.admin().init_cluster().await {
        Ok(cluster) => verbosity.status(&format!("created cluster {cluster}")),
        Err(error) if error.reason() == Some(Reason::ClusterExists) && args.if_missing => {
            verbosity.status(&format!("nothing to do: {error}"));
        }
        Err(error) => return Err(connection.failure("create a cluster", &error)),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_servers_are_only_found_by_id() {
        let server = |id, name: &str, state: ServerState| Server {
            id,
            name: name.to_owned(),
            state: state as i32,
            ..Server::default()
        };
        let servers = [server(1, "node-1", ServerState::Lost), server(2, "node-2", ServerState::Active)];
        let find = |text: &str| text.parse::<ServerRef>().expect("any text is valid").find_in(&servers);
        assert_eq!(find("1").expect("it exists").name, "node-1");
        let hint = find("node-1").expect_err("it is lost").hint.expect("a similar name");
        assert!(hint.starts_with("did you mean node-2? "), "{hint}");
    }
}
