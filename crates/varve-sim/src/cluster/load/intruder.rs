//! An intruder who repeatedly tries to access a secured cluster.

use super::{ATTEMPT_TIMEOUT, Load, pause};
use crate::cluster::host::chain;
use crate::cluster::plan::Plan;
use crate::cluster::security::{Certificates, INTRUDER};
use std::time::Duration;
use varve_client::types::Reason;
use varve_client::unstable::UnstableOptions;
use varve_client::unstable::api::v1::{CreateTopicRequest, ProduceRecord, ProduceRequest, ReadConsistency};
use varve_client::{Client, ClientBuilder, ClientError, ClientTls, TlsError};
use varve_env::{Entropy, SeededEntropy};

/// Maximum pause between two attempts, in milliseconds.
const PAUSE_MS_MAX: u64 = 1_000;
/// Limit for a call. Shorter than for other clients.
const CALL_TIMEOUT: Duration = Duration::from_secs(6);
/// Distinguishes the random numbers of the intruder from those of other clients.
const CLIENT_NUMBER: u64 = 200;

/// The credentials of an intruder.
#[derive(Clone, Copy, Debug)]
enum Credentials {
    /// A valid certificate without permissions.
    WithoutPermission,
    /// TLS without a certificate.
    Anonymous,
    /// A plaintext connection.
    Plaintext,
}

pub(super) async fn run(load: Load, certificates: Certificates, entropy: SeededEntropy) {
    while !load.is_over() {
        pause(&entropy, PAUSE_MS_MAX).await;
        let credentials = match entropy.below(4) {
            0 => Credentials::Anonymous,
            1 => Credentials::Plaintext,
            _ => Credentials::WithoutPermission,
        };
        let connected = match client_builder(&load, &certificates, credentials) {
            Ok(builder) => builder.connect(&load.plan.address()).await,
            Err(error) => {
                return load
                    .journal
                    .report_violation(format!("cannot set up TLS for {credentials:?}: {error}"));
            }
        };
        match (connected, credentials) {
            // All clients with a certificate may list the servers.
            (Ok(client), Credentials::WithoutPermission) => {
                for (what, done) in attempt_operations(&client, &load.plan).await {
                    check_denied(&load, credentials, what, done);
                }
            }
            (connected, _) => check_denied(&load, credentials, "connect", connected.map(drop)),
        }
    }
}

fn client_builder(
    load: &Load,
    certificates: &Certificates,
    credentials: Credentials,
) -> Result<ClientBuilder, TlsError> {
    let builder = Client::builder()
        .env(load.env(CLIENT_NUMBER))
        .call_timeout(CALL_TIMEOUT)
        .attempt_timeout(ATTEMPT_TIMEOUT);
    Ok(match credentials {
        Credentials::WithoutPermission => builder.tls(certificates.of_client(INTRUDER)?),
        Credentials::Anonymous => builder.tls(ClientTls::anonymous(certificates.authority(), None)?),
        Credentials::Plaintext => builder,
    })
}

/// Tries operations that would modify or reveal something.
async fn attempt_operations(client: &Client, plan: &Plan) -> Vec<(&'static str, Result<(), ClientError>)> {
    let Some(topic) = plan.topics.first() else { return Vec::new() };
    let name = topic.name.to_owned();
    // The record contains a value that no other client appends, so that the checker finds it too.
    let record = ProduceRecord { value: Some("stolen".into()), ..Default::default() };
    let append = ProduceRequest {
        topic: name.clone(),
        partition: Some(0),
        records: vec![record],
        ..Default::default()
    };
    let create = CreateTopicRequest { name: "smuggled".to_owned(), partitions: 1, ..Default::default() };
    vec![
        ("append", client.unstable().produce(append).await.map(drop)),
        (
            "read the end of the log",
            client.unstable().get_tail(&name, 0, ReadConsistency::Committed).await.map(drop),
        ),
        ("create a topic", client.unstable().create_topic(create).await.map(drop)),
        ("transfer leadership", client.admin().transfer_controller(None).await.map(drop)),
    ]
}

/// All operations must be denied. During faults they may also fail without an answer.
fn check_denied(load: &Load, credentials: Credentials, what: &str, done: Result<(), ClientError>) {
    match done {
        Ok(()) => load.journal.report_violation(format!("an intruder ({credentials:?}) could {what}")),
        Err(error) => match error.reason() {
            Some(reason @ (Reason::PermissionDenied | Reason::Unauthenticated | Reason::TlsFailed)) => {
                load.journal
                    .record_denied(&format!("an intruder ({credentials:?}) could not {what}: {reason:?}"));
            }
            reason => load.journal.note(&format!(
                "an intruder ({credentials:?}) could not {what}: {reason:?}, {}",
                chain(&error)
            )),
        },
    }
}
