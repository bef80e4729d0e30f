//! The query parameters of each call, and whether they work as in Docker, differ or are refused.

use std::fmt::Write as _;

use crate::Error;
use crate::request::Request;
use Treatment::{Different, Refused, Same};

#[derive(Clone, Copy, Debug)]
enum Treatment {
    Same,
    /// The parameter differs from Docker in this way.
    Different(&'static str),
    /// Setting the parameter is an error, for this reason.
    Refused(&'static str),
}

/// A call as its `operation`, the space-separated names of parameters, and their treatment.
type Parameters = (&'static str, &'static str, Treatment);

const OWN_PLATFORM: Treatment = Different("only that of the node"); // For `platform`.
const NO_MANIFESTS: Treatment =
    Different("no effect, as in Docker without containerd's image store");

#[rustfmt::skip] // Each row stays on one line.
const PARAMETERS: &[Parameters] = &[
    ("POST /swarm/leave", "force", Same),
    ("POST /swarm/update", "version rotateWorkerToken rotateManagerToken rotateManagerUnlockKey", Same),
    ("GET /nodes", "filters", Same),
    ("POST /nodes/{id}/update", "version", Same),
    ("DELETE /nodes/{id}", "force", Same),
    ("GET /services", "filters status", Same),
    ("GET /services/{id}", "insertDefaults", Same),
    ("POST /services/{id}/update", "version rollback", Same),
    ("POST /services/{id}/update", "registryAuthFrom", Different("no effect: a service keeps its newest credentials")),
    ("GET /services/{id}/logs", "follow stdout stderr since until timestamps details", Same),
    ("GET /services/{id}/logs", "tail", Different("counts the lines of all tasks together")),
    ("GET /tasks", "filters", Same),
    ("GET /tasks/{id}/logs", "follow stdout stderr since until timestamps details tail", Same),
    ("GET /secrets", "filters", Same),
    ("POST /secrets/{id}/update", "version", Same),
    ("GET /configs", "filters", Same),
    ("POST /configs/{id}/update", "version", Same),
    ("GET /networks", "filters", Same),
    ("POST /networks/prune", "filters", Different("only removes networks of this node")),
    ("GET /networks/{id}", "verbose scope", Same),
    ("GET /plugins", "filters", Same),
    ("GET /plugins/privileges", "remote", Same),
    ("POST /plugins/pull", "remote name", Same),
    ("POST /plugins/{name..}/enable", "timeout", Different("limits each start of the plugin, not its requests")),
    ("POST /plugins/{name..}/disable", "force", Different("only needed while containers use its volumes")),
    ("DELETE /plugins/{name..}", "force", Same),
    ("GET /events", "since until filters", Same),
    ("GET /containers/json", "all limit size", Same),
    ("GET /containers/json", "filters", Different("`ancestor` matches an image and its commits, but no builds from it")),
    ("POST /containers/create", "name platform", Same),
    ("POST /containers/prune", "filters", Same),
    ("GET /containers/{id..}/json", "size", Same),
    ("GET /containers/{id}/logs", "follow stdout stderr since until timestamps tail details", Same),
    ("GET /containers/{id}/top", "ps_args", Different("the common options and columns of `ps`")),
    ("GET /containers/{id}/stats", "stream one-shot", Same),
    ("POST /containers/{id}/wait", "condition", Same),
    ("POST /containers/{id}/start", "detachKeys", Same),
    ("POST /containers/{id}/start", "checkpoint checkpoint-dir", Refused(crate::refused::NO_CHECKPOINTS)),
    ("POST /containers/{id}/stop", "t signal", Same),
    ("POST /containers/{id}/restart", "t signal", Same),
    ("POST /containers/{id}/kill", "signal", Same),
    ("POST /containers/{id}/rename", "name", Same),
    ("DELETE /containers/{id..}", "force v link", Same),
    ("POST /containers/{id}/attach", "logs stream stdin stdout stderr detachKeys", Same),
    ("POST /containers/{id}/resize", "h w", Same),
    ("HEAD /containers/{id}/archive", "path", Same),
    ("GET /containers/{id}/archive", "path", Same),
    ("PUT /containers/{id}/archive", "path noOverwriteDirNonDir copyUIDGID", Same),
    ("POST /commit", "container repo tag comment author pause changes", Same),
    ("POST /exec/{id}/resize", "h w", Same),
    ("GET /images/json", "filters filter digests shared-size", Same),
    ("GET /images/json", "all", Different("no effect: builds leave no intermediate images")),
    ("GET /images/json", "manifests", NO_MANIFESTS),
    ("GET /images/search", "term limit filters", Same),
    ("GET /images/get", "names platform", Same),
    ("POST /images/create", "fromImage tag repo message changes", Same),
    ("POST /images/create", "fromSrc", Different("only `-`: use `curl URL` and a pipe")),
    ("POST /images/create", "platform", OWN_PLATFORM),
    ("POST /images/load", "platform", OWN_PLATFORM),
    ("POST /images/load", "quiet", Different("no effect: only the result is reported")),
    ("POST /images/prune", "filters", Same),
    ("GET /images/{name..}/json", "platform", Same),
    ("GET /images/{name..}/json", "manifests", NO_MANIFESTS),
    ("GET /images/{name..}/history", "platform", Same),
    ("GET /images/{name..}/get", "platform", Same),
    ("POST /images/{name..}/push", "tag platform", Same),
    ("POST /images/{name..}/tag", "repo tag", Same),
    ("DELETE /images/{name..}", "force", Different("the image of a stopped container only loses its name")),
    ("DELETE /images/{name..}", "noprune", Different("no effect: the parent of an image stays")),
    ("DELETE /images/{name..}", "platforms", Refused("an image has one platform")),
    ("GET /volumes", "filters", Same),
    ("POST /volumes/prune", "filters", Same),
    ("DELETE /volumes/{name}", "force", Same),
    ("GET /system/df", "verbose", Same),
    ("GET /system/df", "type", Different("the build cache is one record; sizes of images are those of their files")),
    ("POST /build", "dockerfile t remote q nocache cachefrom pull buildargs labels target platform extrahosts squash", Same),
    ("POST /build", "shmsize memory memswap cpushares cpuperiod cpuquota cpusetcpus cpusetmems ulimits", Same),
    ("POST /build", "session buildid", Same),
    ("POST /build", "version", Different("it only selects the messages: both versions behave like BuildKit")),
    ("POST /build", "networkmode", Different("only `default`, `none` and `host`")),
    ("POST /build", "outputs", Different("only `moby`, `image`, `local`, `tar` and `cacheonly`")),
    ("POST /build", "rm forcerm", Different("no effect: containers of steps are always removed")),
    ("POST /build", "cgroupparent", Refused("all builds of a node share one cgroup")),
    ("POST /build", "securityopt", Refused("it only exists on Windows")),
    ("POST /build", "isolation", Different("only `default`, as in Docker on Linux")),
    ("POST /build/cancel", "id", Same),
    ("POST /build/prune", "keep-storage reserved-space max-used-space", Same),
    ("POST /build/prune", "all", Different("no effect: no part of the cache is exempt")),
    ("POST /build/prune", "filters", Different("only `until`")),
    ("POST /build/prune", "min-free-space", Refused(crate::refused::ONLY_AGE_AND_SIZE)),
];

/// Rejects a request that sets a refused parameter. Each handler that has one must call this.
pub(crate) fn reject_refused(request: &Request) -> Result<(), Error> {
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

/// The names of the parameters of a call that work as in Docker, for the list of supported calls.
pub(crate) fn same_as_docker(call: &str) -> Vec<String> {
    PARAMETERS
        .iter()
        .filter(|(operation, _, treatment)| *operation == call && matches!(treatment, Same))
        .flat_map(|(_, names, _)| names.split(' ').map(str::to_owned))
        .collect()
}

/// The tables of differing and refused parameters and BuildKit options, for the compatibility page.
pub(crate) fn compatibility_tables() -> String {
    let mut text = String::from("\n| call | parameters | answer |\n|---|---|---|\n");
    for (operation, names, treatment) in PARAMETERS {
        let answer = match treatment {
            Same => continue,
            Different(how) => format!("different: {how}"),
            Refused(reason) => format!("refused: {reason}"),
        };
        let names = names.replace(' ', "`, `");
        writeln!(text, "| `{operation}` | `{names}` | {answer} |").expect("a `String` cannot fail");
    }
    text += "\n| option of BuildKit | refused, because |\n|---|---|\n";
    for (name, reason) in crate::buildkit::options::REFUSED {
        writeln!(text, "| `{name}` | {reason} |").expect("a `String` cannot fail");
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
