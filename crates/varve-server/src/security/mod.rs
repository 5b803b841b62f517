//! Identity and access: certificates, the policy, and the guard before all services.
//!
//! - `caller`: identifies the other side of a connection by its certificate.
//! - `guard`: identifies the caller of each request, and refuses what the policy forbids to it.
//! - `password`: identifies a gRPC client without a certificate by its password.
//! - `peers`: which certificates belong to nodes of this cluster; `peer_gate`: which node ids their holders may use.
//! - `revocation`: closes connections whose credentials are no longer valid.
//! - `watch`: reloads certificates that change on the disk.

mod caller;
mod guard;
mod password;
mod peer_gate;
mod peers;
mod revocation;
mod watch;

pub(crate) use caller::{Caller, ConnectInfo, ConnectionExpiry};
pub(crate) use guard::{DEFAULT_TOPIC, Guard};
pub(crate) use password::{PasswordLogin, ReadUntilLogin};
pub(crate) use peer_gate::PeerRegistry;
pub(crate) use peers::PeerRule;
pub(crate) use revocation::close_when_revoked;
pub(crate) use watch::expiry_times;

use std::sync::Arc;

use tokio::sync::Notify;
use varve_authz::{PolicySource, PolicyWatcher};
use varve_broker::access::AccessControl;
use varve_env::Env;
use varve_tls::ServerTls;

use crate::SecurityConfig;
use crate::error::StartError;

/// The certificates and the policy of a node. A clone is another handle.
#[derive(Clone, Debug)]
pub(crate) struct Security {
    pub(crate) tls: ServerTls,
    pub(crate) peer_rule: PeerRule,
    pub(crate) access: Arc<AccessControl>,
    /// Requests to check at once whether certificates have changed.
    reload_tls: Arc<Notify>,
    /// The same for the policy.
    reload_policy: Arc<Notify>,
}

impl Security {
    /// Reads certificates and policy. Returns them with the task that reloads their files.
    pub(crate) async fn open(
        env: &Env,
        config: &SecurityConfig,
        node_name: &str,
    ) -> Result<(Self, impl Future<Output = ()> + Send + use<>), StartError> {
        let settings = config.tls.clone();
        let tls = env.blocking.run(move || ServerTls::open(settings)).await.map_err(StartError::Tls)?;
        let (file, certificate) = tls.peer_certificate();
        let peer_rule = PeerRule::of(&certificate, node_name)
            .map_err(|reason| StartError::Certificate { file, reason })?;
        let acl = &config.acl;
        let source = PolicySource { model_file: acl.model.clone(), policy_file: acl.policy.clone() };
        let blocking = env.blocking;
        let started = blocking.run(move || PolicyWatcher::start(source, blocking)).await;
        let (authorizer, policy_watcher) = started.map_err(|error| StartError::Policy(error.to_string()))?;
        let access = Arc::new(AccessControl::new(authorizer, &env.telemetry));
        let reload_tls = Arc::new(Notify::new());
        let reload_policy = Arc::new(Notify::new());
        let watch_certificates = watch::certificates(
            env.clone(),
            tls.clone(),
            peer_rule.clone(),
            config.reload_interval,
            Arc::clone(&reload_tls),
        );
        let watch_policy = policy_watcher.run(Arc::clone(&reload_policy));
        let watch = async move {
            tokio::join!(watch_certificates, watch_policy);
        };
        Ok((Self { tls, peer_rule, access, reload_tls, reload_policy }, watch))
    }

    /// Checks at once whether certificates or policy have changed.
    pub(crate) fn reload(&self) {
        self.reload_tls.notify_one();
        self.reload_policy.notify_one();
    }
}
