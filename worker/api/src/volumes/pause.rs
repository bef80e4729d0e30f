//! Exports a volume whose containers must not write in the meantime.
//!
//! The volume is first copied to a [`Shadow`] while its containers run. They are only paused for a
//! last pass that copies the latest changes, and the client then reads the copy. If the disk has no
//! room for a copy, they stay paused while the client reads the volume, unless the client stalls.
//! Both pauses are *holds*: the shim, the parent process of a container, ends a hold unless it is
//! renewed, so that a daemon that dies leaves no container paused.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use background::on_thread;
use local::State;
use runtime::Container;
use tokio::time::{Instant, sleep};
use volume::{Export, Shadow};

use super::archives::conflict;
use crate::{ContainerParts, Error, ErrorKind};

/// Longest pause for the last pass of a copy.
const LAST_PASS_TIMEOUT: Duration = Duration::from_secs(60);
/// Longest time for which the client may read nothing while the containers are paused.
const STALL_TIMEOUT: Duration = Duration::from_secs(20);
/// Interval for renewing the holds.
const RENEW_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn export<W: Write + Send + 'static>(
    export: Export,
    parts: &ContainerParts,
    archive: W,
) -> Result<(), Error> {
    let export = Arc::new(export);
    let thread_export = Arc::clone(&export);
    let Some(mut shadow) = on_thread(move || copy_while_running(&thread_export)).await else {
        return export_without_copy(export, parts, archive).await;
    };
    let last_pass = move || shadow.finish().map(|()| shadow);
    // The last pass reports no progress, so its time limit is never extended.
    let has_advanced = || false;
    let copy = while_paused(&export, parts, LAST_PASS_TIMEOUT, has_advanced, last_pass).await?;
    let shadow = copy.ok_or_else(|| {
        inconsistent(&format!(
            "the files that changed could not be copied within a pause of {} s",
            LAST_PASS_TIMEOUT.as_secs()
        ))
    })?;
    let write = move || {
        let written = export.write(Some(&shadow), archive);
        // The copy must be removed before `export` is dropped, whose reservation protects its
        // directory.
        drop(shadow);
        written
    };
    Ok(on_thread(write).await?)
}

/// A copy that only lacks the latest changes. `None` if the volume is not in use, or cannot be
/// copied. Blocks.
fn copy_while_running(export: &Export) -> Option<Shadow> {
    if !export.is_in_use() {
        return None;
    }
    let warn = |error: &volume::Error| {
        tracing::warn!(%error, "failed to copy a volume, exporting it directly");
    };
    let Ok(Some(mut shadow)) = export.shadow().inspect_err(warn) else {
        return None;
    };
    shadow.catch_up().inspect_err(warn).ok()?;
    Some(shadow)
}

async fn export_without_copy<W: Write + Send + 'static>(
    export: Arc<Export>,
    parts: &ContainerParts,
    archive: W,
) -> Result<(), Error> {
    let has_advanced = Arc::new(AtomicBool::new(false));
    let archive = ProgressWriter { archive, has_advanced: Arc::clone(&has_advanced) };
    let thread_export = Arc::clone(&export);
    let write = move || thread_export.write(None, archive);
    let written =
        while_paused(&export, parts, STALL_TIMEOUT, || has_advanced.swap(false, Relaxed), write)
            .await?;
    written.ok_or_else(|| {
        inconsistent(&format!(
            "the client read nothing for {} s, and there was no copy of the volume",
            STALL_TIMEOUT.as_secs()
        ))
    })
}

fn inconsistent(reason: &str) -> Error {
    ErrorKind::Conflict.error(format!(
        "the archive is not consistent, because its containers had to continue: {reason}; try \
         again, stop them, or add --pause=false"
    ))
}

/// Does the work while the containers are paused. They are unpaused early if `has_advanced` stays
/// false for `limit`. Returns `None` if a container may have written to the volume during the work.
async fn while_paused<T: Send + 'static>(
    export: &Export,
    parts: &ContainerParts,
    limit: Duration,
    has_advanced: impl Fn() -> bool,
    work: impl FnOnce() -> Result<T, volume::Error> + Send + 'static,
) -> Result<Option<T>, Error> {
    let exports = std::slice::from_ref(export);
    let held = hold(parts, exports, None).await?;
    let renew_holds = || held.iter().all(Container::extend_hold);
    let expiry = async {
        let mut since = Instant::now();
        while since.elapsed() < limit && renew_holds() {
            sleep(RENEW_INTERVAL).await;
            if has_advanced() {
                since = Instant::now();
            }
        }
    };
    let mut work = std::pin::pin!(on_thread(work));
    let timely_result = tokio::select! {
        result = &mut work => Some(result),
        () = expiry => None,
    };
    let has_stayed_paused = renew_holds();
    let released = release(exports, &held).await;
    let result = match timely_result {
        Some(result) => has_stayed_paused.then_some(result?),
        // After the pause has expired, the result only counts if no container ran at all.
        None => {
            let late_result = work.await?;
            (held.is_empty() && !export.has_new_users()).then_some(late_result)
        }
    };
    released.map(|()| result)
}

/// Pauses all containers of these volumes until [`release`], or until their shims reach the `limit`.
pub async fn hold(
    parts: &ContainerParts,
    exports: &[Export],
    limit: Option<Duration>,
) -> Result<Vec<Container>, Error> {
    let tasks: BTreeSet<_> = exports.iter().flat_map(Export::begin_pause).collect();
    let mut held = vec![];
    for task in tasks {
        // A container that a user has paused stays paused.
        if parts.local.get(task.as_str()).is_ok_and(|local| local.state() == State::Paused) {
            continue;
        }
        match parts.executor.hold(task, limit).await {
            Ok(container) => held.extend(container),
            // The containers that are already held must continue. An error of that takes precedence.
            Err(error) => return release(exports, &held).await.and(Err(conflict(error))),
        }
    }
    Ok(held)
}

pub async fn release(exports: &[Export], held: &[Container]) -> Result<(), Error> {
    let mut released = Ok(());
    for container in held {
        released = released.and(container.release().await.map_err(Error::from));
    }
    exports.iter().for_each(Export::end_pause);
    released
}

/// A writer that sets `has_advanced` with each write.
struct ProgressWriter<W> {
    archive: W,
    has_advanced: Arc<AtomicBool>,
}

impl<W: Write> Write for ProgressWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.archive.write(bytes)?;
        self.has_advanced.store(true, Relaxed);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.archive.flush()
    }
}
