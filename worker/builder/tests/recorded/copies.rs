//! Files of `COPY`, `ADD` and `WORKDIR`, and the files and caches that steps mount. `Node::files`
//! lists the files of an image as `PATH MODE UID:GID TEXT`.

use crate::Node;
use crate::client::{CaseClient, MAIN_CONTEXT};
use crate::trial::{request, shell};

const NO_SCRIPT: &str = ":";

/// A client whose context is a directory of the node, after a script has run in it.
fn client_with_context(node: &Node, script: &str) -> CaseClient {
    let context = node.dir.path().join("context");
    std::fs::create_dir_all(&context).unwrap();
    shell(&context, script);
    CaseClient { contexts: [(MAIN_CONTEXT.to_owned(), context)].into(), ..CaseClient::default() }
}

/// Runs `script` in the context, builds, and returns the output of uncached steps on one line.
async fn printed(node: &Node, script: &str, dockerfile: &str) -> String {
    let client = client_with_context(node, script);
    node.build(request(dockerfile), &client).await.unwrap();
    client.output_text().split_whitespace().collect::<Vec<_>>().join(" ")
}

#[tokio::test(flavor = "multi_thread")]
async fn steps_only_run_again_if_their_mounted_files_change() {
    let Some(node) = Node::new() else { return };
    let dockerfile = "FROM scratch AS files
        COPY . /src
        FROM busybox
        RUN --mount=source=lock,target=/a --mount=from=files,source=/src/lock,target=/b cat /a /b";
    assert_eq!(printed(&node, "echo 1 >lock; echo 1 >other", dockerfile).await, "1 1");
    assert_eq!(printed(&node, "echo 2 >other", dockerfile).await, "", "the step is cached");
    assert_eq!(printed(&node, "echo 2 >lock", dockerfile).await, "2 2");
}

/// This client lists all files, also those that the build does not read.
#[tokio::test(flavor = "multi_thread")]
async fn node_only_receives_the_files_that_a_build_reads_and_keeps_them_for_a_day() {
    let Some(node) = Node::new() else { return };
    let script = "mkdir v1 src; touch password lock v1/page src/a.c src/a.o; ln -s v1 site";
    let client = client_with_context(&node, script);
    let sent = async |steps: &str| {
        node.build(request(&format!("FROM busybox\n{steps}")), &client).await.unwrap();
        std::mem::take(&mut *client.sent.lock()).join(" ")
    };
    assert_eq!(sent("COPY site /site\nRUN --mount=source=lock,target=/a :").await, "lock v1/page");
    assert_eq!(sent("COPY --parents **/*.c /").await, "src/a.c");
    let with_exclusions = "COPY --exclude=password --exclude=src . /";
    assert_eq!(sent(with_exclusions).await, "lock v1/page");
    // A file that has only just changed is requested again, because its time proves nothing yet.
    while !sent("COPY site /site").await.is_empty() {}
    sent(with_exclusions).await;
    assert_eq!(sent("COPY site /site").await, "", "other builds leave this copy alone");

    let error = node.build(request("FROM busybox\nCOPY pasword /"), &client).await.unwrap_err();
    assert!(error.contains("(did you mean password?)"), "{error}");
    assert!(client.sent.lock().is_empty());

    let kept_after = |hours: u64| {
        let now = types::Timestamp(types::Timestamp::now().0 + hours * 3600 * 1_000_000_000);
        node.builder.expire_contexts(now).unwrap();
        shell(&node.dir.path().join("builds/contexts"), "find . -path '*/files/*'")
    };
    assert!(kept_after(23).contains("v1/page"));
    assert_eq!(kept_after(25), "");
}

#[tokio::test(flavor = "multi_thread")]
async fn each_owner_has_its_own_cache() {
    let Some(node) = Node::new() else { return };
    let dockerfile = "FROM busybox
        RUN --mount=type=cache,target=/c touch /c/kept
        RUN --mount=type=cache,target=/c,uid=1000 stat -c %u /c && ls /c
        RUN --mount=type=cache,target=/c,mode=0755 ls /c";
    // The cache of user 1000 is empty. 0755 is the default mode, so the last step sees `kept`.
    assert_eq!(printed(&node, NO_SCRIPT, dockerfile).await, "1000 kept");
}

#[tokio::test(flavor = "multi_thread")]
async fn root_and_the_user_of_a_working_directory_need_not_be_in_etc_passwd() {
    let Some(node) = Node::new() else { return };
    let dockerfile = "FROM scratch\nUSER web\nWORKDIR /app\nCOPY --chown=root:root --chmod=644 f .";
    let client = client_with_context(&node, "echo 1 >f");
    let image = node.build(request(dockerfile), &client).await.unwrap();
    assert_eq!(node.files(image), ["app/f 644 0:0 1"]);
    assert!(client.output_text().contains("USER does not exist yet"));
}

#[tokio::test(flavor = "multi_thread")]
async fn exclusions_have_exceptions() {
    let Some(node) = Node::new() else { return };
    let script = "mkdir -p d/a d/b; touch d/a/kept d/a/gone d/b/gone d/README.md d/notes.md";
    let dockerfile = "FROM busybox
        COPY --exclude=* --exclude=!README.md --exclude=!*/kept d /d
        RUN find /d | sort";
    assert_eq!(printed(&node, script, dockerfile).await, "/d /d/README.md /d/a /d/a/kept");
}

#[tokio::test(flavor = "multi_thread")]
async fn parents_keep_their_owner_and_mode() {
    let Some(node) = Node::new() else { return };
    // The second mode shows that the cache notices a change of a directory that `--parents` copies.
    for mode in ["700", "750"] {
        let dockerfile = format!(
            "FROM busybox AS keys
            RUN mkdir -p /a/b && touch /a/b/key && chown 7 /a && chmod {mode} /a
            FROM busybox
            COPY --from=keys --parents /a/b/key /to/
            RUN stat -c '%u %a' /to /to/a"
        );
        let expected = format!("0 755 7 {mode}");
        assert_eq!(printed(&node, NO_SCRIPT, &dockerfile).await, expected, "/to, then /to/a");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn hard_links_of_the_context_stay_until_a_name_is_replaced() {
    let Some(node) = Node::new() else { return };
    let script = "mkdir d e; echo 1 >d/a; ln d/a d/b; echo 2 >e/a; ln d/a e/c";
    let dockerfile = "FROM busybox
        COPY d /d
        COPY d e /both/
        RUN stat -c %h /d/a && cat /both/a /both/c";
    // `/d/a` has two links. `e/a` replaces `/both/a`, while `/both/c` keeps the old content.
    assert_eq!(printed(&node, script, dockerfile).await, "2 2 1");
}

#[tokio::test(flavor = "multi_thread")]
async fn large_directories_are_copied_completely_and_share_no_files() {
    let Some(node) = Node::new() else { return };
    let script = "mkdir -p d/a d/b; seq 20000 >d/large; touch d/empty
        for n in $(seq 300); do echo $n >d/a/$n; echo b$n >d/b/$n; done
        find d | xargs touch -d @1000";
    let dockerfile = "FROM busybox
        COPY --chown=7:8 --chmod=750 d /d
        RUN --mount=source=d,target=/source diff -r /source /d
        RUN find /d -type f | xargs stat -c '%u:%g %a %Y %h' | uniq -c && stat -c %Y /d/a /d/b";
    // All 2 * 300 + 2 files have one owner, mode and time, and one link. Directories keep the time.
    assert_eq!(printed(&node, script, dockerfile).await, "602 7:8 750 1000 1 1000 1000");
}

#[tokio::test(flavor = "multi_thread")]
async fn any_file_of_a_large_directory_can_fail_the_copy() {
    let Some(node) = Node::new() else { return };
    let client = client_with_context(&node, "touch $(seq 100 400)");
    // The builder copies files in batches of 128, on two threads. `WORKDIR` creates a directory in
    // the way of a file of the first, second or last batch.
    for number in [100, 250, 400] {
        let dockerfile = format!("FROM scratch\nWORKDIR /{number}\nCOPY . /");
        let error = node.build(request(&dockerfile), &client).await.unwrap_err();
        assert!(error.contains("cannot overwrite a directory"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn archives_follow_links_to_directories_and_replace_other_files() {
    let Some(node) = Node::new() else { return };
    let script = "mkdir link file; echo 1 >link/f; echo 2 >file/f; echo 3 >directory
        tar --format=v7 -cf old.tar link file directory";
    let dockerfile = "FROM busybox
        RUN mkdir -p /target /directory/below && ln -s target /link && touch /file
        ADD old.tar /
        RUN cat /target/f /file/f /directory";
    assert_eq!(printed(&node, script, dockerfile).await, "1 2 3");
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_create_the_missing_target_of_a_link() {
    let Some(node) = Node::new() else { return };
    let dockerfile =
        "FROM busybox\nRUN ln -s /data/conf /conf\nCOPY f /conf/\nRUN cat /data/conf/f";
    assert_eq!(printed(&node, "echo 1 >f", dockerfile).await, "1");
}

#[tokio::test(flavor = "multi_thread")]
async fn here_documents_have_the_time_of_the_build() {
    let Some(node) = Node::new() else { return };
    let start_seconds = types::Timestamp::now().0 / 1_000_000_000;
    let dockerfile = "FROM busybox\nCOPY <<END /d/f\ntext\nEND\nRUN stat -c %Y /d/f";
    let time: u64 = printed(&node, NO_SCRIPT, dockerfile).await.parse().unwrap();
    assert!(time >= start_seconds, "{time}");
}
