//! Secrets, mounts, user namespaces, privileges and layers of `RUN` steps. Expected files are
//! written as `PATH MODE UID:GID TEXT`.

use runtime::user_namespace::IdRange;
use swarm_builder::BuildRequest;

use crate::Node;
use crate::client::CaseClient;
use crate::trial::{request, shell};

#[tokio::test(flavor = "multi_thread")]
async fn secrets_are_in_no_layer_history_log_or_cache_file() {
    const SECRET: &str = "first-secret-value";
    let Some(node) = Node::new() else { return };
    let dockerfile = "FROM busybox
        ARG API_TOKEN
        RUN --mount=type=secret,id=a --mount=type=secret,id=a,env=A --mount=type=cache,target=/c \\
            cat /run/secrets/a && echo \"$A\" >&2 && echo ${#A} | tr -d x >/c/length && cp /c/length /";
    // `keyed` are the IDs of the secrets whose values are part of the cache key.
    let build = async |value: &str, keyed: &[&str]| {
        let mut client = CaseClient::default();
        client.secrets.insert("a".to_owned(), value.into());
        let request = BuildRequest {
            args: [("API_TOKEN".to_owned(), SECRET.to_owned())].into(),
            keyed_secrets: keyed.iter().map(|id| (*id).to_owned()).collect(),
            ..request(dockerfile)
        };
        let image = node.build(request, &client).await.unwrap();
        (node.files(image), client.output_text())
    };
    let (files, log) = build(SECRET, &["a"]).await;
    assert_eq!(files, [format!("length 644 0:0 {}", SECRET.len())]);
    // Standard output and standard error each show the secret as `****`, in any order.
    assert_eq!(log.replace('\n', ""), "********");
    // The files of the container contain the build argument until it is removed in the background.
    let search = format!("grep -rlsF -D skip {SECRET} . || true");
    let is_nowhere = || Ok(shell(node.dir.path(), &search).is_empty());
    test_machine::eventually("the secret is in no file", is_nowhere).unwrap();
    // A new value, which has another length, only runs the step again if it is in the cache key.
    let (keyed_files, _) = build("second", &["a"]).await;
    assert_eq!(keyed_files, ["length 644 0:0 6"]);
    let (unkeyed_files, _) = build("third", &[]).await;
    let (cached_files, _) = build("another", &[]).await;
    assert_eq!(unkeyed_files, cached_files);
}

#[tokio::test(flavor = "multi_thread")]
async fn user_namespaces_do_not_change_the_image() {
    let Some(plain) = Node::new() else { return };
    // `rm` leaves a whiteout. In the base image, `app` is 1000:1001, and `staff` is 50.
    let dockerfile = "FROM busybox AS seed
        RUN mkdir /s && echo seed >/s/f
        FROM busybox
        RUN --mount=type=cache,target=/c,from=seed,source=/s --mount=from=seed,source=/s,target=/b,rw \\
            echo more >>/b/f && cp /b/f /bound && cp /c/f /cached && rm /bin/od
        RUN echo a >/a && chown app:staff /a && chmod 4750 /a && ln /a /linked
        USER app
        RUN echo own >/tmp/own";
    let mut layers_by_node = Vec::new();
    for node in [plain, Node::with_userns_remap(Some(IdRange::default()))] {
        let request = BuildRequest {
            args: [("SOURCE_DATE_EPOCH".to_owned(), "1000".to_owned())].into(),
            ..request(dockerfile)
        };
        let image = node.build(request, &CaseClient::default()).await.unwrap();
        let expected = [
            "a 4750 1000:50 a",
            "bound 644 0:0 seed\nmore",
            "cached 644 0:0 seed",
            "tmp/own 644 1000:1001 own",
        ];
        assert_eq!(node.files(image), expected);
        layers_by_node.push(node.images.parts(image).unwrap().layers);
    }
    assert_eq!(layers_by_node[0], layers_by_node[1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn writable_mounts_hide_no_others_and_can_be_files() {
    let Some(node) = Node::new() else { return };
    // The mount at `/src` comes after the cache below it, and must not hide that.
    let dockerfile = "FROM busybox AS seed
        RUN mkdir /s && echo 1 >/s/lock
        FROM busybox
        WORKDIR /src
        RUN --mount=type=cache,id=out,target=/src/out --mount=from=seed,source=/s,target=.,rw \\
            --mount=from=seed,source=/s/lock,target=/src/out/lock,rw \\
            echo 2 >>out/lock && echo 3 >>lock && cat out/lock lock >out/kept
        RUN --mount=type=cache,id=out,target=/c --mount=from=seed,source=/s,target=/s cat /c/kept /s/lock >/result";
    let image = node.build(request(dockerfile), &CaseClient::default()).await.unwrap();
    // Each writable mount had its own copy (1 2, and 1 3), and the source is unchanged (1).
    assert_eq!(node.files(image), ["result 644 0:0 1\n2\n1\n3\n1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn options_reach_programs_and_layers() {
    let Some(node) = Node::new() else { return };
    let client = CaseClient::default();
    let dockerfile = "FROM busybox
        RUN mkdir -p /d/old /e && echo 1 >/d/old/f && echo 1 >/e/f && echo 1 >/gone && echo 1 >/home/x
        RUN rm -r /d /gone /home && mkdir /d && ulimit -n >/d/files && echo 2 >/e/g
        RUN mkdir /home && grep -c 'shm.*size=1024k' /proc/mounts >/home/shm
        RUN --security=insecure mount -t tmpfs none /tmp";
    let with_options = BuildRequest {
        shm_bytes: Some(1 << 20),
        ulimits: vec![types::container_spec::Ulimit { name: "nofile".into(), soft: 77, hard: 77 }],
        allows_insecure: true,
        squashes: true,
        ..request(dockerfile)
    };
    let image = node.build(with_options, &client).await.unwrap();
    let expected = ["d/files 644 0:0 77", "e/f 644 0:0 1", "e/g 644 0:0 2", "home/shm 644 0:0 1"];
    assert_eq!(node.files(image), expected);
    let parts = node.images.parts(image).unwrap();
    let entries_with_layer = parts.history.iter().filter(|entry| !entry.empty_layer);
    // The base layer and the squashed one, each with one history entry.
    assert_eq!((parts.layers.len(), entries_with_layer.count()), (2, 2));
    let error = node.build(request(dockerfile), &client).await.unwrap_err();
    assert!(error.contains("--allow security.insecure"), "{error}");

    assert!(node.builder.usage().bytes > 0, "the cache keeps the layers from before the squash");
    let usage = node.builder.usage();
    node.builder.reclaim(&|_used_at| true).unwrap();
    assert_eq!(node.builder.usage(), usage);
    node.builder.reclaim(&|_used_at| false).unwrap();
    assert_eq!(node.images.pinned_bytes(), 0, "a full disk removes the cache first");
    assert_eq!(node.files(image), expected);
}
