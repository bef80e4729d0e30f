//! Validates cluster settings.

use std::time::Duration;

use signature::PublicKey;
use types::ClusterSpec;
use types::trust::TrustedKey;

use super::{Checked, Invalid, cluster_network, labels};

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
    spec.routes.iter().try_for_each(crate::route::check::settings)?;
    if spec.node_cert_expiry < cert_expiry_min {
        // `Debug` would print the usual minimum as 3600s.
        let min = if cert_expiry_min == identity::NODE_VALIDITY_MIN {
            "1h".to_owned()
        } else {
            format!("{cert_expiry_min:?}")
        };
        return Err(Invalid::new(
            "CAConfig.NodeCertExpiry",
            format!(
                "{:?} is too short: the minimum certificate expiry time is {min}",
                spec.node_cert_expiry
            ),
        ));
    }
    for (index, external) in spec.external_cas.iter().enumerate() {
        if let Err(error) = transport::external_ca::address(&external.url) {
            let field = format!("CAConfig.ExternalCAs[{index}].URL");
            return Err(Invalid::new(field, error));
        }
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
    if let Some(time) = spec.replace_after.filter(|time| *time > REPLACE_AFTER_MAX) {
        let problem = format!("{time:?} is too long: the maximum is {REPLACE_AFTER_MAX:?}");
        return Err(Invalid::new("ReplaceAfter", problem));
    }
    if spec.snapshot_interval == 0 {
        return Err(Invalid::new(
            "Raft.SnapshotInterval",
            "0 is not a valid snapshot interval: it must be 1 or more",
        ));
    }
    trusted_keys(&spec.trusted_keys)
}

fn trusted_keys(keys: &[TrustedKey]) -> Checked {
    if keys.len() > TRUSTED_KEYS_MAX {
        let problem = format!("{} keys are too many: the limit is {TRUSTED_KEYS_MAX}", keys.len());
        return Err(Invalid::new("TrustedKeys", problem));
    }
    for (index, key) in keys.iter().enumerate() {
        if let Err(error) = key.scope.value() {
            return Err(Invalid::new(format!("TrustedKeys[{index}].Scope"), error.to_string()));
        }
        if let Err(error) = key.public_key.parse::<PublicKey>() {
            return Err(Invalid::new(format!("TrustedKeys[{index}].PublicKey"), error.to_string()));
        }
    }
    Ok(())
}
