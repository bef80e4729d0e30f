//! Files of `COPY`, `ADD` and `WORKDIR`, and the files and caches that steps mount. `Node::files`
//! lists the files of an image as `PATH MODE UID:GID TEXT`.

use crate::Node;
use crate::client::CaseClient;
use crate::trial::{request, shell};

/// A client whose context is a directory of the node, after a script has run in it.
fn client(node: &Node, script: &str) -> CaseClient {
    let context = node.dir.path().join("context");
    std::fs::create_dir_all(&context).unwrap();
    shell(&context, script);
    CaseClient { contexts: [(String::new(), context)].into(), ..CaseClient::default() }
}

/// Runs `script` in the context (`:` does nothing), builds, and returns the output of the `RUN`
/// steps on one line. Cached steps print nothing.
async fn printed(node: &Node, script: &str, dockerfile: &str) -> String {
    let client = client(node, script);
    node.build(request(dockerfile), &client).await.unwrap();
    let text = client.output_text();
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[tokio::test(flavor = "multi_thread")]
async fn steps_only_run_again_if_their_mounted_files_change() {
    let Some(node) = Node::new() else { return };
    let text = "FROM scratch AS files
        COPY . /src
        FROM busybox
        RUN --mount=source=lock,target=/a --mount=from=files,source=/src/lock,target=/b cat /a /b";
    assert_eq!(printed(&node, "echo 1 >lock; echo 1 >other", text).await, "1 1");
    assert_eq!(printed(&node, "echo 2 >other", text).await, "", "the step is cached");
    assert_eq!(printed(&node, "echo 2 >lock", text).await, "2 2");
}

#[tokio::test(flavor = "multi_thread")]
async fn each_owner_has_its_own_cache() {
    let Some(node) = Node::new() else { return };
    let text = "FROM busybox
        RUN --mount=type=cache,target=/c touch /c/kept
        RUN --mount=type=cache,target=/c,uid=1000 stat -c %u /c && ls /c
        RUN --mount=type=cache,target=/c,mode=0755 ls /c";
    // The cache of user 1000 is empty. 0755 is the default mode, so the last step sees `kept`.
    assert_eq!(printed(&node, ":", text).await, "1000 kept");
}

#[tokio::test(flavor = "multi_thread")]
async fn root_and_the_user_of_a_working_directory_need_no_entry() {
    let Some(node) = Node::new() else { return };
    let text = "FROM scratch\nUSER web\nWORKDIR /app\nCOPY --chown=root:root --chmod=644 f .";
    let client = client(&node, "echo 1 >f");
    let image = node.build(request(text), &client).await.unwrap();
    assert_eq!(node.files(image), ["app/f 644 0:0 1"]);
    assert!(client.output_text().contains("USER does not exist yet"));
}

#[tokio::test(flavor = "multi_thread")]
async fn exclusions_have_exceptions() {
    let Some(node) = Node::new() else { return };
    let script = "mkdir -p d/a d/b; touch d/a/kept d/a/gone d/b/gone d/README.md d/notes.md";
    let text = "FROM busybox
        COPY --exclude=* --exclude=!README.md --exclude=!*/kept d /d
        RUN find /d | sort";
    assert_eq!(printed(&node, script, text).await, "/d /d/README.md /d/a /d/a/kept");
}

#[tokio::test(flavor = "multi_thread")]
async fn parents_keep_their_owner_and_mode() {
    let Some(node) = Node::new() else { return };
    for mode in ["700", "750"] {
        let text = format!(
            "FROM busybox AS keys
            RUN mkdir -p /a/b && touch /a/b/key && chown 7 /a && chmod {mode} /a
            FROM busybox
            COPY --from=keys --parents /a/b/key /to/
            RUN stat -c '%u %a' /to /to/a"
        );
        assert_eq!(printed(&node, ":", &text).await, format!("0 755 7 {mode}"), "/to, then /to/a");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn hard_links_of_the_context_stay_until_a_name_is_replaced() {
    let Some(node) = Node::new() else { return };
    let script = "mkdir d e; echo 1 >d/a; ln d/a d/b; echo 2 >e/a; ln d/a e/c";
    let text = "FROM busybox
        COPY d /d
        COPY d e /both/
        RUN stat -c %h /d/a && cat /both/a /both/c";
    // `/d/a` has two links. `e/a` replaces `/both/a`, while `/both/c` keeps the old content.
    assert_eq!(printed(&node, script, text).await, "2 2 1");
}

#[tokio::test(flavor = "multi_thread")]
async fn large_directories_are_copied_completely_and_share_no_files() {
    let Some(node) = Node::new() else { return };
    let script = "mkdir -p d/a d/b; seq 20000 >d/large; touch d/empty
        for n in $(seq 300); do echo $n >d/a/$n; echo b$n >d/b/$n; done
        find d | xargs touch -d @1000";
    let text = "FROM busybox
        COPY --chown=7:8 --chmod=750 d /d
        RUN --mount=source=d,target=/source diff -r /source /d
        RUN find /d -type f | xargs stat -c '%u:%g %a %Y %h' | uniq -c && stat -c %Y /d/a /d/b";
    // All 602 files have the same owner, mode and time, and one link. Directories keep their time.
    assert_eq!(printed(&node, script, text).await, "602 7:8 750 1000 1 1000 1000");
}

#[tokio::test(flavor = "multi_thread")]
async fn any_file_of_a_large_directory_can_fail_the_copy() {
    let Some(node) = Node::new() else { return };
    let client = client(&node, "touch $(seq 100 400)");
    // The builder copies files in batches of 128, on two threads. `WORKDIR` creates a directory in
    // the way of a file of the first, second or last batch.
    for name in [100, 250, 400] {
        let text = format!("FROM scratch\nWORKDIR /{name}\nCOPY . /");
        let error = node.build(request(&text), &client).await.unwrap_err();
        assert!(error.contains("cannot overwrite a directory"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn archives_follow_links_to_directories_and_replace_other_files() {
    let Some(node) = Node::new() else { return };
    let script = "mkdir link file; echo 1 >link/f; echo 2 >file/f; echo 3 >directory
        tar --format=v7 -cf old.tar link file directory";
    let text = "FROM busybox
        RUN mkdir -p /target /directory/below && ln -s target /link && touch /file
        ADD old.tar /
        RUN cat /target/f /file/f /directory";
    assert_eq!(printed(&node, script, text).await, "1 2 3");
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_create_the_missing_target_of_a_link() {
    let Some(node) = Node::new() else { return };
    let text = "FROM busybox\nRUN ln -s /data/conf /conf\nCOPY f /conf/\nRUN cat /data/conf/f";
    assert_eq!(printed(&node, "echo 1 >f", text).await, "1");
}

#[tokio::test(flavor = "multi_thread")]
async fn documents_have_the_time_of_the_build() {
    let Some(node) = Node::new() else { return };
    let start = types::Timestamp::now().0 / 1_000_000_000;
    let text = "FROM busybox\nCOPY <<END /d/f\ntext\nEND\nRUN stat -c %Y /d/f";
    let time: u64 = printed(&node, ":", text).await.parse().unwrap();
    assert!(time >= start, "{time}");
}
