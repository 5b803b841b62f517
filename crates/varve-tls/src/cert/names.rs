//! Names and addresses in certificates.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

/// Limit of a cluster name, in bytes: that of a label in a host name.
const CLUSTER_NAME_BYTES_MAX: usize = 63;

/// Limit of a node name, in bytes.
const NODE_NAME_BYTES_MAX: usize = 128;

/// A cluster name: 1 to 63 characters of `a-z 0-9 -`, with a letter or digit at both ends. It is the host of
/// a URI, which is case-insensitive, so upper case is not allowed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterName(String);

/// A node name: 1 to 128 characters of `A-Z a-z 0-9 . _ -`, except `.` and `..`, which have a special meaning
/// in a URI, and names that consist only of digits: commands take a server by name or id.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeName(String);

/// An invalid name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{name:?} is not a valid {of} name; use {rule}")]
pub struct InvalidName {
    /// The name, truncated if it is too long.
    pub name: String,
    of: &'static str,
    /// A description of valid names, which completes "use ...".
    pub rule: &'static str,
}

impl ClusterName {
    /// Validates a name.
    ///
    /// # Errors
    ///
    /// If it is not a valid cluster name, as described for [`ClusterName`].
    pub fn new(name: &str) -> Result<Self, InvalidName> {
        let is_allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
        let is_valid = (1..=CLUSTER_NAME_BYTES_MAX).contains(&name.len())
            && name.bytes().all(is_allowed)
            && !name.starts_with('-')
            && !name.ends_with('-');
        if is_valid {
            return Ok(Self(name.to_owned()));
        }
        let rule = "1 to 63 lower-case letters, digits and '-', which must not be first or last";
        Err(InvalidName { name: cut(name), of: "cluster", rule })
    }

    /// The name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Default for ClusterName {
    /// The default cluster name.
    fn default() -> Self {
        Self("varve".to_owned())
    }
}

impl NodeName {
    /// Validates a name.
    ///
    /// # Errors
    ///
    /// If it is not a valid node name, as described for [`NodeName`].
    pub fn new(name: &str) -> Result<Self, InvalidName> {
        let is_allowed = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-');
        let is_valid = (1..=NODE_NAME_BYTES_MAX).contains(&name.len())
            && name.bytes().all(is_allowed)
            && !matches!(name, "." | "..");
        let is_number = name.bytes().all(|b| b.is_ascii_digit());
        let rule = match (is_valid, is_number) {
            (true, false) => return Ok(Self(name.to_owned())),
            (true, true) => "a name such as node-1, because commands take a number for the id of a server",
            (false, _) => "1 to 128 letters, digits, '.', '_' and '-'",
        };
        Err(InvalidName { name: cut(name), of: "node", rule })
    }

    /// The name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for ClusterName {
    type Err = InvalidName;

    fn from_str(name: &str) -> Result<Self, InvalidName> {
        Self::new(name)
    }
}

impl FromStr for NodeName {
    type Err = InvalidName;

    fn from_str(name: &str) -> Result<Self, InvalidName> {
        Self::new(name)
    }
}

impl fmt::Display for ClusterName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl fmt::Display for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

fn cut(name: &str) -> String {
    name.chars().take(NODE_NAME_BYTES_MAX).collect()
}

/// The URI scheme of nodes. Other URIs with this scheme are rejected as subjects.
const NODE_URI_SCHEME: &str = "varve";

const NODE_URI_START: &str = "varve://";
const NODE_URI_PATH: &str = "/node/";

/// A node as identified by its certificate: `varve://CLUSTER/node/NAME`.
///
/// Each node has exactly one URI: lower-case scheme and cluster, and no port, user, escapes or query. Nodes
/// can therefore be compared byte by byte.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeUri {
    /// The node's cluster.
    pub cluster: ClusterName,
    /// The node's name.
    pub node: NodeName,
}

/// An invalid node URI.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidNodeUri {
    /// It has another form.
    #[error("it is not a node URI of the form varve://CLUSTER/node/NAME")]
    Form,
    /// One of its names is invalid.
    #[error(transparent)]
    Name(#[from] InvalidName),
}

impl FromStr for NodeUri {
    type Err = InvalidNodeUri;

    fn from_str(uri: &str) -> Result<Self, InvalidNodeUri> {
        let names = uri.strip_prefix(NODE_URI_START).and_then(|rest| rest.split_once(NODE_URI_PATH));
        let (cluster, node) = names.ok_or(InvalidNodeUri::Form)?;
        Ok(Self { cluster: ClusterName::new(cluster)?, node: NodeName::new(node)? })
    }
}

impl fmt::Display for NodeUri {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{NODE_URI_START}{}{NODE_URI_PATH}{}", self.cluster, self.node)
    }
}

/// Whether a URI has the scheme of nodes. Schemes are case-insensitive (RFC 3986, section 3.1).
pub(crate) fn has_node_scheme(uri: &str) -> bool {
    uri.split_once(':').is_some_and(|(scheme, _)| scheme.eq_ignore_ascii_case(NODE_URI_SCHEME))
}

/// Limit of a common name, in characters (`ub-common-name` of RFC 5280, appendix A.1).
pub(crate) const COMMON_NAME_CHARS_MAX: usize = 64;

/// A common name that identifies a subject unambiguously: it has no invisible characters and does not look
/// like a URI.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CommonName(String);

/// An invalid common name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidCommonName {
    /// It is empty.
    #[error("it is empty")]
    Empty,
    /// It exceeds the limit of X.509.
    #[error("it has more than {COMMON_NAME_CHARS_MAX} characters")]
    TooLong,
    /// It contains control or invisible characters.
    #[error("it contains control characters or invisible characters")]
    Invisible,
    /// It starts or ends with a space.
    #[error("it starts or ends with a space")]
    Padded,
    /// It looks like a URI, which belongs to the alternative names.
    #[error("it looks like a URI, which belongs to the subject alternative names")]
    Uri,
    /// It has an obsolete encoding.
    #[error("it is encoded as neither UTF8String, PrintableString nor IA5String")]
    Encoding,
}

impl CommonName {
    /// Validates a common name.
    ///
    /// # Errors
    ///
    /// Why it is invalid.
    pub fn new(name: &str) -> Result<Self, InvalidCommonName> {
        if name.is_empty() {
            return Err(InvalidCommonName::Empty);
        }
        if name.chars().count() > COMMON_NAME_CHARS_MAX {
            return Err(InvalidCommonName::TooLong);
        }
        if name.chars().any(is_invisible) {
            return Err(InvalidCommonName::Invisible);
        }
        if name.trim() != name {
            return Err(InvalidCommonName::Padded);
        }
        if name.contains("://") {
            return Err(InvalidCommonName::Uri);
        }
        Ok(Self(name.to_owned()))
    }

    /// The name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for CommonName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

/// Whether a character is a control character, has no width, or changes the text direction. Names that differ
/// only in such characters would look the same in a policy or log.
fn is_invisible(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{ad}' | '\u{61c}' | '\u{180e}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}')
        || matches!(c, '\u{2060}'..='\u{206f}' | '\u{feff}' | '\u{fff9}'..='\u{fffb}' | '\u{e0000}'..='\u{e007f}')
}

/// Limits of a host name and of a label, in bytes (RFC 1035, section 2.3.4).
const HOST_BYTES_MAX: usize = 253;
const LABEL_BYTES_MAX: usize = 63;

/// A host name or IP address of a server. A host name may start with `*.`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ServerAddress {
    /// A host name.
    Host(String),
    /// An IP address.
    Ip(IpAddr),
}

/// An invalid server address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is neither a host name nor an IP address{}", hint(text))]
pub struct InvalidServerAddress {
    text: String,
}

impl FromStr for ServerAddress {
    type Err = InvalidServerAddress;

    fn from_str(text: &str) -> Result<Self, InvalidServerAddress> {
        if let Ok(ip) = text.parse() {
            return Ok(Self::Ip(ip));
        }
        if is_host_name(text) {
            return Ok(Self::Host(text.to_ascii_lowercase()));
        }
        Err(InvalidServerAddress { text: text.chars().take(HOST_BYTES_MAX).collect() })
    }
}

impl fmt::Display for ServerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Host(name) => f.pad(name),
            Self::Ip(ip) => ip.fmt(f),
        }
    }
}

fn is_host_name(text: &str) -> bool {
    let name = text.strip_prefix("*.").unwrap_or(text);
    // Only digits: an invalid IP address such as 10.0.0.256.
    let numeric = name.rsplit('.').next().is_some_and(|last| last.bytes().all(|b| b.is_ascii_digit()));
    text.len() <= HOST_BYTES_MAX && !numeric && name.split('.').all(is_label)
}

fn is_label(label: &str) -> bool {
    (1..=LABEL_BYTES_MAX).contains(&label.len())
        && label.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_'))
        && !label.starts_with('-')
        && !label.ends_with('-')
}

fn hint(text: &str) -> &'static str {
    let (_, tail) = text.rsplit_once(':').unwrap_or_default();
    if !tail.is_empty() && tail.bytes().all(|b| b.is_ascii_digit()) {
        "; omit the port"
    } else if text.contains("://") {
        "; omit the scheme"
    } else {
        ""
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_names_follow_the_rules_of_host_names() {
        let longest = "x".repeat(CLUSTER_NAME_BYTES_MAX);
        for name in ["a", "varve", "prod-eu-1", "0", longest.as_str()] {
            assert_eq!(ClusterName::new(name).expect(name).as_str(), name);
        }
        let too_long = "x".repeat(CLUSTER_NAME_BYTES_MAX + 1);
        for name in ["", "-a", "a-", "A", "a.b", "a_b", "a/b", "a b", "é", "a\0", "a:1", "u@a", &too_long] {
            ClusterName::new(name).expect_err(name);
        }
        ClusterName::new(ClusterName::default().as_str()).expect("the default is valid");
    }

    #[test]
    fn node_names_permit_common_server_names() {
        let longest = "x".repeat(NODE_NAME_BYTES_MAX);
        for name in ["a", "node-1", "Node_1.eu", "1a", "10.0.0.1", "...", "-", longest.as_str()] {
            assert_eq!(NodeName::new(name).expect(name).as_str(), name);
        }
        let too_long = "x".repeat(NODE_NAME_BYTES_MAX + 1);
        for name in ["", ".", "..", "a/b", "a b", "a%20b", "a?b", "a#b", "é", "a\0", &too_long] {
            NodeName::new(name).expect_err(name);
        }
    }

    /// Otherwise, a command for the server with the id 3 could act on another one that is called `3`.
    #[test]
    fn node_names_are_not_numbers() {
        for name in ["3", "003", "99999999999999999999999"] {
            let error = NodeName::new(name).expect_err(name).to_string();
            assert!(error.contains("use a name such as node-1"), "{error}");
        }
    }

    #[test]
    fn uris_round_trip() {
        for text in ["varve://varve/node/node-1", "varve://prod-eu/node/n.1_A", "varve://c/node/node"] {
            let uri: NodeUri = text.parse().expect(text);
            assert_eq!(uri.to_string(), text);
        }
        let uri: NodeUri = "varve://prod/node/node-1".parse().unwrap();
        assert_eq!((uri.cluster.as_str(), uri.node.as_str()), ("prod", "node-1"));
    }

    #[test]
    fn only_the_canonical_form_is_valid() {
        for text in [
            "",
            "varve://",
            "varve:///node/a",
            "varve://c/node/",
            "varve://c/node",
            "varve://c/NODE/a",
            "varve://c/node/a/",
            "varve://c/node/a/b",
            "varve://c/x/node/a",
            "varve://c//node/a",
            "varve://C/node/a",
            "varve://c:1/node/a",
            "varve://u@c/node/a",
            "varve://c/node/a?b",
            "varve://c/node/a#b",
            "varve://c/node/%61",
            "varve://c/node/..",
            "VARVE://c/node/a",
            "varve:c/node/a",
            " varve://c/node/a",
            "varve://c/node/a\0",
            "spiffe://c/node/a",
        ] {
            text.parse::<NodeUri>().expect_err(text);
        }
        assert!(has_node_scheme("VarVe:anything") && !has_node_scheme("varves://c/node/a"));
    }

    #[test]
    fn valid_names() {
        let longest = "é".repeat(COMMON_NAME_CHARS_MAX);
        for name in ["root", "alice", "Doe, Jane", "a@b.c", "*", "Zoë", "a:b", "a//b", longest.as_str()] {
            assert_eq!(CommonName::new(name).expect(name).as_str(), name);
        }
    }

    #[test]
    fn invalid_names() {
        use InvalidCommonName::{Empty, Invisible, Padded, TooLong, Uri};
        let too_long = "x".repeat(COMMON_NAME_CHARS_MAX + 1);
        for (name, problem) in [
            ("", Empty),
            (too_long.as_str(), TooLong),
            ("root\0.evil", Invisible),
            ("a\nb", Invisible),
            ("a\u{202e}b", Invisible),
            ("a\u{200b}", Invisible),
            (" a", Padded),
            ("a ", Padded),
            ("a\u{a0}", Padded),
            ("varve://c/node/a", Uri),
        ] {
            assert_eq!(CommonName::new(name).expect_err(name), problem);
        }
    }

    #[test]
    fn valid_addresses() {
        for (text, shown) in [
            ("127.0.0.1", "127.0.0.1"),
            ("::1", "::1"),
            ("2001:DB8::1", "2001:db8::1"),
            ("Localhost", "localhost"),
            ("*.varve.svc", "*.varve.svc"),
            (
                "varve-0.varve-headless.default.svc.cluster.local",
                "varve-0.varve-headless.default.svc.cluster.local",
            ),
        ] {
            assert_eq!(text.parse::<ServerAddress>().expect(text).to_string(), shown);
        }
    }

    #[test]
    fn invalid_addresses() {
        let long_label = "a".repeat(64);
        let long_name = "a.".repeat(127) + "a";
        for text in [
            "",
            "a..b",
            "-a",
            "a-",
            "a b",
            "*",
            "*.",
            "a.*.b",
            "10.0.0.256",
            "1.2.3",
            &long_label,
            &long_name,
        ] {
            text.parse::<ServerAddress>().expect_err(text);
        }
        let error_of = |text: &str| text.parse::<ServerAddress>().unwrap_err().to_string();
        assert!(error_of("a:8400").ends_with("omit the port"));
        assert!(error_of("[::1]:8400").ends_with("omit the port"));
        assert!(error_of("varve://a").ends_with("omit the scheme"));
    }
}
