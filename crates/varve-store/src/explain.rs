//! Turns the errors of `object_store` into words.
//!
//! Its messages are never passed on: they contain the store's answer, and S3 repeats a request's session token in some
//! answers. Its types for HTTP errors are private, so the status and the error code are taken from the text. The tests
//! against a scripted server fail if a new version changes that text.

use crate::Action;
use object_store::Error;
use std::error::Error as _;
use std::io::{self, ErrorKind};
use varve_env::store::StoreErrorKind::{Denied, Invalid, NotFound, Unavailable};
use varve_env::store::{StoreError, StoreErrorKind, StoreKind};

/// The greatest length of text from a library or a store in a message, in characters.
const QUOTE_CHARS_MAX: usize = 200;

/// Parts of the URLs at which Amazon's metadata service gives out credentials. It is the last source that is tried.
const METADATA_PATHS: [&str; 2] = ["/latest/api/token", "/latest/meta-data/"];

/// The variables with the credentials.
const VARIABLES: &str = "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY";

/// Explains why a request has failed. The caller adds the action and the object.
pub(crate) fn failed_request(kind: StoreKind, action: Action, error: &Error) -> StoreError {
    let (class, problem) = match kind {
        StoreKind::Directory => of_directory(action, error),
        StoreKind::S3 => of_bucket(action, error),
    };
    StoreError::new(class, problem)
}

/// Explains why a client cannot be built.
pub(crate) fn invalid_settings(error: &Error) -> StoreError {
    let cause = root_cause(error);
    let problem = if cause.contains("No CA certificates") {
        "the server has no CA certificates; install the package ca-certificates, or set SSL_CERT_FILE"
            .to_owned()
    } else {
        format!("the server's settings for this store are invalid ({cause}); check {VARIABLES}")
    };
    StoreError::new(Invalid, problem)
}

/// Whether a store has refused or ignored the range of a request, as stores do if it begins at or after the object's end.
pub(crate) fn is_about_range(error: &Error) -> bool {
    let text = format!("{error}: {}", root_cause(error));
    ["status code: 416", "Wanted range starting at", "non-partial response", "CONTENT_RANGE"]
        .iter()
        .any(|part| text.contains(part))
}

fn of_directory(action: Action, error: &Error) -> (StoreErrorKind, String) {
    if matches!(error, Error::NotFound { .. }) && action != Action::Write {
        return (NotFound, "the file does not exist".to_owned());
    }
    let (class, advice) = match causes(error).find_map(|cause| cause.downcast_ref()).map(io::Error::kind) {
        Some(ErrorKind::PermissionDenied) => (Denied, "give the server's user access to the directory"),
        Some(ErrorKind::ReadOnlyFilesystem) => (
            Denied,
            "mount the directory writable; with systemd, add it to ReadWritePaths= of the server's unit",
        ),
        Some(ErrorKind::NotADirectory) => (Invalid, "a part of the path is a file"),
        Some(ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => (Denied, "free some space"),
        _ => (Unavailable, "check the file system and its mount"),
    };
    (class, format!("{}; {advice}", root_cause(error)))
}

fn of_bucket(action: Action, error: &Error) -> (StoreErrorKind, String) {
    let text = error.to_string();
    let request = text.split(" - ").next().unwrap_or_default();
    if METADATA_PATHS.iter().any(|path| request.contains(path)) {
        return (
            Denied,
            format!(
                "no credentials were found; give the server {VARIABLES}, or a role of its machine or pod"
            ),
        );
    }
    if text.contains("redirect without LOCATION") {
        return (Invalid, "the bucket is in another region; add ?region=NAME to the address".to_owned());
    }
    let Some(status) = between(&text, "status code: ", " ").and_then(|status| status.parse::<u16>().ok())
    else {
        return without_answer(error);
    };
    let word = |text: &&str| text.len() <= 64 && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
    let code = between(&text, "<Code>", "<").filter(word).unwrap_or_default();
    let (class, problem) = match (status, code) {
        (_, "NoSuchBucket") => {
            (Invalid, "the bucket does not exist; create it, or correct the address".to_owned())
        }
        (404, _)
            if matches!(error, Error::NotFound { .. }) && matches!(action, Action::Read | Action::Delete) =>
        {
            return (NotFound, "the object does not exist".to_owned());
        }
        (_, "AuthorizationHeaderMalformed" | "IllegalLocationConstraintException") => {
            let region = between(&text, "<Region>", "<").filter(word).unwrap_or("NAME");
            (Invalid, format!("the bucket is in another region; add ?region={region} to the address"))
        }
        (_, "RequestTimeTooSkewed") => {
            (Denied, "the clocks of the server and the store differ; set them".to_owned())
        }
        (_, "InvalidAccessKeyId" | "SignatureDoesNotMatch" | "InvalidToken" | "ExpiredToken") | (401, _) => {
            (Denied, format!("the store does not accept the server's credentials; check {VARIABLES}"))
        }
        (507, _) | (_, "QuotaExceeded") => (Denied, "the store is full; free some space".to_owned()),
        (403, _) => (
            Denied,
            "access is denied; allow the server to read, write, list and delete objects there".to_owned(),
        ),
        (408 | 409 | 429 | 500.., _) | (_, "RequestTimeout") => {
            (Unavailable, "the store is failing or overloaded; try again later".to_owned())
        }
        _ => (
            Invalid,
            "the request was refused; check the bucket, the endpoint and the server's credentials".to_owned(),
        ),
    };
    (class, format!("{problem} (HTTP {})", format!("{status} {code}").trim_end()))
}

fn without_answer(error: &Error) -> (StoreErrorKind, String) {
    let cause = root_cause(error);
    if cause.contains("certificate") {
        let advice = "if it has a private CA, give the server that CA in SSL_CERT_FILE";
        (Invalid, format!("the store's certificate is not trusted ({cause}); {advice}"))
    } else if cause.contains("corrupt message") {
        (Invalid, "the endpoint does not use TLS; begin it with http://".to_owned())
    } else if causes(error).any(|cause| cause.to_string().contains("(Connect)")) {
        (
            Unavailable,
            format!("cannot connect ({cause}); check the endpoint, the network, and that the store runs"),
        )
    } else {
        (Unavailable, format!("the request has failed ({cause}); check the store and the network"))
    }
}

fn causes(error: &Error) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
    std::iter::successors(error.source(), |&cause| cause.source())
}

/// The innermost error, up to the first quotation or markup: parsers quote their input, which may be a credential.
fn root_cause(error: &Error) -> String {
    let text = causes(error).last().map_or_else(|| error.to_string(), ToString::to_string);
    let plain = text.chars().take_while(|c| !c.is_control() && !"\"`<{".contains(*c)).take(QUOTE_CHARS_MAX);
    plain.collect::<String>().trim_end().to_owned()
}

fn between<'a>(text: &'a str, start: &str, end: &str) -> Option<&'a str> {
    Some(text.split_once(start)?.1.split_once(end)?.0)
}
