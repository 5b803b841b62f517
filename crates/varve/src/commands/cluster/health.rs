//! `varve cluster health`.

use std::time::Duration;

use clap::Args;
use serde::Serialize;
use tokio::time::{Instant, sleep};
use varve_api::v1::{GetClusterHealthResponse, LaggingReplica};
use varve_console::display::topics::{OK, ReplicationCheck, server_name, server_names};

use crate::cli::ConnectArgs;
use crate::commands::connection::Connection;
use crate::commands::watch::WatchArgs;
use crate::failure::{Exit, Failure};
use crate::output::Column::{Number, State, Text};
use crate::output::{Format, Table, or_dash, table_or_json};
use crate::text::{human_duration, parse_duration, plural};

/// Default time limit of `--wait`.
const WAIT_TIMEOUT: &str = "60s";
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The topics that store consumer groups and transactions, once they are used. They are not in the list of topics.
const INTERNAL_TOPICS: [&str; 2] = ["__groups", "__transactions"];

const EXAMPLES: &str = "\
Examples:
  varve cluster health
  varve cluster health --watch
  varve cluster health --all              list all affected partitions
  varve cluster health --wait=2m && ./deploy
  varve cluster health --strict           treat warnings as problems";
const NOTES: &str = "\
Exits with 0 if the cluster is healthy, 9 if it is not healthy, and 3 if no server answers. The cluster is not healthy while
  - a server is not alive, or its disk is full,
  - the controller or a partition has no leader,
  - a partition has fewer live replicas than it should have,
  - a replica is damaged, cannot be opened, or is more than five seconds behind.
A server in maintenance is a warning, and so is a topic with a replication factor above the number of servers.";

/// Arguments of `cluster health`.
#[derive(Debug, Args)]
#[command(before_help = EXAMPLES, after_help = NOTES)]
pub(crate) struct HealthArgs {
    /// Wait until the cluster is healthy, at most this time [default: 60s]
    #[arg(short, long, value_name = "TIME", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = WAIT_TIMEOUT, value_parser = parse_duration, conflicts_with = "watch")]
    wait: Option<Duration>,
    #[command(flatten)]
    watch: WatchArgs,
    /// Also list every affected partition with its state
    #[arg(long, conflicts_with = "wait")]
    all: bool,
    /// Treat warnings as problems
    #[arg(long)]
    strict: bool,
    /// Output format
    #[arg(short, long, default_value = "table", value_name = "FORMAT", value_parser = table_or_json())]
    output: Format,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, Serialize)]
struct ClusterHealth {
    healthy: bool,
    controller_leader: Option<u64>,
    partitions: u32,
    leaderless_partitions: u32,
    under_replicated_partitions: u32,
    moving_partitions: u32,
    damaged_replicas: u32,
    lagging_replicas: u32,
    unopened_replicas: u32,
    /// Partitions with fewer replicas than configured, because the cluster has too few servers.
    short_partitions: u32,
    dead_servers: Vec<u64>,
    full_servers: Vec<u64>,
    problems: Vec<String>,
    warnings: Vec<String>,
    /// Some of the lagging replicas.
    lagging: Vec<LaggingReplicaJson>,
    /// With `--all`, all partitions whose state is not `ok`.
    #[serde(skip_serializing_if = "Option::is_none")]
    affected_partitions: Option<Vec<AffectedPartition>>,
}

#[derive(Debug, Serialize)]
struct LaggingReplicaJson {
    topic: String,
    partition: u32,
    server: u64,
    offsets: u64,
    lag_ms: Option<u64>,
}

#[derive(Debug, Serialize)]
struct AffectedPartition {
    topic: String,
    partition: u32,
    leader: Option<u64>,
    replicas: Vec<u64>,
    #[serde(skip)]
    leader_name: Option<String>,
    #[serde(skip)]
    replica_names: String,
    state: String,
}

/// Checks the cluster, with `--wait` until it is healthy, and prints the result.
pub(crate) async fn run(args: HealthArgs) -> Result<(), Failure> {
    if let Some(wait) = args.wait {
        return print(&args, &wait_until_healthy(&args, wait).await?);
    }
    let connection = Connection::open(&args.connect).await?;
    args.watch
        .run(async || {
            let mut health = check(&connection, args.strict).await?;
            if args.all {
                health.affected_partitions = Some(affected_partitions(&connection, &health).await?);
            }
            print(&args, &health)
        })
        .await
}

/// Prints the health of the cluster.
///
/// # Errors
/// If the cluster is not healthy.
fn print(args: &HealthArgs, health: &ClusterHealth) -> Result<(), Failure> {
    args.watch.output()?.print(args.output, health, |out| {
        out.state_line(health.state())?;
        health.details().iter().try_for_each(|line| out.line(line))?;
        if let Some(affected) = health.affected_partitions.as_ref().filter(|affected| !affected.is_empty()) {
            out.line("")?;
            partitions_table(affected).write(out)?;
        }
        Ok(())
    })?;
    if health.healthy {
        return Ok(());
    }
    let waited = args.wait.map_or_else(String::new, |wait| format!(" after {}", human_duration(wait)));
    let problems = match health.problems.len() {
        0 => plural(health.warnings.len(), "warning"),
        count => plural(count, "problem"),
    };
    let message = format!("the cluster is not healthy{waited}: {problems}");
    Err(Failure::new(Exit::Unhealthy, message))
}

async fn check(connection: &Connection, strict: bool) -> Result<ClusterHealth, Failure> {
    let health = connection.client.unstable().cluster_health().await;
    let health = health.map_err(|error| connection.failure("check the health of the cluster", &error))?;
    Ok(ClusterHealth::new(health, strict))
}

/// All partitions whose state is not [`OK`], or that have a lagging replica.
async fn affected_partitions(
    connection: &Connection,
    health: &ClusterHealth,
) -> Result<Vec<AffectedPartition>, Failure> {
    let topics = connection.list_topics().await?;
    let listed: u32 = topics.iter().map(|topic| topic.partitions).sum();
    let mut names: Vec<String> = topics.into_iter().map(|topic| topic.name).collect();
    if health.partitions > listed {
        names.extend(INTERNAL_TOPICS.map(str::to_owned));
    }
    let topics = connection.topics(names).await?;
    let servers = connection.servers().await?;
    let mut affected = Vec::new();
    for topic in topics {
        let replication = ReplicationCheck::new(&servers, topic.replication_factor);
        for partition in topic.partitions {
            let lagging = health
                .lagging
                .iter()
                .filter(|replica| replica.topic == topic.name && replica.partition == partition.partition);
            let lagging: Vec<u64> = lagging.map(|replica| replica.server).collect();
            let mut state = replication.state(&partition);
            if !lagging.is_empty() {
                let lagging = format!("lagging on {}", server_names(&servers, &lagging));
                state = if state == OK { lagging } else { format!("{state}, {lagging}") };
            } else if state == OK {
                continue;
            }
            affected.push(AffectedPartition {
                topic: topic.name.clone(),
                partition: partition.partition,
                leader: partition.leader,
                leader_name: partition.leader.map(|id| server_name(&servers, id)),
                replica_names: server_names(&servers, &partition.replicas),
                replicas: partition.replicas,
                state,
            });
        }
    }
    Ok(affected)
}

/// The topics and numbers of all partitions without a leader.
pub(super) async fn leaderless_partitions(connection: &Connection) -> Result<Vec<(String, u32)>, Failure> {
    let health = check(connection, false).await?;
    let affected = affected_partitions(connection, &health).await?.into_iter();
    let leaderless = affected.filter(|partition| partition.leader.is_none());
    Ok(leaderless.map(|partition| (partition.topic, partition.partition)).collect())
}

fn partitions_table(partitions: &[AffectedPartition]) -> Table {
    let mut table =
        Table::new(&[Text("TOPIC"), Number("PARTITION"), Text("LEADER"), Text("REPLICAS"), State("STATE")]);
    for AffectedPartition { topic, partition, leader_name, replica_names, state, .. } in partitions {
        let leader = or_dash(leader_name.as_ref());
        table.row([topic.clone(), partition.to_string(), leader, replica_names.clone(), state.clone()]);
    }
    table
}

/// Checks until the cluster is healthy, or the time limit is reached. Returns the last result or error.
async fn wait_until_healthy(args: &HealthArgs, wait: Duration) -> Result<ClusterHealth, Failure> {
    let deadline = Instant::now() + wait;
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        let result = match Connection::open_with_timeout(&args.connect, left.max(POLL_INTERVAL)).await {
            Ok(connection) => check(&connection, args.strict).await,
            Err(failure) => Err(failure),
        };
        let is_final = match &result {
            Ok(health) => health.healthy,
            Err(failure) => !matches!(failure.exit, Exit::Unavailable | Exit::Timeout),
        };
        if is_final || Instant::now() + POLL_INTERVAL >= deadline {
            return result;
        }
        sleep(POLL_INTERVAL).await;
    }
}

impl ClusterHealth {
    /// Converts a response. With `strict`, warnings make the cluster unhealthy.
    fn new(health: GetClusterHealthResponse, strict: bool) -> Self {
        let lagging = health.servers.into_iter().flat_map(|server| server.lagging);
        Self {
            healthy: health.healthy && (!strict || health.warnings.is_empty()),
            controller_leader: health.controller_leader,
            partitions: health.partitions,
            leaderless_partitions: health.leaderless_partitions,
            under_replicated_partitions: health.under_replicated_partitions,
            moving_partitions: health.moving_partitions,
            damaged_replicas: health.damaged_replicas,
            lagging_replicas: health.lagging_replicas,
            unopened_replicas: health.unopened_replicas,
            short_partitions: health.short_partitions,
            dead_servers: health.dead_servers,
            full_servers: health.full_servers,
            problems: health.problems,
            warnings: health.warnings,
            lagging: lagging.map(LaggingReplicaJson::new).collect(),
            affected_partitions: None,
        }
    }

    fn state(&self) -> &'static str {
        if self.healthy { "healthy" } else { "unhealthy" }
    }

    /// The lines after the state.
    fn details(&self) -> Vec<String> {
        let mut lines: Vec<String> = self.problems.iter().map(|problem| format!("- {problem}")).collect();
        lines.extend(self.warnings.iter().map(|warning| format!("- warning: {warning}")));
        let mut counts = plural(self.partitions as usize, "partition");
        let parts = [
            (self.leaderless_partitions, "without a leader"),
            (self.under_replicated_partitions, "under-replicated"),
            (self.moving_partitions, "moving"),
            (self.short_partitions, "with fewer replicas than configured"),
        ];
        let parts: Vec<String> = parts
            .iter()
            .filter(|(count, _)| *count > 0)
            .map(|(count, problem)| format!("{count} {problem}"))
            .collect();
        if !parts.is_empty() {
            counts = format!("{counts}: {}", parts.join(", "));
        }
        lines.push(counts);
        if self.damaged_replicas > 0 {
            lines.push(plural(self.damaged_replicas as usize, "damaged replica"));
        }
        if self.unopened_replicas > 0 {
            lines.push(format!(
                "{} that cannot be opened",
                plural(self.unopened_replicas as usize, "replica")
            ));
        }
        if self.lagging_replicas > 0 {
            lines.push(plural(self.lagging_replicas as usize, "lagging replica"));
        }
        lines
    }
}

impl LaggingReplicaJson {
    fn new(lagging: LaggingReplica) -> Self {
        let LaggingReplica { topic, partition, server, offsets, lag_ms } = lagging;
        Self { topic, partition, server, offsets, lag_ms }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_problem_has_a_line() {
        let health = GetClusterHealthResponse {
            partitions: 3,
            under_replicated_partitions: 2,
            moving_partitions: 1,
            damaged_replicas: 1,
            lagging_replicas: 2,
            unopened_replicas: 1,
            problems: vec!["server 3 (node-3) is not alive".into()],
            ..GetClusterHealthResponse::default()
        };
        let health = ClusterHealth::new(health, false);
        let expected = [
            "- server 3 (node-3) is not alive",
            "3 partitions: 2 under-replicated, 1 moving",
            "1 damaged replica",
            "1 replica that cannot be opened",
            "2 lagging replicas",
        ];
        assert_eq!((health.state(), health.details()), ("unhealthy", expected.map(str::to_owned).to_vec()));
        let good = GetClusterHealthResponse { healthy: true, partitions: 1, ..Default::default() };
        let strict = ClusterHealth::new(good.clone(), true);
        assert_eq!((strict.state(), strict.details()), ("healthy", vec!["1 partition".to_owned()]));
        let warned = GetClusterHealthResponse { warnings: vec!["few".into()], short_partitions: 1, ..good };
        let expected = ["- warning: few", "1 partition: 1 with fewer replicas than configured"];
        let lenient = ClusterHealth::new(warned.clone(), false);
        assert_eq!((lenient.state(), lenient.details()), ("healthy", expected.map(str::to_owned).to_vec()));
        assert_eq!(ClusterHealth::new(warned, true).state(), "unhealthy");
    }
}
