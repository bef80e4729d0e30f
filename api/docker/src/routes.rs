//! All calls of Docker's API: the table for the router, the authorization and the documentation.

use http::Method;
use transport::authorize::Caller;
use types::{ConfigId, SecretId};

use crate::containers::{attach, change, create, exec, files, list, observe};
use crate::refused::{NO_CHECKPOINTS, NO_CLUSTER_VOLUMES};
use crate::route::{Action, Route};
use crate::version::Version;
use crate::{
    build, buildkit, contents, disk, events, images, logs, networks, nodes, plugins, registries,
    services, swarm, system, tasks, volumes,
};

const ONLY_INSTALLED: &str = "plugins are only installed here: create and push them with Docker";
const NO_UPGRADE: &str =
    "remove the plugin with force, which keeps its volumes, and install it again";
const NO_WEBSOCKET: &str = "there are no WebSockets: use POST /containers/{id}/attach";

/// Read access. `Local` is a user of the Unix socket; operators and readers are remote clients with
/// a certificate. Answers contain no secrets, and readers do not receive join tokens.
const READ: &[Caller] = &[Caller::Local, Caller::Operator, Caller::Reader];
/// Closed to readers: above all calls that change something, enter a container or return keys.
const CHANGE: &[Caller] = &[Caller::Local, Caller::Operator];
/// The same callers, for calls that concern only this machine. Operators may make them too: they
/// can run any container on it anyway, and Docker's clients expect these calls to work.
const MACHINE: &[Caller] = CHANGE;
/// Calls that change this machine's membership are limited to the local socket, because a client
/// certificate is only valid while the machine is a manager of the client's swarm.
const MEMBERSHIP: &[Caller] = &[Caller::Local];

macro_rules! call {
    ($method:ident, $path:literal, $since:literal, $callers:ident, $handler:path) => {
        Route {
            method: Method::$method,
            operation: concat!(stringify!($method), " ", $path),
            pattern: $path,
            since: Version($since),
            callers: $callers,
            action: Action::Handle(|request| Box::pin($handler(request))),
        }
    };
}

macro_rules! refuse {
    ($method:ident, $path:literal, $since:literal, $reason:expr) => {
        Route {
            method: Method::$method,
            operation: concat!(stringify!($method), " ", $path),
            pattern: $path,
            since: Version($since),
            callers: READ, // Every caller may learn the reason.
            action: Action::Refuse($reason),
        }
    };
}

/// Each row has the method, the path, the first version (24 for API 1.24), and the callers with the
/// handler, or the reason for a refusal. `{x..}` can contain slashes, like the name of an image or
/// the link `/web/db`. More specific paths precede the patterns that would also match them.
pub(crate) static ROUTES: &[Route] = &[
    call!(GET, "/_ping", 24, READ, system::ping),
    call!(GET, "/version", 24, READ, system::version),
    call!(GET, "/info", 24, READ, system::info),
    call!(GET, "/events", 24, READ, events::watch),
    call!(GET, "/containers/json", 24, MACHINE, list::list),
    call!(POST, "/containers/create", 24, MACHINE, create::create),
    call!(POST, "/containers/prune", 25, MACHINE, change::prune),
    call!(GET, "/containers/{id..}/json", 24, READ, observe::inspect),
    call!(GET, "/containers/{id}/logs", 24, READ, observe::logs),
    call!(GET, "/containers/{id}/top", 24, READ, observe::top),
    call!(GET, "/containers/{id}/stats", 24, READ, observe::statistics),
    call!(POST, "/containers/{id}/wait", 24, CHANGE, observe::wait),
    call!(POST, "/containers/{id}/start", 24, MACHINE, change::start),
    call!(POST, "/containers/{id}/stop", 24, MACHINE, change::stop),
    call!(POST, "/containers/{id}/restart", 24, MACHINE, change::restart),
    call!(POST, "/containers/{id}/kill", 24, MACHINE, change::kill),
    call!(POST, "/containers/{id}/pause", 24, MACHINE, change::pause),
    call!(POST, "/containers/{id}/unpause", 24, MACHINE, change::unpause),
    call!(POST, "/containers/{id}/rename", 24, MACHINE, change::rename),
    call!(POST, "/containers/{id}/update", 24, MACHINE, change::update),
    refuse!(DELETE, "/containers/{id}/checkpoints/{name}", 25, NO_CHECKPOINTS),
    call!(DELETE, "/containers/{id..}", 24, MACHINE, change::remove),
    call!(POST, "/containers/{id}/attach", 24, CHANGE, attach::attach),
    call!(POST, "/containers/{id}/resize", 24, CHANGE, attach::resize),
    call!(HEAD, "/containers/{id}/archive", 24, CHANGE, files::describe),
    call!(GET, "/containers/{id}/archive", 24, CHANGE, files::read),
    call!(PUT, "/containers/{id}/archive", 24, CHANGE, files::write),
    call!(GET, "/containers/{id}/changes", 24, READ, files::changes),
    call!(GET, "/containers/{id}/export", 24, MACHINE, files::export),
    call!(POST, "/commit", 24, MACHINE, files::commit),
    call!(POST, "/containers/{id}/exec", 24, CHANGE, exec::create),
    call!(POST, "/exec/{id}/start", 24, CHANGE, exec::start),
    call!(POST, "/exec/{id}/resize", 24, CHANGE, exec::resize),
    call!(GET, "/exec/{id}/json", 24, CHANGE, exec::inspect),
    refuse!(GET, "/containers/{id}/checkpoints", 25, NO_CHECKPOINTS),
    refuse!(POST, "/containers/{id}/checkpoints", 25, NO_CHECKPOINTS),
    refuse!(GET, "/containers/{id}/attach/ws", 24, NO_WEBSOCKET),
    call!(POST, "/swarm/init", 24, MEMBERSHIP, swarm::init),
    call!(POST, "/swarm/join", 24, MEMBERSHIP, swarm::join),
    call!(POST, "/swarm/leave", 24, MEMBERSHIP, swarm::leave),
    call!(POST, "/swarm/unlock", 24, MEMBERSHIP, swarm::unlock),
    call!(GET, "/swarm/unlockkey", 24, CHANGE, swarm::unlock_key),
    call!(POST, "/swarm/update", 24, CHANGE, swarm::update),
    call!(GET, "/swarm", 24, READ, swarm::inspect),
    call!(GET, "/nodes", 24, READ, nodes::list),
    call!(GET, "/nodes/{id}", 24, READ, nodes::inspect),
    call!(POST, "/nodes/{id}/update", 24, CHANGE, nodes::update),
    call!(DELETE, "/nodes/{id}", 24, CHANGE, nodes::remove),
    call!(GET, "/services", 24, READ, services::list),
    call!(POST, "/services/create", 24, CHANGE, services::create),
    call!(GET, "/services/{id}", 24, READ, services::inspect),
    call!(POST, "/services/{id}/update", 24, CHANGE, services::update),
    call!(DELETE, "/services/{id}", 24, CHANGE, services::remove),
    call!(GET, "/services/{id}/logs", 25, READ, logs::service),
    call!(GET, "/plugins", 25, READ, plugins::list),
    call!(GET, "/plugins/{name..}/json", 25, READ, plugins::inspect),
    call!(GET, "/plugins/privileges", 25, MACHINE, plugins::privileges),
    call!(POST, "/plugins/pull", 25, MACHINE, plugins::pull),
    call!(POST, "/plugins/{name..}/enable", 25, MACHINE, plugins::enable),
    call!(POST, "/plugins/{name..}/disable", 25, MACHINE, plugins::disable),
    call!(POST, "/plugins/{name..}/set", 25, MACHINE, plugins::set),
    call!(DELETE, "/plugins/{name..}", 25, MACHINE, plugins::remove),
    refuse!(POST, "/plugins/create", 25, ONLY_INSTALLED),
    refuse!(POST, "/plugins/{name..}/push", 25, ONLY_INSTALLED),
    refuse!(POST, "/plugins/{name..}/upgrade", 26, NO_UPGRADE),
    call!(GET, "/tasks", 24, READ, tasks::list),
    call!(GET, "/tasks/{id}", 24, READ, tasks::inspect),
    call!(GET, "/tasks/{id}/logs", 29, READ, logs::task),
    call!(GET, "/secrets", 25, READ, contents::list::<SecretId>),
    call!(POST, "/secrets/create", 25, CHANGE, contents::create::<SecretId>),
    call!(GET, "/secrets/{id}", 25, READ, contents::inspect::<SecretId>),
    call!(POST, "/secrets/{id}/update", 25, CHANGE, contents::update::<SecretId>),
    call!(DELETE, "/secrets/{id}", 25, CHANGE, contents::remove::<SecretId>),
    call!(GET, "/configs", 30, READ, contents::list::<ConfigId>),
    call!(POST, "/configs/create", 30, CHANGE, contents::create::<ConfigId>),
    call!(GET, "/configs/{id}", 30, READ, contents::inspect::<ConfigId>),
    call!(POST, "/configs/{id}/update", 30, CHANGE, contents::update::<ConfigId>),
    call!(DELETE, "/configs/{id}", 30, CHANGE, contents::remove::<ConfigId>),
    call!(GET, "/networks", 24, READ, networks::list),
    call!(POST, "/networks/create", 24, CHANGE, networks::create),
    call!(POST, "/networks/prune", 25, MACHINE, networks::prune),
    call!(GET, "/networks/{id}", 24, READ, networks::inspect),
    call!(DELETE, "/networks/{id}", 24, CHANGE, networks::remove),
    call!(POST, "/networks/{id}/connect", 24, MACHINE, networks::connect),
    call!(POST, "/networks/{id}/disconnect", 24, MACHINE, networks::disconnect),
    call!(GET, "/images/json", 24, READ, images::list),
    call!(GET, "/images/search", 24, MACHINE, registries::search),
    call!(GET, "/images/get", 24, MACHINE, images::save),
    call!(POST, "/images/create", 24, MACHINE, images::create),
    call!(POST, "/images/load", 24, MACHINE, images::load),
    call!(POST, "/images/prune", 25, MACHINE, images::prune),
    call!(GET, "/images/{name..}/json", 24, READ, images::inspect),
    call!(GET, "/images/{name..}/history", 24, READ, images::history),
    call!(GET, "/images/{name..}/get", 24, MACHINE, images::save),
    call!(POST, "/images/{name..}/push", 24, MACHINE, registries::push),
    call!(POST, "/images/{name..}/tag", 24, MACHINE, images::tag),
    call!(DELETE, "/images/{name..}", 24, MACHINE, images::remove),
    call!(POST, "/auth", 24, CHANGE, registries::login),
    call!(GET, "/distribution/{name..}/json", 30, CHANGE, registries::describe),
    call!(GET, "/volumes", 24, READ, volumes::list),
    call!(POST, "/volumes/create", 24, MACHINE, volumes::create),
    call!(POST, "/volumes/prune", 25, MACHINE, volumes::prune),
    call!(GET, "/volumes/{name}", 24, READ, volumes::inspect),
    call!(DELETE, "/volumes/{name}", 24, MACHINE, volumes::remove),
    refuse!(PUT, "/volumes/{name}", 42, NO_CLUSTER_VOLUMES),
    call!(GET, "/system/df", 25, MACHINE, disk::usage),
    call!(POST, "/build/prune", 31, MACHINE, disk::prune_builds),
    call!(POST, "/build", 24, MACHINE, build::build),
    call!(POST, "/build/cancel", 31, MACHINE, build::cancel),
    call!(POST, "/session", 24, MACHINE, buildkit::session),
    call!(POST, "/grpc", 24, MACHINE, buildkit::grpc),
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn calls_exist_once() {
        let operations: BTreeSet<&str> = ROUTES.iter().map(|route| route.operation).collect();
        assert_eq!(operations.len(), ROUTES.len());
    }

    #[test]
    fn readers_only_read() {
        for route in ROUTES {
            let is_refused = matches!(route.action, Action::Refuse(_));
            let allows_readers = route.callers.contains(&Caller::Reader);
            let only_reads = matches!(route.method, Method::GET | Method::HEAD);
            assert!(!allows_readers || only_reads || is_refused, "{}", route.operation);
        }
    }

    #[test]
    fn no_call_hides_a_later_one() {
        for (index, route) in ROUTES.iter().enumerate() {
            // The pattern itself serves as an example of a request's path.
            let path = route.pattern.replace("..}", "}");
            let hides =
                |other: &Route| other.method == route.method && other.params(&path).is_some();
            assert!(!ROUTES[..index].iter().any(hides), "{}", route.operation);
        }
    }
}
