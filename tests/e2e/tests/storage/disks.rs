//! The collector frees disks, and tasks avoid those that are full, read-only or unfit.

use std::time::Duration;

use anyhow::ensure;
use harness::image::ImageRecipe;
use harness::registry::{LabRegistry, Settings};
use harness::{HostOptions, Lab, Node, Signal, wait_ok, wait_until};

use super::pulls::{add_image, fill_disk};

const MIB: u64 = 1 << 20;
const CREATE: &str =
    "service create --update-monitor 0s --stop-signal KILL --restart-delay 100ms --name";
const SLEEP: &str = "busybox:1 /bin/busybox sleep 1000";

/// A swarm with one manager, whose disks are nearly full below 11 MiB.
fn small_swarm(workers: usize) -> Option<Lab> {
    let host = HostOptions { state_disk_mib: Some(256), ..HostOptions::default() };
    let mut lab = harness::lab_with_busybox(host, &[])?;
    for _ in 0..workers {
        let index = lab.add_node().unwrap();
        lab.node(index).start_daemon().unwrap();
        lab.join(index, "worker").unwrap();
    }
    lab.wait_nodes_ready(1 + workers);
    Some(lab)
}

/// Builds `localhost/NAME`, whose only layer has this size.
fn build(node: &Node, name: &str, bytes: u64) {
    let context = node.dir().join("context");
    std::fs::create_dir_all(&context).unwrap();
    let mut content = vec![1; usize::try_from(bytes).unwrap()];
    content.extend(name.bytes());
    std::fs::write(context.join("data"), content).unwrap();
    std::fs::write(context.join("Dockerfile"), "FROM scratch\nCOPY data /\nCMD [\"/data\"]")
        .unwrap();
    node.run(&format!("build -q -t localhost/{name} {}", context.display()));
}

/// Moves the last use of all images two hours back.
fn age_images(node: &Node) {
    for entry in node.state_dir().join("images/blobs").read_dir().unwrap() {
        let document = std::fs::File::open(entry.unwrap().path()).unwrap();
        let modified = document.metadata().unwrap().modified().unwrap();
        document.set_modified(modified - Duration::from_hours(2)).unwrap();
    }
}

#[track_caller]
fn wait_for_images(node: &Node, expected: &str) {
    wait_ok(expected, || {
        let list =
            node.try_run("image ls --format {{.Repository}}:{{.Tag}}")?.replace("localhost/", "");
        let mut names: Vec<&str> = list.lines().collect();
        names.sort_unstable();
        ensure!(names.join(" ") == expected, "{names:?}");
        Ok(())
    });
}

fn wait_for_problem(manager: &Node, text: &str) {
    wait_until(text, || Ok(manager.finish("overview", "").output.contains(text)));
}

/// Runs a script in the directory of a node, with its mounts.
fn shell(node: &Node, script: &str) {
    let script = format!("cd {}; {script}", node.dir().display());
    harness::run(node.command("sh").unwrap().args(["-ec", &script])).unwrap();
}

#[test]
fn replaceable_images_go_early_and_needed_ones_never() {
    let Some(lab) = small_swarm(0) else { return };
    let node = lab.node(0);
    let registry = LabRegistry::start(&lab, Settings::default()).unwrap();
    node.run(&format!("pull {}", add_image(&lab, &registry, 1).0));
    for name in ["app:1", "app:2", "app:3", "app:next", "paused:1"] {
        build(node, name, 1);
    }
    let wait_for_copies = |count: usize| {
        let kept = node.state_dir().join("images/kept");
        wait_until("the copies", || Ok(std::fs::read_to_string(&kept)?.lines().count() == count));
    };
    node.run(&format!("{CREATE} app --replicas 0 localhost/app:1"));
    node.run(&format!("{CREATE} paused --replicas 0 localhost/paused:1"));
    wait_for_copies(2);
    node.run("service rm app paused");
    wait_for_copies(0);
    node.run(&format!("{CREATE} app --replicas 0 localhost/app:2"));
    node.run("service update --image localhost/app:3 app");
    node.run(&format!("create --name stopped {SLEEP}"));
    node.run("volume create unused");
    age_images(node);
    build(node, "new:1", 1);

    let filler = fill_disk(node, 25 * MIB);
    wait_for_images(node, "app:2 app:3 app:next busybox:1 new:1 paused:1");
    std::fs::remove_file(filler).unwrap();
    fill_disk(node, 6 * MIB);
    wait_for_problem(node, "nearly full");
    wait_for_images(node, "app:2 app:3 busybox:1 new:1");
    assert_eq!(node.run("volume ls -q").trim(), "unused");
}

#[test]
fn builds_and_pulls_make_room_with_the_oldest_images() {
    let Some(lab) = small_swarm(0) else { return };
    let node = lab.node(0);
    node.run("image rm busybox:1");
    for name in ["app:1", "app:2", "app:3"] {
        build(node, name, 30 * MIB);
    }
    node.run("builder prune -af");
    age_images(node);
    fill_disk(node, 15 * MIB);
    // The copy of the context and the layer need 24 MiB.
    build(node, "app:4", 12 * MIB);
    wait_for_images(node, "app:2 app:3 app:4");
    let registry = LabRegistry::start(&lab, Settings::default()).unwrap();
    let (pulled, _layer) = add_image(&lab, &registry, 14 << 20);
    node.run(&format!("pull {pulled}"));
    node.run("image inspect localhost/app:4");
    assert!(node.try_run("image inspect localhost/app:2").is_err());
}

#[test]
fn a_volume_move_only_costs_images_if_it_can_fit() {
    let Some(lab) = small_swarm(1) else { return };
    let manager = lab.node(0);
    let target = lab.node(1);
    build(target, "old:1", 40 * MIB);
    target.run("builder prune -af");
    age_images(target);
    fill_disk(target, 20 * MIB);
    for (name, mib) in [("large", 70), ("small", 15)] {
        let write = format!("/bin/busybox dd if=/dev/urandom of=/data/file bs=1M count={mib}");
        manager.run(&format!("run --rm -v {name}:/data busybox:1 {write}"));
        manager.wait_output("volume ls --all-nodes", name);
    }
    manager.refuses("volume move large --to n2", "MiB");
    wait_for_images(target, "old:1");
    manager.run("volume move small --to n2");
    wait_for_images(target, "");
}

#[test]
fn a_bad_disk_gets_no_new_tasks_but_keeps_its_database() {
    let Some(mut lab) = small_swarm(1) else { return };
    let wait_for_containers = |lab: &Lab, count: usize| {
        wait_until("containers on n2", || {
            Ok(lab.node(1).try_run("ps -q")?.lines().count() == count)
        });
    };
    lab.node(0).run(&format!("{CREATE} db -v data:/data --constraint node.role==worker {SLEEP}"));
    lab.node(0).run(&format!("{CREATE} web --replicas 2 {SLEEP}"));
    wait_for_containers(&lab, 2);
    let filler = fill_disk(lab.node(1), 6 * MIB);
    wait_for_problem(lab.node(0), "nearly full");
    lab.node(0).run("service update --env-add VERSION=2 web");
    wait_for_containers(&lab, 1);

    let reboot = |lab: &mut Lab, script: &str| {
        lab.node_mut(1).power_off();
        lab.node_mut(1).power_on().unwrap();
        shell(lab.node(1), script);
        lab.node(1).start_daemon().unwrap();
        wait_ok("the database", || lab.node(0).try_run("exec db /bin/busybox true"));
    };
    reboot(&mut lab, "true");
    let name = filler.file_name().unwrap().display();
    reboot(&mut lab, &format!("rm state/{name}; : >state/images/repositories.json"));

    // The option has the same effect as an error of the device.
    shell(lab.node(1), "mountpoint state; mount -o remount,abort state");
    let manager = lab.node(0);
    wait_for_problem(manager, "read-only");
    assert_eq!(manager.finish("doctor", "").output.matches("read-only").count(), 1);
    manager.run(&format!("{CREATE} late -d --constraint node.role==worker {SLEEP}"));
    manager.wait_task_error("late", "the disk is read-only on 1 node");
}

#[test]
fn an_unfit_file_system_is_named() {
    let Some(lab) = harness::swarm(1, 1) else { return };
    let manager = lab.node(0);
    let node = lab.node(1);
    node.stop_daemon(Signal::TERM).unwrap();
    // The kernel accepts no overlayfs as the upper layer of another.
    shell(
        node,
        "mv state upper; mkdir state lower work
         mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work overlay state",
    );
    node.start_daemon().unwrap();
    wait_for_problem(manager, "overlayfs");
    manager.run("service create -d --name web --constraint node.role==worker web:1");
    manager.wait_task_error("web", "does not support overlayfs on 1 node");
    node.refuses("run --rm web:1", "--state-dir");
    node.run("leave");
    assert!(node.finish("doctor", "").output.contains("(overlay)"));
    node.refuses("init", "(overlay)");
    let refusal = format!("{:#}", lab.join(1, "worker").unwrap_err());
    assert!(refusal.contains("(overlay)") && refusal.contains("--state-dir"), "{refusal}");
}

mod slow {
    use super::*;

    #[test]
    fn images_beyond_the_report_of_a_node_can_be_deployed() {
        let Some(mut lab) = harness::lab() else { return };
        lab.form_swarm(1, 1).unwrap();
        let manager = lab.node(0);
        let archive = lab.dir().join("old.tar");
        // Each image is the oldest of one node, and must run on the other.
        for (node, other) in [(manager, "n2"), (lab.node(1), "n1")] {
            harness::image::write_example_image(&lab.programs().web, other, &archive).unwrap();
            node.run(&format!("image load {}", archive.display()));
            for number in 0..260 {
                build(node, &format!("{other}:{number}"), 1);
            }
            manager
                .run(&format!("{CREATE} {other} --constraint node.hostname=={other} web:{other}"));
        }
    }

    #[test]
    fn containers_and_volumes_work_on_xfs_and_btrfs() {
        if !harness::has_package("mkfs.xfs", "xfsprogs")
            || !harness::has_package("mkfs.btrfs", "btrfs-progs")
        {
            return;
        }
        let Some(mut lab) = harness::lab() else { return };
        for kind in ["xfs", "btrfs"] {
            let index = lab.add_node().unwrap();
            let format = format!("truncate -s 1G disk; mkfs.{kind} -q disk");
            shell(lab.node(index), &format!("{format}; mkdir -p state; mount -o loop disk state"));
        }
        lab.form_swarm(1, 1).unwrap();
        lab.load_image(&ImageRecipe::busybox()).unwrap();
        let context = lab.dir().join("context");
        std::fs::create_dir(&context).unwrap();
        std::fs::write(context.join("base.tar"), harness::busybox::archive(&[]).unwrap()).unwrap();
        let dockerfile = "FROM scratch\nADD base.tar /\nRUN mkdir /d && touch /d/old\n\
                          RUN rm -r /d && mkdir /d && touch /d/first /d/second";
        std::fs::write(context.join("Dockerfile"), dockerfile).unwrap();
        for node in lab.nodes() {
            node.run(&format!("build -q -t built {}", context.display()));
            node.run("run --name changed built rm /d/first");
            assert!(node.run("diff changed").contains("D /d/first"));
            node.run("commit changed committed");
            assert_eq!(node.run("run --rm committed ls /d").trim(), "second");
            node.refuses("run --rm --storage-opt size=10m built true", "no project quotas");
        }
        let manager = lab.node(0);
        manager.run("run --rm -v data:/data built touch /data/file");
        // After so many changes, the node's report that the writer has ended waits for its turn.
        wait_ok("the service", || manager.try_run(&format!("{CREATE} db -v data:/data {SLEEP}")));
        for target in ["n2", "n1"] {
            manager.run(&format!("volume move data --to {target}"));
            manager.wait_output("exec db /bin/busybox ls /data", "file");
        }
    }
}
