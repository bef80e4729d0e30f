//! The options of a build that a deployer may use. The message is taken apart completely, so a new
//! field does not compile until it is classified here.

use std::collections::BTreeSet;

use proto::builds as wire;
use proto::builds::start::Source;
use types::deployer::Confinement;
use worker_api::builds::{BuildRequest, Scope};

/// Checks `start`, and limits the `request` that was made from it to one stack.
pub(super) fn apply(
    deployer: Confinement,
    start: &wire::Start,
    request: &mut BuildRequest,
) -> Result<(), String> {
    if let Some(what) = refused_option(start) {
        return Err(format!("a deployer cannot build with {what}"));
    }
    let stacks =
        BTreeSet::from_iter(request.names.iter().map(|name| deployer.stack_of_image(name)));
    let stack = match Vec::from_iter(stacks).as_slice() {
        [Some(stack)] => (*stack).to_owned(),
        // A check runs no steps, and creates no image.
        [] if request.only_checks => String::new(),
        _other => {
            return Err(format!(
                "this deployer can only build for the stacks {}, with image names like localhost/STACK/NAME",
                deployer.stacks.join(", ")
            ));
        }
    };
    let granted_bytes = deployer.memory_bytes();
    let memory_bytes = &mut request.resources.memory_bytes;
    *memory_bytes = Some(memory_bytes.map_or(granted_bytes, |bytes| bytes.min(granted_bytes)));
    request.scope = Some(Scope { stack, deployer });
    Ok(())
}

fn refused_option(start: &wire::Start) -> Option<&'static str> {
    let wire::Start {
        dockerfile: _,
        ignore: _,
        target: _,
        names: _,
        args: _,
        labels: _,
        platform: _,
        // The builder checks the images of contexts like those of `FROM`.
        contexts: _,
        network,
        hosts: _,
        ignores_cache: _,
        uncached_stages: _,
        pulls: _,
        only_checks: _,
        credentials: _,
        source,
        dockerfile_path: _,
        context_urls,
        shm_bytes: _,
        memory_bytes: _,
        ulimits,
        allows_insecure,
        allows_host_network,
        squashes: _,
        keyed_secrets: _,
        agents: _,
        cache_images,
        cache_archives,
        asks_for_steps,
        cache_to,
        pushes,
        exports: _,
        shell,
        lists_paths: _,
    } = start;
    let is_url = match source {
        Some(Source::Url(_)) => true,
        Some(Source::IsArchive(_)) | None => false,
    };
    let has_own_network = ["", "default", "none"].contains(&network.as_str());
    let imports_cache = !cache_images.is_empty() || !cache_archives.is_empty() || *asks_for_steps;
    let refusals = [
        (!has_own_network || *allows_host_network, "the network of the host"),
        (*allows_insecure, "security.insecure"),
        (is_url || !context_urls.is_empty(), "a URL as a context"),
        (ulimits.iter().any(|limit| limit.name != "nofile"), "other ulimits than nofile"),
        (imports_cache, "--cache-from"),
        (cache_to.is_some(), "--cache-to"),
        (*pushes, "--push"),
        (shell.is_some(), "a shell"),
    ];
    refusals.into_iter().find_map(|(is_used, what)| is_used.then_some(what))
}
