//! Consensus: the integration of openraft with a partition's log.
//!
//! - `group` starts and stops a replica. `requests` answers the other members.
//! - `proposer` decides which batches enter a partition's log; `commands` commits trims and the commands of a command
//!   log.
//! - `read_index` makes reads linearizable.
//! - `log_store` and `state_machine` implement openraft's storage traits.
//! - `archive_files` replicates the files of the archive, within the `archive_budget` of the node. `leases` keeps
//!   records for backups and branches.
//! - `membership` changes the members and transfers leadership.
//! - `peers`, `member_client`, `unanswered`, `messages`, `wire` and `network` are the communication between members.
//! - `failure_detector` decides when another node has been silent for too long.
//! - `clocks` determines the append times.
//! - `workarounds` compensates for limits of openraft with thousands of groups on one node, with slow disks, and with
//!   replicas that lose their log.
//!
//! `docs/raft.md` describes the guarantees.

mod archive_budget;
mod archive_files;
mod clocks;
mod commands;
mod failure_detector;
#[cfg(any(test, feature = "testing"))]
pub(crate) mod fuzzing;
mod group;
mod leases;
mod log_store;
mod member_client;
mod membership;
#[cfg(any(test, feature = "testing"))]
mod memory_network;
mod messages;
mod network;
mod peers;
mod proposer;
mod read_index;
mod requests;
mod state_machine;
#[cfg(test)]
mod tests;
mod types;
mod unanswered;
mod wire;
mod workarounds;

pub(crate) use archive_files::ManifestTurn;
pub(crate) use commands::{CommandApplier, CommandSnapshot, Responses};
pub(crate) use group::RaftGroup;
pub(crate) use proposer::Proposer;

pub use leases::{LEASE_TIME, LeaseOwner};
#[cfg(any(test, feature = "testing"))]
pub use memory_network::MemoryNetwork;
pub use messages::{PeerError, PeerRequest, PeerResponse};
pub use network::{PeerNetwork, WireNetwork};
pub use peers::Peers;
