//! What Varve's own programs need in addition: the command line, the console and the simulation.
//!
//! **Everything in this module can change in any release.** It exposes the generated messages of the protocol, which
//! get new fields, and types of Varve's internal crates. Applications use [`Client::admin`] instead.

mod debug;
mod groups;
mod requests;

pub use debug::CollectedFile;
pub use varve_api as api;
use varve_env::Env;
use varve_env::telemetry::Telemetry;

use crate::{Client, ClientBuilder};

/// Single calls with the messages of the protocol. Created by [`Client::unstable`].
#[derive(Debug, Clone, Copy)]
pub struct Requests<'a> {
    client: &'a Client,
}

impl Client {
    /// Returns the calls that use the messages of the protocol. They are [unstable](crate::unstable).
    #[must_use]
    pub fn unstable(&self) -> Requests<'_> {
        Requests { client: self }
    }
}

/// More options of a [`ClientBuilder`].
pub trait UnstableOptions {
    /// Sets the environment, which a simulation replaces. The client uses its clock, entropy and network. The
    /// network also resolves names, unless [`ClientBuilder::lookup`] is called afterwards.
    #[must_use]
    fn env(self, env: Env) -> Self;

    /// Enables trace spans for produced and consumed batches. Records of a sampled batch carry the header
    /// `traceparent` (W3C Trace Context).
    #[must_use]
    fn telemetry(self, telemetry: Telemetry) -> Self;
}

impl UnstableOptions for ClientBuilder {
    fn env(mut self, env: Env) -> Self {
        self.env = env;
        self.lookup = None;
        self
    }

    fn telemetry(mut self, telemetry: Telemetry) -> Self {
        self.env.telemetry = telemetry;
        self
    }
}
