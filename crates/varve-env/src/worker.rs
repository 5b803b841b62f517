//! Starts workers that own files: on their own threads, or as tasks in simulation.

use std::fmt::Debug;
use std::{io, thread};

use futures::future::BoxFuture;

/// Starts workers: long-running loops with blocking file access. A worker is a future that only awaits its
/// queue, and makes blocking calls in between.
pub trait Spawn: Send + Sync + Debug {
    /// Starts a worker with a name.
    ///
    /// # Errors
    /// The error of the operating system if it cannot create a thread.
    fn spawn_worker(&self, name: &str, worker: BoxFuture<'static, ()>) -> io::Result<WorkerHandle>;
}

/// Waits for the end of a worker.
#[derive(Debug)]
pub struct WorkerHandle(pub(crate) Option<thread::JoinHandle<()>>);

impl WorkerHandle {
    /// Blocks until the worker's thread has ended. Does nothing for a task, which ends with its runtime.
    pub fn join(self) {
        if let Some(thread) = self.0 {
            // A panic of the worker was already reported.
            drop(thread.join());
        }
    }
}

/// Runs each worker on its own thread.
#[derive(Clone, Copy, Debug, Default)]
pub struct ThreadSpawn;

impl Spawn for ThreadSpawn {
    fn spawn_worker(&self, name: &str, worker: BoxFuture<'static, ()>) -> io::Result<WorkerHandle> {
        let thread = thread::Builder::new()
            .name(name.to_owned())
            .stack_size(WORKER_STACK_BYTES)
            .spawn(move || futures::executor::block_on(worker))?;
        Ok(WorkerHandle(Some(thread)))
    }
}

/// Workers need little stack. A small size saves memory on idle nodes.
const WORKER_STACK_BYTES: usize = 512 * 1024;
