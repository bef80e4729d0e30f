//! Runs the parsers of requests without a daemon. Fuzzers look for panics, so results are dropped.

use http::Method;

use crate::request::{Query, decode, parse_object};
use crate::version::Version;
use crate::wire::{container, content, host_config, network, node, service, swarm};
use crate::{Error, logs, refused, server};

/// Parses the target of a request, such as `/v1.41/tasks?filters={}`, as any call would.
pub fn parse_target(target: &str) {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    if let Some(Ok((version, path))) = Version::split(path) {
        for method in [Method::GET, Method::POST, Method::DELETE] {
            server::find(&method, path, version);
        }
    }
    let query = Query::parse(query);
    drop((logs::options(&query), query.version("service")));
    if let Ok(mut filters) = query.filters() {
        let until = filters.take("until");
        drop(selection::prune::until(
            until.iter().map(String::as_str),
            types::Timestamp::from_secs(1),
        ));
        drop(filters.take_flag("dangling"));
    }
}

/// Converts a body to every kind of object.
pub fn parse_body(body: &[u8]) {
    let Ok(object) = parse_object(body) else { return };
    let apply = |object| -> Result<_, Error> {
        let mut spec = types::ServiceSpec::default();
        refused::decode::<service::ServiceSpec>(object, refused::SERVICE)?.apply(&mut spec)?;
        Ok(spec)
    };
    if let Ok(spec) = apply(object.clone()) {
        drop(serde_json::to_vec(&service::ServiceSpec::from(&spec)));
    }
    drop(decode::<swarm::Init>(object.clone()).map(|init| init.spec()));
    drop(decode(object.clone()).map(container::NewContainer::into_spec));
    if let Ok(resources) = decode::<host_config::HostConfig>(object.clone()) {
        drop((resources.restart(), resources.apply_resources(&mut Default::default())));
    }
    drop(decode::<swarm::Join>(object.clone()));
    drop(decode::<node::NodeSpec>(object.clone()).map(types::NodeSpec::try_from));
    drop(decode::<content::Spec>(object.clone()).map(content::Spec::into_parts));
    drop(decode::<network::NewNetwork>(object).map(network::NewNetwork::into_spec));
}
