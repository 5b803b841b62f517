//! Access control: the principal of a request, what the policy allows it, and the audit log of denials.

use std::borrow::Cow;
use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, LazyLock, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use tokio::time::Instant;
use varve_authz::{Action, Authorizer, Basis, Decision, Object, SUBJECT_BYTES_MAX, StreamPermission};
use varve_controller::ProducerOwner;
use varve_env::telemetry::{BoundCounter, Counter, KeyValue, Telemetry, TraceContext, catalogue};
use varve_net::host_of;
use varve_transactions::Caller;
use varve_types::{ApiError, ProducerId, Reason, TopicName, meta};

use crate::error::invalid;

/// The caller of a request, and how the request may be served. A clone is cheap.
#[derive(Clone, Debug)]
pub struct RequestContext {
    /// The caller.
    pub principal: Principal,
    /// Whether the request may be forwarded to the node that has to serve it. Otherwise the error names that node, and
    /// the request does not wait for a leader.
    pub may_forward: bool,
    /// The request's place in a trace, if the trace is recorded.
    pub trace: Option<TraceContext>,
}

/// The caller of a request, as its connection has identified it.
#[derive(Clone, Debug)]
pub enum Principal {
    /// Any client: this node serves without certificates, and allows everything.
    Anonymous,
    /// A node of this cluster, which may do everything.
    Node {
        /// Its name in its certificate.
        name: Arc<str>,
    },
    /// A client with a certificate or a password. The policy decides what it may do.
    Subject(Arc<Subject>),
}

/// A client that has identified itself.
#[derive(Debug)]
pub struct Subject {
    /// The name in its certificate, or the name of the user that has logged in.
    pub name: Arc<str>,
    /// The address that it connects from.
    pub addr: SocketAddr,
    /// The policy that applies to it.
    pub access: Arc<AccessControl>,
}

/// The policy of a node, and a counter of its decisions.
#[derive(Debug)]
pub struct AccessControl {
    /// The policy.
    pub authorizer: Authorizer,
    decisions: Counter<u64>,
    /// The series of `decisions` for permitted actions, in the order of [`Action`].
    allowed: [OnceLock<BoundCounter<u64>>; Action::ALL.len()],
}

impl AccessControl {
    /// Counts the decisions in `telemetry`.
    #[must_use]
    pub fn new(authorizer: Authorizer, telemetry: &Telemetry) -> Self {
        let decisions = telemetry.counter(&catalogue::AUTHORIZATIONS);
        // Prometheus computes no rate for the first denial if the series does not start at 0.
        for action in Action::ALL {
            decisions.add(0, &decision_labels("deny", action));
        }
        Self { authorizer, decisions, allowed: Default::default() }
    }

    /// The principal of a client that has identified itself.
    #[must_use]
    pub fn principal(self: &Arc<Self>, name: &Arc<str>, addr: SocketAddr) -> Principal {
        Principal::Subject(Arc::new(Subject { name: Arc::clone(name), addr, access: Arc::clone(self) }))
    }

    fn count(&self, action: Action, is_allowed: bool) {
        if is_allowed {
            let bind = || self.decisions.bind(&decision_labels("allow", action));
            self.allowed[action as usize].get_or_init(bind).add(1);
        } else {
            self.decisions.add(1, &decision_labels("deny", action));
        }
    }
}

fn decision_labels(decision: &'static str, action: Action) -> [KeyValue; 2] {
    [KeyValue::new("decision", decision), KeyValue::new("action", action.as_str())]
}

impl RequestContext {
    /// The context of a node's own work.
    pub(crate) const INTERNAL: Self =
        Self { principal: Principal::Anonymous, may_forward: true, trace: None };

    /// Checks that the caller may perform an action on a topic, which need not exist.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`, which is also written to the audit log.
    pub async fn authorize(&self, action: Action, topic: &str) -> Result<(), ApiError> {
        self.authorize_object(action, Object::Topic(topic)).await
    }

    /// Checks that the caller may perform an action on an object.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`, which is also written to the audit log.
    pub async fn authorize_object(&self, action: Action, object: Object<'_>) -> Result<(), ApiError> {
        match &self.principal {
            Principal::Anonymous | Principal::Node { .. } => Ok(()),
            Principal::Subject(subject) => subject.authorize(action, object).await,
        }
    }

    /// Checks that the caller may register a node with this name. A node's certificate only allows its own name.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`.
    pub(crate) fn authorize_node(&self, name: &str) -> Result<(), ApiError> {
        let denied = |reason| ApiError::new(Reason::PermissionDenied, reason);
        match &self.principal {
            Principal::Anonymous => Ok(()),
            Principal::Node { name: certified } => check_node_name(certified, name).map_err(denied),
            Principal::Subject(subject) => Err(denied(format!("{:?} is not a node", subject.name))),
        }
    }

    /// The name of the caller's subject; `None` if the policy does not apply to the caller.
    #[must_use]
    pub fn subject_name(&self) -> Option<Arc<str>> {
        match &self.principal {
            Principal::Anonymous | Principal::Node { .. } => None,
            Principal::Subject(subject) => Some(Arc::clone(&subject.name)),
        }
    }

    /// Whether the caller may see a topic or a consumer group in a list. A refusal is not logged.
    pub async fn may_see(&self, object: Object<'_>) -> bool {
        self.is_allowed(Action::Describe, object).await
    }

    /// Whether the caller may perform an action on an object. A refusal is not logged.
    pub async fn is_allowed(&self, action: Action, object: Object<'_>) -> bool {
        match &self.principal {
            Principal::Anonymous | Principal::Node { .. } => true,
            Principal::Subject(subject) => {
                subject.access.authorizer.decide(&subject.name, object, action).await.allowed
            }
        }
    }

    /// The subject that will own a named producer: the caller, or `owner` if it is not empty. Only an administrator of
    /// the cluster may set `owner`. `None` if the caller has no subject: every client may then use the name.
    ///
    /// # Errors
    /// If the caller may not choose the owner, or `owner` is not a subject.
    pub(crate) async fn producer_owner(&self, owner: &str) -> Result<Option<ProducerOwner>, ApiError> {
        let subject = match &self.principal {
            Principal::Subject(subject) => subject,
            Principal::Anonymous | Principal::Node { .. } if owner.is_empty() => return Ok(None),
            Principal::Anonymous | Principal::Node { .. } => {
                return Err(invalid("owner", "only an authenticated client can set the owner"));
            }
        };
        if owner.is_empty() {
            let authorizer = &subject.access.authorizer;
            let admin = authorizer.decide(&subject.name, Object::Cluster, Action::Admin).await;
            return Ok(Some(ProducerOwner { subject: Arc::clone(&subject.name), take_over: admin.allowed }));
        }
        subject.authorize(Action::Admin, Object::Cluster).await?;
        if owner.len() > SUBJECT_BYTES_MAX || owner.chars().any(char::is_control) {
            let message =
                format!("a subject has at most {SUBJECT_BYTES_MAX} bytes and no control characters");
            return Err(invalid("owner", message));
        }
        Ok(Some(ProducerOwner { subject: owner.into(), take_over: true }))
    }

    /// The error for a producer name that belongs to another subject. It does not name that subject.
    pub(crate) fn not_the_owner(&self, name: &str) -> ApiError {
        let rule = "it belongs to another subject";
        let action = "InitProducer";
        let name = shorten(name);
        let Principal::Subject(caller) = &self.principal else {
            return ApiError::new(Reason::PermissionDenied, format!("the producer name {name:?}: {rule}"));
        };
        let subject = &*caller.name;
        log_denial(subject, caller.addr, &name, action, rule);
        let message = format!(
            "{subject:?} may not use the producer name {name:?}: {rule}; use another name, or ask an administrator of the cluster to \
             transfer it"
        );
        permission_denied(message, subject, action, &name, rule)
    }

    /// Checks that the caller may perform an action on a transactional id, as far as that is known without its owner. A rule
    /// for the id decides. Without one, a subject that may produce to any topic may use the ids that are free or its own.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`, which is also written to the audit log.
    pub async fn transaction_caller(&self, action: Action, name: &str) -> Result<Caller, ApiError> {
        let Principal::Subject(subject) = &self.principal else { return Ok(Caller::default()) };
        let object = Object::Transaction(name);
        let decision = subject.access.authorizer.decide(&subject.name, object, action).await;
        let is_allowed = decision.allowed
            || (decision.rule().is_none() && self.is_allowed(Action::Produce, Object::SomeTopic).await);
        subject.access.count(action, is_allowed);
        if !is_allowed {
            return Err(subject.denied(object, action, &decision));
        }
        Ok(Caller { subject: Some(Arc::clone(&subject.name)), may_use_others: decision.allowed })
    }

    /// The error for a transactional id that belongs to another subject. It names the missing rule, but not that subject.
    pub(crate) async fn transaction_of_other(&self, action: Action, name: &str) -> ApiError {
        let denied = self.authorize_object(action, Object::Transaction(name)).await.err();
        // The policy may have changed meanwhile.
        let mut error = denied.unwrap_or_else(|| {
            ApiError::new(Reason::PermissionDenied, "try again")
                .with(meta::OBJECT, format!("transaction:{name}"))
        });
        error.message = format!("the transactional id belongs to another subject: {}", error.message);
        error
    }

    /// Whether the caller may see a transactional id in a list. A refusal is not logged.
    pub(crate) async fn may_see_transaction(&self, name: &str, owner: Option<&Arc<str>>) -> bool {
        let Principal::Subject(subject) = &self.principal else { return true };
        let decision = subject
            .access
            .authorizer
            .decide(&subject.name, Object::Transaction(name), Action::Describe)
            .await;
        decision.allowed || (decision.rule().is_none() && owner == Some(&subject.name))
    }

    /// The caller's permission to perform an action on a topic, for a request that must end when a later policy forbids
    /// it.
    pub(crate) async fn permission(&self, action: Action, topic: &TopicName) -> Permission {
        let policy = match &self.principal {
            Principal::Anonymous | Principal::Node { .. } => None,
            Principal::Subject(subject) => {
                let authorizer = &subject.access.authorizer;
                let object = Object::Topic(topic.as_str());
                let current = authorizer.stream_permission(&subject.name, object, action).await;
                Some((Arc::clone(subject), current))
            }
        };
        Permission { action, topic: topic.clone(), policy }
    }
}

/// A caller's permission, which is decided again when the policy changes.
#[derive(Debug)]
pub(crate) struct Permission {
    action: Action,
    topic: TopicName,
    /// `None` if the caller may do everything.
    policy: Option<(Arc<Subject>, StreamPermission)>,
}

impl Permission {
    /// Checks that the current policy allows the action. Only reads a number unless the policy was replaced.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`, which is also written to the audit log.
    pub(crate) async fn check(&mut self) -> Result<(), ApiError> {
        let Some((subject, current)) = &mut self.policy else { return Ok(()) };
        let decision = current.decision().await;
        if decision.allowed {
            return Ok(());
        }
        Err(subject.denied(Object::Topic(self.topic.as_str()), self.action, decision))
    }

    /// Returns the error of [`Permission::check`] as soon as there is one. May be cancelled.
    pub(crate) async fn until_denied(&mut self) -> ApiError {
        let Some((subject, current)) = &mut self.policy else { return std::future::pending().await };
        let decision = current.until_denied().await;
        subject.denied(Object::Topic(self.topic.as_str()), self.action, &decision)
    }
}

impl Subject {
    /// Checks that the subject may perform an action on an object.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`, which is also written to the audit log.
    pub async fn authorize(&self, action: Action, object: Object<'_>) -> Result<(), ApiError> {
        let decision = self.access.authorizer.decide(&self.name, object, action).await;
        self.access.count(action, decision.allowed);
        if decision.allowed { Ok(()) } else { Err(self.denied(object, action, &decision)) }
    }

    /// The error for a batch with a producer id that this subject has not got. Its object is the cluster, so that Kafka's
    /// clients get `CLUSTER_AUTHORIZATION_FAILED`, as from Kafka if they may not write idempotently.
    pub(crate) fn foreign_producer(&self, id: ProducerId) -> ApiError {
        let subject = &*self.name;
        let action = Action::Produce.as_str();
        let rule = "the cluster has not assigned the producer id to this subject";
        self.access.count(Action::Produce, false);
        log_denial(subject, self.addr, &format!("producer id {id}"), action, rule);
        let message = format!("{subject:?} may not produce with the id {id}: {rule}; create a new producer");
        permission_denied(message, subject, action, "*", rule)
    }

    fn denied(&self, object: Object<'_>, action: Action, decision: &Decision) -> ApiError {
        let subject = &*self.name;
        let rule = decision.basis.to_string();
        let described = object.to_string();
        log_denial(subject, self.addr, &described, action.as_str(), &rule);
        let rule = shorten(&rule);
        let described = shorten(&described);
        // Clients describe a topic before they use it. A rule for consume or produce also allows describe, so that a
        // subject without any rule may do none of them.
        let others = match (object, action, &decision.basis) {
            (Object::Topic(_), Action::Describe, Basis::NoRule { .. }) => ", nor consume it or produce to it",
            _ => "",
        };
        let hint = match (object, &decision.basis) {
            (Object::Group(name), Basis::NoRule { .. }) => {
                format!("; add a rule such as `p, {subject}, group:{}, {action}`", shorten(name))
            }
            (Object::Transaction(name), Basis::NoRule { .. }) => {
                format!("; add a rule such as `p, {subject}, transaction:{}, {action}`", shorten(name))
            }
            _ => String::new(),
        };
        let verb = match (object, action) {
            (Object::Transaction(_), Action::Produce) => "use",
            _ => action.as_str(),
        };
        let message = format!("{subject:?} may not {verb} {described}{others}: {rule}{hint}");
        let name = match object {
            Object::Topic(name) => shorten(name),
            Object::Group(name) => Cow::Owned(format!("group:{}", shorten(name))),
            Object::Transaction(name) => Cow::Owned(format!("transaction:{}", shorten(name))),
            Object::Cluster | Object::SomeTopic => Cow::Borrowed("*"),
        };
        permission_denied(message, subject, action.as_str(), &name, &rule)
    }
}

/// `PERMISSION_DENIED` with all its details.
#[must_use]
pub fn permission_denied(message: String, subject: &str, action: &str, object: &str, rule: &str) -> ApiError {
    ApiError::new(Reason::PermissionDenied, message)
        .with(meta::SUBJECT, subject)
        .with(meta::ACTION, action)
        .with(meta::OBJECT, object)
        .with(meta::RULE, rule)
}

/// Checks that a node uses the name in its certificate.
///
/// # Errors
/// If the two differ: a description.
pub fn check_node_name(certified: &str, name: &str) -> Result<(), String> {
    if certified != name {
        return Err(format!("its certificate belongs to node {certified}, but it uses the name {name}"));
    }
    Ok(())
}

/// Longest text of a caller that is repeated in logs and errors, in bytes.
const TEXT_BYTES_MAX: usize = 256;

/// Equal denials within this time are logged once.
const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// How many different denials of one caller are logged within [`LOG_INTERVAL`].
const LOGGED_MAX: usize = 64;

/// How many callers [`LOGGED`] holds. When there are more, it is cleared.
const CALLERS_MAX: usize = 1024;

/// The denials that this process has logged lately, by subject and host. Without it, a caller that is denied again and
/// again, or invents names, could fill the disk with log lines.
static LOGGED: LazyLock<Mutex<HashMap<(String, IpAddr), LoggedDenials>>> = LazyLock::new(Mutex::default);

/// The denials of one caller.
struct LoggedDenials {
    since: Instant,
    logged: HashSet<(String, String)>,
    suppressed: u64,
}

impl LoggedDenials {
    fn new(now: Instant) -> Self {
        Self { since: now, logged: HashSet::new(), suppressed: 0 }
    }

    /// Records a denial. If it has to be logged, returns how many were suppressed before it.
    fn record(&mut self, object: &str, action: &str, now: Instant) -> Option<u64> {
        if now.duration_since(self.since) >= LOG_INTERVAL {
            self.since = now;
            self.logged.clear();
        }
        let is_new =
            self.logged.len() < LOGGED_MAX && self.logged.insert((object.to_owned(), action.to_owned()));
        if is_new {
            return Some(std::mem::take(&mut self.suppressed));
        }
        self.suppressed += 1;
        None
    }
}

/// Writes a denial to the audit log, unless an equal one was written a moment ago. Long texts are shortened.
pub fn log_denial(subject: &str, addr: SocketAddr, object: &str, action: &str, rule: &str) {
    let [subject, object, rule] = [subject, object, rule].map(shorten);
    let now = Instant::now();
    let caller = (subject.to_string(), host_of(addr));
    let unreported = {
        let mut logged = LOGGED.lock().unwrap_or_else(PoisonError::into_inner);
        if logged.len() >= CALLERS_MAX && !logged.contains_key(&caller) {
            logged.clear();
        }
        logged.entry(caller).or_insert_with(|| LoggedDenials::new(now)).record(&object, action, now)
    };
    if let Some(unreported) = unreported {
        // As strings, so that control characters are escaped.
        let subject = &*subject;
        let object = &*object;
        let rule = &*rule;
        tracing::warn!(
            target: "varve::audit", subject, object, action, rule, peer_addr = %addr, unreported, "denied"
        );
    }
}

/// Shortens a text to about [`TEXT_BYTES_MAX`] bytes, and adds its length.
fn shorten(text: &str) -> Cow<'_, str> {
    if text.len() <= TEXT_BYTES_MAX {
        return Cow::Borrowed(text);
    }
    let end = text.floor_char_boundary(TEXT_BYTES_MAX);
    Cow::Owned(format!("{}... ({} bytes)", &text[..end], text.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn equal_denials_are_logged_once_per_interval() {
        let mut denials = LoggedDenials::new(Instant::now());
        assert_eq!(denials.record("events", "consume", Instant::now()), Some(0));
        assert_eq!(denials.record("events", "consume", Instant::now()), None);
        assert_eq!(denials.record("events", "produce", Instant::now()), Some(1));
        let made_up =
            (0..1000).filter_map(|n| denials.record(&n.to_string(), "consume", Instant::now())).count();
        assert_eq!(made_up, LOGGED_MAX - 2);
        tokio::time::advance(LOG_INTERVAL).await;
        assert_eq!(denials.record("events", "consume", Instant::now()), Some(1000 - made_up as u64));
    }

    #[tokio::test(start_paused = true)]
    async fn host_cannot_fill_the_audit_log() {
        let user = "x".repeat(10 * TEXT_BYTES_MAX);
        // A single host can use all of these addresses.
        let addr = |number: u16| SocketAddr::from(([0x2001, 0xdb8, 0, 0, 0, 0, 0, number], 1));
        for number in 1..=1000 {
            log_denial("", addr(number), &user, "login by PLAIN", "the password is wrong");
        }
        let logged = LOGGED.lock().unwrap();
        let denials = &logged[&(String::new(), host_of(addr(1)))];
        assert_eq!((denials.logged.len(), denials.suppressed), (1, 999));
        assert!(denials.logged.iter().all(|(object, _)| object.len() < 2 * TEXT_BYTES_MAX));
    }

    #[test]
    fn long_text_is_cut_between_characters() {
        assert_eq!(shorten("short"), "short");
        let long = "ä".repeat(10_000);
        assert_eq!(shorten(&long).chars().filter(|c| *c == 'ä').count(), TEXT_BYTES_MAX / 2);
    }
}
