//! The access guard: identifies the caller of every request, and checks what the policy can decide before the request
//! is read.

use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{Request, Response};
use varve_api::headers::DESCRIBE_ONLY;
use varve_api::status::to_status;
use varve_authz::{Authorizer, Model, Object, Policy, Requirement, RpcObject, rpc_rule};
use varve_broker::Principal;
use varve_broker::access::{AccessControl, log_denial, permission_denied};
use varve_broker::error::overloaded;
use varve_env::telemetry::Telemetry;
use varve_types::{ApiError, Reason};

use super::{Caller, ConnectInfo, PeerRegistry};

/// The topic of the service `log.v1.Log`.
pub(crate) const DEFAULT_TOPIC: &str = "default";

/// The requests of a node that is not a member of the cluster: it joins, or finds out that it was removed.
const OPEN_TO_ALL_NODES: [&str; 2] =
    ["/varve.v1.ClusterService/GetServers", "/varve.v1.ClusterService/JoinCluster"];

/// The subject of requests with the header [`DESCRIBE_ONLY`], such as those of the console at `ops-addr`. No certificate
/// or user can have this name.
const OBSERVER: &str = "varve://observer";

/// The built-in policy of [`OBSERVER`].
static OBSERVER_ACCESS: LazyLock<Arc<AccessControl>> = LazyLock::new(|| {
    let policy = Policy::parse(Model::default(), "the built-in policy", "p, *, *, describe\n");
    let authorizer = Authorizer::new(policy.expect("the rule is valid"));
    Arc::new(AccessControl::new(authorizer, &Telemetry::off()))
});

/// Stands for the address of a caller in the audit log.
const UNKNOWN_ADDR: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);

/// The answer of a service.
type Answer = BoxFuture<'static, Result<Response<Body>, Infallible>>;

/// A service behind the access guard. The guard adds the [`Principal`] to each request. If the policy's decision
/// depends on a topic in the request, the handler makes it. Without access control every request is allowed.
#[derive(Clone, Debug)]
pub(crate) struct Guard<S> {
    inner: S,
    access: Option<Arc<AccessControl>>,
    nodes: PeerRegistry,
}

impl<S> Guard<S> {
    pub(crate) fn new(inner: S, access: Option<Arc<AccessControl>>, nodes: PeerRegistry) -> Self {
        Self { inner, access, nodes }
    }
}

impl<S> Service<Request<Body>> for Guard<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future = Answer>
        + Clone
        + Send
        + 'static,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Answer;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> Answer {
        let describe_only = request.headers().contains_key(DESCRIBE_ONLY);
        if self.access.is_none() && !describe_only {
            request.extensions_mut().insert(Principal::Anonymous);
            return self.inner.call(request);
        }
        let required = rpc_rule(request.uri().path()).map(|rpc| rpc.requirement);
        if required == Some(Requirement::Anyone) {
            return self.inner.call(request);
        }
        let identified = match &self.access {
            Some(access) => identify(&request, access, &self.nodes, required),
            None => Ok(Principal::Anonymous),
        };
        let principal = match identified {
            Ok(Principal::Anonymous | Principal::Node { .. }) if describe_only => {
                let addr = request.extensions().get::<ConnectInfo>().map(|info| info.caller.addr());
                OBSERVER_ACCESS.principal(&OBSERVER.into(), addr.unwrap_or(UNKNOWN_ADDR))
            }
            Ok(principal) => principal,
            Err(error) => return Box::pin(std::future::ready(Ok(to_status(error).into_http()))),
        };
        let check = match (&principal, required) {
            (Principal::Subject(subject), Some(Requirement::Allowed(action, object))) => {
                fixed_object(object).map(|object| (Arc::clone(subject), action, object))
            }
            // Other nodes may do everything, and some requests need no permission.
            _ => None,
        };
        request.extensions_mut().insert(principal);
        let Some((subject, action, object)) = check else { return self.inner.call(request) };
        // The service that was polled as ready must serve the request.
        let next = self.inner.clone();
        let mut inner = std::mem::replace(&mut self.inner, next);
        Box::pin(async move {
            match subject.authorize(action, object).await {
                Ok(()) => inner.call(request).await,
                Err(error) => Ok(to_status(error).into_http()),
            }
        })
    }
}

/// Returns the principal of a request.
fn identify(
    request: &Request<Body>,
    access: &Arc<AccessControl>,
    nodes: &PeerRegistry,
    required: Option<Requirement>,
) -> Result<Principal, ApiError> {
    // Errors and logs do not contain the path of an unknown method, which can be any text.
    let path = request.uri().path();
    let method = if required.is_some() { path } else { "an unknown method" };
    let denied = |subject: &str, addr: SocketAddr, rule: &str| {
        log_denial(subject, addr, "cluster", method, rule);
        let message = format!("{subject:?} may not call {method}: {rule}");
        permission_denied(message, subject, method, "*", rule)
    };
    match request.extensions().get::<ConnectInfo>().map(|info| &info.caller) {
        Some(Caller::Client { subject, addr }) if required == Some(Requirement::Peer) => {
            Err(denied(subject, *addr, "only nodes of this cluster may call it"))
        }
        Some(Caller::Client { subject, addr }) => Ok(access.principal(subject, *addr)),
        Some(Caller::Node { name, addr }) => {
            if !OPEN_TO_ALL_NODES.contains(&path) {
                nodes.check_member(name).map_err(|rule| denied(name, *addr, rule))?;
            }
            Ok(Principal::Node { name: Arc::clone(name) })
        }
        Some(Caller::Unidentified { reason, addr }) => Err(unauthenticated(reason, *addr, method)),
        Some(Caller::OverLimit { reason, .. }) => Err(overloaded("connections", &**reason)),
        // A node with certificates accepts only encrypted connections.
        Some(Caller::Anonymous { .. }) | None => {
            Err(unauthenticated("the connection is not encrypted", UNKNOWN_ADDR, method))
        }
    }
}

/// The object that the policy has to allow. Returns `None` if the request names it: then the handler asks the policy.
fn fixed_object(object: RpcObject) -> Option<Object<'static>> {
    match object {
        RpcObject::Topic | RpcObject::Group | RpcObject::Transaction => None,
        RpcObject::DefaultTopic => Some(Object::Topic(DEFAULT_TOPIC)),
        RpcObject::Cluster => Some(Object::Cluster),
        RpcObject::SomeTopic => Some(Object::SomeTopic),
    }
}

fn unauthenticated(reason: &str, addr: SocketAddr, method: &str) -> ApiError {
    log_denial("", addr, "", method, reason);
    ApiError::new(
        Reason::Unauthenticated,
        format!("this server identifies clients by certificate or password: {reason}"),
    )
}

#[cfg(test)]
mod tests {
    use crate::export::testing::readable_metrics;
    use varve_authz::Action;

    use super::*;

    #[tokio::test]
    async fn decisions_are_counted_by_action() {
        let (_exporter, telemetry) = readable_metrics();
        let policy = Policy::parse(Model::default(), "policy.csv", "p, writer, *, produce\n").unwrap();
        let authorizer = Authorizer::new(policy);
        let access = Arc::new(AccessControl::new(authorizer, &telemetry));
        let addr = SocketAddr::from(([127, 0, 0, 1], 1));
        let Principal::Subject(writer) = access.principal(&"writer".into(), addr) else {
            panic!("a client has a subject");
        };
        for _ in 0..2 {
            writer.authorize(Action::Produce, Object::Topic("events")).await.unwrap();
        }
        writer.authorize(Action::Consume, Object::Topic("events")).await.unwrap_err();

        let text = telemetry.exposition().unwrap().text().unwrap();
        let count = |decision: &str, action: &str| {
            let labels = format!("{{action=\"{action}\",decision=\"{decision}\"}} ");
            let mut lines = text.lines();
            lines.find_map(|line| {
                line.strip_prefix("varve_authorization_decisions_total")?.strip_prefix(labels.as_str())
            })
        };
        assert_eq!((count("allow", "produce"), count("deny", "consume")), (Some("2"), Some("1")), "{text}");
        assert_eq!((count("allow", "consume"), count("deny", "produce")), (None, Some("0")), "{text}");
    }
}
