//! The swarm copies built images to other nodes. These tests cover such copies in backups, with
//! signatures, with interruptions and on a full disk.

use std::io::Read as _;
use std::path::Path;

use harness::image::write_image;
use harness::layer::LayerFiles;
use harness::{HostOptions, Lab, Node, Signal, wait_ok, wait_until};
use serde_json::json;

use super::{build_web, create_web, has_image, wait_for_copies, wait_for_served_version};
use crate::storage::pulls::{fill_disk, wait_for_image_files};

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
    build_web(&lab, 1, "1");
    create_web(lab.node(0), "");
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

    // Without the image, the first command writes an incomplete backup, and the second reads it.
    let incomplete = format!("--key-file {} {}.incomplete", key.display(), file.display());
    for command in ["backup --images", "backup verify"] {
        let line = format!("{command} {incomplete}");
        lab.node(new_node).refuses(&line, "lacks image localhost/web:1");
    }

    restore(&mut lab, &arguments);
    wait_for_served_version(&lab, "1");
}

/// Loads an image with one layer that cannot be compressed, and returns its ID.
fn load_large(lab: &Lab, node: &Node, name: &str) -> String {
    let mut content = vec![0; LARGE_BYTES];
    std::fs::File::open("/dev/urandom").unwrap().read_exact(&mut content).unwrap();
    let mut files = LayerFiles::default();
    files.add_file("data", 0o644, &content).unwrap();
    let layer = files.finish().unwrap();
    let archive = lab.dir().join("large.tar");
    write_image(name, &json!({ "Cmd": ["/data"] }), &[&layer], &archive).unwrap();
    node.run(&format!("image load {}", archive.display()));
    node.run(&format!("image inspect --format {{{{.Id}}}} {name}")).trim().to_owned()
}

fn count_layers(node: &Node) -> usize {
    node.state_dir().join("images/layers").read_dir().map_or(0, Iterator::count)
}

/// Whether a node has received the beginning of the large file. Directories may vanish meanwhile.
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
        let leader_index = lab.leader();
        let leader = lab.node(leader_index);
        let target = lab.node((leader_index + 1) % 3);
        leader.run(&format!("service create --detach --name {party} --replicas 0 {name}"));
        wait_until("the start of the copy", || Ok(is_receiving(target)));
        // The target is stopped, so that the copy cannot finish before the kill.
        signal_daemon(target, Signal::STOP);
        assert_eq!(count_layers(target), earlier_images, "must be unfinished");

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
        wait_for_copies(&lab, &id, lab.nodes().len());
        for node in lab.nodes() {
            // Each image has one layer.
            wait_for_image_files(node, earlier_images + 1, earlier_images + 1);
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
    let filler = fill_disk(manager, free_bytes);
    let create = "service create --name large --replicas 0 --update-monitor 0s localhost/large:1";
    manager.refuses(create, "is still on only one node");
    let findings = manager.finish("doctor", "").output;
    assert!(findings.contains("localhost/large:1"), "{findings}");
    // The manager can still write to its store.
    manager.run("service update --detach --label-add store=writable large");

    std::fs::remove_file(filler).unwrap();
    wait_for_copies(&lab, &id, 2);
    wait_for_image_files(manager, 1, 1); // One layer of one image.
}

#[test]
fn signatures_and_images_without_a_name_survive_their_node() {
    let Some(mut lab) = harness::lab() else { return };
    lab.form_swarm(1, 1).unwrap();
    // The second build takes the name from the first image.
    let unnamed = build_web(&lab, 1, "1");
    let signed = build_web(&lab, 1, "2");
    let key_dir = lab.dir().display().to_string();
    let keys = Path::new(env!("CARGO_MANIFEST_DIR")).join(crate::storage::signatures::KEYS);
    for name in ["cosign.key", "cosign.pub"] {
        std::fs::copy(keys.join(name), lab.dir().join(name)).unwrap();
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

    // The manager alone runs both images, and verifies the signature of the one with a name.
    lab.node_mut(1).power_off();
    let manager = lab.node(0);
    manager.run(&format!("update --trusted-key localhost/web={key_dir}/cosign.pub"));
    manager.run("service scale --detach old=1");
    wait_for_served_version(&lab, "1");
    manager.run("service rm old");
    manager.run("service scale --detach new=1");
    wait_for_served_version(&lab, "2");
}
