//! Commands that delete something keep everything else, in `swarmctl` and in Docker's API.

use harness::docker::http;
use harness::{HostOptions, Node, wait_until};

const IMAGE_AND_PROGRAM: &str = "busybox:1 /bin/busybox";
const CREATE_OFFLINE: &str = "create --network none";
const LIST_CONTAINERS: &str = "ps -a --format {{.Names}}";
const LIST_IMAGES: &str = "image ls --format {{.Repository}}";
const LIST_VOLUMES: &str = "volume ls -q";
const ANONYMOUS_NAME_LEN: usize = 64;

/// The client that deletes.
#[derive(Clone, Copy, Debug)]
enum FrontEnd {
    Swarmctl,
    DockerApi,
}

impl FrontEnd {
    const ALL: [Self; 2] = [Self::Swarmctl, Self::DockerApi];

    /// Runs `swarmctl COMMAND`, or sends the equivalent HTTP `call`. Returns whether it succeeded.
    fn attempt(self, node: &Node, command: &str, call: &str) -> bool {
        match self {
            Self::Swarmctl => node.try_run(command).is_ok(),
            Self::DockerApi => {
                let (method, path) = call.split_once(' ').unwrap();
                let call = format!("{method} {}", http::escape(path));
                http::request(node, &call, "").unwrap().status < 300
            }
        }
    }

    fn run(self, node: &Node, command: &str, call: &str) {
        assert!(self.attempt(node, command, call), "{self:?}: {command}");
    }
}

/// The sorted names that a command lists, separated by spaces. An anonymous volume becomes `*`, and
/// a task such as `web.1.ID` becomes `web`.
fn list(node: &Node, command: &str) -> String {
    let text = node.run(command);
    let mut names: Vec<&str> = text
        .lines()
        .map(|name| name.split('.').next().unwrap())
        .map(|name| if name.len() == ANONYMOUS_NAME_LEN { "*" } else { name })
        .collect();
    names.sort_unstable();
    names.join(" ")
}

/// Builds the image `name` with a label of that name, and a copy of its Dockerfile called `file`.
fn build(node: &Node, name: &str, file: &str) {
    let context = node.dir().join("context");
    std::fs::create_dir_all(&context).unwrap();
    let text = format!("FROM busybox:1\nLABEL {name}=1\nCOPY Dockerfile /{file}\n");
    std::fs::write(context.join("Dockerfile"), text).unwrap();
    node.run(&format!("build -q -t {name} {}", context.display()));
}

#[test]
fn deletions_keep_everything_else() {
    let Some(lab) = harness::lab_with_busybox(HostOptions::default(), &[]) else { return };
    let node = lab.node(0);
    build(node, "keep", "file");
    build(node, "app", "first");
    let dockerfile = node.dir().join("context/Dockerfile");
    for name in ["used", "idle"] {
        node.run(&format!("secret create {name} {}", dockerfile.display()));
        node.run(&format!("config create {name} {}", dockerfile.display()));
    }
    node.run("network create back");
    node.run(
        "service create -q --name web --no-resolve-image --stop-signal KILL --network back \
         --secret used --config used --volume data:/data app:latest",
    );
    node.run("exec web.1 /bin/busybox cp /first /data/rows");

    // Each case continues with the objects that the previous ones have left. The first one finds
    // the images `busybox`, `keep` and `app`, the volume `data` and the task of `web`.
    harness::cases!(
        node,
        [
            container_removal_keeps_named_and_shared_volumes,
            link_removal_keeps_both_containers,
            container_prune_keeps_what_runs_or_is_protected,
            volume_prune_keeps_named_used_and_bind_volumes,
            cache_prune_keeps_images,
            image_prune_keeps_what_is_named_protected_or_used,
            system_prune_keeps_named_volumes_and_what_is_used,
            service_removal_keeps_what_the_service_used,
            removal_by_name_keeps_similar_names,
            leaving_keeps_images_and_volumes,
        ]
    );
}

fn container_removal_keeps_named_and_shared_volumes(node: &Node) {
    let mounts = "-v named:/named -v /bin";
    node.run(&format!("run --rm --network none {mounts} {IMAGE_AND_PROGRAM} true"));
    wait_until("the removal", || Ok(list(node, LIST_CONTAINERS) == "web"));
    assert_eq!(list(node, LIST_VOLUMES), "data named");
    for front_end in FrontEnd::ALL {
        node.run(&format!("{CREATE_OFFLINE} --name one {mounts} busybox:1"));
        node.run(&format!("{CREATE_OFFLINE} --name two --volumes-from one busybox:1"));
        front_end.run(node, "rm -v one", "DELETE /containers/one?v=1");
        front_end.run(node, "rm two", "DELETE /containers/two");
        assert_eq!(list(node, LIST_VOLUMES), "* data named", "{front_end:?}");
        front_end.run(node, "volume prune -f", "POST /volumes/prune"); // This removes `*`.
        let has_removed_task =
            front_end.attempt(node, "rm -f web.1", "DELETE /containers/web.1?force=1");
        assert!(!has_removed_task, "{front_end:?}");
    }
    assert_eq!(list(node, LIST_VOLUMES), "data named");
}

fn link_removal_keeps_both_containers(node: &Node) {
    node.run("create --name one busybox:1");
    node.run("create --name two --link one:a --link one:b busybox:1");
    node.run("rm --link two/a");
    FrontEnd::DockerApi.run(node, "removal of a link", "DELETE /containers/two/b?link=1");
    assert_eq!(node.run("rm one two"), "one\ntwo\n");
}

fn container_prune_keeps_what_runs_or_is_protected(node: &Node) {
    node.run("run -d --network none --name runs -v named:/named busybox:1");
    node.run(&format!("{CREATE_OFFLINE} --name protected keep"));
    for front_end in FrontEnd::ALL {
        node.run(&format!("{CREATE_OFFLINE} --name idle -v /anonymous busybox:1"));
        let call = r#"POST /containers/prune?filters={"until":["1h"]}"#;
        front_end.run(node, "container prune -f --filter until=1h", call);
        assert_eq!(list(node, LIST_CONTAINERS), "idle protected runs web");
        let call = r#"POST /containers/prune?filters={"label!":["keep"]}"#;
        front_end.run(node, "container prune -f --filter label!=keep", call);
        assert_eq!(list(node, LIST_CONTAINERS), "protected runs web", "{front_end:?}");
    }
    assert_eq!(list(node, LIST_VOLUMES), "* * data named", "the volumes must stay");

    // Events can be filtered by the labels of images, also after the removal of the container.
    node.run("container prune -f --filter label=keep");
    for (label, expected) in [("keep", "create destroy"), ("app", "create start")] {
        let command = format!("events --since 1h --until 0s --format json --filter label={label}");
        wait_until(&command, || {
            let events = node.try_run(&command)?;
            let is_reported = |action| events.contains(&format!(r#""Action":"{action}""#));
            Ok(expected.split(' ').all(is_reported))
        });
    }
}

fn volume_prune_keeps_named_used_and_bind_volumes(node: &Node) {
    node.refuses("volume rm -f named", "in use by container runs");
    let bind_options = "-o type=none -o o=bind -o device=";
    let directory = node.dir().join("context");
    node.run(&format!("volume create {bind_options}{} bind", directory.display()));
    node.run("volume create --label keep protected");
    for front_end in FrontEnd::ALL {
        node.run("volume create idle");
        front_end.run(node, "volume prune -f", "POST /volumes/prune");
        assert_eq!(list(node, LIST_VOLUMES), "bind data idle named protected");
        // Before API version 1.42, a prune also removes named volumes.
        let call = r#"POST /v1.41/volumes/prune?filters={"label!":["keep"]}"#;
        front_end.run(node, "volume prune -af --filter label!=keep", call);
        assert_eq!(list(node, LIST_VOLUMES), "bind data named protected", "{front_end:?}");
        assert!(!front_end.attempt(node, "volume rm -f data", "DELETE /volumes/data?force=1"));
    }
    node.run("volume rm bind");
    assert!(directory.join("Dockerfile").exists());
}

fn cache_prune_keeps_images(node: &Node) {
    for front_end in FrontEnd::ALL {
        front_end.run(node, "builder prune -f", "POST /build/prune");
    }
    let content = node.run("run --rm --network none keep /bin/busybox cat /file");
    assert!(content.contains("LABEL keep"), "{content}");
}

fn image_prune_keeps_what_is_named_protected_or_used(node: &Node) {
    for front_end in FrontEnd::ALL {
        // The image of the running task loses its name.
        build(node, "app", "second");
        front_end.run(node, "image prune -f", "POST /images/prune");
        // Contradictory selections are refused.
        let call = r#"POST /images/prune?filters={"dangling":["true","false"]}"#;
        assert!(!front_end.attempt(node, "image prune -af --filter dangling=true", call));
        assert_eq!(list(node, LIST_IMAGES), "<none> app busybox keep");
        let call = r#"POST /images/prune?filters={"dangling":["false"],"label!":["keep"]}"#;
        front_end.run(node, "image prune -af --filter label!=keep", call);
        assert_eq!(list(node, LIST_IMAGES), "<none> busybox keep", "{front_end:?}");
    }
}

fn system_prune_keeps_named_volumes_and_what_is_used(node: &Node) {
    // A system prune spares what its filter excludes, and all volumes without `--volumes`.
    node.run("volume create -o type=tmpfs -o device=tmpfs memory");
    node.run(&format!("{CREATE_OFFLINE} --name protected -v /anonymous keep"));
    node.run("system prune -af --filter label!=keep");
    assert_eq!(list(node, LIST_CONTAINERS), "protected runs web");
    assert_eq!(list(node, LIST_IMAGES), "<none> busybox keep");
    node.run("system prune -f");
    assert_eq!(list(node, LIST_VOLUMES), "* data memory named protected");
    node.run("system prune -f --volumes");
    assert_eq!(list(node, LIST_VOLUMES), "data memory named protected");
    node.run("system prune -af --volumes");
    assert_eq!(list(node, LIST_VOLUMES), "data memory named");
    assert_eq!(list(node, LIST_CONTAINERS), "runs web");
    assert_eq!(list(node, LIST_IMAGES), "<none> busybox");
    node.run("exec web.1 /bin/busybox cat /first /data/rows"); // The task still has its files.
}

fn service_removal_keeps_what_the_service_used(node: &Node) {
    node.run("service create -d --replicas 0 --no-resolve-image --name web2 app");
    node.run("service rm web");
    wait_until("the removal", || Ok(list(node, LIST_CONTAINERS) == "runs"));
    // `web` is now only a prefix of `web2`, which a second removal must not select.
    for front_end in FrontEnd::ALL {
        assert!(!front_end.attempt(node, "service rm web", "DELETE /services/web"));
    }
    assert_eq!(list(node, "service ls --format {{.Name}}"), "web2");
    assert_eq!(list(node, LIST_IMAGES), "<none> busybox");
    assert_eq!(list(node, "secret ls --format {{.Name}}"), "idle used");
    assert_eq!(list(node, "config ls --format {{.Name}}"), "idle used");
    node.run("network inspect back"); // The network still exists.
}

fn removal_by_name_keeps_similar_names(node: &Node) {
    for name in ["idle", "used"] {
        node.run(&format!("token create -q {name}"));
    }
    FrontEnd::DockerApi.run(node, "secret rm idle", "DELETE /secrets/idle");
    for kind in ["config", "token"] {
        node.run(&format!("{kind} rm idle"));
        node.try_run(&format!("{kind} rm use")).unwrap_err(); // Only a prefix of `used`.
        let names = list(node, &format!("{kind} ls --format {{{{.Name}}}}"));
        assert_eq!(names, "used", "{kind}");
    }
    assert_eq!(list(node, "secret ls --format {{.Name}}"), "used");
    node.try_run("volume rm dat").unwrap_err(); // Only a prefix of `data`.
}

fn leaving_keeps_images_and_volumes(node: &Node) {
    node.run("leave --force");
    assert_eq!(list(node, LIST_IMAGES), "<none> busybox");
    let read = format!("run --rm --network none -v data:/data {IMAGE_AND_PROGRAM} cat /data/rows");
    assert!(node.run(&read).contains("LABEL app"));
    node.run("rm -f runs");
}
