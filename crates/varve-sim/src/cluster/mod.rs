//! Simulates a cluster: real nodes and clients with simulated time, network and disks.
//!
//! [`run`] executes the phases of a seed. `world` has the hosts, links and time, `host` the environment of a
//! node, `security` its certificates and policy, `load` the clients, `faults` the injected faults, `recovery`
//! the checks afterwards, and `journal` the recorded events.

mod clock;
mod disk_latency;
mod faults;
mod host;
mod journal;
mod late_markers;
mod load;
mod mount;
mod network;
mod plan;
mod recovery;
mod report;
mod rewrites;
mod run;
mod security;
mod text;
mod world;

pub use clock::EPOCH_S;
pub use report::{Counter, Report, Totals};
pub use run::{Options, Progress, run};
