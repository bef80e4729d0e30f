//! Copies of files to containers that do not run, and the filling of their volumes.

use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use runtime::files::FileRequest;
use test_machine::until;
use types::container_spec::{Mount, MountKind};
use types::local::LocalSpec;

use super::{Node, spec, with_task};

/// A mount of the volume `source`, which is anonymous if the name is empty.
fn volume(source: &str, target: &str) -> Mount {
    Mount {
        kind: MountKind::Volume,
        source: source.to_owned(),
        target: target.into(),
        ..Mount::default()
    }
}

fn mounting(script: &str, mounts: &[Mount]) -> LocalSpec {
    with_task(spec(script), |task| task.container.mounts = mounts.to_vec())
}

impl Node {
    fn volume_dir(&self, name: &str) -> PathBuf {
        self.machine.volumes().get(name).unwrap().mountpoint.unwrap()
    }

    /// Copies a file named "copy", which contains the name of its directory, to a container.
    async fn copy_into(&self, container: &str, dir: &str) -> Result<(), runtime::Error> {
        let files = self.local().files(self.handle(container).await).await.unwrap();
        // Like real clients, stat the target first.
        files.container().describe_file(dir.to_owned()).await?;
        let mut archive = tar::Builder::new(Vec::new());
        let mut header = tar::Header::new_gnu();
        let text = format!("{dir}\n");
        header.set_size(text.len() as u64);
        header.set_mode(0o644);
        header.set_uid(0);
        header.set_gid(0);
        archive.append_data(&mut header, "copy", text.as_bytes()).unwrap();
        let mut transfer = files.container().transfer_files(&FileRequest::Write {
            path: dir.to_owned(),
            keep_owners: false,
            keep_kinds: true,
            owner: String::new(),
        })?;
        let archive = archive.into_inner().unwrap();
        // If the process that unpacks refuses the request, this fails, and `finish` has the reason.
        drop(transfer.take_input().unwrap().write_all(&archive));
        transfer.finish().await
    }
}

#[tokio::test]
async fn copies_reach_the_mounts_of_new_containers() {
    for has_user_namespaces in [false, true] {
        let Some(mut node) = Node::new() else { return };
        if has_user_namespaces {
            node.daemon = None;
            node.machine.remap_users();
            node.open();
        }
        let [bind_dir, plugin_dir] =
            ["bound", "remote"].map(|name| node.machine.dir.path().join(name));
        std::fs::create_dir(&plugin_dir).unwrap();
        let requests = node.machine.start_plugin("nas", &plugin_dir);
        let mut bind = volume(bind_dir.to_str().unwrap(), "/bind");
        bind.kind = MountKind::Bind;
        bind.bind.create_mountpoint = true;
        let mut plugin_volume = volume("remote", "/remote");
        plugin_volume.volume.driver_config.name = "nas".to_owned();
        let mounts = [volume("data", "/new/data"), bind, plugin_volume];
        let script = "cat /new/data/copy /bind/copy /remote/copy copy";
        let spec = LocalSpec {
            // This round also covers `auto_remove`, for which the runtime stores no mounts.
            auto_remove: has_user_namespaces,
            ..with_task(mounting(script, &mounts), |task| {
                task.container.dir = "/work".into();
                task.container.user = "1000".to_owned();
            })
        };
        node.local().create("job", spec).await.unwrap();
        let dirs = ["/new/data", "/bind", "/remote", "/work"];
        for dir in dirs {
            node.copy_into("job", dir).await.unwrap();
        }
        for dir in [node.volume_dir("data"), bind_dir, plugin_dir.clone()] {
            assert!(dir.join("copy").exists(), "{}", dir.display());
        }
        // With `auto_remove`, a run would remove the container before its output is read.
        if !has_user_namespaces {
            assert_eq!(node.output("job").await, dirs);
            // A copy also reaches the plugin's volume after the container has ended.
            std::fs::remove_file(plugin_dir.join("copy")).unwrap();
            node.copy_into("job", "/remote").await.unwrap();
            assert!(plugin_dir.join("copy").exists());
        }
        let count = |method: &str| {
            let requests = requests.lock();
            requests.iter().filter(|path| path.ends_with(method)).count()
        };
        until("the last unmount", async || count(".Mount") == count(".Unmount")).await;
        node.remove_all().await;
        node.machine.volumes().remove("data").await.unwrap();
    }
}

#[tokio::test]
async fn read_only_container_accepts_copies_only_in_volumes() {
    let Some(node) = Node::new() else { return };
    let script = "for file in /etc/hosts /etc/hostname /etc/resolv.conf /data/copy; do \
                  touch $file 2> /dev/null && echo $file; done";
    let spec = with_task(mounting(script, &[volume("", "/data")]), |task| {
        task.container.read_only = true;
    });
    node.local().create("job", spec).await.unwrap();
    let refused = failure::chain(&node.copy_into("job", "/etc").await.unwrap_err());
    assert!(refused.contains("rootfs is marked read-only"), "{refused}");
    node.copy_into("job", "/data").await.unwrap();
    assert_eq!(node.output("job").await, ["/data/copy"]);
    node.remove_all().await;
    node.check_clean("removed");
}

#[tokio::test]
async fn empty_volumes_receive_the_files_of_their_own_image() {
    let Some(node) = Node::new() else { return };
    let local = node.local();
    let mut empty = volume("empty", "/tmp");
    empty.volume.no_copy = true;
    let filled = Mount { read_only: true, ..volume("filled", "/etc") };
    let mounts = [filled, empty, volume("", "/data")];
    let first = mounting("echo rows > /data/db", &mounts);
    local.create("first", first).await.unwrap();
    assert!(node.volume_dir("filled").join("passwd").exists());
    // This run writes `/data/db`.
    node.output("first").await;

    // An heir sees the files. It does not populate the volumes again, which would change the mode.
    let mode = || node.volume_dir("empty").metadata().unwrap().mode();
    let before = mode();
    let heir = LocalSpec {
        volumes_from: vec!["first".to_owned()],
        ..mounting("cat /data/db", &[volume("", "/data")])
    };
    local.create("heir", heir).await.unwrap();
    assert_eq!(node.output("heir").await, ["rows"]);
    assert_eq!(mode(), before);
    let inherited = local.get("heir").unwrap().spec.task.clone();
    assert!(inherited.container.mounts.iter().all(|mount| mount.volume.no_copy));

    // The image lacks `/absent`, so the volume keeps its owner instead of taking that of the mount
    // point.
    std::os::unix::fs::chown(node.volume_dir("empty"), Some(1000), None).unwrap();
    let owner_probe = mounting("stat -c %u /absent", &[volume("empty", "/absent")]);
    local.create("owner", owner_probe).await.unwrap();
    assert_eq!(node.output("owner").await, ["1000"]);

    // An empty subpath of a volume is populated too.
    std::fs::create_dir(node.volume_dir("empty").join("conf")).unwrap();
    let mut with_subpath = volume("empty", "/etc");
    with_subpath.volume.subpath = "conf".to_owned();
    local.create("part", mounting("ls /etc/passwd", &[with_subpath])).await.unwrap();
    assert_eq!(node.output("part").await, ["/etc/passwd"]);
    node.remove_all().await;
}
