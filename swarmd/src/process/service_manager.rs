//! Notifies systemd that the daemon has started, works and stops.

use sd_notify::NotifyState;

/// Notifies systemd. Does nothing under another service manager.
pub fn notify(state: NotifyState<'_>) {
    let unset_env = false;
    if let Err(error) = sd_notify::notify(unset_env, &[state]) {
        tracing::warn!(%error, "failed to notify systemd");
    }
}
