//! Runs the parsers of requests without a daemon. Fuzzers look for panics, so results are dropped.

use http::Method;

use crate::request::{Query, decode, parse_object};
use crate::version::Version;
use crate::wire::{container, content, host_config, network, node, service, swarm};
use crate::{Error, logs, refused, server};

/// Parses the target of a request, such as `/v1.41/tasks?filters={}`, as any call would.
pub fn parse_target(target: &str) {
    let (versioned_path, query_text) = target.split_once('?').unwrap_or((target, ""));
    if let Some(Ok((version, path))) = Version::split(versioned_path) {
        for method in [Method::GET, Method::POST, Method::DELETE] {
            server::find(&method, path, version);
        }
    }
    let query = Query::parse(query_text);
    drop(logs::options(&query));
    drop(query.object_version("service"));
    if let Ok(mut filters) = query.filters() {
        let until_texts = filters.take("until");
        let now = types::Timestamp::from_secs(1);
        drop(selection::prune::until(until_texts.iter().map(String::as_str), now));
        drop(filters.take_flag("dangling"));
    }
}

/// Converts a body to every kind of object.
pub fn parse_body(body: &[u8]) {
    let Ok(object) = parse_object(body) else { return };
    let decode_service = |object| -> Result<_, Error> {
        let mut spec = types::ServiceSpec::default();
        refused::reject_or_decode::<service::ServiceSpec>(object, refused::SERVICE)?
            .apply(&mut spec)?;
        Ok(spec)
    };
    if let Ok(spec) = decode_service(object.clone()) {
        drop(serde_json::to_vec(&service::ServiceSpec::from(&spec)));
    }
    drop(decode::<swarm::Init>(object.clone()).map(|init| init.spec(None)));
    drop(decode(object.clone()).map(container::NewContainer::into_spec));
    if let Ok(config) = decode::<host_config::HostConfig>(object.clone()) {
        drop(config.restart());
        drop(config.apply_resources(&mut Default::default()));
    }
    drop(decode::<swarm::Join>(object.clone()));
    drop(decode::<node::NodeSpec>(object.clone()).map(types::NodeSpec::try_from));
    drop(decode::<content::Spec>(object.clone()).map(content::Spec::into_parts));
    drop(decode::<network::NewNetwork>(object).map(network::NewNetwork::into_spec));
}
