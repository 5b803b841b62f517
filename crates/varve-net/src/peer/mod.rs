//! Framed connections between nodes, with concurrent requests and checksums.
//!
//! [`PeerClient`] sends requests, and [`serve_peer`] answers them on an accepted connection. Requests are
//! opaque bytes. Each pair of nodes has one connection for each [`PeerLane`], so that a large transfer does
//! not delay a vote.

mod client;
mod frame;
#[cfg(any(test, feature = "testing"))]
pub(crate) mod fuzzing;
mod hello;
mod server;

pub use client::{PeerAddresses, PeerAnswer, PeerClient, PeerNetwork, PeerUnreachable};
pub use frame::{PEER_PAYLOAD_BYTES_MAX, Payload};
pub use hello::{HelloError, PeerIdentity};
#[cfg(any(test, feature = "testing"))]
pub use server::OpenGate;
pub use server::{PeerGate, PeerHandler, serve_peer};

use std::time::Duration;

/// Limit of the reason sent with a refusal, in bytes.
const REFUSAL_BYTES_MAX: usize = 1024;
/// Limit for the handshake of an accepted connection, and for sending a refusal.
const PEER_HELLO_TIMEOUT: Duration = Duration::from_secs(2);

/// The purpose of a connection between two nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum PeerLane {
    /// Small and urgent Raft messages.
    Control = 1,
    /// Entries of Raft logs.
    Data = 2,
    /// Snapshots and archive files, which are large.
    Snapshot = 3,
    /// Batches for partitions that the other node leads.
    Produce = 4,
    /// Forwarded reads of records.
    Fetch = 5,
    /// All other requests that the broker sends, so that they do not queue behind records: changes, reports, and
    /// requests that wait for new records or for a change of a consumer group.
    Other = 6,
}

impl PeerLane {
    const ALL: [Self; 6] =
        [Self::Control, Self::Data, Self::Snapshot, Self::Produce, Self::Fetch, Self::Other];

    fn from_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|lane| *lane as u8 == number)
    }

    /// Limit of concurrent requests on one connection; further requests wait.
    fn requests_max(self) -> usize {
        match self {
            // Each waiting consumer has a request here. If heartbeats had to wait for a free place, consumer groups
            // would remove their members.
            Self::Other => 64 * 1024,
            // Several for each of many Raft groups, so that a slow one does not block the others.
            _ => 4096,
        }
    }

    /// Whether the other node must receive requests in the order in which they were sent.
    fn is_ordered(self) -> bool {
        matches!(self, Self::Data | Self::Produce)
    }

    /// Whether the requester sends probes while it waits. An answer may take as long as the client's timeout, or as the
    /// installation of a snapshot, so only probes show whether the connection is alive.
    fn is_probed(self) -> bool {
        !matches!(self, Self::Control | Self::Data)
    }
}
