//! RPCs for the settings and the root CA of the cluster.

use std::time::Duration;

use control_api::{ClusterUpdate, ClusterView, ControlApi, Error, RootRotationView, RotateRoot};
use proto::control as wire;
use types::ClusterSpec;

use crate::convert::{malformed, version};

pub(crate) async fn get(
    api: &ControlApi,
    _: wire::GetClusterRequest,
) -> Result<wire::GetClusterResponse, Error> {
    let cluster = Some(cluster_to_wire(&api.cluster()?));
    Ok(wire::GetClusterResponse { cluster, state_version: api.state_version().index })
}

pub(crate) async fn update(
    api: &ControlApi,
    request: wire::UpdateClusterRequest,
) -> Result<wire::UpdateClusterResponse, Error> {
    let spec = request.spec.map(ClusterSpec::try_from).transpose().map_err(malformed)?;
    let update = ClusterUpdate {
        spec: spec.map(|spec| (spec, version(request.version))),
        rotate_unlock_key: request.rotate_unlock_key,
        rotate_data_keys: request.rotate_data_keys,
    };
    let cluster = Some(cluster_to_wire(&api.update_cluster(update).await?));
    Ok(wire::UpdateClusterResponse { cluster })
}

pub(crate) async fn get_unlock_key(
    api: &ControlApi,
    _: wire::GetUnlockKeyRequest,
) -> Result<wire::GetUnlockKeyResponse, Error> {
    let unlock_key = api.unlock_key()?.to_string();
    Ok(wire::GetUnlockKeyResponse { unlock_key })
}

pub(crate) async fn rotate_root(
    api: &ControlApi,
    request: wire::RotateRootRequest,
) -> Result<wire::RotateRootResponse, Error> {
    // `only_skip` starts no rotation, but lets the current one skip unreachable nodes.
    let cluster = if request.only_skip {
        api.skip_unreachable().await?
    } else {
        let external_cas = request.external_cas.into_iter().map(TryInto::try_into);
        // Zero keeps the present validity of node certificates.
        let expiry_nanos = Some(request.node_cert_expiry).filter(|nanos| *nanos != 0);
        let rotation = RotateRoot {
            cert_pem: request.ca_cert_pem,
            key_pem: request.ca_key_pem,
            external_cas: external_cas.collect::<Result<_, _>>().map_err(malformed)?,
            node_cert_expiry: expiry_nanos.map(Duration::from_nanos),
            skip_unreachable: request.skip_unreachable,
        };
        Box::pin(api.rotate_root(rotation)).await?
    };
    Ok(wire::RotateRootResponse { cluster: Some(cluster_to_wire(&cluster)) })
}

fn cluster_to_wire(view: &ClusterView) -> wire::ClusterView {
    let issuer = view.issuer.as_ref();
    wire::ClusterView {
        level: view.level,
        id: view.id.to_string(),
        meta: Some((&view.meta).into()),
        spec: Some((&view.spec).into()),
        root_cert_pem: view.root_cert_pem.clone(),
        worker_token: view.worker_token.clone(),
        manager_token: view.manager_token.clone(),
        managers: view.managers.clone(),
        timeout_factor: view.timeout_factor,
        notify_failure: view.notify_failure.clone(),
        root_rotation: view.root_rotation.as_ref().map(rotation_to_wire),
        trust_root_digest: view.trust_root_digest.clone(),
        issuer_subject: issuer.map(|issuer| issuer.subject.clone()).unwrap_or_default(),
        issuer_public_key: issuer.map(|issuer| issuer.public_key.clone()).unwrap_or_default(),
    }
}

fn rotation_to_wire(rotation: &RootRotationView) -> wire::RootRotationView {
    wire::RootRotationView {
        cert_pem: rotation.cert_pem.clone(),
        skip_unreachable: rotation.skip_unreachable,
        started_at: rotation.started_at.0,
        issuer_subject: rotation.issuer.subject.clone(),
        issuer_public_key: rotation.issuer.public_key.clone(),
        trust_root_digest: rotation.trust_root_digest.clone(),
    }
}
