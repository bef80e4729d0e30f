//! Managed volume plugins, with one that is made of Debian's rclone.

mod slow;

use std::path::{Path, PathBuf};

use harness::image::ImageRecipe;
use harness::layer::{Layer, LayerFiles};
use harness::registry::{LabRegistry, Settings, TestImage};
use harness::{Lab, Node, Signal, applications, has_containers, skip, wait_until, words};
use serde_json::{Value, json};

const MANIFEST_MEDIA_TYPE: &str = "application/vnd.docker.distribution.manifest.v2+json";
const CONFIG_MEDIA_TYPE: &str = "application/vnd.docker.plugin.v1+json";
const LAYER_MEDIA_TYPE: &str = "application/vnd.docker.image.rootfs.diff.tar.gzip";

/// A registry with the plugin `team/rclone`, which serves a directory of the lab as `/remote`.
struct Publisher {
    registry: LabRegistry,
    layers: [Layer; 2],
    remote: PathBuf,
}

impl Publisher {
    /// Starts the registry, and a swarm of one manager and `workers`, or prints why it cannot.
    fn with_swarm(workers: usize, daemon_args: &[&str]) -> Option<(Lab, Self)> {
        if !Path::new("/dev/fuse").exists() {
            skip("the kernel has no FUSE");
            return None;
        }
        if !has_containers() {
            return None;
        }
        let mut lab = harness::lab_with(daemon_args)?;
        let layers = applications::download(env!("CARGO_TARGET_TMPDIR").as_ref(), |debian| {
            let mut files = LayerFiles::default();
            for package in debian.packages(&["rclone", "fuse3"])? {
                files.add_package(&package)?;
            }
            Ok([applications::base(&debian.base()?)?, files.finish()?])
        })?;
        lab.form_swarm(1, workers).unwrap();
        lab.load_image(&ImageRecipe::busybox()).unwrap();
        let publisher = Self {
            registry: LabRegistry::start(&lab, Settings::default()).unwrap(),
            layers,
            remote: lab.dir().join("remote"),
        };
        std::fs::create_dir(&publisher.remote).unwrap();
        publisher.push("team/rclone", &json!({}));
        Some((lab, publisher))
    }

    /// Adds a plugin in whose configuration some fields are replaced, and returns its name.
    fn push(&self, repository: &str, fields: &Value) -> String {
        let mut config = json!({
            "description": "rclone\u{1b}[2J", // An escape sequence, which lists must not print.
            "interface": {"socket": "rclone.sock", "types": ["docker.volumedriver/1.0"]},
            // Without `--forget-state`, rclone 1.60 never opens its socket if a volume was mounted.
            "entrypoint": ["rclone", "serve", "docker", "--base-dir=/mnt", "--forget-state"],
            "args": {"name": "args", "value": [], "settable": ["value"]},
            "env": [{"name": "TOKEN", "value": "", "settable": ["value"]}],
            "linux": {"capabilities": ["CAP_SYS_ADMIN"], "devices": [{"path": "/dev/fuse"}]},
            "network": {"type": "host"},
            "mounts": [{
                "name": "remote", "source": self.remote, "destination": "/remote",
                "type": "bind", "options": ["rbind"], "settable": ["source"],
            }],
            "propagatedMount": "/mnt",
        });
        for (name, value) in fields.as_object().unwrap() {
            config[name] = value.clone();
        }
        let registry = self.registry.inner();
        let blob = |kind: &str, bytes: &[u8]| {
            let digest = registry.push_blob(repository, bytes.to_vec()).to_string();
            json!({"mediaType": kind, "digest": digest, "size": bytes.len()})
        };
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": MANIFEST_MEDIA_TYPE,
            "config": blob(CONFIG_MEDIA_TYPE, config.to_string().as_bytes()),
            "layers": self.layers.each_ref().map(|layer| blob(LAYER_MEDIA_TYPE, layer.packed())),
        });
        registry.push_manifest(repository, "latest", MANIFEST_MEDIA_TYPE, manifest.to_string());
        self.name(repository)
    }

    fn name(&self, repository: &str) -> String {
        format!("{}/{repository}", self.registry.host())
    }

    /// Waits until `log` in the remote directory has `count` lines. Each writer adds one.
    fn wait_for_lines(&self, count: usize) {
        wait_until("the lines of the file", || {
            let text = std::fs::read_to_string(self.remote.join("log")).unwrap_or_default();
            Ok(text.lines().count() == count)
        });
    }
}

/// Completes a command with a program that appends a line to `/data/log`, and keeps running.
fn start_writer(node: &Node, command: &str) {
    let script = "echo started >>/data/log; exec /bin/busybox sleep 1000";
    let program = vec!["busybox:1", "/bin/busybox", "sh", "-c", script];
    node.ctl(&[words(command), program].concat()).unwrap();
}

/// Whether the node has mounts or files of any plugin.
fn has_leftovers(node: &Node) -> bool {
    let mounts = std::fs::read_to_string(format!("/proc/{}/mounts", node.pid().unwrap()));
    let has_files = ["installed", "tmp"].iter().any(|dir| {
        let entries = std::fs::read_dir(node.state_dir().join("worker/plugins").join(dir));
        entries.is_ok_and(|mut entries| entries.next().is_some())
    });
    has_files || mounts.unwrap().contains(node.state_dir().to_str().unwrap())
}

#[test]
fn managed_plugin_serves_volumes_across_restarts() {
    let Some((mut lab, publisher)) = Publisher::with_swarm(0, &[]) else { return };
    let node = lab.node(0);
    refusals_install_nothing(node, &publisher);
    let name = publisher.name("team/rclone");
    let install = format!("plugin install --grant-all-permissions --alias rclone {name}");
    // A plugin that fails to start stays installed, but disabled.
    node.refuses(&format!("{install} args=--wrong"), "unknown flag: --wrong");
    node.refuses(&install, "plugin rclone:latest already exists");
    node.refuses("volume create -d rclone media", "it is disabled");
    node.run("plugin set rclone args=--vfs-cache-mode=writes");
    node.run("plugin enable rclone");
    let list = node.run("plugin ls --format {{.Name}},{{.Enabled}},{{.Description}}");
    assert!(list.starts_with("rclone:latest,true,rclone") && !list.contains('\x1b'));

    node.run("volume create -d rclone -o remote=/remote -o vfs-write-back=0s media");
    let run = "run -d --name web --restart always --stop-timeout 0 --volume-driver rclone";
    start_writer(node, &format!("{run} -v media:/data"));
    publisher.wait_for_lines(1);
    assert_eq!(node.run("ps --all --format {{.Names}}"), "web\n");
    node.run("system prune --force --all --volumes");
    node.refuses("plugin disable rclone", "in use by container web");
    node.refuses("plugin set rclone TOKEN=1", "disable it first");
    node.refuses("plugin rm rclone", "disable it first");

    // The plugin keeps running while the daemon restarts, and is restarted after its own crash.
    let read = "exec web /bin/busybox cat /data/log";
    let plugin_pids = node.pids_of("rclone").unwrap();
    node.stop_daemon(Signal::KILL).unwrap();
    node.start_daemon().unwrap();
    node.run("run --rm -v media:/data busybox:1 /bin/busybox test -s /data/log");
    assert_eq!(node.run(read), "started\n");
    assert_eq!(node.pids_of("rclone").unwrap(), plugin_pids);

    node.signal(plugin_pids[0], Signal::KILL).unwrap();
    wait_until("a new process of the plugin", || {
        let pids = node.pids_of("rclone")?;
        Ok(!pids.is_empty() && pids != plugin_pids)
    });
    node.run("restart web");
    publisher.wait_for_lines(2);

    lab.node_mut(0).power_off();
    lab.node_mut(0).power_on().unwrap();
    let node = lab.node(0);
    // The rest of the test runs with shared mount propagation, which systemd sets up at boot.
    harness::run(node.command("mount").unwrap().args(["--make-rshared", "/"])).unwrap();
    node.start_daemon().unwrap();
    publisher.wait_for_lines(3);

    node.run("stop web");
    node.run("plugin disable rclone");
    assert!(node.pids_of("rclone").unwrap().is_empty());
    node.refuses("start web", "it is disabled");
    node.refuses("plugin rm rclone", "in use by volume media");
    node.run("plugin enable rclone");
    node.run("start web");
    publisher.wait_for_lines(4);
    node.run("plugin rm --force rclone");
    node.run("rm --force web");
    node.run("volume rm media");
    assert!(!has_leftovers(node) && node.pids_of("rclone").unwrap().is_empty());
    assert!(publisher.remote.join("log").exists());
}

fn refusals_install_nothing(node: &Node, publisher: &Publisher) {
    let name = publisher.name("team/rclone");
    let refusal = node.refuses(&format!("plugin install {name}"), "--grant-all-permissions");
    for privilege in ["network: [host]", "device: [/dev/fuse]", "[CAP_SYS_ADMIN]"] {
        assert!(refusal.errors.contains(privilege), "{refusal:?}");
    }
    let interface = json!({"socket": "a.sock", "types": ["docker.logdriver/1.0"]});
    let logs = publisher.push("logs", &json!({"interface": interface}));
    publisher.registry.inner().push("web", "latest", &TestImage::new());
    for (arguments, expected) in [
        (logs, "only volume plugins"),
        (publisher.name("web"), "is not a plugin"),
        (format!("{name} OTHER=1"), "\"OTHER\" is not settable"),
        (format!("--alias local {name}"), "the built-in driver"),
    ] {
        let line = format!("plugin install --grant-all-permissions {arguments}");
        node.refuses(&line, expected);
    }
    assert_eq!(node.run("plugin ls --quiet"), "");
    assert!(!has_leftovers(node));
}
