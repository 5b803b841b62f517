//! Configuration files for Kafka's clients.

use std::fmt::Write as _;
use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use varve_tls::TlsFiles;

use super::node::DevNode;
use crate::failure::Failure;

/// For Java clients and Kafka's own tools.
const JAVA_FILE: &str = "client.properties";
/// For librdkafka, on which kcat and the clients of many languages are built.
const LIBRDKAFKA_FILE: &str = "librdkafka.conf";

/// The files that were written.
pub(super) struct KafkaConfigs {
    pub(super) java: PathBuf,
    pub(super) librdkafka: PathBuf,
}

impl KafkaConfigs {
    /// Writes the files for a user into the directory of the cluster. Without `tls` the cluster has no certificates.
    ///
    /// # Errors
    /// If a file cannot be read or written.
    pub(super) fn write(
        directory: &Path,
        nodes: &[DevNode],
        tls: Option<&TlsFiles>,
    ) -> Result<Self, Failure> {
        let servers: Vec<String> = nodes.iter().map(DevNode::rpc_addr).collect();
        let servers = format!("bootstrap.servers={}\n", servers.join(","));
        let mut java = servers.clone();
        let mut librdkafka = servers;
        if let Some(tls) = tls {
            java.push_str(&java_tls(tls)?);
            librdkafka.push_str(&librdkafka_tls(tls));
        }
        let configs = Self { java: directory.join(JAVA_FILE), librdkafka: directory.join(LIBRDKAFKA_FILE) };
        write_private(&configs.java, &java)?;
        write_private(&configs.librdkafka, &librdkafka)?;
        Ok(configs)
    }
}

/// Java wants certificate and key in one file, or in the configuration itself.
fn java_tls(tls: &TlsFiles) -> Result<String, Failure> {
    let mut text = "security.protocol=SSL\nssl.truststore.type=PEM\nssl.keystore.type=PEM\n".to_owned();
    let values = [
        ("ssl.truststore.certificates", &tls.ca),
        ("ssl.keystore.certificate.chain", &tls.cert),
        ("ssl.keystore.key", &tls.key),
    ];
    for (name, file) in values {
        let pem =
            std::fs::read_to_string(file).map_err(|error| Failure::file("read", file.display(), &error))?;
        let lines: Vec<&str> = pem.lines().filter(|line| !line.is_empty()).collect();
        // In a properties file, a backslash continues the line, and \n is a line break in the value.
        let _ = writeln!(text, "{name}={}", lines.join("\\n\\\n  "));
    }
    Ok(text)
}

fn librdkafka_tls(tls: &TlsFiles) -> String {
    let TlsFiles { ca, cert, key } = tls;
    format!(
        "security.protocol=ssl\nssl.ca.location={}\nssl.certificate.location={}\nssl.key.location={}\n",
        ca.display(),
        cert.display(),
        key.display()
    )
}

fn write_private(path: &Path, text: &str) -> Result<(), Failure> {
    let failure = |error| Failure::file("write", path.display(), &error);
    // A file of an earlier run may have other permissions.
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(failure(error)),
        _ => {}
    }
    let file = OpenOptions::new().create_new(true).write(true).mode(0o600).open(path);
    file.and_then(|mut file| file.write_all(text.as_bytes())).map_err(failure)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::super::ports::NodePorts;
    use super::*;

    #[test]
    fn configurations_name_the_servers_and_are_private() {
        let directory = tempfile::tempdir().expect("a directory");
        let file = |name: &str, text: &str| {
            let path = directory.path().join(name);
            std::fs::write(&path, text).expect("written");
            path
        };
        let tls = TlsFiles {
            ca: file("ca.pem", "-----BEGIN-----\nAB\n-----END-----\n"),
            cert: file("root.pem", "cert\n"),
            key: file("root-key.pem", "key\n"),
        };
        let ports = NodePorts { rpc: 8400, gossip: 8401, ops: 8402 };
        let nodes = [DevNode::new(directory.path(), 1, ports, &directory.path().join("key"))];
        KafkaConfigs::write(directory.path(), &nodes, None).expect("written");
        let configs = KafkaConfigs::write(directory.path(), &nodes, Some(&tls)).expect("replaced");
        let java = std::fs::read_to_string(&configs.java).expect("it exists");
        assert!(java.starts_with("bootstrap.servers=127.0.0.1:8400\nsecurity.protocol=SSL\n"), "{java}");
        let certificates = "ssl.truststore.certificates=-----BEGIN-----\\n\\\n  AB\\n\\\n  -----END-----\n";
        assert!(java.contains(certificates), "{java}");
        for path in [configs.java, configs.librdkafka] {
            let mode = std::fs::metadata(&path).expect("it exists").permissions().mode();
            assert_eq!(mode & 0o777, 0o600, "{}", path.display());
        }
    }
}
