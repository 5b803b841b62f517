//! Connections of client commands to a cluster.

use std::fmt::Display;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use varve_api::Rpc;
use varve_api::v1::{Server, Topic, TopicSummary};
use varve_client::unstable::UnstableOptions;
use varve_client::{Client, ClientBuilder, ClientError};
use varve_types::{NodeId, Reason, TopicName};

use crate::cli::ConnectArgs;
use crate::context::Target;
use crate::failure::{Exit, Failure};
use crate::telemetry;

/// Time limit for the first attempt to connect, so that a command fails quickly if no server runs.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Requests of one command that are sent at the same time.
pub(crate) const REQUESTS_AT_ONCE: usize = 16;

/// A client with the address of its cluster for error messages.
#[derive(Clone)]
pub(crate) struct Connection {
    pub(crate) client: Client,
    target: Target,
}

impl Connection {
    /// Connects to a cluster.
    ///
    /// # Errors
    /// If the address is invalid, or no server answers.
    pub(crate) async fn open(args: &ConnectArgs) -> Result<Self, Failure> {
        Self::open_with_timeout(args, args.timeout).await
    }

    /// Connects to a cluster, with another time limit for this and later requests.
    ///
    /// # Errors
    /// If the address is invalid, or no server answers.
    pub(crate) async fn open_with_timeout(args: &ConnectArgs, timeout: Duration) -> Result<Self, Failure> {
        Self::open_with(args, timeout, |builder| builder).await
    }

    /// Like [`Connection::open_with_timeout`]. `configure` sets further options of the client.
    ///
    /// # Errors
    /// If the address is invalid, or no server answers.
    pub(crate) async fn open_with(
        args: &ConnectArgs,
        timeout: Duration,
        configure: impl FnOnce(ClientBuilder) -> ClientBuilder,
    ) -> Result<Self, Failure> {
        let target = args.target()?;
        let address = &target.address.to_string();
        let builder = target.client_builder()?;
        let probe = builder.clone().call_timeout(timeout.min(PROBE_TIMEOUT));
        if let Err(error) = probe.connect(address).await
            && !can_be_temporary(&error)
        {
            return Err(connect_failure(&target, "connect", &error));
        }
        // The second attempt has the full time limit.
        let builder = builder.telemetry(telemetry::start()).call_timeout(timeout);
        let client = configure(builder).connect(address).await;
        let client = client.map_err(|error| connect_failure(&target, "connect", &error))?;
        Ok(Self { client, target })
    }

    /// Checks the health of a service on a server. Unlike [`Connection::open`], this does not wait until the server has
    /// started.
    ///
    /// # Errors
    /// If the address is invalid, or the server does not answer.
    pub(crate) async fn is_serving(args: &ConnectArgs, service: &str) -> Result<bool, Failure> {
        let target = args.target()?;
        let address = target.address.to_string();
        let builder = target.client_builder()?;
        let check = async |timeout: Duration| {
            builder.clone().call_timeout(timeout).check_health(&address, service).await
        };
        let checked = match check(args.timeout.min(PROBE_TIMEOUT)).await {
            // The second attempt has the full time limit.
            Err(error) if can_be_temporary(&error) => check(args.timeout).await,
            checked => checked,
        };
        checked.map_err(|error| connect_failure(&target, "check the server", &error))
    }

    /// Lets the controller continue with one server alone, or checks whether it can. Unlike [`Connection::open`], this
    /// does not wait until the server has started.
    ///
    /// # Errors
    /// If the address is invalid, no server answers, or the controller cannot continue.
    pub(crate) async fn recover_controller(
        args: &ConnectArgs,
        lost: &[NodeId],
        accept_data_loss: bool,
    ) -> Result<(), Failure> {
        // Fails quickly if no server runs.
        Self::is_serving(args, "").await?;
        let target = args.target()?;
        let builder = target.client_builder()?;
        let client = builder.call_timeout(args.timeout);
        let recovered = client.recover_controller(&target.address.to_string(), lost, accept_data_loss).await;
        recovered.map_err(|error| client_failure(&target, "recover the controller", &error))
    }

    /// A short name of the cluster.
    pub(crate) fn name(&self) -> String {
        self.target.name()
    }

    /// Whether the connection uses TLS.
    pub(crate) fn is_encrypted(&self) -> bool {
        self.target.tls.is_some()
    }

    /// Explains an empty list. A policy hides what the client may not describe.
    pub(crate) fn explain_empty(&self, what: &str) -> String {
        let visible = if self.is_encrypted() { " that you are allowed to see" } else { "" };
        format!("there are no {what}{visible}")
    }

    /// Sends a request to the cluster. `action` completes the sentence "cannot ...".
    ///
    /// # Errors
    /// If the request fails.
    pub(crate) async fn call<R: Rpc>(
        &self,
        action: impl Display,
        request: R,
    ) -> Result<R::Response, Failure> {
        self.client.unstable().call(request).await.map_err(|error| self.failure(action, &error))
    }

    /// Converts an error of the client. `action` completes the sentence "cannot ...".
    pub(crate) fn failure(&self, action: impl Display, error: &ClientError) -> Failure {
        match error {
            // A server has answered before, so the address is correct.
            ClientError::Api(error) if error.reason == Reason::Unreachable => {
                Failure::new(Exit::Unavailable, format!("cannot {action}: {error}")).hint(
                    "`varve cluster health` shows which servers are alive; if all are, this machine cannot \
                         reach the address that the server advertises (advertise-addr)",
                )
            }
            _ => client_failure(&self.target, action, error),
        }
    }

    /// Like [`Connection::failure`], and suggests a similar topic if the topic does not exist.
    pub(crate) async fn topic_failure(
        &self,
        action: impl Display,
        topic: &TopicName,
        error: &ClientError,
    ) -> Failure {
        let failure = self.failure(action, error);
        if error.reason() != Some(Reason::TopicNotFound) {
            return failure;
        }
        let message = format!("topic {topic} does not exist on {}", self.target);
        let topics = self.client.unstable().list_topics().await.unwrap_or_default();
        Failure { message, ..failure }
            .did_you_mean(topic.as_str(), topics.iter().map(|topic| topic.name.as_str()))
    }

    /// The topics that the client may describe, ordered by name.
    ///
    /// # Errors
    /// If a request fails.
    pub(crate) async fn list_topics(&self) -> Result<Vec<TopicSummary>, Failure> {
        self.client.unstable().list_topics().await.map_err(|error| self.failure("list topics", &error))
    }

    /// Describes a topic.
    ///
    /// # Errors
    /// If the topic does not exist, or the request fails.
    pub(crate) async fn topic(&self, topic: &TopicName) -> Result<Topic, Failure> {
        match self.client.unstable().describe_topic(topic.as_str()).await {
            Ok(description) => Ok(description),
            Err(error) => Err(self.topic_failure(format!("describe topic {topic}"), topic, &error).await),
        }
    }

    /// Describes topics, in the order of their names. Omits those that do not exist.
    ///
    /// # Errors
    /// If a request fails.
    pub(crate) async fn topics(&self, names: Vec<String>) -> Result<Vec<Topic>, Failure> {
        let described = stream::iter(names).map(|name| async move {
            match self.client.unstable().describe_topic(&name).await {
                Ok(topic) => Ok(Some(topic)),
                // It was deleted after its name was read.
                Err(error) if error.reason() == Some(Reason::TopicNotFound) => Ok(None),
                Err(error) => Err(self.failure(format!("describe topic {name}"), &error)),
            }
        });
        let described: Vec<Option<Topic>> = described.buffered(REQUESTS_AT_ONCE).try_collect().await?;
        Ok(described.into_iter().flatten().collect())
    }

    /// The servers of the cluster, ordered by id.
    ///
    /// # Errors
    /// If the request fails.
    pub(crate) async fn servers(&self) -> Result<Vec<Server>, Failure> {
        let response = self.client.unstable().servers().await;
        Ok(response.map_err(|error| self.failure("list the servers", &error))?.servers)
    }
}

/// Whether a longer attempt to connect can succeed, for example after a timeout. Otherwise, no server runs at the address,
/// or another program, or the TLS settings or the password are wrong.
fn can_be_temporary(error: &ClientError) -> bool {
    !matches!(
        error.reason(),
        Some(Reason::Unreachable | Reason::ConnectionLost | Reason::TlsFailed | Reason::Unauthenticated)
    )
}

/// Converts an error of the first request to a cluster: the address can be wrong.
fn connect_failure(target: &Target, action: impl Display, error: &ClientError) -> Failure {
    let failure = client_failure(target, action, error);
    match error.reason() {
        Some(Reason::Unreachable) if target.ignores_dev_cluster() => failure
            .hint("check the address, or select the cluster of `varve dev` with `varve context use dev`"),
        Some(Reason::ConnectionLost) => failure.hint(
            "check the address: another program may use the port, or forward it to a server that does not run",
        ),
        _ => failure,
    }
}

fn client_failure(target: &Target, action: impl Display, error: &ClientError) -> Failure {
    match error {
        ClientError::Api(error) => Failure::api(action, &target.to_string(), error),
        ClientError::Damaged { source, .. } => {
            Failure::new(Exit::Unhealthy, format!("cannot {action}: {error}: {source}"))
        }
        _ => Failure::new(Exit::General, format!("cannot {action}: {}", with_causes(error))),
    }
}

fn with_causes(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(error.source(), |cause| cause.source());
    causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}"))
}
