//! [`Env`]: the clock, disk, network and other interfaces through which a node uses its environment.

use crate::disk::{Disk, RealDisk};
use crate::net::{Network, TcpNetwork};
use crate::telemetry::Telemetry;
use crate::{Blocking, Entropy, Spawn, SystemClock, SystemEntropy, ThreadSpawn, WallClock};
use std::sync::Arc;

/// The environment of a node. Created once by the composition root or the simulation, and passed down.
#[derive(Clone, Debug)]
pub struct Env {
    /// The wall clock.
    pub clock: Arc<dyn WallClock>,
    /// Random numbers.
    pub entropy: Arc<dyn Entropy>,
    /// Starts workers.
    pub spawn: Arc<dyn Spawn>,
    /// How blocking calls are made.
    pub blocking: Blocking,
    /// Files.
    pub disk: Arc<dyn Disk>,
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
            spawn: Arc::new(ThreadSpawn),
            blocking: Blocking::Pool,
            disk: Arc::new(RealDisk),
            network: Arc::new(TcpNetwork),
            telemetry: Telemetry::off(),
        }
    }
}
