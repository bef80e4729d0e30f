//! Builds of Dockerfiles: a developer's cycle of edits and updates, and projects in real languages.

mod slow;

use std::net::SocketAddr;

use anyhow::ensure;
use harness::calls::whoami;
use harness::image::{ImageRecipe, WEB_PORT};
use harness::load::Load;
use harness::{short_or_long, wait_ok, wait_until};

/// Puts the content of the file `version` into the variable that `/whoami` reports.
const DOCKERFILE: &str = r#"
FROM busybox:1
SHELL ["/bin/busybox", "sh", "-c"]
COPY web /bin/
COPY version /src/
RUN read version </src/version && echo "VERSION=$version exec /bin/web" >/start
CMD ["/bin/busybox", "sh", "/start"]
"#;

#[test]
fn edits_builds_and_updates_lose_no_request() {
    let Some(mut lab) = harness::lab() else { return };
    lab.form_swarm(1, 1).unwrap(); // One manager and one worker.
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    let manager = lab.node(0);
    let context = lab.dir().join("context");
    std::fs::create_dir(&context).unwrap();
    std::fs::write(context.join("Dockerfile"), DOCKERFILE).unwrap();
    std::fs::copy(&lab.programs().web, context.join("web")).unwrap();
    // Builds and updates must notice new content, although the tag and mostly the size stay equal.
    let edit_and_build = |version: u32| {
        std::fs::write(context.join("version"), format!("{version}\n")).unwrap();
        manager.run(&format!("build -t shop:dev {}", context.display()));
    };
    let published: Vec<_> =
        lab.nodes().iter().map(|node| SocketAddr::new(node.address(), WEB_PORT)).collect();
    let wait_for_version = |version: u32| {
        wait_ok(&format!("version {version}"), || {
            let mut versions = Vec::new();
            // Each node forwards to the two tasks in turn, so two requests per node reach both.
            for address in published.iter().chain(&published) {
                versions.push(lab.outside(|| whoami(*address))?.version);
            }
            ensure!(versions.iter().all(|found| *found == version.to_string()), "{versions:?}");
            Ok(())
        });
    };
    edit_and_build(0);
    let fast_update = "--update-order start-first --update-parallelism 0 --update-monitor 1ms";
    let flags = format!("--name shop --replicas 2 --publish {WEB_PORT}:{WEB_PORT} {fast_update}");
    manager.run(&format!("service create {flags} shop:dev"));
    wait_for_version(0);

    let load = Load::start(&lab, &published); // Sends requests until `stop`.
    for version in 1..=short_or_long(3, 20) {
        let responses_before = load.responses();
        edit_and_build(version);
        manager.run("service update -d --image shop:dev shop");
        wait_for_version(version);
        wait_until("more responses", || Ok(load.responses() > responses_before));
    }
    let outcome = load.stop().unwrap();
    assert!(outcome.lost.is_empty(), "{:#?}", outcome.lost);
}
