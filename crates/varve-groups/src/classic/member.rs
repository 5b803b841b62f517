//! A member of a classic group, as its coordinator sees it.

use std::sync::Arc;
use std::time::Duration;

use super::consumer_protocol::{CONSUMER_PROTOCOL_TYPE, encode_assignment, encoded_topics};
use super::request::{JoinGroup, Protocol, RequestId};
use crate::GenerationMember;
use crate::limits::NEW_MEMBER_GRACE;

#[derive(Debug)]
pub(super) struct ClassicMember {
    pub(super) instance: Option<Arc<str>>,
    client_id: Arc<str>,
    client_host: Arc<str>,
    session_timeout: Duration,
    pub(super) rebalance_timeout: Duration,
    /// The supported protocols, in the order of preference.
    pub(super) protocols: Vec<Protocol>,
    /// Whether `protocols` comes from the replicated state, which contains only the selected protocol.
    is_restored: bool,
    /// The end of the session. It does not expire while a request of the member is waiting.
    expires: Duration,
    /// Whether the member keeps its place without joining, see [`ClassicMember::disconnect`]. Its next request ends this.
    pub(super) is_disconnected: bool,
    /// The deadline for the SyncGroup request of the current generation. `None` if it was sent.
    pub(super) sync_deadline: Option<Duration>,
    pub(super) join: Option<WaitingJoin>,
    /// The SyncGroup request that waits for the leader's assignment.
    pub(super) sync: Option<RequestId>,
}

/// A JoinGroup request that waits for the other members.
#[derive(Debug)]
pub(super) struct WaitingJoin {
    pub(super) request: RequestId,
    pub(super) may_skip_assignment: bool,
    /// The former id of a static member that led a stable group and has returned with a new id; `None` for all others.
    pub(super) returned_leader: Option<Arc<str>>,
}

impl WaitingJoin {
    pub(super) fn new(request: RequestId, join: &JoinGroup) -> Self {
        Self { request, may_skip_assignment: join.may_skip_assignment, returned_leader: None }
    }
}

impl ClassicMember {
    pub(super) fn new(now: Duration, join: &JoinGroup) -> Self {
        let session_timeout = Duration::from_millis(join.session_timeout_ms.into());
        Self {
            instance: join.identity.instance.clone(),
            client_id: Arc::clone(&join.client_id),
            client_host: Arc::clone(&join.client_host),
            session_timeout,
            rebalance_timeout: session_timeout.max(Duration::from_millis(join.rebalance_timeout_ms.into())),
            protocols: join.protocols.clone(),
            is_restored: false,
            expires: now + session_timeout,
            is_disconnected: false,
            sync_deadline: None,
            join: None,
            sync: None,
        }
    }

    /// A member from the replicated state, with a full session timeout.
    pub(super) fn restored(now: Duration, protocol: &Arc<str>, member: &GenerationMember) -> Self {
        let session_timeout = Duration::from_millis(member.session_timeout_ms.into());
        Self {
            instance: member.instance.clone(),
            client_id: Arc::clone(&member.client_id),
            client_host: Arc::clone(&member.client_host),
            session_timeout,
            rebalance_timeout: Duration::from_millis(member.rebalance_timeout_ms.into()),
            protocols: vec![Protocol { name: Arc::clone(protocol), metadata: Arc::clone(&member.metadata) }],
            is_restored: true,
            expires: now + session_timeout,
            is_disconnected: false,
            sync_deadline: None,
            join: None,
            sync: None,
        }
    }

    /// Updates the member from its new JoinGroup request.
    pub(super) fn update(&mut self, now: Duration, join: &JoinGroup) {
        let former = std::mem::replace(self, Self::new(now, join));
        self.sync_deadline = former.sync_deadline;
        self.join = former.join;
        self.sync = former.sync;
    }

    /// Restarts the session timeout.
    pub(super) fn renew_session(&mut self, now: Duration) {
        self.expires = now + self.session_timeout;
        self.is_disconnected = false;
    }

    /// Records that the connection broke while a request of the member was waiting. The member keeps its place for its
    /// session timeout, as in Kafka: it may still process records, or its process restarts if it is static.
    pub(super) fn disconnect(&mut self, now: Duration) {
        self.expires = now + self.session_timeout;
        self.is_disconnected = true;
    }

    /// Shortens the session of a new member whose connection broke, so that it gets no partitions.
    pub(super) fn expire_soon(&mut self, now: Duration) {
        self.expires = now + NEW_MEMBER_GRACE;
    }

    /// Whether a rebalance need not wait for the member: it has joined again, or it keeps its place without joining.
    pub(super) fn is_ready(&self) -> bool {
        self.join.is_some() || self.is_disconnected
    }

    /// The time at which the member is removed, unless it sends a request. `None` while one of its requests is waiting.
    pub(super) fn deadline(&self) -> Option<Duration> {
        if self.join.is_some() || self.sync.is_some() {
            return None;
        }
        match self.sync_deadline {
            Some(sync_deadline) => Some(sync_deadline.min(self.expires)),
            None => Some(self.expires),
        }
    }

    /// The member's metadata for a protocol; `None` if it does not support it.
    pub(super) fn metadata(&self, protocol: &str) -> Option<&Arc<[u8]>> {
        let mut protocols = self.protocols.iter();
        protocols.find(|found| *found.name == *protocol).map(|found| &found.metadata)
    }

    /// Whether the member supports these protocols with this metadata, as far as known.
    pub(super) fn has_protocols(&self, protocols: &[Protocol]) -> bool {
        if self.is_restored {
            self.protocols.iter().all(|known| protocols.contains(known))
        } else {
            self.protocols == protocols
        }
    }

    /// The topics that a consumer subscribes to, as it has encoded them; `None` for other members.
    pub(super) fn topics(&self, protocol_type: &str, protocol: &str) -> Option<&[u8]> {
        if protocol_type != CONSUMER_PROTOCOL_TYPE {
            return None;
        }
        let metadata = self.metadata(protocol)?;
        Some(encoded_topics(metadata).unwrap_or(metadata))
    }

    /// The member as a generation stores it.
    pub(super) fn to_generation_member(&self, protocol: &str, assignment: Arc<[u8]>) -> GenerationMember {
        let ms = |duration: Duration| u32::try_from(duration.as_millis()).unwrap_or(u32::MAX);
        GenerationMember {
            instance: self.instance.clone(),
            client_id: Arc::clone(&self.client_id),
            client_host: Arc::clone(&self.client_host),
            session_timeout_ms: ms(self.session_timeout),
            rebalance_timeout_ms: ms(self.rebalance_timeout),
            metadata: self.metadata(protocol).cloned().unwrap_or_default(),
            assignment,
        }
    }

    /// The maximum size of the member in a stored generation without its assignment, in bytes.
    pub(super) fn stored_bytes(&self) -> usize {
        let metadata = self.protocols.iter().map(|protocol| protocol.metadata.len()).max();
        self.base_bytes() + metadata.unwrap_or_default()
    }

    /// The approximate memory of the member, in bytes.
    pub(super) fn memory_bytes(&self) -> usize {
        let protocols = self.protocols.iter().map(|protocol| protocol.metadata.len() + protocol.name.len());
        self.base_bytes() + protocols.sum::<usize>()
    }

    /// The size of the member without its protocols: the strings, and an estimate for the other fields.
    fn base_bytes(&self) -> usize {
        let instance = self.instance.as_ref().map_or(0, |instance| instance.len());
        instance + self.client_id.len() + self.client_host.len() + 100
    }
}

/// The assignment of a member that is missing in the leader's assignment. Consumers cannot decode an empty one.
pub(super) fn empty_assignment(protocol_type: &str) -> Arc<[u8]> {
    if protocol_type == CONSUMER_PROTOCOL_TYPE { encode_assignment([]).into() } else { Arc::default() }
}
