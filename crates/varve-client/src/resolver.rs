//! Finds the servers of a cluster, and selects one for each call.

mod channels;
mod rotation;
mod seeds;
mod watcher;

use std::collections::HashMap;
use std::future::Future;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use http::HeaderValue;
use tokio::sync::{Notify, watch};
use tonic::Status;
use tonic::transport::Channel;
use varve_api::v1::GetServersResponse;
use varve_env::telemetry::Spans;
use varve_types::{ApiError, NodeId, Reason};

use self::channels::ServerChannels;
use self::rotation::{Rotation, random_addr};
use self::seeds::{SeedAddress, Seeds};
use crate::call_channel::OutstandingCall;
use crate::members::Members;
use crate::metadata::Placement;
use crate::picker::{PartitionServer, PartitionServers};
use crate::read_ahead::ReadAhead;
use crate::{ClientBuilder, ClusterAddress, error};

pub use self::seeds::{Lookup, SystemLookup};
pub(crate) use self::watcher::Watcher;

/// Tracks the servers of the cluster, and keeps a channel to each.
#[derive(Debug)]
pub(crate) struct Resolver {
    seeds: Seeds,
    options: ClientBuilder,
    members: watch::Sender<Arc<Members>>,
    /// The last server that was found to have outdated metadata.
    outdated: watch::Sender<Option<Arc<str>>>,
    /// Notified when a call has succeeded.
    succeeded: Notify,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    channels: HashMap<Arc<str>, ServerChannels>,
    rotation: Rotation,
    /// The addresses of the seeds from their last lookup; `None` before the first.
    seed_addresses: Option<Vec<SeedAddress>>,
    /// Whether the list of servers is being watched. Other responses may then be older.
    is_watched: bool,
}

/// Where a list of servers comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ListSource {
    /// The answer to a single request. It may be older than the list that is being watched.
    Request,
    Watch,
}

impl Resolver {
    pub(crate) fn new(address: &ClusterAddress, options: ClientBuilder) -> Self {
        let seeds = Seeds::new(address, &options);
        let members = watch::Sender::new(Arc::default());
        let outdated = watch::Sender::new(None);
        Self { seeds, options, members, outdated, succeeded: Notify::new(), state: Mutex::default() }
    }

    /// Returns the server for calls that any server can answer: the same one until it fails. Known members
    /// come first, then the seeds. After all have failed, the seeds are resolved again and the rotation
    /// restarts.
    pub(crate) async fn any_server(&self) -> Arc<str> {
        const ROUNDS: usize = 2;
        for _ in 0..ROUNDS {
            if let Some(server) = self.next_member() {
                return server;
            }
            let seeds = self.seed_addresses().await;
            if let Some(seed) = self.state().rotation.next_in_order(seeds.iter().map(|seed| &seed.addr)) {
                return seed;
            }
            // Looked up before the members are tried again: they may belong to a new cluster by now, which `apply` only
            // accepts from a seed.
            let seeds = self.seeds.look_up().await;
            let mut state = self.state();
            state.rotation.start_over();
            state.seed_addresses = Some(seeds);
        }
        self.seeds.first()
    }

    fn next_member(&self) -> Option<Arc<str>> {
        let members = self.members();
        let entropy = &*self.options.env.entropy;
        let rotation = &mut self.state().rotation;
        let in_service = rotation.next(members.in_service(), entropy);
        in_service.or_else(|| rotation.next(members.out_of_service(), entropy))
    }

    async fn seed_addresses(&self) -> Vec<SeedAddress> {
        if let Some(seeds) = &self.state().seed_addresses {
            return seeds.clone();
        }
        let seeds = self.seeds.look_up().await;
        self.state().seed_addresses = Some(seeds.clone());
        seeds
    }

    /// Makes [`Resolver::any_server`] return another server than this one, which has failed. Returns whether an
    /// untried server is left.
    pub(crate) fn switch_from(&self, failed: &Arc<str>) -> bool {
        let members = self.members();
        let mut state = self.state();
        state.rotation.failed(failed);
        let members = members.by_id.values().map(|member| &member.addr);
        let seeds = state.seed_addresses.iter().flatten().map(|seed| &seed.addr);
        members.chain(seeds).any(|addr| !state.rotation.was_tried(addr))
    }

    /// Makes [`Resolver::any_server`] return this server, which has answered, unless another one is in use. Failed
    /// servers may be tried again.
    pub(crate) fn continue_with(&self, answered: &Arc<str>) {
        self.state().rotation.answered(answered);
    }

    /// Records that a server answers but may have outdated metadata: a server that is partitioned from the
    /// cluster reports no leader or an old one. Another server is used and watched next.
    pub(crate) fn mark_outdated(&self, addr: &Arc<str>) {
        self.switch_from(addr);
        self.outdated.send_replace(Some(addr.clone()));
    }

    /// Calls [`Resolver::mark_outdated`] for the server that [`Resolver::any_server`] returns now. It has probably
    /// provided the metadata that named a wrong leader.
    pub(crate) fn mark_metadata_source_outdated(&self) {
        let current = self.state().rotation.current();
        if let Some(current) = current {
            self.mark_outdated(&current);
        }
    }

    /// Resolves at the next [`Resolver::mark_outdated`] for this server.
    fn until_outdated(&self, addr: &Arc<str>) -> impl Future<Output = ()> + Send + use<> {
        let mut outdated = self.outdated.subscribe();
        let addr = addr.clone();
        async move {
            while outdated.changed().await.is_ok() {
                if outdated.borrow_and_update().as_ref() == Some(&addr) {
                    return;
                }
            }
            std::future::pending::<()>().await;
        }
    }

    /// Returns another member of the cluster, preferably one in service.
    pub(crate) fn another_member(&self, addr: &Arc<str>) -> Option<Arc<str>> {
        let members = self.members();
        let entropy = &*self.options.env.entropy;
        let mut others: Vec<_> = members.in_service().filter(|other| *other != addr).collect();
        if others.is_empty() {
            others = members.out_of_service().filter(|other| *other != addr).collect();
        }
        random_addr(&others, entropy)
    }

    /// Records the result of a call. Reads avoid an unreachable server for some time.
    pub(crate) fn record_result(&self, addr: &str, error: Option<&ApiError>) {
        let is_unreachable = |error: &ApiError| {
            matches!(
                error.reason,
                Reason::Unreachable
                    | Reason::ConnectionLost
                    | Reason::Deadline
                    | Reason::TlsFailed
                    | Reason::ShuttingDown
                    | Reason::NotInitialized
                    | Reason::WrongCluster
            )
        };
        if error.is_none() {
            self.succeeded.notify_waiters();
        }
        if let Some(channel) = self.state().channels.get_mut(addr) {
            match error {
                None => channel.record_success(),
                Some(error) if is_unreachable(error) => channel.record_failure(),
                Some(_) => {}
            }
        }
    }

    /// Converts the status of a failed call.
    pub(crate) fn call_error(&self, addr: &str, status: &Status) -> ApiError {
        let tls_rejection = self.state().channels.get(addr).and_then(ServerChannels::tls_rejection);
        error::call_error(addr, status, tls_rejection)
    }

    /// Returns a channel to a server, and a guard that counts the call as outstanding.
    ///
    /// # Errors
    /// If the address is invalid.
    pub(crate) fn begin_call(&self, addr: &Arc<str>) -> Result<(Channel, OutstandingCall), ApiError> {
        self.state().server(addr).begin_call(&self.options)
    }

    /// Like [`Resolver::begin_call`], for a stream of records to a consumer, which `read_ahead` identifies.
    ///
    /// # Errors
    /// If the address is invalid.
    pub(crate) fn begin_read(
        &self,
        addr: &Arc<str>,
        read_ahead: &Arc<ReadAhead>,
    ) -> Result<(Channel, OutstandingCall), ApiError> {
        self.state().server(addr).begin_read(read_ahead, &self.options)
    }

    /// The id of the cluster, for the headers of calls. The address of a server can lead to another cluster, for
    /// example through a forwarded port, or because it was reassigned.
    pub(crate) fn cluster_id(&self) -> Option<HeaderValue> {
        HeaderValue::from_str(&self.members().cluster_id).ok().filter(|id| !id.is_empty())
    }

    /// Whether the user has named this server. The client follows it to a new cluster.
    pub(crate) fn is_seed(&self, addr: &str) -> bool {
        self.state().is_seed(addr)
    }

    pub(crate) fn options(&self) -> &ClientBuilder {
        &self.options
    }

    /// Records the spans of calls.
    pub(crate) fn spans(&self) -> Spans {
        self.options.env.telemetry.spans.clone()
    }

    /// Returns the servers of a partition that are in service, have not failed recently, and are not in `avoided`. If
    /// there are none, includes servers that are out of service, and if there are still none, returns all.
    pub(crate) fn servers_of(&self, placement: &Placement, avoided: &[Arc<str>]) -> PartitionServers {
        let all = self.all_servers_of(placement);
        let members = self.members();
        let state = self.state();
        let is_available = |server: &&PartitionServer| {
            state.channels.get(&server.addr).is_none_or(ServerChannels::is_available)
                && !avoided.contains(&server.addr)
        };
        let is_in_service =
            |server: &&PartitionServer| members.at(&server.addr).is_none_or(|member| member.is_in_service());
        let available = all.filtered(is_available);
        let in_service = available.filtered(is_in_service);
        if !in_service.is_empty() {
            in_service
        } else if !available.is_empty() {
            available
        } else {
            all
        }
    }

    /// Returns all servers of a partition, available or not.
    pub(crate) fn all_servers_of(&self, placement: &Placement) -> PartitionServers {
        let members = self.members();
        let state = self.state();
        let server = |addr: &Arc<str>| PartitionServer {
            addr: addr.clone(),
            rack: members.at(addr).map(|member| member.rack.clone()).unwrap_or_default(),
            outstanding: state.channels.get(addr).map_or(0, ServerChannels::outstanding),
        };
        let leader =
            placement.leader.as_ref().and_then(|leader| leader.addr(&members)).map(|addr| server(&addr));
        let is_leader = |addr: &Arc<str>| leader.as_ref().is_some_and(|leader| leader.addr == *addr);
        let members = placement.replicas.iter().filter_map(|id| members.by_id.get(id));
        let followers = members.map(|member| &member.addr).filter(|addr| !is_leader(addr)).map(server);
        PartitionServers { followers: followers.collect(), leader: leader.clone() }
    }

    /// Returns the address of a partition's last known leader.
    pub(crate) fn leader_of(&self, placement: &Placement) -> Option<Arc<str>> {
        placement.leader.as_ref()?.addr(&self.members())
    }

    /// The address to call for a server that advertises `addr`. In a cluster of one, it is the address that the client
    /// connected to: the server may be behind a forwarded port.
    pub(crate) fn connected_addr(&self, addr: &str) -> Arc<str> {
        let members = self.members();
        let server = members.by_id.values().find(|member| *member.advertised_addr == *addr);
        server.map_or_else(|| addr.into(), |server| server.addr.clone())
    }

    /// Whether all of these servers are known.
    pub(crate) fn are_known<'a>(&self, mut ids: impl Iterator<Item = &'a NodeId>) -> bool {
        let members = self.members();
        ids.all(|id| members.by_id.contains_key(id))
    }

    pub(crate) fn is_watched(&self) -> bool {
        self.state().is_watched
    }

    /// Resolves when a server that is alive now is reported dead.
    pub(crate) fn server_down(&self, addr: &Arc<str>) -> impl Future<Output = ()> + Send + use<> {
        self.until_false(addr, |members, addr| members.at(addr).is_some_and(|member| member.is_alive))
    }

    /// Like [`Resolver::server_down`], but also resolves when the server is draining.
    pub(crate) fn server_leaving(&self, addr: &Arc<str>) -> impl Future<Output = ()> + Send + use<> {
        self.until_false(addr, |members, addr| members.at(addr).is_some_and(|member| member.is_in_service()))
    }

    /// Resolves when the condition changes from true to false for a server. If it is false now, the future
    /// never resolves: the report may be wrong, since the server is in use.
    fn until_false(
        &self,
        addr: &Arc<str>,
        condition: fn(&Members, &str) -> bool,
    ) -> impl Future<Output = ()> + Send + use<> {
        let mut updates = self.members.subscribe();
        let addr = addr.clone();
        let was_true = condition(&updates.borrow_and_update(), &addr);
        async move {
            if !was_true || updates.wait_for(|members| !condition(members, &addr)).await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Updates the list of servers from the response to a single request.
    pub(crate) fn update(&self, answer: &GetServersResponse, answered_by: &str) {
        // A list from another cluster is ignored.
        drop(self.apply(answer, answered_by, ListSource::Request));
    }

    /// Updates the list of servers from a response. While the list is being watched, the response to a single
    /// request only adds unknown servers.
    ///
    /// # Errors
    /// If the server belongs to a different cluster. The list is then not changed.
    fn apply(
        &self,
        answer: &GetServersResponse,
        answered_by: &str,
        source: ListSource,
    ) -> Result<(), ApiError> {
        let mut members = Members::new(answer);
        members.set_connected_address(NodeId::new(answer.server_id), answered_by);
        if members.is_empty() {
            return Ok(());
        }
        // Locked until the list is replaced, so that a concurrent update is not lost.
        let mut state = self.state();
        let known = self.members();
        if !known.cluster_id.is_empty() && known.cluster_id != members.cluster_id {
            let ours = &known.cluster_id;
            let theirs = &members.cluster_id;
            tracing::warn!(server = answered_by, ours, theirs, "server belongs to a different cluster now");
            // The client follows a seed to its new cluster, because the user has named it. The address of any other
            // server was reassigned.
            if !state.is_seed(answered_by) {
                return Err(ApiError::new(Reason::NoLeader, "server belongs to a different cluster"));
            }
        }
        if state.is_watched && source == ListSource::Request {
            let mut merged = Members::clone(&known);
            merged.add_missing(members);
            members = merged;
        }
        state.is_watched |= source == ListSource::Watch;
        let State { channels, seed_addresses, rotation, .. } = &mut *state;
        let is_seed = |addr: &Arc<str>| seed_addresses.iter().flatten().any(|seed| seed.addr == *addr);
        let is_known = |addr: &Arc<str>| members.at(addr).is_some() || is_seed(addr);
        channels.retain(|addr, _| is_known(addr));
        rotation.retain(is_known);
        self.members.send_if_modified(|known| {
            let is_new = **known != members;
            if is_new {
                *known = Arc::new(members);
            }
            is_new
        });
        Ok(())
    }

    fn members(&self) -> Arc<Members> {
        self.members.borrow().clone()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn is_seed(&self, addr: &str) -> bool {
        self.seed_addresses.iter().flatten().any(|seed| *seed.addr == *addr)
    }

    /// The channels to a server.
    fn server(&mut self, addr: &Arc<str>) -> &mut ServerChannels {
        let Self { channels, seed_addresses, .. } = self;
        channels.entry(addr.clone()).or_insert_with(|| {
            let seed = seed_addresses.iter().flatten().find(|seed| seed.addr == *addr);
            let authority = seed.map_or_else(|| addr.clone(), |seed| seed.name.clone());
            ServerChannels::new(addr.clone(), authority)
        })
    }
}

#[cfg(test)]
mod tests;
