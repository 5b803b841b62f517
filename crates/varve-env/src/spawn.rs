//! Starts tasks, and makes blocking calls from them.

use futures::future::BoxFuture;
use tokio::task::JoinHandle;

/// How asynchronous code makes blocking file system calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Blocking {
    /// On Tokio's pool of blocking threads.
    Pool,
    /// Directly: for simulation, where the disk is in memory and everything runs in one thread.
    Inline,
}

impl Blocking {
    /// Runs `call` and returns its result. Never returns if the runtime shuts down before it has run `call`.
    ///
    /// # Panics
    /// If `call` panics.
    pub async fn run<T: Send + 'static>(self, call: impl FnOnce() -> T + Send + 'static) -> T {
        match self {
            Self::Inline => call(),
            Self::Pool => match tokio::task::spawn_blocking(call).await {
                Ok(value) => value,
                Err(e) => match e.try_into_panic() {
                    Ok(panic) => std::panic::resume_unwind(panic),
                    // The runtime is shutting down, and will not poll this task again.
                    Err(_) => futures::future::pending().await,
                },
            },
        }
    }
}

/// Starts a Tokio task like [`tokio::spawn`].
///
/// The future is boxed first. Otherwise the compiler would generate Tokio's task code for each type of future. The cost
/// is one allocation per task, and an indirect call per poll.
pub fn spawn_task(task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    spawn_boxed(Box::pin(task))
}

fn spawn_boxed(task: BoxFuture<'static, ()>) -> JoinHandle<()> {
    tokio::spawn(task)
}
