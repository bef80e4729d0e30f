//! Copies of images in backups, with signatures, and with interruptions.
//!
//! `build(lab, node index, version)` makes `localhost/web:1`, whose server responds with the
//! version. `create(manager, options)` runs it as the service `web`.

use std::io::Read as _;
use std::path::Path;

use harness::image::write_image;
use harness::layer::LayerFiles;
use harness::{HostOptions, Lab, Node, Signal, wait_ok, wait_until};
use serde_json::json;

use super::{build, create, has_image, wait_copies, wait_version};
use crate::storage::pulls::{fill, wait_files};

/// The size of a layer that does not fit into the buffers of a connection.
const LARGE_BYTES: usize = 48 << 20;

/// Powers off all nodes, restores a backup on a new one, and returns its index.
fn restore(lab: &mut Lab, arguments: &str) -> usize {
    for index in 0..lab.nodes().len() {
        if lab.node(index).is_on() {
            lab.node_mut(index).power_off();
        }
    }
    let new_node = lab.add_node().unwrap();
    let node = lab.node(new_node);
    node.start_daemon().unwrap();
    let address = node.address();
    node.run(&format!("restore --advertise-addr {address} {arguments}"));
    new_node
}

#[test]
fn backup_restores_built_images_and_lost_ones_are_named() {
    let Some(mut lab) = harness::lab() else { return };
    lab.form_swarm(1, 1).unwrap(); // One manager and one worker.
    build(&lab, 1, "1");
    create(lab.node(0), "");
    let key = lab.dir().join("key");
    let file = lab.dir().join("backup");
    std::fs::write(&key, "correct horse").unwrap();
    let arguments = format!("--key-file {} {}", key.display(), file.display());
    lab.node(0).run(&format!("backup --images {arguments}"));
    let verified = lab.node(0).run(&format!("backup verify {arguments}"));
    assert!(verified.contains(" 1 image, "), "{verified}");

    let new_node = restore(&mut lab, &format!("--no-images {arguments}"));
    let error = lab.node(new_node).wait_output(
        "service ps --no-trunc --format {{.Error}} web",
        "no node can provide image localhost/web:1",
    );
    assert!(error.contains(lab.node(1).name()), "{error}");

    // A backup of a swarm that has lost an image is incomplete, which both commands report.
    let incomplete = format!("{arguments}.incomplete");
    for command in ["backup --images", "backup verify"] {
        let line = format!("{command} {incomplete}");
        lab.node(new_node).refuses(&line, "lacks image localhost/web:1");
    }

    restore(&mut lab, &arguments);
    wait_version(&lab, "1");
}

/// Loads an image with one layer that cannot be compressed, and returns its ID.
fn load_large(lab: &Lab, node: &Node, name: &str) -> String {
    let mut content = vec![0; LARGE_BYTES];
    let mut random = std::fs::File::open("/dev/urandom").unwrap();
    random.read_exact(&mut content).unwrap();
    let mut files = LayerFiles::default();
    files.add_file("data", 0o644, &content).unwrap();
    let layer = files.finish().unwrap();
    let archive = lab.dir().join("large.tar");
    write_image(name, &json!({ "Cmd": ["/data"] }), &[&layer], &archive).unwrap();
    node.run(&format!("image load {}", archive.display()));
    let id = node.run(&format!("image inspect --format {{{{.Id}}}} {name}"));
    id.trim().to_owned()
}

fn image_store_entries(node: &Node, dir: &str) -> usize {
    let dir = node.state_dir().join("images").join(dir);
    dir.read_dir().map_or(0, Iterator::count)
}

/// Whether a node has received the beginning of the large file.
fn is_receiving(node: &Node) -> bool {
    fn contains_data(dir: &Path) -> bool {
        let mut entries = dir.read_dir().into_iter().flatten().flatten();
        entries.any(|entry| entry.file_name() == "data" || contains_data(&entry.path()))
    }
    contains_data(&node.state_dir().join("images/tmp"))
}

fn signal_daemon(node: &Node, signal: Signal) {
    for pid in node.pids_of("swarmd").unwrap() {
        node.signal(pid, signal).unwrap();
    }
}

#[test]
fn copy_continues_after_a_kill_of_each_party() {
    let Some(mut lab) = harness::lab() else { return };
    lab.form_swarm(3, 1).unwrap();
    let source = lab.node(3);
    for (earlier_images, party) in ["source", "target", "leader"].into_iter().enumerate() {
        let name = format!("localhost/large:{party}");
        let id = load_large(&lab, source, &name);
        let leader = lab.leader();
        let target = lab.node((leader + 1) % 3);
        let leader = lab.node(leader);
        leader.run(&format!("service create --detach --name {party} --replicas 0 {name}"));
        wait_until("the start of the copy", || Ok(is_receiving(target)));
        signal_daemon(target, Signal::STOP);
        assert_eq!(image_store_entries(target, "layers"), earlier_images, "must be unfinished");

        let killed = match party {
            "source" => source,
            "target" => target,
            _ => leader,
        };
        killed.stop_daemon(Signal::KILL).unwrap();
        signal_daemon(target, Signal::CONT);
        if party == "leader" {
            wait_until("a copy without that leader", || Ok(has_image(target, &id)));
        }
        killed.start_daemon().unwrap();
        wait_copies(&lab, &id, 4); // On all nodes.
        for node in lab.nodes() {
            // Each image has one layer, and two blobs: its manifest and its configuration.
            wait_files(node, earlier_images + 1, 2 * (earlier_images + 1));
        }
    }
}

#[test]
fn full_disk_fails_the_commands_that_need_a_copy() {
    let host = HostOptions { state_disk_mib: Some(256), ..HostOptions::default() };
    let Some(mut lab) = harness::lab_on(host, &[]) else { return };
    lab.form_swarm(1, 1).unwrap();
    let manager = lab.node(0);
    let id = load_large(&lab, lab.node(1), "localhost/large:1");
    let free_bytes = LARGE_BYTES as u64 / 2;
    let filler = fill(manager, free_bytes);
    let create = "service create --name large --replicas 0 --update-monitor 0s localhost/large:1";
    manager.refuses(create, "is still on only one node");
    let found = manager.finish("doctor", "").output;
    assert!(found.contains("localhost/large:1"), "{found}");
    // The manager can still write to its store.
    manager.run("service update --detach --label-add store=writable large");

    std::fs::remove_file(filler).unwrap();
    wait_copies(&lab, &id, 2);
    wait_files(manager, 1, 2); // One layer; a manifest and a configuration.
}

#[test]
fn signatures_and_images_without_a_name_survive_their_node() {
    let Some(mut lab) = harness::lab() else { return };
    lab.form_swarm(1, 1).unwrap();
    let unnamed = build(&lab, 1, "1");
    let signed = build(&lab, 1, "2");
    let key_dir = lab.dir().display().to_string();
    for name in ["cosign.key", "cosign.pub"] {
        let from = Path::new(env!("CARGO_MANIFEST_DIR")).join(crate::storage::signatures::KEYS);
        std::fs::copy(from.join(name), lab.dir().join(name)).unwrap();
    }
    let manager = lab.node(0);
    let worker = lab.node(1);
    let options = "--network host --update-monitor 0s --replicas 0";
    manager.run(&format!("service create --name old {options} {unnamed}"));
    manager.run(&format!("service create --name new {options} {signed}"));
    assert!(has_image(manager, &unnamed) && has_image(manager, &signed));

    // A signature also reaches the manager if it is made after the image was copied there.
    let key = format!("{key_dir}/cosign.key");
    let mut sign = worker.ctl_command(&["image", "sign", "--key", &key, "localhost/web:1"]);
    harness::run(sign.env("COSIGN_PASSWORD", "secret")).unwrap();
    let image =
        manager.run("service inspect --format {{.Spec.TaskTemplate.ContainerSpec.Image}} new");
    let verify = format!("image verify --key {key_dir}/cosign.pub {}", image.trim());
    wait_ok("the signature", || manager.try_run(&verify));

    lab.node_mut(1).power_off();
    let manager = lab.node(0);
    manager.run(&format!("update --trusted-key localhost/web={key_dir}/cosign.pub"));
    manager.run("service scale --detach old=1");
    wait_version(&lab, "1");
    manager.run("service rm old");
    manager.run("service scale --detach new=1");
    wait_version(&lab, "2");
}
