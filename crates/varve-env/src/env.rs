//! [`Env`]: the clock, disk, network and other interfaces through which a node uses its environment.

use crate::net::{Network, TcpNetwork};
use crate::telemetry::Telemetry;
use crate::{Blocking, Entropy, SystemClock, SystemEntropy, WallClock};
use std::sync::Arc;

/// The environment of a node. Created once by the composition root or the simulation, and passed down.
#[derive(Clone, Debug)]
pub struct Env {
    /// The wall clock.
    pub clock: Arc<dyn WallClock>,
    /// Random numbers.
    pub entropy: Arc<dyn Entropy>,
    /// Starts workers.
    #[cfg(feature = "server")]
    pub spawn: Arc<dyn crate::Spawn>,
    /// How blocking calls are made.
    pub blocking: Blocking,
    /// Files.
    #[cfg(feature = "server")]
    pub disk: Arc<dyn crate::disk::Disk>,
    /// Sockets.
    pub network: Arc<dyn Network>,
    /// Metrics and traces.
    pub telemetry: Telemetry,
}

impl Env {
    /// The real environment, without telemetry.
    #[must_use]
    pub fn real() -> Self {
        Self {
            clock: Arc::new(SystemClock),
            entropy: Arc::new(SystemEntropy),
            #[cfg(feature = "server")]
            spawn: Arc::new(crate::ThreadSpawn),
            blocking: Blocking::Pool,
            #[cfg(feature = "server")]
            disk: Arc::new(crate::disk::RealDisk),
            network: Arc::new(TcpNetwork),
            telemetry: Telemetry::off(),
        }
    }
}
