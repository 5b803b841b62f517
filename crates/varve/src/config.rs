//! The configuration of a server: flags, then `VARVE_*` environment variables, then a YAML file, then defaults.
//!
//! [`settings`] declares the settings, [`sources`] reads them, and [`ServerConfig`] is the checked result.

mod file;
pub(crate) mod settings;
mod sources;

pub(crate) use sources::ServerFlags;

use std::ffi::OsString;
use std::net::SocketAddr;
use std::time::Duration;

use varve_server::export::OtlpSettings;
use varve_server::{AclFiles, SecurityConfig};
use varve_tls::{ServerTlsSettings, TlsFiles};

use self::settings::ServerSettings;
use self::sources::Sources;
use crate::failure::Failure;

/// How often certificates, keys and the policy are checked for changes.
const SECURITY_RELOAD_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum number of addresses in `start-join-addrs`. A few are enough for any cluster.
const START_JOIN_ADDRS_MAX: usize = 64;

/// Settings that require others: the setting, the required ones, and a hint.
const REQUIREMENTS: [(&str, &[&str], &str); 11] = [
    (
        "start-join-addrs",
        &["gossip-key-file"],
        "create a key with `varve gossip keygen FILE`, and use a copy of it on every node",
    ),
    ("server-tls-cert-file", &["server-tls-key-file", "server-tls-ca-file"], SERVER_TLS_HINT),
    ("server-tls-key-file", &["server-tls-cert-file", "server-tls-ca-file"], SERVER_TLS_HINT),
    ("server-tls-ca-file", &["server-tls-cert-file", "server-tls-key-file"], SERVER_TLS_HINT),
    (
        "server-tls-cert-file",
        &["acl-policy-file"],
        "a policy with the line `p, *, *, *` allows everything to every client with a certificate",
    ),
    ("peer-tls-cert-file", &["peer-tls-key-file", "server-tls-cert-file"], PEER_TLS_HINT),
    ("peer-tls-key-file", &["peer-tls-cert-file", "server-tls-cert-file"], PEER_TLS_HINT),
    ("peer-tls-ca-file", &["peer-tls-cert-file", "peer-tls-key-file"], PEER_TLS_HINT),
    ("tls-crl-file", &["server-tls-cert-file"], SERVER_TLS_HINT),
    ("acl-policy-file", &["server-tls-cert-file"], "clients are identified by their certificates"),
    ("acl-model-file", &["acl-policy-file"], "the model applies to the policy"),
];
const SERVER_TLS_HINT: &str =
    "set the server-tls settings and acl-policy-file together, or none of them to listen on loopback only";
const PEER_TLS_HINT: &str =
    "without the peer-tls settings, the server shows the same certificate to clients and to other nodes";

/// The checked configuration of a server.
#[derive(Debug)]
pub(crate) struct ServerConfig {
    /// All settings, given or by default.
    pub(crate) settings: ServerSettings,
    /// The same as a configuration file, without the passwords in URLs.
    pub(crate) yaml: String,
}

impl ServerConfig {
    /// Reads and checks the configuration.
    ///
    /// # Errors
    /// If a setting is unknown, invalid or missing, or settings contradict each other.
    pub(crate) fn load(
        flags: &ServerFlags,
        variables: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Self, Failure> {
        let sources = Sources::collect(flags, variables)?;
        let (settings, values) = sources.parse()?;
        let line = |(key, value): &(String, String)| format!("{key}: {}\n", quoted(&without_password(value)));
        let config = Self { settings, yaml: values.iter().map(line).collect() };
        check_requirements(&sources)?;
        config.check_conflicts(&sources)?;
        Ok(config)
    }

    /// The address for gRPC.
    pub(crate) fn rpc_addr(&self) -> SocketAddr {
        let addresses = &self.settings.addresses;
        SocketAddr::new(addresses.bind_addr.ip(), addresses.rpc_port)
    }

    /// Certificates and access control; `None` for a server without TLS.
    pub(crate) fn security(&self) -> Option<SecurityConfig> {
        let settings = &self.settings.security;
        let server = TlsFiles {
            cert: settings.server_tls_cert_file.clone()?,
            key: settings.server_tls_key_file.clone()?,
            ca: settings.server_tls_ca_file.clone()?,
        };
        let peer = match (&settings.peer_tls_cert_file, &settings.peer_tls_key_file) {
            (Some(cert), Some(key)) => {
                let ca = settings.peer_tls_ca_file.as_ref().unwrap_or(&server.ca);
                TlsFiles { cert: cert.clone(), key: key.clone(), ca: ca.clone() }
            }
            _ => server.clone(),
        };
        Some(SecurityConfig {
            tls: ServerTlsSettings {
                server,
                peer,
                crl: settings.tls_crl_file.clone(),
                min_version: settings.tls_min_version,
            },
            acl: AclFiles {
                model: settings.acl_model_file.clone(),
                policy: settings.acl_policy_file.clone()?,
            },
            connection_age_max: settings.connection_age_max,
            reload_interval: SECURITY_RELOAD_INTERVAL,
        })
    }

    /// The OpenTelemetry collector to push metrics and traces to.
    pub(crate) fn otlp(&self) -> Option<OtlpSettings> {
        let settings = &self.settings.observability;
        Some(OtlpSettings {
            endpoint: settings.otlp_endpoint.clone()?,
            ca_file: settings.otlp_ca_file.clone(),
            interval: settings.otlp_interval,
        })
    }

    fn check_conflicts(&self, sources: &Sources) -> Result<(), Failure> {
        let ServerSettings { addresses, cluster, security, observability, .. } = &self.settings;
        let conflict = |key, problem: &str, hint: &str| {
            Err(Failure::usage(format!("{}: {problem}", sources.origin(key))).hint(hint))
        };
        if cluster.bootstrap && !cluster.start_join_addrs.is_empty() {
            return conflict(
                "bootstrap",
                "it creates a cluster, but start-join-addrs joins one",
                "use bootstrap on the first node only, and start-join-addrs on the others",
            );
        }
        if cluster.start_join_addrs.len() > START_JOIN_ADDRS_MAX {
            let problem = format!("more than {START_JOIN_ADDRS_MAX} addresses");
            return conflict("start-join-addrs", &problem, "the addresses of some of the nodes are enough");
        }
        if security.server_tls_cert_file.is_some() && security.insecure_serve_beyond_loopback {
            return conflict(
                "insecure-serve-beyond-loopback",
                "it contradicts server-tls-cert-file, which encrypts all connections",
                "remove one of them",
            );
        }
        let rpc = self.rpc_addr();
        let gossip = addresses.bind_addr;
        // Without a key there is no gossip, and its port is free.
        let has_gossip = cluster.gossip_key_file.is_some();
        let is_taken = |ops: SocketAddr| ops.port() != 0 && (ops == rpc || (has_gossip && ops == gossip));
        if addresses.ops_addr.is_some_and(is_taken) {
            return conflict(
                "ops-addr",
                "the port is already used for gRPC or gossip",
                "use a port that differs from those of rpc-port and bind-addr",
            );
        }
        if addresses.ops_console && addresses.ops_addr.is_none() {
            return conflict(
                "ops-console",
                "it requires ops-addr",
                "set ops-addr to an address that only operators can reach, or run `varve console` on your machine",
            );
        }
        if has_gossip && rpc == gossip && rpc.port() != 0 {
            let problem = format!("port {} is already used for gRPC", rpc.port());
            return conflict("bind-addr", &problem, "use a port that differs from rpc-port");
        }
        let has_destination = observability.otlp_endpoint.is_some() || observability.trace_file.is_some();
        if !observability.metrics && has_destination {
            return conflict(
                "metrics",
                "otlp-endpoint and trace-file have no effect without metrics",
                "remove them, or enable metrics",
            );
        }
        if observability.trace_ratio > 0.0 && !has_destination {
            return conflict("trace-ratio", "traces have no destination", "set otlp-endpoint or trace-file");
        }
        Ok(())
    }
}

fn check_requirements(sources: &Sources) -> Result<(), Failure> {
    for (key, required, hint) in REQUIREMENTS {
        let missing: Vec<&str> = required.iter().copied().filter(|required| !sources.has(required)).collect();
        if sources.has(key) && !missing.is_empty() {
            let message = format!("{}: it requires {}", sources.origin(key), missing.join(" and "));
            return Err(Failure::usage(message).hint(hint));
        }
    }
    Ok(())
}

/// A value that YAML reads as text.
fn quoted(value: &str) -> String {
    serde_json::to_string(value).unwrap_or_default()
}

/// A URL without its user name and password.
fn without_password(value: &str) -> String {
    let Some((scheme, rest)) = value.split_once("://") else { return value.to_owned() };
    let host_start = rest.split('/').next().and_then(|authority| authority.rfind('@')).map_or(0, |at| at + 1);
    format!("{scheme}://{}", &rest[host_start..])
}

#[cfg(test)]
mod tests {
    use super::*;

    const CERT: (&str, &str) = ("server-tls-cert-file", "/c");
    const KEY: (&str, &str) = ("server-tls-key-file", "/k");
    const CA: (&str, &str) = ("server-tls-ca-file", "/a");
    const POLICY: (&str, &str) = ("acl-policy-file", "/p");
    const GOSSIP_KEY: (&str, &str) = ("gossip-key-file", "/g");

    /// Loads a configuration from flags and variables, with a data directory.
    fn load_from(flags: &[(&str, &str)], variables: &[(&str, &str)]) -> Result<ServerConfig, String> {
        let flags = ServerFlags::of(&[&[("data-dir", "/d")], flags].concat());
        let variables = variables.iter().map(|(name, value)| (name.into(), value.into()));
        ServerConfig::load(&flags, variables).map_err(|failure| failure.message)
    }

    fn load(flags: &[(&str, &str)]) -> Result<ServerConfig, String> {
        load_from(flags, &[])
    }

    #[test]
    fn defaults_are_valid() {
        let config = load(&[]).expect("valid");
        assert_eq!(config.rpc_addr(), SocketAddr::from(([127, 0, 0, 1], 8400)));
        assert!(config.settings.topics.auto_create_topics);
        assert!(!config.settings.cluster.bootstrap);
        assert_eq!(config.security(), None);
        assert!(config.yaml.contains("\nbind-addr: \"127.0.0.1:8401\"\n"), "{}", config.yaml);
        assert!(!config.yaml.contains("acl-policy-file"), "{}", config.yaml);
    }

    #[test]
    fn a_missing_data_directory_is_an_error() {
        let failure = ServerConfig::load(&ServerFlags::default(), []).expect_err("missing");
        assert_eq!(failure.message, "data-dir is not set");
        assert!(failure.hint.is_some_and(|hint| hint.contains("VARVE_DATA_DIR")));
    }

    #[test]
    fn flags_replace_variables_and_both_replace_the_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("v.yaml");
        let text = "node-name: file\nrpc-port: 1\nbind-addr: localhost\nstart-join-addrs:\n- a:1\n- b:2\n";
        std::fs::write(&file, format!("{text}gossip-key-file: k\n")).expect("written");
        let file = file.to_str().expect("plain");
        let variables = [("VARVE_CONFIG_FILE", file), ("VARVE_NODE_NAME", "env"), ("VARVE_RPC_PORT", "2")];
        let config = load_from(&[("rpc-port", "3")], &variables).expect("valid");
        assert_eq!(config.settings.node.node_name.as_deref(), Some("env"));
        assert_eq!(config.rpc_addr(), SocketAddr::from(([127, 0, 0, 1], 3)));
        assert_eq!(config.settings.cluster.start_join_addrs, ["a:1", "b:2"]);
        let variables = [("VARVE_CONFIG_FILE", file), ("VARVE_START_JOIN_ADDRS", "c:3, d:4")];
        let config = load_from(&[], &variables).expect("valid");
        assert_eq!(config.settings.cluster.start_join_addrs, ["c:3", "d:4"]);
    }

    #[test]
    fn addresses_can_have_several_forms() {
        let bind = |addr: &str| {
            let config = load(&[("bind-addr", addr), ("rpc-port", "9")]);
            config.map(|config| format!("{} {}", config.settings.addresses.bind_addr, config.rpc_addr()))
        };
        assert_eq!(bind("localhost"), Ok("127.0.0.1:8401 127.0.0.1:9".into()));
        assert_eq!(bind("localhost:7"), Ok("127.0.0.1:7 127.0.0.1:9".into()));
        assert_eq!(bind("0.0.0.0:0"), Ok("0.0.0.0:0 0.0.0.0:9".into()));
        assert_eq!(bind("::1"), Ok("[::1]:8401 [::1]:9".into()));
        assert_eq!(bind("[::1]"), Ok("[::1]:8401 [::1]:9".into()));
        assert_eq!(bind("[::1]:7"), Ok("[::1]:7 [::1]:9".into()));
        assert!(bind("example.org:8401").is_err());
        let advertise = |addr: &str| {
            let config = load(&[("bind-addr", "0.0.0.0"), ("gossip-advertise-addr", addr)])?;
            Ok::<_, String>(config.settings.addresses.gossip_advertise_addr.map(|addr| addr.to_string()))
        };
        assert_eq!(advertise("10.0.0.7"), Ok(Some("10.0.0.7:0".into())));
        assert_eq!(advertise("[fd00::7]:7"), Ok(Some("[fd00::7]:7".into())));
        for invalid in ["0.0.0.0", "[::]:7", "example.org", ""] {
            assert!(advertise(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn invalid_values_are_reported_with_their_place() {
        for (key, value, problem) in [
            ("bootstrap", "maybe", "value was not a boolean"),
            ("bind-addr", "8400", "use IP or IP:PORT"),
            ("rpc-port", "65536", "use a number from 0 to 65535"),
            ("segment-bytes", "big", "use a number"),
            ("default-partitions", "0", "use a number of at least 1"),
            ("default-replication-factor", "8", "use a number from 1 to 7"),
            ("replacement-delay", "soon", "use a number"),
            ("replacement-delay", "0", "at least 10s"),
            ("rack", "a b", "without spaces"),
            ("worker-threads", "0", "use auto, or a number from 1 to 1024"),
            ("ops-addr", "8402", "use IP:PORT"),
            ("trace-ratio", "2", "from 0 to 1"),
            ("otlp-interval", "10ms", "at least 1s"),
            ("connection-age-max", "9s", "at least 10s"),
            ("tls-min-version", "1.1", "use 1.2 or 1.3"),
            ("metrics-topics-max", "-1", "use a number of at least 0"),
            ("node-name", "a b", "letters, digits"),
            ("node-name", "3", "use a name such as node-1"),
            ("log-format", "xml", "use auto, text, json"),
            ("trace-file", "", "it is empty"),
            ("start-join-addrs", "a:1,b", "use HOST:PORT"),
        ] {
            let variable = format!("VARVE_{}", key.to_uppercase().replace('-', "_"));
            let flag = load(&[(key, value)]).expect_err(key);
            assert!(flag.starts_with(&format!("--{key}: invalid value {value:?}: ")), "{flag}");
            assert!(flag.contains(problem), "{flag}");
            if !value.is_empty() {
                let variable_error = load_from(&[], &[(&variable, value)]).expect_err(key);
                assert_eq!(variable_error, flag.replace(&format!("--{key}"), &variable));
            }
        }
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("v.yaml");
        std::fs::write(&file, "retention-age: long\n").expect("written");
        let error = load(&[("config-file", file.to_str().expect("plain"))]).expect_err("invalid");
        assert!(
            error.starts_with(&format!("{}:1:1: retention-age: invalid value", file.display())),
            "{error}"
        );
    }

    #[test]
    fn contradictions_are_refused() {
        let join = ("start-join-addrs", "a:1");
        for (flags, expected) in [
            (&[join, GOSSIP_KEY, ("bootstrap", "true")][..], "--bootstrap: it creates a cluster"),
            (&[join], "--start-join-addrs: it requires gossip-key-file"),
            (
                &[GOSSIP_KEY, ("bind-addr", "127.0.0.1:9"), ("rpc-port", "9")],
                "--bind-addr: port 9 is already",
            ),
            (&[("ops-addr", "127.0.0.1:8400")], "--ops-addr: the port is already used"),
            (&[GOSSIP_KEY, ("ops-addr", "127.0.0.1:8401")], "--ops-addr: the port is already used"),
            (&[("ops-console", "true")], "--ops-console: it requires ops-addr"),
            (&[("trace-ratio", "0.5")], "--trace-ratio: traces have no destination"),
            (&[("metrics", "false"), ("trace-file", "t")], "--metrics: "),
            (
                &[CERT, KEY, CA, POLICY, ("insecure-serve-beyond-loopback", "true")],
                "--insecure-serve-beyond-loopback: ",
            ),
        ] {
            let error = load(flags).expect_err(expected);
            assert!(error.starts_with(expected), "{error}");
        }
        load(&[("ops-addr", "127.0.0.1:8401")]).expect("the port for gossip is free without a key");
    }

    #[test]
    fn tls_settings_require_each_other() {
        for (flags, expected) in [
            (&[CERT, CA][..], "--server-tls-cert-file: it requires server-tls-key-file"),
            (&[KEY], "--server-tls-key-file: it requires server-tls-cert-file and server-tls-ca-file"),
            (&[CERT, KEY, CA], "--server-tls-cert-file: it requires acl-policy-file"),
            (&[POLICY], "--acl-policy-file: it requires server-tls-cert-file"),
            (&[("tls-crl-file", "/x")], "--tls-crl-file: it requires server-tls-cert-file"),
            (
                &[CERT, KEY, CA, POLICY, ("peer-tls-ca-file", "/pa")],
                "--peer-tls-ca-file: it requires peer-tls-cert-file and peer-tls-key-file",
            ),
        ] {
            assert_eq!(load(flags).expect_err(expected), expected);
        }
    }

    #[test]
    fn nodes_can_have_certificates_of_their_own() {
        let all = [CERT, KEY, CA, POLICY];
        let security = load(&all).expect("valid").security().expect("TLS");
        assert_eq!(security.tls.server, security.tls.peer);
        assert_eq!((security.acl.policy.to_str(), security.acl.model), (Some("/p"), None));
        let peer = [("peer-tls-cert-file", "/pc"), ("peer-tls-key-file", "/pk")];
        let security = load(&[&all[..], &peer].concat()).expect("valid").security().expect("TLS");
        assert_eq!(security.tls.peer.ca, security.tls.server.ca);
        assert_eq!(security.tls.peer.cert.to_str(), Some("/pc"));
    }

    #[test]
    fn requirements_name_existing_settings() {
        let arguments = settings::arguments();
        for (key, required, _) in REQUIREMENTS {
            for name in required.iter().chain([&key]) {
                assert!(arguments.iter().any(|argument| settings::key(argument) == *name), "{name}");
            }
        }
    }

    #[test]
    fn passwords_are_left_out_of_the_yaml() {
        let config = load(&[("otlp-endpoint", "http://user:secret@collector:4317/x")]).expect("valid");
        assert!(config.yaml.contains("otlp-endpoint: \"http://collector:4317/x\"\n"), "{}", config.yaml);
    }
}
