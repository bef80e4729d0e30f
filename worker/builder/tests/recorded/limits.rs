//! Builds that exceed limits, and builds that are canceled.

use swarm_builder::BuildRequest;
use test_machine::eventually;

use crate::Node;
use crate::client::CaseClient;
use crate::trial::request;

#[tokio::test(flavor = "multi_thread")]
async fn huge_builds_are_refused() {
    let Some(node) = Node::new() else { return };
    let concat = |count, part: &dyn Fn(usize) -> String| (0..count).map(part).collect::<String>();
    let large_variable = format!("FROM scratch\nENV A={}\n", "a".repeat(100_000));
    // The first Dockerfile has too many bytes, and the second one doubles a value until it has.
    for (text, expected) in [
        ("ENV a=b\n".repeat(1_000_000), "bytes"),
        (format!("FROM scratch\nENV A=a\n{}", "ENV A=$A$A\n".repeat(50)), "bytes"),
        (large_variable + &"RUN a\n".repeat(9000), "more than 64 MiB of text"),
        (
            format!("FROM scratch\nARG{}", concat(5000, &|n| format!(" A{n}"))),
            "more than 4096 variables",
        ),
        (
            format!(
                "FROM scratch AS s0\n{}",
                concat(900, &|n| format!("FROM scratch AS s{}\nCOPY --from=s{n} / /\n", n + 1))
            ),
            "more than 100 stages in a chain",
        ),
        (
            "FROM busybox AS b\nCOPY --from=busybox /etc/paswd /".to_owned(),
            "not in the image busybox (did you mean etc/passwd?)",
        ),
    ] {
        let error = node.build(request(&text), &CaseClient::default()).await.unwrap_err();
        assert!(error.contains(expected), "{expected}: {error}");
    }
    let mut memory_limited: BuildRequest = request(
        "FROM busybox\nRUN [\"dd\", \"if=/dev/zero\", \"of=/dev/null\", \"bs=200M\", \"count=1\"]",
    );
    memory_limited.resources.memory_bytes = Some(16 << 20);
    let error = node.build(memory_limited, &CaseClient::default()).await.unwrap_err();
    assert!(error.contains("out of memory"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn canceled_builds_leave_nothing() {
    let Some(node) = Node::new() else { return };
    let client = CaseClient::default();
    let text =
        "FROM busybox\nRUN --mount=type=cache,target=/c,sharing=locked echo started && sleep 1000";
    let started = async {
        while client.output_text().is_empty() {
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
    };
    // Dropping the future cancels the build once its program runs.
    tokio::select! {
        built = node.build(request(text), &client) => panic!("{built:?}"),
        () = started => {}
    }
    let is_clean = || {
        let directory = node.dir.path().join("builds");
        // Running steps have the directories `step-*`, and their containers `upper`.
        let found = crate::trial::shell(
            &directory,
            "find work containers -name upper -o -name 'step-*' 2>&1 || true",
        );
        node.builder.prune()?;
        Ok(found.is_empty() && node.builder.usage().entries == 0)
    };
    eventually("the container and the cache are removed", is_clean).unwrap();
}
