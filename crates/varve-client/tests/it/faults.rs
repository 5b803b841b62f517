//! Faults that tests inject into the fake cluster.

use varve_types::ApiError;

/// What happens to a produced batch. Without a fault it is appended and acknowledged.
#[derive(Debug, Clone)]
pub(crate) enum ProduceFault {
    /// No fault.
    Pass,
    /// The stream breaks before the batch is appended.
    BreakBefore,
    /// The stream breaks after the batch was appended.
    BreakAfter,
    /// The batch is appended, and the server never answers again.
    Silence,
    /// The batch is rejected in order.
    Refuse(ApiError),
    /// The call fails with a status.
    Fail(ApiError),
    /// The batch is appended, and the server announces its shutdown.
    AdviseReconnect,
}

/// What happens to a consume stream. Without a fault it continues.
#[derive(Debug, Clone)]
pub(crate) enum ConsumeFault {
    /// The stream breaks after this many batches.
    BreakAfter(usize),
    /// The stream stays open without messages after this many batches.
    SilentAfter(usize),
    /// The server closes the stream without an error after this many batches.
    EndAfter(usize),
    /// The call fails with a status.
    Fail(ApiError),
    /// The stream sends a batch with a flipped bit.
    Damage,
    /// The first response has two batches, and the second one has a flipped bit.
    DamageSecond,
    /// The server announces its shutdown after this many batches.
    AdviseReconnectAfter(usize),
}
