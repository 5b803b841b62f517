//! The address of a store.

use super::{StoreError, StoreErrorKind};
use std::fmt;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

/// The greatest length of an address that is parsed.
const URL_BYTES_MAX: usize = 1024;

/// The kinds of stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum StoreKind {
    /// Amazon S3, or a server with its protocol: `s3://`.
    S3,
    /// A directory: `file://`, or an absolute path.
    Directory,
}

/// The address of a store, in normal form and of at most 1 KiB.
///
/// - `s3://bucket/prefix`, with the optional parameters `endpoint` and `region`:
///   `s3://bucket/prefix?endpoint=http://host:8333&region=garage`
/// - `file:///directory`, or `/directory`
///
/// Nothing is percent-decoded. User information and other parameters are refused, so an address has no secrets and may be
/// logged. For the same reason, the errors of parsing do not repeat the input.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StoreUrl(String);

impl StoreUrl {
    /// The address in normal form.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The address of a directory of this store. The key `k` there is the key `directory/k` here.
    #[must_use]
    pub fn join(&self, directory: &str) -> Self {
        let (location, query) = self.split_query();
        let parts: String = parts_of(directory).flat_map(|part| ["/", part]).collect();
        Self(format!("{location}{parts}{query}"))
    }

    /// The kind of the store.
    #[must_use]
    pub fn kind(&self) -> StoreKind {
        kind_of(self.0.split(':').next().unwrap_or_default()).unwrap_or(StoreKind::Directory)
    }

    /// The bucket. Empty for a directory.
    #[must_use]
    pub fn bucket(&self) -> &str {
        self.bucket_and_path().0
    }

    /// The prefix in the bucket, or the path of the directory, without a slash at either end.
    #[must_use]
    pub fn path(&self) -> &str {
        self.bucket_and_path().1
    }

    /// The parameter `endpoint`, which begins with `http://` or `https://`.
    #[must_use]
    pub fn endpoint(&self) -> Option<&str> {
        self.parameter("endpoint=")
    }

    /// The parameter `region`.
    #[must_use]
    pub fn region(&self) -> Option<&str> {
        self.parameter("region=")
    }

    fn parameter(&self, name: &str) -> Option<&str> {
        self.split_query().1.split(['?', '&']).find_map(|parameter| parameter.strip_prefix(name))
    }

    /// Splits before the question mark.
    fn split_query(&self) -> (&str, &str) {
        self.0.split_at(self.0.find('?').unwrap_or(self.0.len()))
    }

    fn bucket_and_path(&self) -> (&str, &str) {
        let rest = self.split_query().0.split_once("://").unwrap_or_default().1;
        rest.split_once('/').unwrap_or((rest, ""))
    }
}

impl FromStr for StoreUrl {
    type Err = StoreError;

    fn from_str(text: &str) -> Result<Self, StoreError> {
        normalize(text).map(Self).map_err(|problem| {
            StoreError::new(StoreErrorKind::Invalid, format!("invalid address of a store: {problem}"))
        })
    }
}

impl fmt::Display for StoreUrl {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(&self.0)
    }
}

impl fmt::Debug for StoreUrl {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, formatter)
    }
}

fn normalize(text: &str) -> Result<String, &'static str> {
    const FORMS: &str = "use s3://bucket/prefix or an absolute path";
    if text.contains(|c: char| c.is_control() || c == '#') {
        return Err("it contains `#` or a control character");
    }
    let (location, query) = text.split_once('?').unwrap_or((text, ""));
    let (scheme, rest) = if location.starts_with('/') {
        ("file", location)
    } else {
        location.split_once("://").ok_or(FORMS)?
    };
    let kind = kind_of(scheme).ok_or(FORMS)?;
    let (bucket, path) = rest.split_once('/').unwrap_or((rest, ""));
    let path: String = parts_of(path).flat_map(|part| ["/", part]).collect();

    if kind == StoreKind::Directory {
        if !bucket.is_empty() || path.is_empty() {
            return Err("a directory needs an absolute path other than the root, such as /mnt/backups");
        }
    } else if bucket.contains([':', '@']) {
        return Err(
            "credentials belong in the servers' environment, and a host in `?endpoint=https://host:port`",
        );
    } else if !is_name(bucket) {
        return Err("the name of a bucket consists of letters, digits, `.`, `-` and `_`");
    }
    if parts_of(&path).any(|part| part == "." || part == "..") {
        return Err("its path contains `.` or `..`");
    }
    if kind != StoreKind::S3 && !query.is_empty() {
        return Err("only s3:// has parameters");
    }
    let url = format!("{scheme}://{bucket}{path}{}", normalize_query(query)?);
    if url.len() > URL_BYTES_MAX { Err("it is longer than 1024 bytes") } else { Ok(url) }
}

/// Checks and orders the parameters. The result is empty or begins with a question mark.
fn normalize_query(query: &str) -> Result<String, &'static str> {
    let mut endpoint = None;
    let mut region = None;
    for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
        match parameter.split_once('=') {
            Some(("endpoint", value)) if endpoint.is_none() => {
                if !is_endpoint(value) {
                    return Err(
                        "an endpoint has the form https://host:port or http://host:port, without credentials",
                    );
                }
                endpoint = Some(parameter.trim_end_matches('/'));
            }
            Some(("region", value)) if region.is_none() => {
                if !is_name(value) {
                    return Err("a region consists of letters, digits, `.`, `-` and `_`");
                }
                region = Some(parameter);
            }
            _ => {
                return Err(
                    "its parameters are `endpoint` and `region`, once each; credentials belong in the servers' environment",
                );
            }
        }
    }
    Ok(["?", "&"].into_iter().zip(endpoint.into_iter().chain(region)).flat_map(<[&str; 2]>::from).collect())
}

fn kind_of(scheme: &str) -> Option<StoreKind> {
    match scheme {
        "s3" => Some(StoreKind::S3),
        "file" => Some(StoreKind::Directory),
        _ => None,
    }
}

fn parts_of(path: &str) -> impl Iterator<Item = &str> {
    path.split('/').filter(|part| !part.is_empty())
}

/// Whether this may be part of a host name. Punycode is refused, because HTTP clients panic on some of it.
fn is_name(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || ".-_".contains(c))
        && !text.to_ascii_lowercase().contains("xn--")
}

/// Whether this is a scheme, a host, and optionally a port and a path.
fn is_endpoint(text: &str) -> bool {
    let Some(("http" | "https", rest)) = text.split_once("://") else { return false };
    let mut parts = rest.trim_end_matches('/').split('/');
    let authority = parts.next().unwrap_or_default();
    let host = match authority.rsplit_once(':') {
        Some((host, port)) if !port.starts_with('+') && port.parse::<u16>().is_ok() => host,
        _ => authority,
    };
    is_host(host) && parts.all(is_name)
}

fn is_host(text: &str) -> bool {
    if let Some(address) = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        return address.parse::<Ipv6Addr>().is_ok();
    }
    // By the URL Standard, a host that ends in a number is an IPv4 address.
    let last = text.trim_end_matches('.').rsplit('.').next().unwrap_or_default().to_ascii_lowercase();
    let is_number = last.starts_with("0x") || last.chars().all(|c| c.is_ascii_digit());
    if is_number { text.parse::<Ipv4Addr>().is_ok() } else { is_name(text) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> StoreUrl {
        text.parse().unwrap()
    }

    #[test]
    fn addresses_are_normalized() {
        for (text, normal) in [
            ("s3://bucket/", "s3://bucket"),
            ("s3://bucket//a/b/", "s3://bucket/a/b"),
            ("/mnt/my backups/", "file:///mnt/my backups"),
            ("s3://b/p?region=x&endpoint=http://[::1]:8333/", "s3://b/p?endpoint=http://[::1]:8333&region=x"),
            ("s3://b?region=x", "s3://b?region=x"),
        ] {
            assert_eq!(parse(text).as_str(), normal);
            assert_eq!(parse(normal), parse(text));
        }
    }

    #[test]
    fn joining_keeps_the_parameters() {
        let url = parse("s3://bucket/a?endpoint=https://host/s3&region=x").join("b/c");
        assert_eq!((url.kind(), url.bucket(), url.path()), (StoreKind::S3, "bucket", "a/b/c"));
        assert_eq!((url.endpoint(), url.region()), (Some("https://host/s3"), Some("x")));
        let url = parse("/mnt").join("b");
        assert_eq!((url.kind(), url.bucket(), url.path()), (StoreKind::Directory, "", "mnt/b"));
    }

    #[test]
    fn invalid_addresses_are_refused_and_not_repeated() {
        for text in [
            "",
            "/",
            "hunter2/relative",
            "file://hunter2/dir",
            "https://hunter2/bucket",
            "s3:///prefix",
            "s3://key:hunter2@bucket",
            "s3://key:hunter2/x@bucket",
            "s3://bucket?secret=hunter2",
            "s3://bucket?endpoint=http://key:hunter2@host",
            "s3://bucket?endpoint=host:8333",
            "s3://bucket?endpoint=http://host:99999",
            "s3://bucket?endpoint=http://10.0.0.256",
            "s3://bucket?region=xn--a",
            "s3://bucket?region=a&region=b",
            "gs://bucket",
            "/mnt?region=a",
            "/mnt/../etc",
            "/mnt/a\nb",
            &"/a".repeat(600),
        ] {
            let error = text.parse::<StoreUrl>().unwrap_err();
            assert_eq!(error.kind, StoreErrorKind::Invalid, "{text}");
            assert!(!error.message.contains("hunter2"), "{error}");
        }
    }
}
