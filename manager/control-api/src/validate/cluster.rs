//! Validates cluster settings.

use std::time::Duration;

use signature::PublicKey;
use types::ClusterSpec;
use types::logs::RETENTION_MAX;
use types::trust::TrustedKey;

use super::{Checked, Invalid, cluster_network, labels, valid};

/// Minimum heartbeat period. Shorter periods would overload the nodes.
const HEARTBEAT_PERIOD_MIN: Duration = Duration::from_millis(100);
/// Maximum heartbeat period. Longer periods would delay the detection of failed nodes too much.
const HEARTBEAT_PERIOD_MAX: Duration = Duration::from_secs(3600);
/// Maximum delay before the tasks of a failed node are replaced. After this time, they are marked
/// as orphaned anyway.
const REPLACE_AFTER_MAX: Duration = Duration::from_secs(24 * 3600);
/// Maximum number of keys for image signatures. Each change of the managers sends all to each node.
const TRUSTED_KEYS_MAX: usize = 100;

/// Validates cluster settings. `cert_expiry_min` is the minimum validity of node certificates,
/// which is [`identity::NODE_VALIDITY_MIN`] except in tests.
pub fn cluster_spec(spec: &ClusterSpec, cert_expiry_min: Duration) -> Checked {
    labels("Labels", &spec.labels)?;
    cluster_network(&spec.network)?;
    if spec.network.mesh && !spec.network.encrypt_all {
        return Err(Invalid::new("Network.Mesh", "a mesh requires EncryptAll"));
    }
    spec.routes.iter().try_for_each(crate::route::check::check_settings)?;
    if spec.node_cert_expiry < cert_expiry_min {
        // `Debug` would print the usual minimum as 3600s.
        let min = if cert_expiry_min == identity::NODE_VALIDITY_MIN {
            "1h".to_owned()
        } else {
            format!("{cert_expiry_min:?}")
        };
        let expiry = spec.node_cert_expiry;
        let problem =
            format!("{expiry:?} is too short: the minimum certificate expiry time is {min}");
        return Err(Invalid::new("CAConfig.NodeCertExpiry", problem));
    }
    for (index, external) in spec.external_cas.iter().enumerate() {
        let field = format!("CAConfig.ExternalCAs[{index}].URL");
        valid(field, transport::external_ca::address(&external.url))?;
    }
    if !(HEARTBEAT_PERIOD_MIN..=HEARTBEAT_PERIOD_MAX).contains(&spec.heartbeat_period) {
        return Err(Invalid::new(
            "Dispatcher.HeartbeatPeriod",
            format!(
                "invalid heartbeat period {:?}: it must be {HEARTBEAT_PERIOD_MIN:?} to \
                 {HEARTBEAT_PERIOD_MAX:?}",
                spec.heartbeat_period
            ),
        ));
    }
    if let Some(delay) = spec.replace_after.filter(|delay| *delay > REPLACE_AFTER_MAX) {
        let problem = format!("{delay:?} is too long: the maximum is {REPLACE_AFTER_MAX:?}");
        return Err(Invalid::new("ReplaceAfter", problem));
    }
    if let Some(retention) = spec.log_retention.filter(|time| *time > RETENTION_MAX) {
        let days = |time: Duration| time.as_secs().div_ceil(24 * 3600);
        let problem =
            format!("{}d is too long: it must be 0 to {}d", days(retention), days(RETENTION_MAX));
        return Err(Invalid::new("LogRetention", problem));
    }
    if spec.snapshot_interval == 0 {
        let problem = "0 is not a valid snapshot interval: it must be 1 or more";
        return Err(Invalid::new("Raft.SnapshotInterval", problem));
    }
    check_trusted_keys(&spec.trusted_keys)
}

fn check_trusted_keys(keys: &[TrustedKey]) -> Checked {
    if keys.len() > TRUSTED_KEYS_MAX {
        let problem = format!("{} keys are too many: the limit is {TRUSTED_KEYS_MAX}", keys.len());
        return Err(Invalid::new("TrustedKeys", problem));
    }
    for (index, key) in keys.iter().enumerate() {
        valid(format!("TrustedKeys[{index}].Scope"), key.scope.value())?;
        valid(format!("TrustedKeys[{index}].PublicKey"), key.public_key.parse::<PublicKey>())?;
    }
    Ok(())
}
