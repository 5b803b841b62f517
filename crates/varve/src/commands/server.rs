//! `varve server`.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::runtime::Builder;
use varve_env::Env;
use varve_env::telemetry::Telemetry;
use varve_gossip::{GossipKeyRing, StartError as GossipStartError};
use varve_server::export::{ExportSettings, Exporter};
use varve_server::{
    BuildInfo, ClusterError, Discovery, FatalError, GossipSettings, Node, NodeConfig, OpsPages, StartError,
};
use varve_storage::OpenError;

use super::gossip::key_failure;
use super::version::{COMMIT, VERSION};
use super::{block_on_runtime, block_on_workers, default_worker_threads};
use crate::cli::Verbosity;
use crate::config::settings::{ServerSettings, WorkerThreads, host_name};
use crate::config::{ServerConfig, ServerFlags};
use crate::failure::{Exit, Failure};
use crate::inspection::ServerProcess;
use crate::interrupt::{Interrupt, hangups};
use crate::logging::{self, Logs};
use crate::ops_console::OpsConsole;

const EXAMPLES: &str = "\
Examples:
  varve server --data-dir /tmp/v --bootstrap
  varve server --config-file /etc/varve.yaml --log-level debug
  varve server --config-file /etc/varve.yaml --check";
const NOTES: &str = "\
Each setting can also be an environment variable (VARVE_DATA_DIR=DIR) or a key in the configuration file (data-dir: DIR). A flag \
replaces the variable, and both replace the file.";

/// Arguments of `server`.
#[derive(Debug, Args)]
#[command(before_help = EXAMPLES, after_help = NOTES)]
pub(crate) struct ServerArgs {
    #[command(flatten)]
    flags: ServerFlags,
    /// Check the settings, certificates, policy and gossip key, and exit
    #[arg(long)]
    check: bool,
    /// Stop when standard input is closed, so that the server does not outlive its parent process
    #[arg(long, hide = true)]
    stop_with_stdin: bool,
}

/// Runs a node until a signal stops it, or a fatal error occurs.
///
/// # Errors
/// If the configuration is invalid, the node does not start, a fatal error occurs, or the node does not stop cleanly.
pub(crate) fn run(args: &ServerArgs, verbosity: Verbosity) -> Result<(), Failure> {
    let config = ServerConfig::load(&args.flags, std::env::vars_os())?;
    let logs = logging::start_server(&config.settings.observability, verbosity)?;
    if args.check {
        return block_on_workers(1, check(&config, verbosity));
    }
    let open_files_max = raise_open_files_limit();
    let threads = match config.settings.node.worker_threads {
        WorkerThreads::Auto => default_worker_threads(),
        WorkerThreads::Count(count) => count,
    };
    let mut runtime = Builder::new_multi_thread();
    runtime.worker_threads(threads).max_blocking_threads(blocking_threads_max(open_files_max));
    block_on_runtime(&mut runtime, serve(config, logs, open_files_max, args.stop_with_stdin))
}

/// Checks a configuration with the errors of a start.
async fn check(config: &ServerConfig, verbosity: Verbosity) -> Result<(), Failure> {
    if let Some(otlp) = config.otlp() {
        otlp.check().map_err(|error| Failure::usage(error.to_string()))?;
    }
    // This also reads the gossip key.
    let node_config = node_config(config)?;
    let checked = Node::check(&Env::real(), &node_config).await;
    checked.map_err(|error| start_failure(&config.settings, &error))?;
    verbosity.status("the configuration is valid");
    Ok(())
}

/// Raises the soft limit of open files to the hard limit, and returns it. `None` is no limit. The default soft limit is
/// low only for programs that use `select(2)`.
fn raise_open_files_limit() -> Option<u64> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current == maximum {
        return current;
    }
    match setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }) {
        Ok(()) => maximum,
        Err(error) => {
            tracing::warn!(?current, ?maximum, %error, "cannot raise the limit of open files");
            current
        }
    }
}

/// Threads for blocking calls, most of which read files. Each can have two files open, in addition to those that
/// [`divide_open_files`] allows. If the process has no file descriptor left, a write fails, which stops the server.
fn blocking_threads_max(open_files_max: Option<u64>) -> usize {
    // Tokio's default.
    const MAX: usize = 512;
    // One of them may wait for the end of standard input.
    const MIN: usize = 4;
    let share = open_files_max.and_then(|files| usize::try_from(files / 32).ok());
    share.unwrap_or(MAX).clamp(MIN, MAX)
}

/// Divides the limit of open files: half for connections, up to a quarter of them pending, and an eighth each for data
/// files that are read and written. Archive files take another sixteenth. The rest is for short-lived files, gossip, and
/// connections to other nodes.
fn divide_open_files(config: &mut NodeConfig, open_files_max: Option<u64>) {
    let Some(files_max) = open_files_max.and_then(|files| usize::try_from(files).ok()) else { return };
    let storage = &mut config.storage;
    storage.read_files_max = storage.read_files_max.min(files_max / 8).max(1);
    storage.write_files_max = storage.write_files_max.min(files_max / 8).max(1);
    let limits = &mut config.listener;
    limits.pending_max = limits.pending_max.min(files_max / 8).max(1);
    let connections_max = (files_max / 2).saturating_sub(limits.pending_max).max(1);
    if connections_max < limits.connections_max {
        tracing::warn!(
            open_files_max,
            connections_max,
            "connections are limited by the limit of open files: raise it (ulimit -n, LimitNOFILE)"
        );
        limits.connections_max = connections_max;
    }
}

async fn serve(
    config: ServerConfig,
    logs: Logs,
    open_files_max: Option<u64>,
    stop_with_stdin: bool,
) -> Result<(), Failure> {
    // Before the node starts, so that a signal can stop it while it starts. With `stop_with_stdin`, the end of standard
    // input and a signal can come together, and neither of them ends the process immediately.
    let mut interrupt = Interrupt::install(if stop_with_stdin { 2 } else { 1 })?;
    let mut hangups = hangups()?;
    if stop_with_stdin {
        interrupt = interrupt.or_end_of_stdin();
    }
    let settings = &config.settings;
    let (exporter, telemetry) = export(&config)?;
    let process = ServerProcess { logs, settings: config.yaml.clone() };
    let console = settings.addresses.ops_console.then(|| Arc::new(OpsConsole::new(config.security())));
    let ops_pages = console.clone().map(|console| console as Arc<dyn OpsPages>);
    let mut node_config = NodeConfig { process: Some(Arc::new(process)), ops_pages, ..node_config(&config)? };
    divide_open_files(&mut node_config, open_files_max);
    let node = tokio::select! {
        biased;
        () = interrupt.wait() => return Ok(()),
        node = Node::start(Env { telemetry, ..Env::real() }, node_config) => {
            node.map_err(|error| start_failure(settings, &error))?
        }
    };
    let address = format!("varve://{}", node.rpc_addr());
    if let Some(console) = &console {
        let advertised = settings.addresses.advertise_addr.clone();
        console.open(advertised.unwrap_or_else(|| node.rpc_addr().to_string()));
    }
    let node_id = node.identity().node_id.get();
    let ops_addr = node.ops_addr().map(tracing::field::display);
    let data_dir = settings.node.data_dir.display();
    tracing::info!(target: logging::READY, address, node_id, ops_addr, %data_dir, version = VERSION, "ready");
    loop {
        tokio::select! {
            biased;
            // No clean stop after a fatal error: the state in memory can be wrong.
            fatal = node.failed() => match fatal {
                // The process exits with 0, so that service managers do not restart it. `varve dev`, which sets
                // `stop_with_stdin`, needs the exit code `Removed`, because it replaces the node.
                FatalError::Decommissioned { .. } if !stop_with_stdin => break,
                fatal => return Err(fatal_failure(&fatal)),
            },
            () = interrupt.wait() => break,
            Some(()) = hangups.recv() => {
                tracing::info!("SIGHUP: reloading certificates, policy and gossip keys");
                node.reload();
            }
        }
    }
    let stopped = node.shutdown().await;
    // Exports the last metrics and traces.
    if let Some(exporter) = exporter {
        drop(tokio::task::spawn_blocking(move || exporter.shutdown()).await);
    }
    stopped.map_err(|error| Failure::new(Exit::General, error.to_string()))
}

/// Starts the export of metrics and traces.
fn export(config: &ServerConfig) -> Result<(Option<Exporter>, Telemetry), Failure> {
    let observability = &config.settings.observability;
    if !observability.metrics {
        return Ok((None, Telemetry::off()));
    }
    let settings = ExportSettings {
        service: "varve",
        instance: node_name(&config.settings),
        version: VERSION,
        otlp: config.otlp(),
        trace_ratio: observability.trace_ratio,
        trace_file: observability.trace_file.clone(),
    };
    let (exporter, telemetry) =
        Exporter::start(&settings).map_err(|error| Failure::usage(error.to_string()))?;
    Ok((Some(exporter), telemetry))
}

fn node_name(settings: &ServerSettings) -> String {
    settings.node.node_name.clone().unwrap_or_else(host_name)
}

fn node_config(config: &ServerConfig) -> Result<NodeConfig, Failure> {
    let ServerSettings { node, addresses, cluster, security, topics, observability } = &config.settings;
    let age_ms = u64::try_from(topics.retention_age.as_millis()).unwrap_or(u64::MAX);
    let limit = |limit: u64| (limit > 0).then_some(limit);
    let group_retention = topics.group_retention;
    Ok(NodeConfig {
        discovery: discovery(&config.settings)?,
        node_name: node_name(&config.settings),
        rpc_addr: config.rpc_addr(),
        advertise_addr: addresses.advertise_addr.clone(),
        rack: node.rack.clone().unwrap_or_default(),
        security: config.security(),
        insecure_serve_beyond_loopback: security.insecure_serve_beyond_loopback,
        bootstrap: cluster.bootstrap,
        replacement_delay: cluster.replacement_delay,
        auto_create_topics: topics.auto_create_topics,
        default_partitions: topics.default_partitions,
        default_replication_factor: topics.default_replication_factor,
        retention_bytes: limit(topics.retention_bytes),
        retention_ms: limit(age_ms),
        segment_bytes: topics.segment_bytes,
        compaction_memory_bytes: node.compaction_memory,
        archive_rate_bytes: node.archive_rate,
        remote_cache_bytes: node.remote_cache,
        group_retention: if group_retention.is_zero() { Duration::MAX } else { group_retention },
        transaction_timeout_max: topics.transaction_timeout_max,
        record_bytes_max: usize::try_from(topics.record_bytes_max).unwrap_or(usize::MAX),
        ops_addr: addresses.ops_addr,
        metrics_topics_max: observability.metrics_topics_max,
        slow_request: Some(observability.slow_request).filter(|limit| !limit.is_zero()),
        build: BuildInfo { version: VERSION, revision: COMMIT.unwrap_or_default() },
        ..NodeConfig::new(node.data_dir.clone())
    })
}

/// Finds other nodes by gossip if there is a key. Otherwise the node forms a single-node cluster.
fn discovery(settings: &ServerSettings) -> Result<Discovery, Failure> {
    let ServerSettings { addresses, cluster, .. } = settings;
    let Some(file) = &cluster.gossip_key_file else { return Ok(Discovery::Alone) };
    let keys = GossipKeyRing::read_file(file).map_err(|error| key_failure(&error))?;
    // A host name is not used for gossip: it may not resolve yet while the node starts.
    let advertised = addresses.advertise_addr.as_deref().and_then(|addr| addr.parse::<SocketAddr>().ok());
    Ok(Discovery::Gossip(Box::new(GossipSettings {
        bind_addr: addresses.bind_addr,
        advertise_addr: addresses
            .gossip_advertise_addr
            .or_else(|| advertised.map(|addr| SocketAddr::new(addr.ip(), addresses.bind_addr.port()))),
        start_join_addrs: cluster.start_join_addrs.clone(),
        keys,
        key_file: file.clone(),
    })))
}

/// For a server that has found another one with its identity.
const IDENTITY_IN_USE_HINT: &str = "to join the cluster as a new node, start with an empty data directory and another name; `varve export` saves the records that the old data directory contains";

fn fatal_failure(fatal: &FatalError) -> Failure {
    match fatal {
        FatalError::Removed { .. } | FatalError::Decommissioned { .. } => {
            Failure::new(Exit::Removed, fatal.to_string())
                .hint("to join the cluster as a new node, start with an empty data directory")
        }
        FatalError::IdentityInUse { .. } => Failure::usage(fatal.to_string()).hint(IDENTITY_IN_USE_HINT),
        FatalError::MetadataDamaged
        | FatalError::MetadataUnsupported(_)
        | FatalError::ControllerRecovered => Failure::new(Exit::General, fatal.to_string()),
        _ => Failure::new(Exit::General, fatal.to_string())
            .hint("check the disk, then restart the server; it checks its data when it starts"),
    }
}

fn start_failure(settings: &ServerSettings, error: &StartError) -> Failure {
    let data_dir = &settings.node.data_dir;
    match error {
        StartError::Config(_)
        | StartError::NameChanged { .. }
        | StartError::Cluster(ClusterError::NameTaken(_))
        | StartError::Storage(OpenError::Setting { .. }) => Failure::usage(error.to_string()),
        StartError::Cluster(ClusterError::IdentityInUse { .. }) => {
            Failure::usage(error.to_string()).hint(IDENTITY_IN_USE_HINT)
        }
        StartError::Tls(_) => Failure::usage(error.to_string())
            .hint("check the files in the server-tls and peer-tls settings"),
        StartError::Certificate { .. } => Failure::usage(error.to_string())
            .hint("use the certificate of this node in server-tls-cert-file, or in peer-tls-cert-file if that is set"),
        StartError::Policy(_) => {
            Failure::usage(error.to_string()).hint("correct the policy in acl-policy-file")
        }
        StartError::Storage(OpenError::Locked { .. }) => {
            let failure = Failure::new(Exit::Precondition, error.to_string());
            failure.hint("each server needs a --data-dir of its own")
        }
        StartError::Storage(OpenError::File(_)) if data_dir.is_file() => {
            let message = format!("data directory {} is a file", data_dir.display());
            Failure::new(Exit::General, message).hint("use a directory for --data-dir")
        }
        StartError::Storage(OpenError::File(file)) => {
            let failure = Failure::file(file.action, file.path.display(), &file.source);
            failure.hint(match file.kind() {
                io::ErrorKind::PermissionDenied => {
                    "start the server as the owner of the data directory, or use another --data-dir"
                }
                io::ErrorKind::StorageFull => "free space on the disk of the data directory",
                _ => "check the path in --data-dir, and the disk",
            })
        }
        StartError::NotBootstrapped { dir } => {
            let message = format!("data directory {} has no data of a server", dir.display());
            Failure::new(Exit::Precondition, message).hint(
                "add --bootstrap to create a cluster, or --start-join-addrs to join one; for an existing node, check the path",
            )
        }
        StartError::ParentOfDataDir { .. } => Failure::new(Exit::Precondition, error.to_string()),
        StartError::Listen { addr, source } if source.kind() == io::ErrorKind::AddrNotAvailable => {
            let setting = if settings.addresses.ops_addr == Some(*addr) { "ops-addr" } else { "bind-addr" };
            let message = format!("cannot listen on {addr}: this machine does not have the address {}", addr.ip());
            Failure::new(Exit::General, message).hint(format!("correct {setting}, or wait for the network"))
        }
        StartError::Listen { addr, source } if source.kind() == io::ErrorKind::AddrInUse => {
            let flag = if settings.addresses.ops_addr == Some(*addr) { "--ops-addr" } else { "--rpc-port" };
            let message = format!("cannot listen on {addr}: the port is in use");
            Failure::new(Exit::Precondition, message)
                .hint(format!("stop the process that uses the port, or use another {flag}"))
        }
        StartError::Gossip(GossipStartError::Bind { addr, source })
            if source.kind() == io::ErrorKind::AddrInUse =>
        {
            let message = format!("cannot listen on {addr} for gossip: the port is in use");
            Failure::new(Exit::Precondition, message)
                .hint("stop the process that uses the port, or use another --bind-addr IP:PORT")
        }
        // Not a usage error: after a boot, the machine may get its address later.
        StartError::Gossip(GossipStartError::NoAddress) => {
            let message = "bind-addr is not an address at which other nodes can reach this node";
            Failure::new(Exit::General, message).hint(
                "set --gossip-advertise-addr IP, --advertise-addr IP:PORT or another --bind-addr, or wait for the network",
            )
        }
        StartError::Cluster(ClusterError::Removed { .. }) => Failure::new(Exit::Removed, error.to_string()),
        StartError::Fatal(fatal) => fatal_failure(fatal),
        _ => Failure::new(Exit::General, error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use varve_server::NodeIdentity;
    use varve_types::NodeId;

    use super::*;

    #[test]
    fn connections_and_files_fit_together_into_the_limit() {
        let divided = |open_files_max| {
            let mut config = NodeConfig::new("data");
            divide_open_files(&mut config, open_files_max);
            (config.listener, config.storage)
        };
        for open_files_max in [64, 256, 1024, 65_536, u64::MAX] {
            let (listener, storage) = divided(Some(open_files_max));
            let taken = [
                listener.connections_max,
                listener.pending_max,
                storage.read_files_max,
                storage.write_files_max,
                2 * blocking_threads_max(Some(open_files_max)),
            ];
            assert!(taken.iter().all(|share| *share > 0), "{open_files_max}: {taken:?}");
            assert!(
                taken.iter().sum::<usize>() as u64 <= open_files_max / 8 * 7,
                "{open_files_max}: {taken:?}"
            );
        }
        let unlimited = NodeConfig::new("data");
        assert_eq!(divided(None).0, unlimited.listener);
        assert_eq!(divided(Some(65_536)).0, unlimited.listener);
    }

    #[test]
    fn zero_keeps_the_offsets_of_groups() {
        let flags = ServerFlags::of(&[("data-dir", "d"), ("group-retention", "0")]);
        let config = ServerConfig::load(&flags, []).expect("valid");
        assert_eq!(node_config(&config).expect("valid").group_retention, Duration::MAX);
    }

    /// systemd does not start a server again that exits with the code for wrong usage. The copy could otherwise take the
    /// place of the original when that restarts.
    #[test]
    fn server_with_a_copied_data_directory_is_not_started_again() {
        let config = ServerConfig::load(&ServerFlags::of(&[("data-dir", "d")]), []).expect("valid");
        let cluster_id = "b".repeat(32);
        let name = "node-1".to_owned();
        let identity = NodeIdentity { cluster_id, node_id: NodeId::new(1), name };
        let addr = "10.0.0.1:8400".to_owned();
        let found_later = FatalError::IdentityInUse { identity: identity.clone(), addr: addr.clone() };
        let in_use = ClusterError::IdentityInUse { identity, addr };
        let failure = start_failure(&config.settings, &StartError::Cluster(in_use));
        for failure in [failure, fatal_failure(&found_later)] {
            assert_eq!(failure.exit, Exit::Usage);
            assert_eq!(failure.hint.as_deref(), Some(IDENTITY_IN_USE_HINT));
        }
    }

    /// systemd does not start a server again that exits with the code for wrong usage.
    #[test]
    fn server_without_a_network_address_is_started_again() {
        let config = ServerConfig::load(&ServerFlags::of(&[("data-dir", "d")]), []).expect("valid");
        let failure = start_failure(&config.settings, &StartError::Gossip(GossipStartError::NoAddress));
        assert_eq!(failure.exit, Exit::General);
        assert!(failure.hint.is_some_and(|hint| hint.contains("wait for the network")));
    }
}
