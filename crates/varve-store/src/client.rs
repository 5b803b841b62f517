//! Builds the client of a store, with the credentials that Amazon's tools would use.

use crate::explain;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::local::LocalFileSystem;
use object_store::{BackoffConfig, ClientConfigKey, ClientOptions, RetryConfig};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use std::{env, fmt, fs};
use varve_env::store::{StoreError, StoreErrorKind, StoreKind, StoreUrl};

pub(crate) type Client = Arc<dyn object_store::ObjectStore>;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Retries cover brief faults only, so that a dead endpoint or a missing metadata service is reported within seconds.
const RETRY: RetryConfig = RetryConfig {
    backoff: BackoffConfig {
        init_backoff: Duration::from_millis(100),
        max_backoff: Duration::from_secs(1),
        base: 3.0,
    },
    max_retries: 4,
    retry_timeout: Duration::from_secs(4),
};

/// Environment variables: those of the process, or fixed ones.
#[derive(Clone, Default)]
pub(crate) struct Variables(Option<Arc<[(String, String)]>>);

impl Variables {
    pub(crate) fn fixed(variables: impl IntoIterator<Item = (String, String)>) -> Self {
        Self(Some(variables.into_iter().collect()))
    }

    /// The variables that are not empty. Values are trimmed, because those from files often end with a line break.
    fn read(&self) -> BTreeMap<String, String> {
        let of_process = || {
            env::vars_os()
                .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()))
                .collect()
        };
        let all = self.0.clone().unwrap_or_else(of_process);
        let trimmed = all.iter().map(|(name, value)| (name.clone(), value.trim().to_owned()));
        trimmed.filter(|(_, value)| !value.is_empty()).collect()
    }
}

impl fmt::Debug for Variables {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Variables").finish_non_exhaustive()
    }
}

/// Builds a client for the bucket of `url`, or for the whole file system. Reads files, and sends no request.
pub(crate) fn build(url: &StoreUrl, variables: &Variables) -> Result<Client, StoreError> {
    // `Store::run` has the timeouts, because they depend on the size of the transfer.
    let options = ClientOptions::new().with_timeout_disabled().with_connect_timeout(CONNECT_TIMEOUT);
    let client = match url.kind() {
        StoreKind::Directory => Ok(shared(LocalFileSystem::new().with_fsync(true))),
        StoreKind::S3 => s3(url, variables.read(), options)?.with_retry(RETRY).build().map(shared),
    };
    client.map_err(|error| explain::invalid_settings(&error))
}

fn shared(client: impl object_store::ObjectStore) -> Client {
    Arc::new(client)
}

/// The settings for S3. The address comes first, then the variables, then the profile.
fn s3(
    url: &StoreUrl,
    mut variables: BTreeMap<String, String>,
    options: ClientOptions,
) -> Result<AmazonS3Builder, StoreError> {
    add_profile(&mut variables);
    let first = |names: &[&str]| names.iter().find_map(|name| variables.get(*name)).map(String::as_str);
    let endpoint = url.endpoint().or(first(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"]));
    let region = url.region().or(first(&["AWS_REGION", "AWS_DEFAULT_REGION"])).unwrap_or("us-east-1");

    // `object_store` panics if it cannot put a setting into a URL or a header.
    let invalid = |problem: &str| StoreError::new(StoreErrorKind::Invalid, format!("the server's {problem}"));
    let endpoint_parameter = endpoint.map(|endpoint| format!("&endpoint={endpoint}")).unwrap_or_default();
    if format!("s3://bucket?region={region}{endpoint_parameter}").parse::<StoreUrl>().is_err() {
        return Err(invalid(
            "AWS_ENDPOINT_URL or AWS_REGION is invalid; an endpoint has the form https://host:port",
        ));
    }
    let mut builder = AmazonS3Builder::new().with_client_options(options);
    for (name, value) in variables.iter().filter(|(name, _)| name.starts_with("AWS_")) {
        let Ok(key) = name.to_ascii_lowercase().parse() else { continue };
        if value.contains(char::is_control) && !matches!(key, AmazonS3ConfigKey::Client(_)) {
            return Err(invalid(&format!("{name} contains a line break or another control character")));
        }
        builder = builder.with_config(key, value);
    }

    if let Some(endpoint) = endpoint {
        builder = builder.with_config(AmazonS3ConfigKey::S3Endpoint, endpoint);
    }
    let is_plain = endpoint.is_some_and(|endpoint| endpoint.starts_with("http://"));
    if is_plain && !variables.contains_key("AWS_WEB_IDENTITY_TOKEN_FILE") {
        // No request uses TLS, so the machine needs no CA certificates.
        builder =
            builder.with_config(AmazonS3ConfigKey::Client(ClientConfigKey::NoSystemCertificates), "true");
    }
    // A plain DELETE works on all servers. Some refuse the checksum of a bulk request.
    Ok(builder
        .with_bucket_name(url.bucket())
        .with_region(region)
        .with_allow_http(is_plain)
        .with_disable_bulk_delete(true))
}

/// Adds the keys, the region and the endpoint of the profile in `~/.aws`, unless variables give them.
fn add_profile(variables: &mut BTreeMap<String, String>) {
    let read = |variable: &str, file: &str| {
        let in_home = || Some(format!("{}/.aws/{file}", variables.get("HOME")?));
        variables.get(variable).cloned().or_else(in_home).and_then(|path| fs::read_to_string(path).ok())
    };
    let config = read("AWS_CONFIG_FILE", "config").unwrap_or_default();
    let credentials = read("AWS_SHARED_CREDENTIALS_FILE", "credentials").unwrap_or_default();
    let name = variables.get("AWS_PROFILE").map_or("default", String::as_str);
    let profile: BTreeMap<_, _> = section(&config, name).chain(section(&credentials, name)).collect();

    let mut settings = vec![("region", "AWS_DEFAULT_REGION"), ("endpoint_url", "AWS_ENDPOINT")];
    // The parts of a credential must come from one source.
    if !variables.contains_key("AWS_ACCESS_KEY_ID") && !variables.contains_key("AWS_WEB_IDENTITY_TOKEN_FILE")
    {
        settings.extend([
            ("aws_access_key_id", "AWS_ACCESS_KEY_ID"),
            ("aws_secret_access_key", "AWS_SECRET_ACCESS_KEY"),
            ("aws_session_token", "AWS_SESSION_TOKEN"),
        ]);
    }
    for (setting, variable) in settings {
        if let Some(value) = profile.get(setting) {
            variables.entry(variable.to_owned()).or_insert_with(|| (*value).to_owned());
        }
    }
}

/// The settings of `[name]` or `[profile name]` in an INI file.
fn section<'a>(text: &'a str, name: &str) -> impl Iterator<Item = (&'a str, &'a str)> {
    let mut is_inside = false;
    text.lines().filter_map(move |line| {
        if let Some((title, _)) = line.trim().strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            is_inside = title.strip_prefix("profile ").unwrap_or(title).trim() == name;
        }
        let (setting, value) = line.split_once('=').filter(|_| is_inside)?;
        Some((setting.trim(), value.trim()))
    })
}
