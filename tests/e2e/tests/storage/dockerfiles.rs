//! A developer's cycle of editing, building and updating a service loses no request.

mod slow;

use std::net::SocketAddr;

use anyhow::ensure;
use harness::calls::whoami;
use harness::image::{ImageRecipe, WEB_PORT};
use harness::load::Load;
use harness::{Node, short_or_long, wait_ok, wait_until};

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
    // Only the content of `version` reveals an edit: the tag and, mostly, the file size stay equal.
    let edit_and_build = |version: u32| {
        std::fs::write(context.join("version"), format!("{version}\n")).unwrap();
        manager.run(&format!("build -t shop:dev {}", context.display()));
    };
    let addresses = lab.nodes().iter().map(Node::address);
    let endpoints: Vec<_> = addresses.map(|address| SocketAddr::new(address, WEB_PORT)).collect();
    let wait_for_version = |version: u32| {
        wait_ok(&format!("version {version}"), || {
            let mut answers = Vec::new();
            // Each node forwards to the two tasks in turn, so two requests per node reach both.
            for address in endpoints.iter().chain(&endpoints) {
                answers.push(lab.outside(|| whoami(*address))?.version);
            }
            let is_new = answers.iter().all(|answer| *answer == version.to_string());
            ensure!(is_new, "{answers:?}");
            Ok(())
        });
    };
    edit_and_build(0);
    manager.run(
        "service create --name shop --replicas 2 --publish 8080:8080 --update-order \
                  start-first --update-parallelism 0 --update-monitor 1ms shop:dev",
    );
    wait_for_version(0);

    let load = Load::start(&lab, &endpoints); // Sends requests until `stop`.
    for version in 1..=short_or_long(3, 20) {
        let before = load.responses();
        edit_and_build(version);
        manager.run("service update -d --image shop:dev shop");
        wait_for_version(version);
        wait_until("more responses", || Ok(load.responses() > before));
    }
    let outcome = load.stop().unwrap();
    println!("{} responses in {:.1?}", outcome.responses, outcome.lasted);
    assert!(outcome.lost.is_empty(), "{:#?}", outcome.lost);
}
