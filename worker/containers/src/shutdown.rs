//! Stops all containers when the machine shuts down, after the daemon has exited.
//!
//! The service manager would send SIGTERM to every process, and kill them after a fixed time. Here,
//! each container gets its own stop signal and grace period, which are in its record.

use std::path::PathBuf;

use futures::future::join_all;
use runtime::{ProgramSource, Runtime, RuntimeOptions};
use types::TaskId;

use crate::Error;
use crate::container_executor::{CONTAINERS_DIR, RECORDS_DIR};
use crate::records::Records;

/// Those of the daemon's [`crate::Options`] with which its containers are found.
pub struct ShutdownOptions {
    pub state_dir: PathBuf,
    pub run_dir: PathBuf,
    pub shim: ProgramSource,
    pub cgroup_parent: String,
}

/// Stops all containers at the same time, and waits for them. They start again with the daemon.
///
/// # Errors
/// The first failure. The other containers are stopped nevertheless.
#[boxed::future]
pub async fn stop_for_shutdown(options: ShutdownOptions) -> Result<(), Error> {
    let ShutdownOptions { state_dir, run_dir, shim, cgroup_parent } = options;
    let runtime = Runtime::new(RuntimeOptions {
        shim,
        state_dir: state_dir.join(CONTAINERS_DIR),
        cgroup_parent,
        userns_remap: None,
        selinux_enabled: false,
    })
    .map_err(|error| Error::Runtime(Box::new(error)))?;
    let records = Records::open(&run_dir.join(RECORDS_DIR))?;
    let stops = records.tasks().into_iter().map(|task| stop(&runtime, &records, task));
    let stopped: Result<(), _> = join_all(stops).await.into_iter().collect();
    stopped.map_err(|error| Error::Stop(Box::new(error)))
}

async fn stop(runtime: &Runtime, records: &Records, task: TaskId) -> Result<(), runtime::Error> {
    let found = runtime.attach(task.as_str()).await?;
    let Some((container, record)) = found.zip(records.get(task)) else { return Ok(()) };
    if container.exit_status()?.is_some() {
        return Ok(());
    }
    // A database must also get its signal if the disk has failed.
    let noted = container.note_shutdown();
    // A paused program cannot react. This fails if it has just exited, or there is no freezer.
    drop(container.set_paused(false).await);
    // A sidecar keeps its tunnel until its guests have ended. Their own stops report errors.
    for guest in records.guests_of(task) {
        if let Ok(Some(other)) = runtime.attach(guest.as_str()).await {
            let grace = records.get(guest).unwrap_or_default().grace();
            drop(tokio::time::timeout(grace, other.wait()).await);
        }
    }
    let exit = container.stop(record.stop_signal, record.grace()).await?;
    tracing::info!(container = record.task_name(task), code = exit.code, "stopped a container");
    noted
}
