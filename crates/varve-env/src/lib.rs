//! Interfaces to the environment that simulation replaces: time, random numbers, workers, network, files and
//! object stores.
//!
//! All access to the outside of the process goes through this crate, so that a whole cluster can run in one
//! thread with simulated time, network and disks. Tokio's clock, timers and tasks can be simulated directly
//! and need no wrapper. Everything else (the wall clock, entropy, threads, sockets, files) is part of
//! [`Env`].
//!
//! [`telemetry`] has the table of all metrics, and the handle that records metrics and spans.
//!
//! Files, object stores and workers need the feature `server`. The feature `testing` adds the implementations for tests
//! and simulation, such as an in-memory disk with fault injection.
//!
//! This crate must not depend on the crates that use these interfaces, or on an exporter of telemetry. Start reading at
//! [`Env`], then [`disk`].

mod clock;
#[cfg(feature = "server")]
pub mod disk;
mod entropy;
mod env;
mod log_limiter;
pub mod net;
mod spawn;
#[cfg(feature = "server")]
pub mod store;
pub mod telemetry;
#[cfg(any(test, feature = "testing"))]
mod testing;
#[cfg(feature = "server")]
mod worker;

pub use clock::{SystemClock, WallClock, sleep_until};
pub use entropy::{Entropy, SystemEntropy};
pub use env::Env;
pub use log_limiter::{LOG_INTERVAL, LogLimiter, ReportedError};
pub use spawn::{Blocking, spawn_task};
#[cfg(any(test, feature = "testing"))]
pub use testing::{ManualClock, SeededEntropy, TaskSpawn};
#[cfg(feature = "server")]
pub use worker::{Spawn, ThreadSpawn, WorkerHandle};
