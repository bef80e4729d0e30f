//! Rewrites a state directory that was stored in an old layout, when the daemon opens it.

use std::fs;
use std::path::Path;

use files::failed_to;

use super::{ENDPOINTS, Error, StateDir};

/// Moves the endpoints file from the worker's directory to the agent's, unless the one there is
/// newer. Removes the list of managers, which the settings contain too.
pub(super) fn layout(state_dir: &StateDir) -> Result<(), Error> {
    let previous = state_dir.worker().join(ENDPOINTS);
    let current = state_dir.agent().join(ENDPOINTS);
    let modified = |path: &Path| fs::metadata(path).and_then(|metadata| metadata.modified()).ok();
    // A missing file has the time `None`, which is less than any other.
    if modified(&previous) > modified(&current) {
        let dir = state_dir.agent();
        files::create_private_dir(&dir).map_err(failed_to("create", &dir))?;
        fs::rename(&previous, &current).map_err(failed_to("move", &previous))?;
    }
    for path in [previous, state_dir.worker().join("managers")] {
        files::remove(&path).map_err(failed_to("remove", &path))?;
    }
    Ok(())
}
