//! Repeats the blocking work of a task of `node-agent start`.

use tokio::task::spawn_blocking;

use crate::{Host, Paths};

/// A periodic task. It waits on the thread of the agent's loop, and does its work on a blocking thread. So it needs no
/// thread of its own while it waits.
pub trait Task: Send + 'static {
    /// Waits until the next run is due, and makes the [`Host`] for it. It must not block.
    fn wait(&mut self, paths: &Paths) -> impl Future<Output = Host> + Send;

    /// Does the work. It may block for many seconds, as a request to Kubernetes does.
    fn look(&mut self, host: &Host);
}

/// Runs the task for ever, or until the runtime shuts down.
pub async fn repeat(paths: Paths, mut task: impl Task) {
    loop {
        let host = task.wait(&paths).await;
        let work = spawn_blocking(move || {
            task.look(&host);
            task
        });
        let Ok(finished) = work.await else { return };
        task = finished;
    }
}
