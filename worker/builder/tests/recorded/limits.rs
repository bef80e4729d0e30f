//! Builds that exceed limits, and builds that are canceled.

use test_machine::cgroup::{Controller, has_controllers};
use test_machine::eventually;

use crate::Node;
use crate::client::CaseClient;
use crate::trial::{request, shell};

#[tokio::test(flavor = "multi_thread")]
async fn huge_builds_are_refused() {
    let Some(node) = Node::new() else { return };
    let numbered = |count, part: &dyn Fn(usize) -> String| (0..count).map(part).collect::<String>();
    let next_stage =
        |last: usize| format!("FROM scratch AS s{}\nCOPY --from=s{last} / /\n", last + 1);
    let large_variable = format!("FROM scratch\nENV A={}\n", "a".repeat(100_000));
    // In order: a huge file, a value that doubles, a large variable in many steps, too many
    // variables, too long a chain of stages, and a misspelled path.
    for (text, expected) in [
        ("ENV a=b\n".repeat(1_000_000), "bytes"),
        (format!("FROM scratch\nENV A=a\n{}", "ENV A=$A$A\n".repeat(50)), "bytes"),
        (large_variable + &"RUN a\n".repeat(9000), "more than 64 MiB of text"),
        (
            format!("FROM scratch\nARG{}", numbered(5000, &|index| format!(" A{index}"))),
            "more than 4096 variables",
        ),
        (
            format!("FROM scratch AS s0\n{}", numbered(900, &next_stage)),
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
}

#[tokio::test(flavor = "multi_thread")]
async fn memory_of_a_build_is_limited() {
    if !has_controllers(&[Controller::Memory]) {
        return;
    }
    let Some(node) = Node::new() else { return };
    // `dd` allocates 200 MB, far more than the limit.
    let allocate = r#"RUN ["dd", "if=/dev/zero", "of=/dev/null", "bs=200M", "count=1"]"#;
    let mut memory_limited = request(&format!("FROM busybox\n{allocate}"));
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
    let is_empty_after_pruning = || {
        let directory = node.dir.path().join("builds");
        // Steps have directories `step-*`, and containers `upper`. Both can vanish during `find`.
        let script = "find work containers -name upper -o -name 'step-*' 2>&1 || true";
        let found = shell(&directory, script);
        node.builder.prune()?;
        Ok(found.is_empty() && node.builder.usage().entries == 0)
    };
    eventually("the container and the cache are removed", is_empty_after_pruning).unwrap();
}
