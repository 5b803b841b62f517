//! Credentials and errors, against a server with a fixed answer.

use std::sync::Arc;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::watch;
use varve_env::store::StoreErrorKind::{Denied, Invalid, NotFound, Unavailable};
use varve_env::store::{ObjectStore, StoreError, Stores};
use varve_store::CloudStores;

const KEYS: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", "key\n"), ("AWS_SECRET_ACCESS_KEY", "hunter2")];

/// Starts a server. Returns its endpoint, and the head of the latest request.
async fn serve(status_and_headers: &str, body: &str) -> (String, watch::Receiver<String>) {
    let answer = format!(
        "HTTP/1.1 {status_and_headers}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let (latest, requests) = watch::channel(String::new());
    tokio::spawn(async move {
        loop {
            let mut connection = BufReader::new(listener.accept().await.unwrap().0);
            let mut head = String::new();
            while connection.read_line(&mut head).await.unwrap_or(0) > "\r\n".len() {}
            latest.send_replace(head);
            drop(connection.write_all(answer.as_bytes()).await);
        }
    });
    (endpoint, requests)
}

fn open(url: &str, variables: &[(&str, &str)]) -> Arc<dyn ObjectStore> {
    let variables = variables.iter().map(|&(name, value)| (name.to_owned(), value.to_owned()));
    CloudStores::with_variables(variables).open(&url.parse().unwrap()).unwrap()
}

async fn error_at(endpoint: &str, variables: &[(&str, &str)]) -> StoreError {
    let store = open(&format!("s3://bucket/prefix?endpoint={endpoint}"), variables);
    let error = store.get("key", 0..4).await.unwrap_err();
    assert!(error.message.starts_with("cannot read s3://bucket/prefix/key?"), "{error}");
    assert!(!format!("{error:?} {store:?}").contains("hunter2"), "{error}");
    error
}

#[tokio::test]
async fn answers_are_explained_without_secrets() {
    let cases = [
        ("404 Not Found", "NoSuchKey", NotFound, "the object does not exist"),
        ("404 Not Found", "NoSuchBucket", Invalid, "the bucket does not exist"),
        ("403 Forbidden", "AccessDenied", Denied, "access is denied"),
        ("403 Forbidden", "SignatureDoesNotMatch", Denied, "AWS_SECRET_ACCESS_KEY"),
        ("301 Moved Permanently", "PermanentRedirect", Invalid, "another region"),
        ("400 Bad Request", "AuthorizationHeaderMalformed", Invalid, "?region=eu-west-1"),
        ("503 Slow Down", "SlowDown", Unavailable, "HTTP 503 SlowDown"),
    ];
    for (status, code, kind, words) in cases {
        let body =
            format!("<Error><Code>{code}</Code><Region>eu-west-1</Region><Token>hunter2</Token></Error>");
        let error = error_at(&serve(status, &body).await.0, &KEYS).await;
        assert!(error.kind == kind && error.message.contains(words), "{code}: {error:?}");
    }
}

#[tokio::test]
async fn a_body_of_another_length_than_the_range_is_refused() {
    let head = "206 Partial Content\r\ncontent-range: bytes 0-3/10\r\netag: \"1\"\r\n\
                last-modified: Tue, 01 Dec 2026 12:00:00 GMT";
    for (body, words) in [("012", "incomplete"), ("01234", "more than the requested range")] {
        let error = error_at(&serve(head, body).await.0, &KEYS).await;
        assert!(error.kind == Unavailable && error.message.contains(words), "{error:?}");
    }
}

#[tokio::test]
async fn a_dead_endpoint_and_missing_credentials_are_told_apart() {
    // The port stays reserved, and refuses connections.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let dead = format!("http://{}", socket.local_addr().unwrap());
    let no_keys = [("AWS_METADATA_ENDPOINT", dead.as_str())];

    let (with_keys, without_keys) = tokio::join!(error_at(&dead, &KEYS), error_at(&dead, &no_keys));
    assert!(with_keys.kind == Unavailable && with_keys.message.contains("cannot connect"), "{with_keys:?}");
    assert!(
        without_keys.kind == Denied && without_keys.message.contains("no credentials"),
        "{without_keys:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_silent_server_times_out() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let error = error_at(&format!("http://{}", listener.local_addr().unwrap()), &KEYS).await;
    assert!(error.kind == Unavailable && error.message.contains("no answer within 30 s"), "{error:?}");
}

#[tokio::test]
async fn settings_that_fit_no_request_are_refused() {
    for variable in
        [("AWS_ENDPOINT_URL", "host:1"), ("AWS_REGION", "a b"), ("AWS_SESSION_TOKEN", "hunter2\nx")]
    {
        let error = open("s3://bucket", &[KEYS[0], KEYS[1], variable]).get("key", 0..1).await.unwrap_err();
        assert!(error.kind == Invalid && error.message.contains(variable.0), "{error:?}");
    }
}

#[tokio::test]
async fn a_profile_is_read_again_after_a_denial_and_yields_to_variables() {
    let (endpoint, request) = serve("403 Forbidden", "").await;
    let home = tempfile::tempdir().unwrap();
    let write = |file, text: &str| std::fs::write(home.path().join(".aws").join(file), text).unwrap();
    std::fs::create_dir(home.path().join(".aws")).unwrap();
    write(
        "config",
        &format!("[profile backup]\nregion = north\nendpoint_url = {endpoint}\n[default]\nregion = south"),
    );
    let profile = [("HOME", home.path().to_str().unwrap()), ("AWS_PROFILE", "backup")];

    let store = open("s3://bucket", &profile);
    for key in ["first", "second"] {
        write(
            "credentials",
            &format!("[backup]\naws_access_key_id={key}\naws_secret_access_key=x\naws_session_token=y"),
        );
        assert_eq!(store.get("key", 0..1).await.unwrap_err().kind, Denied);
        let head = request.borrow().clone();
        assert!(head.contains(&format!("Credential={key}/")) && head.contains("/north/s3/"), "{head}");
    }

    open("s3://bucket?region=east", &[profile, KEYS].concat()).get("key", 0..1).await.unwrap_err();
    let head = request.borrow().clone();
    assert!(head.contains("Credential=key/") && head.contains("/east/s3/"), "{head}");
    assert!(!head.contains("x-amz-security-token"), "{head}");
}
