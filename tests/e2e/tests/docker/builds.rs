//! `docker build`, with and without buildx, uses the builder of the node.

mod recorded;
mod slow;

use std::io::{Read as _, Write as _};

use harness::clients::Client;
use harness::docker::{Docker, http};
use harness::registry::{Auth, LabRegistry, Settings};
use harness::{Lab, Node, wait_until};

use crate::docker::containers::lab_for_containers;
use crate::docker::images::refuses;

/// Starts a node and a CLI with these plugins, and imports the base image `busybox`. Returns `None`
/// if the test is skipped.
fn start(plugins: &[Client]) -> Option<(Lab, Docker)> {
    let mut lab = lab_for_containers(&[])?;
    lab.add_node().unwrap();
    lab.node(0).start_daemon().unwrap();
    let docker = Docker::with(lab.node(0), Client::Cli29, plugins)?;
    let script = recorded::cases_directory().join("base.sh");
    let import = "docker import --change 'CMD [\"sh\"]' base.tar busybox";
    docker.sh(&format!("sh {} base.tar; {import}", script.display())).unwrap();
    Some((lab, docker))
}

/// Writes the Dockerfile of the directory `app`.
fn write_dockerfile(docker: &Docker, text: &str) {
    std::fs::create_dir_all(docker.dir().join("app")).unwrap();
    std::fs::write(docker.dir().join("app/Dockerfile"), text).unwrap();
}

fn run_in_image(node: &Node, image: &str, script: &str) -> String {
    let run = ["run", "--rm", "--network", "none", image, "sh", "-c", script];
    node.ctl(&run).unwrap()
}

#[test]
fn docker_cli_builds_images() {
    let Some((lab, docker)) = start(&[Client::Buildx]) else { return };
    let node = lab.node(0);
    // These samples cover a check, a context, a failure and a secret. `slow` runs all cases.
    for case in ["check-only", "dockerignore", "run-fails", "run-secret"] {
        let differences = recorded::differences(&docker, node, case);
        assert!(differences.is_empty(), "{}", differences.join("\n"));
    }
    // The order matters: later checks use the file `app/f` and the cache that earlier ones leave.
    check_platforms_and_registry_cache(&docker, &lab);
    check_bake_targets(&docker, node);
    check_contexts_and_outputs(&docker, node);
    check_host_gateway(&docker);
    check_classic_builder(&docker, node);
    check_private_registry(&docker, &lab);
    check_invalid_requests(node);
    check_cancellation(node);
    check_cache_pruning(&docker);
}

/// `host-gateway` stands for the default gateway of a build step.
fn check_host_gateway(docker: &Docker) {
    // `set` splits the line of `/etc/hosts`, so that `$1` is the address.
    let check = r#"set -- $(grep node.test /etc/hosts); ip route | grep "default via $1 ""#;
    write_dockerfile(docker, &format!("FROM busybox\nRUN {check}"));
    docker.sh("docker build --add-host node.test:host-gateway app").unwrap();
}

/// Files of all kinds pass unchanged from the context to a directory and an archive as outputs.
fn check_contexts_and_outputs(docker: &Docker, node: &Node) {
    write_dockerfile(docker, "FROM scratch\nCOPY files /");
    // The builder prefetches up to 256 files and 8 MiB. The files in `d` exceed both limits.
    let create_files = "mkdir -p app/files/d app/files/d.e; cd app/files
        for n in $(seq 300); do seq $n 9000 > d/$n; done; head -c 9000000 /dev/urandom > d/large
        : > empty; echo a > 'd.e/ä b'; echo b > öl; ln d/1 hard; ln -s d/1 link; chmod 4750 hard
        cd ../..; echo files/öl > app/.dockerignore";
    docker.sh(create_files).unwrap();
    docker.sh("docker build -q -o out app; docker build -q -o - app > out.tar").unwrap();
    // Only the ignored file is missing from the output.
    docker.sh("rm app/files/öl; diff -r --no-dereference app/files out >&2").unwrap();
    assert_eq!(docker.sh("stat -c %a out/hard").unwrap(), "4750\n");
    assert_eq!(docker.sh("tar xOf out.tar 'd.e/ä b'").unwrap(), "a\n");
    // The node keeps its copy of the files, but not of those that changed with equal size and time.
    let change_content = "for file in app/files/d/1 app/files/d/2 app/files/d/large; do
        touch -r $file time; printf changed | dd of=$file conv=notrunc; touch -r time $file; done";
    docker.sh(change_content).unwrap();
    docker.sh("docker build -q -o new app; diff -r --no-dereference app/files new >&2").unwrap();

    write_dockerfile(docker, "FROM busybox\nCOPY f /");
    let build_from_stdin =
        "rm -r app/files; echo text > app/f; tar czC app . | docker build -qt piped -";
    let id = docker.sh(build_from_stdin).unwrap();
    assert_eq!(docker.sh("docker images -q --no-trunc piped").unwrap(), id);
    assert_eq!(run_in_image(node, "piped", "cat /f"), "text\n");
    refuses(docker, "docker build -f app/none app", "failed to read dockerfile");
    refuses(docker, "docker build --cgroup-parent a app", "cgroup-parent: not supported");
}

/// `DOCKER_BUILDKIT=0` selects the classic builder, which sends its context as one archive.
fn check_classic_builder(docker: &Docker, node: &Node) {
    write_dockerfile(
        docker,
        "FROM busybox\nARG A\nCOPY f /\nRUN echo $A >> /f; grep db /etc/hosts; exit $A",
    );
    let build = |exit_code| {
        let flags = format!("-t classic --add-host db:10.9.9.9 --build-arg A={exit_code}");
        format!("DOCKER_BUILDKIT=0 docker build {flags} app")
    };
    docker.sh("echo unread-4711 > app/password").unwrap();
    let output = docker.sh(&build(0)).unwrap();
    for expected in ["Step 3/3 : RUN echo", "10.9.9.9", "Successfully tagged classic:latest"] {
        assert!(output.contains(expected), "{output}");
    }
    assert_eq!(run_in_image(node, "classic", "cat /f"), "text\n0\n");
    assert!(docker.sh(&build(0)).unwrap().contains("Using cache"));
    let (client_exit_code, _) = docker.fails(&build(3)).unwrap();
    assert_eq!(client_exit_code, 3);
    let piped = "DOCKER_BUILDKIT=0 docker build --build-arg A=0 --add-host db:10.9.9.9 -f - app";
    docker.sh(&format!("{piped} < app/Dockerfile")).unwrap();
    // The archive ends in its second block of 512 bytes.
    let truncated = "tar cC app . | head -c 700 | DOCKER_BUILDKIT=0 docker build -";
    refuses(docker, truncated, "the archive of the context is truncated");
    // Neither the builds that have succeeded nor those that have failed leave their archives.
    let search = format!("! grep -rl unread-4711 {}/worker/builds", node.state_dir().display());
    harness::wait_ok("the archives to be removed", || docker.sh(&search));
}

/// The client provides the login for base images, and pushes the result.
fn check_private_registry(docker: &Docker, lab: &Lab) {
    let settings = Settings { auth: Auth::Basic, ..Settings::default() };
    let registry = LabRegistry::start(lab, settings).unwrap();
    let host = registry.host();
    write_dockerfile(docker, "FROM busybox\nLABEL a=b");
    let push = format!(
        "echo secret | docker login -u alice --password-stdin {host}
        docker build --push -t {host}/base app"
    );
    docker.sh(&push).unwrap();
    assert!(registry.inner().manifest("base", "latest").is_some());
    write_dockerfile(docker, &format!("FROM {host}/base\nLABEL c=d"));
    // Both the classic builder (0) and BuildKit (1) must pull the image again.
    for buildkit in [0, 1] {
        let build = format!("docker rmi {host}/base; DOCKER_BUILDKIT={buildkit} docker build app");
        docker.sh(&build).unwrap();
    }
    docker.sh(&format!("docker logout {host}")).unwrap();
    refuses(docker, "docker build --pull app", "denied");
}

fn check_platforms_and_registry_cache(docker: &Docker, lab: &Lab) {
    let registry = LabRegistry::start(lab, Settings::default()).unwrap();
    let host = registry.host();
    let text = "FROM --platform=$BUILDPLATFORM busybox AS compile
        ARG TARGETARCH
        RUN echo compiled-$TARGETARCH >/program; cat /program
        FROM scratch
        COPY --from=compile /program /";
    write_dockerfile(docker, text);
    let build = |flags: &str| {
        let line =
            format!("docker build --platform linux/amd64,linux/arm64 -t {host}/shop {flags} app");
        docker.sh(&format!("{line} --progress plain 2>&1")).unwrap()
    };
    let platform_count = || {
        let (_, manifest) = registry.inner().manifest("shop", "latest").unwrap();
        let index: serde_json::Value = serde_json::from_slice(&manifest).unwrap();
        index["manifests"].as_array().map(Vec::len)
    };
    let output = build(&format!("--push --cache-to type=registry,ref={host}/cache,mode=max"));
    assert!(output.contains("compiled-amd64") && output.contains("compiled-arm64"), "{output}");
    assert_eq!(platform_count(), Some(2));
    docker.sh(&format!("docker push {host}/shop")).unwrap();
    assert_eq!(platform_count(), Some(2));

    docker.sh("docker builder prune -af").unwrap();
    let output = build(&format!("--cache-from type=registry,ref={host}/cache"));
    assert!(!output.contains("compiled-a"), "neither amd64 nor arm64 is compiled: {output}");

    write_dockerfile(docker, "FROM scratch\nCOPY Dockerfile /");
    for (options, media_type, warns) in [
        ("push=true", "tar+gzip", false),
        ("push=true,compression=zstd", "tar+zstd", false),
        ("push=true,compression=estargz", "tar+gzip", true),
        ("compression=zstd", "tar+gzip", true),
    ] {
        let flag = format!("--output type=image,name={host}/packed,{options}");
        let printed = docker.sh(&format!("docker build --progress plain {flag} app 2>&1")).unwrap();
        assert_eq!(printed.contains("has no effect"), warns, "{printed}");
        let (_, manifest) = registry.inner().manifest("packed", "latest").unwrap();
        assert!(String::from_utf8_lossy(&manifest).contains(media_type), "{options}");
    }
}

/// One target of `bake` is the base of another. A result can also be exported as a Docker archive.
fn check_bake_targets(docker: &Docker, node: &Node) {
    let base = "FROM busybox\nARG CODE\nENV FROM=base\nRUN echo made >/made; exit $CODE";
    write_dockerfile(docker, base);
    let file = r#"
        target "base" { context = "app" }
        target "web" {
            context = "app"
            dockerfile-inline = "FROM base\nRUN echo $FROM >>/made"
            contexts = { base = "target:base" }
            tags = ["web"]
        }
    "#;
    std::fs::write(docker.dir().join("docker-bake.hcl"), file).unwrap();
    docker.sh("docker buildx bake web").unwrap();
    assert_eq!(run_in_image(node, "web", "cat /made"), "made\nbase\n");
    refuses(docker, "docker buildx bake --set base.args.CODE=7 web", "exit code: 7");
    let archive = "docker build -o type=docker,dest=saved.tar -t saved app
        docker rmi saved; docker load -i saved.tar";
    docker.sh(archive).unwrap();
    assert_eq!(run_in_image(node, "saved", "cat /made"), "made\n");
}

fn check_invalid_requests(node: &Node) {
    for (call, body, expected) in [
        ("POST /build?version=3", "", "invalid version"),
        ("POST /build?t=Web", "", "invalid reference format"),
        ("POST /build?buildargs=[1]", "", "buildargs"),
        ("POST /build?memory=much", "", "memory"),
        ("POST /build?cgroupparent=a", "", "cgroupparent: not supported"),
        ("POST /build?remote=client-session", "", "session"),
        // `salt` is a private file of the builder, outside of the context.
        ("POST /build?dockerfile=../../salt", "FROM busybox", "the context has no file"),
        ("POST /build", "FORM busybox", "unknown instruction"),
        ("POST /grpc", "", "no upgrade proto"),
        ("POST /session", "", "Session-Uuid"),
    ] {
        let response = http::request(node, call, body).unwrap();
        let text = response.text();
        assert!(
            response.status == 400 && text.contains(expected),
            "{call}: {} {text}",
            response.status
        );
    }
    // Bytes that are not HTTP/2 after the upgrade make the daemon close the connection.
    let mut stream = http::connect(node).unwrap();
    let upgrade = "POST /grpc HTTP/1.1\r\nConnection: Upgrade\r\nUpgrade: h2c\r\n\r\n";
    let not_http2 = [7; 100];
    stream.write_all(&[upgrade.as_bytes(), &not_http2].concat()).unwrap();
    let mut answer = vec![];
    stream.read_to_end(&mut answer).unwrap();
    assert!(answer.starts_with(b"HTTP/1.1 101 "));
}

/// A build ends when it is canceled, and when its client disconnects.
fn check_cancellation(node: &Node) {
    let containers = node.state_dir().join("worker/builds/containers");
    let running_steps = || {
        std::fs::read_dir(&containers)
            .map(|all| all.flatten().filter(|entry| entry.path().is_dir()).count())
    };
    let before = running_steps().unwrap();
    for sends_cancel in [true, false] {
        let mut stream = http::connect(node).unwrap();
        let text = "FROM busybox\nRUN sleep 1000";
        let head = "POST /build?buildid=a HTTP/1.1\r\nConnection: close";
        write!(stream, "{head}\r\nContent-Length: {}\r\n\r\n{text}", text.len()).unwrap();
        wait_until("the step", || Ok(running_steps()? > before));
        if sends_cancel {
            assert_eq!(http::request(node, "POST /build/cancel?id=a", "").unwrap().status, 200);
            let mut answer = String::new();
            stream.read_to_string(&mut answer).unwrap();
            assert!(answer.contains("build canceled"), "{answer}");
        }
        drop(stream);
        wait_until("the end of the step", || Ok(running_steps()? == before));
    }
}

fn check_cache_pruning(docker: &Docker) {
    let size = || {
        let rows = docker.json("docker system df --format json").unwrap();
        rows.into_iter().find(|row| row["Type"] == "Build Cache").unwrap()["Size"].clone()
    };
    docker.sh("docker builder prune -f --filter until=1h").unwrap();
    assert_ne!(size(), "0B");
    docker.sh("docker system prune -af").unwrap();
    assert_eq!(docker.sh("docker images -aq").unwrap(), "");
    assert_eq!(size(), "0B");
}
