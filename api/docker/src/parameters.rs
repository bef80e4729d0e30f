//! The query parameters of each call, and whether they work as in Docker, differ or are refused.

use std::fmt::Write as _;

use crate::Error;
use crate::request::Request;
use Treatment::{Different, Refused, Yes};

#[derive(Clone, Copy, Debug)]
enum Treatment {
    /// The parameter works as in Docker.
    Yes,
    /// The parameter differs from Docker in this way.
    Different(&'static str),
    /// Setting the parameter is an error, for this reason.
    Refused(&'static str),
}

/// A call, names of its parameters with spaces between them, and their treatment.
type Parameters = (&'static str, &'static str, Treatment);

const OWN_PLATFORM: Treatment = Different("only that of the node");
const NO_MANIFESTS: Treatment =
    Different("no effect, as in Docker without containerd's image store");

#[rustfmt::skip]
const PARAMETERS: &[Parameters] = &[
    ("POST /swarm/leave", "force", Yes),
    ("POST /swarm/update", "version rotateWorkerToken rotateManagerToken rotateManagerUnlockKey", Yes),
    ("GET /nodes", "filters", Yes),
    ("POST /nodes/{id}/update", "version", Yes),
    ("DELETE /nodes/{id}", "force", Yes),
    ("GET /services", "filters status", Yes),
    ("GET /services/{id}", "insertDefaults", Yes),
    ("POST /services/{id}/update", "version rollback", Yes),
    ("POST /services/{id}/update", "registryAuthFrom", Different("no effect: a service keeps its newest credentials")),
    ("GET /services/{id}/logs", "follow stdout stderr since until timestamps details", Yes),
    ("GET /services/{id}/logs", "tail", Different("counts the lines of all tasks together")),
    ("GET /tasks", "filters", Yes),
    ("GET /tasks/{id}/logs", "follow stdout stderr since until timestamps details tail", Yes),
    ("GET /secrets", "filters", Yes),
    ("POST /secrets/{id}/update", "version", Yes),
    ("GET /configs", "filters", Yes),
    ("POST /configs/{id}/update", "version", Yes),
    ("GET /networks", "filters", Yes),
    ("POST /networks/prune", "filters", Different("only removes networks of this node")),
    ("GET /networks/{id}", "verbose scope", Yes),
    ("GET /plugins", "filters", Yes),
    ("GET /plugins/privileges", "remote", Yes),
    ("POST /plugins/pull", "remote name", Yes),
    ("POST /plugins/{name..}/enable", "timeout", Different("limits each start of the plugin, not its requests")),
    ("POST /plugins/{name..}/disable", "force", Different("only needed while containers use its volumes")),
    ("DELETE /plugins/{name..}", "force", Yes),
    ("GET /events", "since until filters", Yes),
    ("GET /containers/json", "all limit size", Yes),
    ("GET /containers/json", "filters", Different("`ancestor` matches an image and its commits, but no builds from it")),
    ("POST /containers/create", "name platform", Yes),
    ("POST /containers/prune", "filters", Yes),
    ("GET /containers/{id..}/json", "size", Yes),
    ("GET /containers/{id}/logs", "follow stdout stderr since until timestamps tail details", Yes),
    ("GET /containers/{id}/top", "ps_args", Different("the common options and columns of `ps`")),
    ("GET /containers/{id}/stats", "stream one-shot", Yes),
    ("POST /containers/{id}/wait", "condition", Yes),
    ("POST /containers/{id}/start", "detachKeys", Yes),
    ("POST /containers/{id}/start", "checkpoint checkpoint-dir", Refused(crate::refused::NO_CHECKPOINTS)),
    ("POST /containers/{id}/stop", "t signal", Yes),
    ("POST /containers/{id}/restart", "t signal", Yes),
    ("POST /containers/{id}/kill", "signal", Yes),
    ("POST /containers/{id}/rename", "name", Yes),
    ("DELETE /containers/{id..}", "force v link", Yes),
    ("POST /containers/{id}/attach", "logs stream stdin stdout stderr detachKeys", Yes),
    ("POST /containers/{id}/resize", "h w", Yes),
    ("HEAD /containers/{id}/archive", "path", Yes),
    ("GET /containers/{id}/archive", "path", Yes),
    ("PUT /containers/{id}/archive", "path noOverwriteDirNonDir copyUIDGID", Yes),
    ("POST /commit", "container repo tag comment author pause changes", Yes),
    ("POST /exec/{id}/resize", "h w", Yes),
    ("GET /images/json", "filters filter digests shared-size", Yes),
    ("GET /images/json", "all", Different("no effect: builds leave no intermediate images")),
    ("GET /images/json", "manifests", NO_MANIFESTS),
    ("GET /images/search", "term limit filters", Yes),
    ("GET /images/get", "names platform", Yes),
    ("POST /images/create", "fromImage tag repo message changes", Yes),
    ("POST /images/create", "fromSrc", Different("only `-`: use `curl URL` and a pipe")),
    ("POST /images/create", "platform", OWN_PLATFORM),
    ("POST /images/load", "platform", OWN_PLATFORM),
    ("POST /images/load", "quiet", Different("no effect: only the result is reported")),
    ("POST /images/prune", "filters", Yes),
    ("GET /images/{name..}/json", "platform", Yes),
    ("GET /images/{name..}/json", "manifests", NO_MANIFESTS),
    ("GET /images/{name..}/history", "platform", Yes),
    ("GET /images/{name..}/get", "platform", Yes),
    ("POST /images/{name..}/push", "tag platform", Yes),
    ("POST /images/{name..}/tag", "repo tag", Yes),
    ("DELETE /images/{name..}", "force", Different("the image of a stopped container only loses its name")),
    ("DELETE /images/{name..}", "noprune", Different("no effect: the parent of an image stays")),
    ("DELETE /images/{name..}", "platforms", Refused("an image has one platform")),
    ("GET /volumes", "filters", Yes),
    ("POST /volumes/prune", "filters", Yes),
    ("DELETE /volumes/{name}", "force", Yes),
    ("GET /system/df", "type", Different("the build cache is one record; sizes of images are those of their files")),
    ("POST /build", "dockerfile t remote q nocache cachefrom pull buildargs labels target platform extrahosts squash", Yes),
    ("POST /build", "shmsize memory memswap cpushares cpuperiod cpuquota cpusetcpus cpusetmems ulimits", Yes),
    ("POST /build", "session buildid", Yes),
    ("POST /build", "version", Different("it only selects the messages: both versions behave like BuildKit")),
    ("POST /build", "networkmode", Different("only `default`, `none` and `host`")),
    ("POST /build", "outputs", Different("only `moby`, `image`, `local`, `tar` and `cacheonly`")),
    ("POST /build", "rm forcerm", Different("no effect: containers of steps are always removed")),
    ("POST /build", "cgroupparent", Refused("all builds of a node share one cgroup")),
    ("POST /build", "securityopt", Refused("it only exists on Windows")),
    ("POST /build", "isolation", Different("only `default`, as in Docker on Linux")),
    ("POST /build/cancel", "id", Yes),
    ("POST /build/prune", "keep-storage reserved-space max-used-space", Yes),
    ("POST /build/prune", "all", Different("no effect: no part of the cache is exempt")),
    ("POST /build/prune", "filters", Different("only `until`")),
    ("POST /build/prune", "min-free-space", Refused(crate::refused::ONLY_AGE_AND_SIZE)),
];

/// Rejects a request that sets a refused parameter.
pub(crate) fn check(request: &Request) -> Result<(), Error> {
    for (operation, names, treatment) in PARAMETERS {
        let is_set = |name: &&str| request.query.all(name).any(|value| !means_unset(value));
        if let Refused(reason) = treatment
            && *operation == request.operation
            && let Some(name) = names.split(' ').find(is_set)
        {
            return Err(Error::field(name, format!("not supported: {reason}")));
        }
    }
    Ok(())
}

/// Clients send these values for parameters that the user has not set.
fn means_unset(value: &str) -> bool {
    ["", "0", "false", "False", "null", "[]", "{}"].contains(&value)
}

/// The names of the parameters of a call that work as in Docker.
pub(crate) fn supported(call: &str) -> Vec<String> {
    PARAMETERS
        .iter()
        .filter(|(operation, _, treatment)| *operation == call && matches!(treatment, Yes))
        .flat_map(|(_, names, _)| names.split(' ').map(str::to_owned))
        .collect()
}

/// The tables of differing and refused parameters and BuildKit options, for the compatibility page.
pub(crate) fn rendered() -> String {
    let mut text = String::from("\n| call | parameters | answer |\n|---|---|---|\n");
    for (operation, names, treatment) in PARAMETERS {
        let answer = match treatment {
            Yes => continue,
            Different(how) => format!("different: {how}"),
            Refused(reason) => format!("refused: {reason}"),
        };
        let names = names.replace(' ', "`, `");
        writeln!(text, "| `{operation}` | `{names}` | {answer} |")
            .expect("a string takes everything");
    }
    text += "\n| option of BuildKit | refused, because |\n|---|---|\n";
    for (name, reason) in crate::buildkit::options::REFUSED {
        writeln!(text, "| `{name}` | {reason} |").expect("a string takes everything");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routes::ROUTES;

    #[test]
    fn parameters_belong_to_calls() {
        for (operation, ..) in PARAMETERS {
            let is_call = ROUTES.iter().any(|route| route.operation == *operation);
            assert!(is_call, "{operation}");
        }
    }
}
