//! Calls about the swarm: its creation, its settings, and the membership of this machine.

use control_api::{ClusterUpdate, RotateRoot};
use http::StatusCode;
use serde_json::json;
use types::NodeRole;
use types::node::Availability;

use crate::daemon::{Join, LocalState, NewSwarm};
use crate::request::Request;
use crate::response::{Answer, empty, ok};
use crate::wire::cluster::swarm_with_tokens;
use crate::wire::node::availability;
use crate::wire::swarm::{ENCRYPT_ALL_HEADER, Init, Join as JoinBody, SwarmSpec};
use crate::{Error, refused};

pub(crate) async fn init(mut request: Request) -> Answer {
    let init: Init = refused::reject_or_decode(request.object().await?, refused::SWARM_INIT)?;
    let header = request.headers.get(ENCRYPT_ALL_HEADER);
    let encrypt_all = header.map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned());
    let new_swarm = NewSwarm {
        spec: init.spec(encrypt_all.as_deref())?,
        availability: availability_or_default(&init.availability)?,
        listen_addr: init.listen_addr,
        advertise_addr: init.advertise_addr,
        data_path_addr: init.data_path_addr,
    };
    ok(&request.api.daemon.init(new_swarm).await?)
}

/// Parses an availability. Clients send an empty text for the default.
fn availability_or_default(text: &str) -> Result<Availability, Error> {
    match text {
        "" => Ok(Availability::default()),
        text => Ok(availability(text)?),
    }
}

pub(crate) async fn join(mut request: Request) -> Answer {
    let body: JoinBody = request.json().await?;
    let availability = availability_or_default(&body.availability)?;
    let daemon = &request.api.daemon;
    // This error remains if the list has no address.
    let mut result = Err(Error::invalid("at least 1 RemoteAddr is required to join"));
    for remote_addr in body.remote_addrs.into_iter().filter(|addr| !addr.is_empty()) {
        let attempt = Join {
            remote_addr,
            token: body.join_token.clone(),
            listen_addr: body.listen_addr.clone(),
            advertise_addr: body.advertise_addr.clone(),
            data_path_addr: body.data_path_addr.clone(),
            availability,
        };
        result = daemon.join(attempt).await;
        // The next manager is only tried if the failed attempt has left this node outside a swarm.
        if result.is_ok() || daemon.node().state != LocalState::Inactive {
            break;
        }
    }
    result?;
    Ok(empty(StatusCode::OK))
}

pub(crate) async fn leave(request: Request) -> Answer {
    request.api.daemon.leave(request.query.flag("force")).await?;
    Ok(empty(StatusCode::OK))
}

pub(crate) async fn unlock(mut request: Request) -> Answer {
    let object = request.object().await?;
    let key = crate::json::get(&object, "UnlockKey").and_then(|key| key.as_str());
    request.api.daemon.unlock(key.unwrap_or_default()).await?; // A missing key is a wrong one.
    Ok(empty(StatusCode::OK))
}

pub(crate) async fn inspect(request: Request) -> Answer {
    let api = request.cluster().await?;
    ok(&swarm_with_tokens(&api.cluster()?))
}

pub(crate) async fn unlock_key(request: Request) -> Answer {
    let key = request.cluster().await?.unlock_key()?;
    ok(&json!({"UnlockKey": key.as_str()}))
}

pub(crate) async fn update(mut request: Request) -> Answer {
    let api = request.cluster().await?;
    let version = request.query.object_version("swarm")?;
    let body: SwarmSpec =
        refused::reject_or_decode(request.object().await?, refused::SWARM_UPDATE)?;
    let flag = |name| request.query.strict_flag(name);
    let token_rotations = [
        (flag("rotateWorkerToken")?, NodeRole::Worker),
        (flag("rotateManagerToken")?, NodeRole::Manager),
    ];
    let mut spec = api.cluster()?.spec;
    let ca = body.ca.clone(); // `apply` consumes the body.
    body.apply(&mut spec)?;
    let update = ClusterUpdate {
        spec: Some((spec, version)),
        rotate_unlock_key: flag("rotateManagerUnlockKey")?,
        rotate_data_keys: false,
    };
    Box::pin(api.update_cluster(update)).await?;
    for (is_requested, role) in token_rotations {
        if is_requested {
            api.rotate_join_token(role).await?;
        }
    }
    // Clients increment `force_rotate` to request a rotation, and answers always have zero in it.
    let rotates_root = ca.force_rotate > 0 || !ca.signing_ca_cert.is_empty();
    if rotates_root {
        let rotation = RotateRoot {
            cert_pem: ca.signing_ca_cert,
            key_pem: ca.signing_ca_key,
            external_cas: ca.external_cas,
            node_cert_expiry: None,
            skip_unreachable: false,
        };
        Box::pin(api.rotate_root(rotation)).await?;
    }
    Ok(empty(StatusCode::OK))
}
