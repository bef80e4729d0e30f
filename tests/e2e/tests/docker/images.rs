//! The docker CLI manages images and volumes, and uses a registry.

use std::io::{Read as _, Write as _};
use std::net::Shutdown;

use harness::docker::{Docker, http};
use harness::image::ImageRecipe;
use harness::registry::{Auth, LabRegistry, Settings};
use harness::{Node, wait_until};
use serde_json::json;

use crate::docker::containers::lab_for_containers;

const TAR_BLOCK_BYTES: usize = 512;

#[test]
fn docker_cli_manages_images_and_volumes() {
    let Some(mut lab) = lab_for_containers(&[]) else { return };
    lab.add_node().unwrap();
    let node = lab.node(0);
    node.start_daemon().unwrap();
    let Some(docker) = Docker::new(node) else { return };
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    let settings = Settings { auth: Auth::Basic, ..Settings::default() };
    let registry = LabRegistry::start(&lab, settings).unwrap();
    // Each step uses the images, volumes and files that the previous ones leave.
    import_save_and_load(&docker);
    filter_lists(&docker);
    push_and_pull(&docker, node, &registry);
    manage_volumes(&docker, node);
    invalid_requests_change_nothing(&docker, node);
    remove_and_prune(&docker, node);
}

/// Asserts that a shell line fails, and that its error output contains `expected`.
pub(crate) fn refuses(docker: &Docker, line: &str, expected: &str) {
    let (_exit_code, error) = docker.fails(line).unwrap();
    assert!(error.contains(expected), "{line}: {error}");
}

/// The sorted names that `docker images` lists with these flags.
fn image_names(docker: &Docker, flags: &str) -> String {
    let list = format!("docker images {flags} --format '{{{{.Repository}}}}:{{{{.Tag}}}}' | sort");
    docker.sh(&list).unwrap().trim().replace('\n', " ")
}

/// Creates `files:1` and `files:2`.
fn import_save_and_load(docker: &Docker) {
    let import = "echo text > f; tar cf files.tar f
        docker import -m first -c 'LABEL team=shop' -c 'CMD [\"/f\"]' files.tar files:1";
    let id = docker.sh(import).unwrap();
    // `json` returns all printed documents, and the only one of `inspect` is an array.
    let image = &docker.json("docker image inspect files:1").unwrap()[0][0];
    assert_eq!(image["Id"], id.trim());
    assert_eq!(image["Config"]["Cmd"], json!(["/f"]));
    let history = docker.json("docker history --format json files:1").unwrap();
    assert_eq!(history[0]["Comment"], "first");

    // A repository without a tag means all its tags.
    let save = "docker tag files:1 files:2; docker save files | gzip > saved.tgz
        docker rmi files:1 files:2";
    let removed = docker.sh(save).unwrap();
    assert_eq!(removed, format!("Untagged: files:1\nUntagged: files:2\nDeleted: {id}"));
    let loaded = docker.sh("docker load -i saved.tgz").unwrap();
    assert_eq!(loaded, "Loaded image: files:1\nLoaded image: files:2\n");
    assert_eq!(docker.sh("docker images -q --no-trunc files:2").unwrap(), id);
    refuses(docker, "docker save -o x.tar files:1 none", "No such image: none:latest");
}

fn filter_lists(docker: &Docker) {
    for (flags, expected) in [
        ("", "busybox:1 files:1 files:2"),
        ("'f*:2'", "files:2"),
        ("docker.io/library/busybox", "busybox:1"),
        ("-f label=team=shop", "files:1 files:2"),
        ("-f before=files:1", "busybox:1"),
        ("-f since=files:1", ""),
        ("-f dangling=true", ""),
    ] {
        assert_eq!(image_names(docker, flags), expected, "{flags}");
    }
}

fn push_and_pull(docker: &Docker, node: &Node, registry: &LabRegistry) {
    let host = registry.host();
    let name = format!("{host}/team/files");
    // The only account of the registry is `alice` with the password `secret`.
    let login =
        |password| format!("echo {password} | docker login -u alice --password-stdin {host}");
    docker.sh(&format!("docker tag files:1 {name}:1; docker tag busybox:1 {name}:2")).unwrap();
    refuses(docker, &format!("docker push {name}:1"), "denied");
    refuses(docker, &login("wrong"), "refused the credentials");
    assert!(docker.sh(&login("secret")).unwrap().contains("Login Succeeded"));
    refuses(docker, &format!("docker push {name}:3"), "does not exist locally");
    let pushed = docker.sh(&format!("docker push --all-tags {name}")).unwrap();
    let (_, manifest) = registry.inner().manifest("team/files", "2").unwrap();
    assert!(pushed.ends_with(&format!(" size: {}\n", manifest.len())), "{pushed}");

    docker.sh(&format!("docker rmi {name}:1 {name}:2 files:1 files:2")).unwrap();
    let pulled = docker.sh(&format!("docker pull {name}:1")).unwrap();
    for expected in ["1: Pulling from team/files", "Pull complete", "Downloaded newer image"] {
        assert!(pulled.contains(expected), "{pulled}");
    }
    let digest = pulled.lines().find_map(|line| line.strip_prefix("Digest: ")).unwrap();
    assert!(pushed.contains(&format!("1: digest: {digest}")), "{pushed}");
    let again = docker.sh(&format!("docker pull {name}@{digest}")).unwrap();
    assert!(again.contains("Image is up to date"), "{again}");
    docker.sh(&format!("docker pull --all-tags {name}")).unwrap();
    assert_eq!(image_names(docker, &name), format!("{name}:1 {name}:2"));
    refuses(docker, &format!("docker pull {name}:3"), "not found");
    refuses(docker, &format!("docker pull --platform linux/s390x {name}:1"), "linux/s390x");
    check_service_image_is_pinned(docker, node, &name, digest);
}

/// The client pins the image `name:1` of a service to the digest that `/distribution` reports.
fn check_service_image_is_pinned(docker: &Docker, node: &Node, name: &str, digest: &str) {
    let create = format!(
        "docker swarm init --advertise-addr {} >&2
        docker service create -qd --with-registry-auth --replicas 0 --name web {name}:1 >&2
        docker service inspect web; docker swarm leave -f >&2",
        node.address()
    );
    let task = &docker.json(&create).unwrap()[0][0]["Spec"]["TaskTemplate"];
    assert_eq!(task["ContainerSpec"]["Image"], format!("{name}:1@{digest}"));
    assert_eq!(task["Placement"]["Platforms"][0]["OS"], "linux");
}

fn manage_volumes(docker: &Docker, node: &Node) {
    let create = "docker volume create --label team=shop data; docker volume create data
        docker volume create idle";
    assert_eq!(docker.sh(create).unwrap(), "data\ndata\nidle\n");
    let anonymous = docker.sh("docker volume create").unwrap();
    // The container `writer` keeps `busybox:1` and `data` in use until the last step removes it.
    let write =
        "run --name writer --network none -v data:/d busybox:1 /bin/busybox cp /bin/busybox /d";
    node.run(write);
    let volume = &docker.json("docker volume inspect data").unwrap()[0][0];
    assert_eq!(volume["Labels"], json!({"team": "shop"}));
    // The filter `name` matches a part of the name, such as `at` in `data`.
    for filter in ["label=team", "name=at", "dangling=false"] {
        // `grep` omits the anonymous volume, whose name is 64 hexadecimal digits.
        let list = format!("docker volume ls -q -f {filter} | grep -v '^[0-9a-f]\\{{64\\}}'");
        assert_eq!(docker.sh(&list).unwrap(), "data\n", "{filter}");
    }
    let usage = docker.json("docker system df --format json").unwrap();
    // Row 0 has the images `files` and `busybox`, row 2 the volumes. `writer` uses one of each.
    let total_and_active = |row: usize| json!([usage[row]["TotalCount"], usage[row]["Active"]]);
    assert_eq!(total_and_active(0), json!(["2", "1"]));
    assert_eq!(total_and_active(2), json!(["3", "1"]));
    assert_ne!(usage[2]["Size"], "0B");

    refuses(docker, "docker volume rm -f data", "volume is in use");
    refuses(docker, "docker volume rm none", "no such volume");
    docker.sh("docker volume rm -f none").unwrap();
    assert!(docker.sh("docker volume prune -f").unwrap().contains(&anonymous));
    assert_eq!(docker.sh("docker volume ls -q").unwrap(), "data\nidle\n");
    docker.sh("docker volume prune -af").unwrap();
    assert_eq!(docker.sh("docker volume ls -q").unwrap(), "data\n");
}

fn invalid_requests_change_nothing(docker: &Docker, node: &Node) {
    let state = || docker.sh("docker images -aq; docker volume ls -q").unwrap();
    let before = state();
    let saved = std::fs::read(docker.dir().join("saved.tgz")).unwrap();
    let not_an_archive = [7; 2000];
    // Each row has a call, its body, the expected status, and a text in the response.
    #[rustfmt::skip]
    let cases: &[(&str, &[u8], u16, &str)] = &[
        ("GET /images/json?filters={%22x%22:[%22y%22]}", b"", 400, "invalid filter 'x'"),
        ("GET /images/json?filters={%22reference%22:[%22[%22]}", b"", 400, "reference=["),
        ("GET /images/none/json", b"", 404, "No such image: none:latest"),
        ("GET /images/%00%0a../history", b"", 400, "not an image name"),
        ("GET /images/get", b"", 400, "names"),
        ("GET /images/search?term=a&limit=101", b"", 400, "limit"),
        ("GET /distribution/Web/json", b"", 400, "invalid reference format"),
        ("GET /system/df?type=x", b"", 400, "build-cache"),
        ("POST /images/busybox:1/tag?repo=Web", b"", 400, "invalid reference format"),
        ("POST /images/create", b"", 400, "fromImage"),
        ("POST /images/create?fromSrc=file:///f", b"", 400, "fromSrc: not supported"),
        ("POST /images/create?fromSrc=-&changes=RUN+x", b"", 400, "changes"),
        ("POST /images/create?fromSrc=-", &not_an_archive, 400, "archive"),
        ("POST /images/load", &saved[..saved.len() / 2], 400, "archive"),
        ("POST /images/prune?filters={%22until%22:[%22x%22]}", b"", 400, "until=x"),
        ("DELETE /images/busybox:1?platforms=x", b"", 400, "platforms: not supported"),
        ("POST /auth", b"{}", 401, "password"),
        ("POST /volumes/create", br#"{"Name":"../x"}"#, 400, "not a valid volume name"),
        ("POST /volumes/create", br#"{"Labels":[1]}"#, 400, "Labels"),
        ("POST /volumes/create", br#"{"ClusterVolumeSpec":{"Group":"a"}}"#, 400, "cluster volumes"),
        ("DELETE /volumes/..%2f..", b"", 404, "no such volume"),
    ];
    for (call, body, status, expected) in cases {
        let response = http::request(node, call, body).unwrap();
        let text = response.text();
        assert!(
            response.status == *status && text.contains(expected),
            "{call}: {} {text}",
            response.status
        );
    }
    // The client disconnects after one file (two tar blocks), where an archive could also end.
    let archive = std::fs::read(docker.dir().join("files.tar")).unwrap();
    let mut stream = http::connect(node).unwrap();
    let call = "POST /images/create?fromSrc=-&repo=cut";
    let head = format!("{call} HTTP/1.1\r\nContent-Length: {}\r\n\r\n", archive.len());
    stream.write_all(&[head.as_bytes(), &archive[..2 * TAR_BLOCK_BYTES]].concat()).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    stream.read_to_end(&mut vec![]).unwrap();
    let temporary_dir = node.state_dir().join("images/tmp");
    wait_until("the end of the import", || Ok(std::fs::read_dir(&temporary_dir)?.count() == 0));
    assert_eq!(state(), before);
}

fn remove_and_prune(docker: &Docker, node: &Node) {
    // Imports without a name make dangling images.
    docker.sh("docker import files.tar; docker import files.tar").unwrap();
    let dangling = || docker.sh("docker images -q -f dangling=true").unwrap().lines().count();
    docker.sh("docker image prune -f --filter until=1h").unwrap();
    assert_eq!(dangling(), 2);
    docker.sh("docker image prune -f").unwrap();
    assert_eq!(dangling(), 0);
    let pruned = docker.sh("docker image prune -af --filter label=team").unwrap();
    assert!(pruned.contains("team/files:1") && !pruned.contains("busybox"), "{pruned}");
    refuses(docker, "docker rmi $(docker images -q busybox)", "conflict: unable to remove");
    node.ctl(&["container", "rm", "writer"]).unwrap();
    docker.sh("docker image prune -af; docker volume rm data").unwrap();
    assert_eq!(image_names(docker, "-a"), "");
}
