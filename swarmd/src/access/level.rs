//! Keeps clients that are too old from changing the swarm. They would remove the settings that
//! they do not know from each spec that they write back.

use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::{HeaderMap, HeaderValue};
use manager::control_api::ControlApi;
use tonic::Status;
use tonic::body::Body;
use tower::Service;
use types::feature_level::PREVIOUS_LEVEL;

/// Passes on a request that changes the cluster, unless its client is below the level of the swarm.
/// The response tells the client if its request has ended the way back to the previous release.
pub(super) fn call<S>(
    service: &mut S,
    api: ControlApi,
    request: http::Request<Body>,
) -> BoxFuture<'static, Result<S::Response, S::Error>>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Future: Send + 'static>,
{
    let level_before = api.level().unwrap_or_default().max(PREVIOUS_LEVEL);
    if let Err(status) = check_client(request.headers(), level_before) {
        return async move { Ok(status.into_http()) }.boxed();
    }
    let responding = service.call(request);
    async move {
        let mut response = responding.await?;
        if api.level().is_some_and(|level| level > level_before) {
            response.headers_mut().insert(proto::RAISED_KEY, HeaderValue::from_static("true"));
        }
        Ok(response)
    }
    .boxed()
}

fn check_client(headers: &HeaderMap, swarm_level: u32) -> Result<(), Status> {
    let sent = headers.get(proto::LEVEL_KEY).and_then(|value| value.to_str().ok()?.parse().ok());
    // previous release: its clients send no level.
    if sent.unwrap_or(PREVIOUS_LEVEL) >= swarm_level {
        return Ok(());
    }
    Err(Status::failed_precondition(format!(
        "this swarmctl is too old for the features that the swarm uses, so it can only read: \
         install the swarmctl of version {}",
        this_process::version()
    )))
}

#[cfg(test)]
mod tests {
    use types::FEATURE_LEVEL;

    use super::*;
    use crate::access::rpcs::{Recording, TABLE};

    #[test]
    fn client_below_the_level_of_the_swarm_cannot_change_it() {
        for (sent, swarm_level, is_allowed) in [
            (None, PREVIOUS_LEVEL, true),
            (None, FEATURE_LEVEL, false),
            (Some(FEATURE_LEVEL), PREVIOUS_LEVEL, true),
            (Some(FEATURE_LEVEL), FEATURE_LEVEL, true),
            (Some(PREVIOUS_LEVEL - 1), PREVIOUS_LEVEL, false),
        ] {
            let mut headers = HeaderMap::new();
            if let Some(level) = sent {
                headers.insert(proto::LEVEL_KEY, HeaderValue::from(level));
            }
            assert_eq!(check_client(&headers, swarm_level).is_ok(), is_allowed, "{sent:?}");
        }
    }

    #[test]
    fn rpcs_that_change_the_cluster_are_those_in_the_raft_log() {
        for row in TABLE.iter() {
            let is_in_log = matches!(row.recording, Recording::InRaftLog);
            assert_eq!(proto::changes_cluster(row.path), is_in_log, "{}", row.path);
        }
    }
}
