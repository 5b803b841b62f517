//! `varve health`.

use clap::Args;
use serde::Serialize;

use crate::cli::ConnectArgs;
use crate::commands::connection::Connection;
use crate::failure::{Exit, Failure};
use crate::output::{Format, Output, table_or_json};

/// The gRPC health service reports this service as serving when the server can append and read records.
const READY_SERVICE: &str = "varve.v1.LogService";

const EXAMPLES: &str = "\
Examples:
  varve health
  varve health --server varve://127.0.0.1:8500 -o json";
const NOTES: &str = "\
Exits with 0 if the server is ready, 9 if it is not ready, and 3 if no server answers.";

/// Arguments of `health`.
#[derive(Debug, Args)]
#[command(before_help = EXAMPLES, after_help = NOTES)]
pub(crate) struct HealthArgs {
    /// Output format
    #[arg(short, long, default_value = "table", value_name = "FORMAT", value_parser = table_or_json())]
    output: Format,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, Serialize)]
struct ServerHealth {
    ready: bool,
    cluster_id: String,
    servers: Vec<KnownServer>,
}

/// A server that the answering server knows.
#[derive(Debug, Serialize)]
struct KnownServer {
    id: u64,
    name: String,
    rpc_addr: String,
    leader: bool,
}

/// Checks a server and prints the result.
pub(crate) async fn run(args: HealthArgs) -> Result<(), Failure> {
    let health = check(&args.connect).await?;
    Output::new().print(args.output, &health, |out| {
        out.state_line(if health.ready { "ready" } else { "not ready" })?;
        if !health.cluster_id.is_empty() {
            out.line(&format!("cluster {}", health.cluster_id))?;
        }
        for server in &health.servers {
            let leader = if server.leader { ", controller leader" } else { "" };
            out.line(&format!("server {} {} at {}{leader}", server.id, server.name, server.rpc_addr))?;
        }
        Ok(())
    })?;
    if health.ready { Ok(()) } else { Err(Failure::new(Exit::Unhealthy, "the server is not ready")) }
}

async fn check(connect: &ConnectArgs) -> Result<ServerHealth, Failure> {
    let ready = Connection::is_serving(connect, READY_SERVICE).await?;
    if !ready {
        // A server that is starting, or has no cluster, would answer the next request only after its time limit.
        return Ok(ServerHealth { ready, cluster_id: String::new(), servers: Vec::new() });
    }
    let connection = Connection::open(connect).await?;
    let response = connection.client.unstable().servers().await;
    let response = response.map_err(|error| connection.failure("list the servers", &error))?;
    let servers = response.servers.into_iter().map(|server| KnownServer {
        id: server.id,
        name: server.name,
        rpc_addr: server.rpc_addr,
        leader: server.is_leader,
    });
    Ok(ServerHealth { ready, cluster_id: response.cluster_id, servers: servers.collect() })
}
