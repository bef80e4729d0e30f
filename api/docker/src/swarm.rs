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
use crate::wire::swarm::{Init, Join as JoinBody, SwarmSpec};
use crate::{Error, refused};

pub(crate) async fn init(mut request: Request) -> Answer {
    let init: Init = refused::decode(request.object().await?, refused::SWARM)?;
    let new = NewSwarm {
        spec: init.spec()?,
        availability: availability_or_default(&init.availability)?,
        listen_addr: init.listen_addr,
        advertise_addr: init.advertise_addr,
        data_path_addr: init.data_path_addr,
    };
    ok(&request.api.daemon.init(new).await?)
}

/// Parses an availability. Clients send an empty text for the default.
fn availability_or_default(text: &str) -> Result<Availability, Error> {
    match text {
        "" => Ok(Availability::default()),
        text => Ok(availability(text)?),
    }
}

pub(crate) async fn join(mut request: Request) -> Answer {
    let join: JoinBody = request.json().await?;
    let availability = availability_or_default(&join.availability)?;
    let daemon = &request.api.daemon;
    let mut result = Err(Error::invalid("at least 1 RemoteAddr is required to join"));
    for remote_addr in join.remote_addrs.into_iter().filter(|addr| !addr.is_empty()) {
        let attempt = Join {
            remote_addr,
            token: join.join_token.clone(),
            listen_addr: join.listen_addr.clone(),
            advertise_addr: join.advertise_addr.clone(),
            data_path_addr: join.data_path_addr.clone(),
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
    request.api.daemon.unlock(key.unwrap_or_default()).await?;
    Ok(empty(StatusCode::OK))
}

pub(crate) async fn inspect(request: Request) -> Answer {
    let cluster = request.cluster().await?.cluster()?;
    ok(&swarm_with_tokens(&cluster))
}

pub(crate) async fn unlock_key(request: Request) -> Answer {
    let key = request.cluster().await?.unlock_key()?;
    ok(&json!({"UnlockKey": key.as_str()}))
}

pub(crate) async fn update(mut request: Request) -> Answer {
    let api = request.cluster().await?;
    let version = request.query.version("swarm")?;
    let wire: SwarmSpec = refused::decode(request.object().await?, refused::SWARM_SPEC)?;
    let flag = |name| request.query.strict_flag(name);
    let token_rotations = [
        (flag("rotateWorkerToken")?, NodeRole::Worker),
        (flag("rotateManagerToken")?, NodeRole::Manager),
    ];
    let mut spec = api.cluster()?.spec;
    let mut ca = wire.ca.clone();
    let external_cas = std::mem::take(&mut ca.external_cas);
    wire.apply(&mut spec)?;
    let update = ClusterUpdate {
        spec: Some((spec, version)),
        rotate_unlock_key: flag("rotateManagerUnlockKey")?,
        rotate_data_keys: false,
    };
    Box::pin(api.update_cluster(update)).await?;
    for (is_rotated, role) in token_rotations {
        if is_rotated {
            api.rotate_join_token(role).await?;
        }
    }
    if ca.force_rotate > 0 || !ca.signing_ca_cert.is_empty() {
        let rotation = RotateRoot {
            cert_pem: ca.signing_ca_cert,
            key_pem: ca.signing_ca_key,
            external_cas,
            node_cert_expiry: None,
            skip_unreachable: false,
        };
        Box::pin(api.rotate_root(rotation)).await?;
    }
    Ok(empty(StatusCode::OK))
}
