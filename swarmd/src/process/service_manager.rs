//! Notifies systemd that the daemon has started, works and stops.

use sd_notify::NotifyState;

/// Notifies systemd. Does nothing under another service manager.
pub fn notify(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(%error, "failed to notify systemd");
    }
}
