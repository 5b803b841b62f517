//! The settings of `varve server`.
//!
//! Each setting is declared once, as a field. The field `data_dir` is the flag `--data-dir`, the key `data-dir` in the
//! configuration file, and the environment variable `VARVE_DATA_DIR`. Its type and its `value_parser` check the value
//! from all three. Its comment is the text in `--help`, in the man page and in docs/configuration.md.

use std::ffi::OsString;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::BoolishValueParser;
use clap::{Arg, ArgAction, Args, Command, ValueEnum};
use varve_tls::TlsVersion;
use varve_tls::cert::NodeName;

use crate::text::{number_from, number_in, parse_bytes, parse_duration, parse_ratio};

/// Port for gossip if `bind-addr` has none.
pub(crate) const GOSSIP_PORT: u16 = 8401;
/// Maximum number of replicas of a topic.
pub(crate) const REPLICATION_FACTOR_MAX: u32 = 7;

/// Maximum length of a rack, in bytes.
const RACK_BYTES_MAX: usize = 128;
const WORKER_THREADS_MAX: usize = 1024;
/// Shortest allowed lifetime of a client connection: a shorter one costs too many handshakes.
const CONNECTION_AGE_MIN: Duration = Duration::from_secs(10);
const OTLP_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// With a shorter delay, each restart of a node would move all of its replicas.
const REPLACEMENT_DELAY_MIN: Duration = Duration::from_secs(10);

/// All settings of a server, in the order of the documentation.
#[derive(Debug, Args)]
pub(crate) struct ServerSettings {
    #[command(flatten)]
    pub(crate) node: NodeSettings,
    #[command(flatten)]
    pub(crate) addresses: AddressSettings,
    #[command(flatten)]
    pub(crate) cluster: ClusterSettings,
    #[command(flatten)]
    pub(crate) security: SecuritySettings,
    #[command(flatten)]
    pub(crate) topics: TopicDefaults,
    #[command(flatten)]
    pub(crate) observability: ObservabilitySettings,
}

/// Settings of this node alone.
#[derive(Debug, Args)]
#[command(next_help_heading = "Node")]
pub(crate) struct NodeSettings {
    /// YAML file with any of the other settings, for example `data-dir: /var/lib/varve`
    #[arg(long, value_name = "FILE")]
    pub(crate) config_file: Option<PathBuf>,
    /// Directory for all data of the node. Only one server at a time can use it. Required
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: PathBuf,
    /// Name of the node, unique in the cluster and not only digits [default: the host name]
    #[arg(long, value_name = "NAME", value_parser = node_name)]
    pub(crate) node_name: Option<String>,
    /// Rack or availability zone of the node. The replicas of a partition are spread over racks
    #[arg(long, value_name = "NAME", value_parser = rack)]
    pub(crate) rack: Option<String>,
    /// Threads that handle requests; `auto` is the number of CPUs minus one, at least one. Disk writes have threads of
    /// their own
    #[arg(long, value_name = "N", default_value = "auto", value_parser = worker_threads)]
    pub(crate) worker_threads: WorkerThreads,
    /// Memory for the keys of the partition that is being compacted, 1MiB to 4GiB. A partition with more keys is read
    /// several times
    #[arg(long, value_name = "SIZE", default_value = "16MiB", value_parser = parse_bytes)]
    pub(crate) compaction_memory: u64,
    /// Bytes per second for compaction, for uploads to object stores and backups, and for copying and verifying
    /// archive files; at least 1MiB
    #[arg(long, value_name = "SIZE", default_value = "64MiB", value_parser = parse_bytes)]
    pub(crate) archive_rate: u64,
    /// Memory for records that are read from an object store, at least 32MiB. It is only used by such reads
    #[arg(long, value_name = "SIZE", default_value = "128MiB", value_parser = parse_bytes)]
    pub(crate) remote_cache: u64,
}

/// Addresses on which the node listens, and at which others reach it.
#[derive(Debug, Args)]
#[command(next_help_heading = "Addresses")]
pub(crate) struct AddressSettings {
    /// IP address on which the node listens, and the port for gossip (TCP and UDP, 8401 if left out)
    #[arg(long, value_name = "IP[:PORT]", default_value = "127.0.0.1:8401", value_parser = bind_addr)]
    pub(crate) bind_addr: SocketAddr,
    /// Port for clients (gRPC and Kafka) and other nodes; 0 selects a free port
    #[arg(long, value_name = "PORT", default_value = "8400", value_parser = number_in(0..=u16::MAX))]
    pub(crate) rpc_port: u16,
    /// Address at which clients and other nodes reach the node [default: the IP of bind-addr with rpc-port]. Required
    /// if bind-addr is 0.0.0.0 or ::
    #[arg(long, value_name = "HOST:PORT", value_parser = host_port)]
    pub(crate) advertise_addr: Option<String>,
    /// Address at which other nodes reach the node for gossip [default: the IP of advertise-addr if it has one, or else
    /// bind-addr]. The port is that of bind-addr if left out
    #[arg(long, value_name = "IP[:PORT]", value_parser = gossip_advertise_addr)]
    pub(crate) gossip_advertise_addr: Option<SocketAddr>,
    /// Serve the probes /livez, /readyz and /startupz, and /metrics, at this address too, without TLS or authentication
    #[arg(long, value_name = "IP:PORT", value_parser = ip_port)]
    pub(crate) ops_addr: Option<SocketAddr>,
    /// Serve the web console at ops-addr too. It is read-only there, and shows no records
    #[arg(long, value_name = "true|false", default_value = "false", default_missing_value = "true")]
    #[arg(action = ArgAction::Set, value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    #[arg(num_args = 0..=1, require_equals = true)]
    pub(crate) ops_console: bool,
}

/// How the node finds its cluster, and how the cluster replaces lost nodes.
#[derive(Debug, Args)]
#[command(next_help_heading = "Cluster")]
pub(crate) struct ClusterSettings {
    /// Create a new cluster if the data directory is empty. Use it for the first start of the first node only
    #[arg(long, value_name = "true|false", default_value = "false", default_missing_value = "true")]
    #[arg(action = ArgAction::Set, value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    #[arg(num_args = 0..=1, require_equals = true)]
    pub(crate) bootstrap: bool,
    /// Gossip addresses (bind-addr) of nodes whose cluster this node joins. Some of the nodes are enough
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',', value_parser = host_port)]
    pub(crate) start_join_addrs: Vec<String>,
    /// Key that encrypts gossip, the same on all nodes; `varve gossip keygen FILE` creates one. Without a key the node
    /// forms a cluster of its own that no other node can join
    #[arg(long, value_name = "FILE")]
    pub(crate) gossip_key_file: Option<PathBuf>,
    /// How long a node can be down before its replicas are copied to other nodes, at least 10s
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = at_least(REPLACEMENT_DELAY_MIN))]
    pub(crate) replacement_delay: Duration,
}

/// TLS, authentication and access control.
#[derive(Debug, Args)]
#[command(next_help_heading = "Security")]
pub(crate) struct SecuritySettings {
    /// Certificate of the server for clients, followed by the intermediate certificates (PEM). It enables TLS for all
    /// connections
    #[arg(long, value_name = "FILE")]
    pub(crate) server_tls_cert_file: Option<PathBuf>,
    /// Private key of server-tls-cert-file (PEM)
    #[arg(long, value_name = "FILE")]
    pub(crate) server_tls_key_file: Option<PathBuf>,
    /// CA that signs the certificates of clients (PEM). With several servers, it must also sign server-tls-cert-file
    #[arg(long, value_name = "FILE")]
    pub(crate) server_tls_ca_file: Option<PathBuf>,
    /// Certificate of the server for other nodes (PEM) [default: server-tls-cert-file]
    #[arg(long, value_name = "FILE")]
    pub(crate) peer_tls_cert_file: Option<PathBuf>,
    /// Private key of peer-tls-cert-file (PEM) [default: server-tls-key-file]
    #[arg(long, value_name = "FILE")]
    pub(crate) peer_tls_key_file: Option<PathBuf>,
    /// CA that signs the certificates of nodes (PEM) [default: server-tls-ca-file]
    #[arg(long, value_name = "FILE")]
    pub(crate) peer_tls_ca_file: Option<PathBuf>,
    /// Certificate revocation lists (PEM), one for each CA. While a list is expired, all certificates of its CA are
    /// rejected
    #[arg(long, value_name = "FILE")]
    pub(crate) tls_crl_file: Option<PathBuf>,
    /// Lowest TLS version for clients: 1.2 or 1.3
    #[arg(long, value_name = "VERSION", default_value = "1.3", value_parser = tls_version)]
    pub(crate) tls_min_version: TlsVersion,
    /// Access control policy (CSV). Required with TLS
    #[arg(long, value_name = "FILE")]
    pub(crate) acl_policy_file: Option<PathBuf>,
    /// Casbin model for the policy [default: a model with roles, prefixes and deny rules]
    #[arg(long, value_name = "FILE")]
    pub(crate) acl_model_file: Option<PathBuf>,
    /// Replace connections of gRPC clients and nodes at this age (at least 10s) or a little earlier, so that both sides
    /// show their current certificates
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = at_least(CONNECTION_AGE_MIN))]
    pub(crate) connection_age_max: Duration,
    /// Allow a server without TLS to listen on other addresses than loopback. Everyone who can connect can then read,
    /// write and delete
    #[arg(long, value_name = "true|false", default_value = "false", default_missing_value = "true")]
    #[arg(action = ArgAction::Set, value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    #[arg(num_args = 0..=1, require_equals = true)]
    pub(crate) insecure_serve_beyond_loopback: bool,
}

/// Settings of topics that have none of their own.
#[derive(Debug, Args)]
#[command(next_help_heading = "Topics")]
pub(crate) struct TopicDefaults {
    /// Create a topic when a client produces to it for the first time
    #[arg(long, value_name = "true|false", default_value = "true", default_missing_value = "true")]
    #[arg(action = ArgAction::Set, value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    #[arg(num_args = 0..=1, require_equals = true)]
    pub(crate) auto_create_topics: bool,
    /// Number of partitions of a new topic
    #[arg(long, value_name = "N", default_value = "1", value_parser = number_from(1_u32))]
    pub(crate) default_partitions: u32,
    /// Number of replicas of a new topic, 1 to 7. A topic has fewer replicas while the cluster has fewer nodes
    #[arg(long, value_name = "N", default_value = "3")]
    #[arg(value_parser = number_in(1..=REPLICATION_FACTOR_MAX))]
    pub(crate) default_replication_factor: u32,
    /// Minimum size that a partition keeps, for example 10GiB; older segments are deleted. 0 keeps all records
    #[arg(long, value_name = "SIZE", default_value = "0", value_parser = parse_bytes)]
    pub(crate) retention_bytes: u64,
    /// Time that a partition keeps records, for example 12h or 7d. 0 keeps all records
    #[arg(long, value_name = "TIME", default_value = "0", value_parser = parse_duration)]
    pub(crate) retention_age: Duration,
    /// Size at which a partition starts a new segment file
    #[arg(long, value_name = "SIZE", default_value = "128MiB", value_parser = parse_bytes)]
    pub(crate) segment_bytes: u64,
    /// Maximum size of a record (key, value and headers); at most 8188KiB
    #[arg(long, value_name = "SIZE", default_value = "1MiB", value_parser = parse_bytes)]
    pub(crate) record_bytes_max: u64,
    /// Time that a consumer group without members keeps its offsets. 0 keeps them forever
    #[arg(long, value_name = "TIME", default_value = "7d", value_parser = parse_duration)]
    pub(crate) group_retention: Duration,
    /// Longest timeout that a producer may choose for its transactions, at most 1h
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = parse_duration)]
    pub(crate) transaction_timeout_max: Duration,
}

/// Metrics, traces and logs.
#[derive(Debug, Args)]
#[command(next_help_heading = "Metrics, traces and logs")]
pub(crate) struct ObservabilitySettings {
    /// Collect metrics and traces
    #[arg(long, value_name = "true|false", default_value = "true", default_missing_value = "true")]
    #[arg(action = ArgAction::Set, value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    #[arg(num_args = 0..=1, require_equals = true)]
    pub(crate) metrics: bool,
    /// Number of topics that have metrics of their own
    #[arg(long, value_name = "N", default_value = "100", value_parser = number_from(0_usize))]
    pub(crate) metrics_topics_max: usize,
    /// Log requests that take longer than this; 0 logs none
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = parse_duration)]
    pub(crate) slow_request: Duration,
    /// Push metrics and traces to this OpenTelemetry collector (OTLP over gRPC), for example http://127.0.0.1:4317
    #[arg(long, value_name = "URL")]
    pub(crate) otlp_endpoint: Option<String>,
    /// CA that signs the certificate of the collector (PEM), for an https URL
    #[arg(long, value_name = "FILE")]
    pub(crate) otlp_ca_file: Option<PathBuf>,
    /// Interval between two pushes of metrics, at least 1s
    #[arg(long, value_name = "TIME", default_value = "15s", value_parser = at_least(OTLP_INTERVAL_MIN))]
    pub(crate) otlp_interval: Duration,
    /// Share of requests that start a new trace, 0 to 1. Traces that a client has started are always continued
    #[arg(long, value_name = "RATIO", default_value = "0", value_parser = parse_ratio)]
    pub(crate) trace_ratio: f64,
    /// Append each trace span to this file, one JSON object per line
    #[arg(long, value_name = "FILE")]
    pub(crate) trace_file: Option<PathBuf>,
    /// Log level: error, warn, info, debug or trace, or a filter such as info,varve_server=debug [default: info]
    #[arg(long, value_name = "LEVEL")]
    pub(crate) log_level: Option<String>,
    /// Log format: text, json, or auto (text on a terminal, else JSON)
    #[arg(long, value_name = "FORMAT", default_value = "auto", value_enum, hide_possible_values = true)]
    pub(crate) log_format: LogFormat,
}

/// Number of threads that handle requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WorkerThreads {
    /// The number of CPUs minus one.
    Auto,
    /// A fixed number.
    Count(usize),
}

/// Format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum LogFormat {
    /// Text on a terminal, else JSON.
    Auto,
    /// Text.
    Text,
    /// One JSON object per line.
    Json,
}

/// A command that has all settings as flags.
pub(super) fn command() -> Command {
    ServerSettings::augment_args(Command::new("server").no_binary_name(true))
}

/// All settings as flags.
pub(crate) fn arguments() -> Vec<Arg> {
    command().get_arguments().cloned().collect()
}

/// The name of a setting as a key and a flag: `data-dir`.
pub(crate) fn key(argument: &Arg) -> &str {
    argument.get_long().unwrap_or_else(|| argument.get_id().as_str())
}

/// Whether a setting takes several values, separated by commas.
pub(super) fn is_list(argument: &Arg) -> bool {
    argument.get_value_delimiter().is_some()
}

/// Joins the values of a setting with commas.
pub(super) fn join<T: Into<OsString>>(values: impl IntoIterator<Item = T>) -> OsString {
    let mut joined = OsString::new();
    for (index, value) in values.into_iter().enumerate() {
        if index > 0 {
            joined.push(",");
        }
        joined.push(value.into());
    }
    joined
}

fn node_name(text: &str) -> Result<String, String> {
    match NodeName::new(text) {
        Ok(name) => Ok(name.to_string()),
        Err(error) => Err(format!("use {}", error.rule)),
    }
}

/// The default node name.
pub(crate) fn host_name() -> String {
    node_name_of_host(&rustix::system::uname().nodename().to_string_lossy())
}

/// The name of the host if it is a valid node name, `node-3` for a host called `3`, else `node`.
fn node_name_of_host(host: &str) -> String {
    // The host name of a container can consist of digits by chance.
    let is_number = !host.is_empty() && host.bytes().all(|byte| byte.is_ascii_digit());
    let name = if is_number { format!("node-{host}") } else { host.to_owned() };
    node_name(&name).unwrap_or_else(|_| "node".into())
}

fn rack(text: &str) -> Result<String, String> {
    if (1..=RACK_BYTES_MAX).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic()) {
        Ok(text.to_owned())
    } else {
        Err(format!("use 1 to {RACK_BYTES_MAX} printable ASCII characters without spaces"))
    }
}

fn worker_threads(text: &str) -> Result<WorkerThreads, String> {
    if text == "auto" {
        return Ok(WorkerThreads::Auto);
    }
    match text.parse() {
        Ok(count @ 1..=WORKER_THREADS_MAX) => Ok(WorkerThreads::Count(count)),
        _ => Err(format!("use auto, or a number from 1 to {WORKER_THREADS_MAX}")),
    }
}

fn bind_addr(text: &str) -> Result<SocketAddr, String> {
    ip_with_port(text, GOSSIP_PORT)
}

/// Port 0 stands for the port of `bind-addr`.
fn gossip_advertise_addr(text: &str) -> Result<SocketAddr, String> {
    let addr = ip_with_port(text, 0)?;
    check_destination(addr.ip())?;
    Ok(addr)
}

/// Checks that an IP address names one machine, so that others can connect to it.
fn check_destination(ip: IpAddr) -> Result<(), String> {
    let ip = ip.to_canonical();
    if ip.is_unspecified() || ip.is_multicast() || ip == Ipv4Addr::BROADCAST {
        return Err(format!(
            "{ip} is not the address of one machine; use the one at which others reach the node"
        ));
    }
    Ok(())
}

fn ip_with_port(text: &str, default_port: u16) -> Result<SocketAddr, String> {
    let text = numeric_host(text);
    let ip = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(&text);
    match ip.parse::<IpAddr>() {
        Ok(ip) => Ok(SocketAddr::new(ip, default_port)),
        Err(_) => text.parse().map_err(|_| "use IP or IP:PORT, for example 127.0.0.1:8401".into()),
    }
}

fn ip_port(text: &str) -> Result<SocketAddr, String> {
    numeric_host(text).parse().map_err(|_| "use IP:PORT, for example 127.0.0.1:8402".into())
}

fn numeric_host(text: &str) -> String {
    text.strip_prefix("localhost").map_or_else(|| text.to_owned(), |rest| format!("127.0.0.1{rest}"))
}

/// Parses an address to which others connect.
fn host_port(text: &str) -> Result<String, String> {
    let text = text.trim();
    let host = text.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok_and(|port| port > 0));
    match (host, text.parse::<SocketAddr>()) {
        (Some(_), Ok(addr)) => check_destination(addr.ip())?,
        (Some((host, _)), Err(_)) if is_host_name(host) => {}
        _ => return Err("use HOST:PORT, such as varve-1:8400, 10.0.0.1:8400 or [fd00::1]:8400".into()),
    }
    Ok(text.to_owned())
}

fn is_host_name(text: &str) -> bool {
    // Resolvers take numbers such as `0` and `0x0` for an IP address.
    let is_number = |label: &str| label.starts_with("0x") || label.bytes().all(|byte| byte.is_ascii_digit());
    text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
        && !text.split('.').all(is_number)
}

fn tls_version(text: &str) -> Result<TlsVersion, String> {
    match text {
        "1.3" => Ok(TlsVersion::Tls13),
        "1.2" => Ok(TlsVersion::Tls12),
        _ => Err("use 1.2 or 1.3".into()),
    }
}

/// Returns a parser for a duration of at least `min`.
fn at_least(min: Duration) -> impl Fn(&str) -> Result<Duration, String> + Clone {
    move |text: &str| match parse_duration(text)? {
        duration if duration < min => Err(format!("use at least {}s", min.as_secs())),
        duration => Ok(duration),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_for_others_names_one_machine() {
        for valid in ["varve-0.varve.svc.:1", "0a1b:1", "10.0.0.1:1", "[fd00::1]:1", "localhost:1"] {
            assert_eq!(host_port(valid).as_deref(), Ok(valid));
        }
        let wildcards = ["0.0.0.0", "[::]", "::", "[::ffff:0.0.0.0]", "0", "0.0", "0x0", "*", ""];
        for host in wildcards.into_iter().chain(["224.0.0.1", "[ff02::1]", "255.255.255.255"]) {
            let addr = format!("{host}:8400");
            assert!(host_port(&addr).is_err() && gossip_advertise_addr(&addr).is_err(), "{addr}");
        }
        assert!(host_port("10.0.0.1:0").is_err());
    }

    #[test]
    fn every_host_has_a_valid_default_name() {
        for (host, expected) in
            [("a.example", "a.example"), ("3", "node-3"), ("(none)", "node"), ("", "node")]
        {
            assert_eq!(node_name_of_host(host), expected);
            assert_eq!(node_name(expected), Ok(expected.to_owned()));
        }
    }
}
