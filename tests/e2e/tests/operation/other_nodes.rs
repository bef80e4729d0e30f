//! Commands for the containers, images and volumes of other nodes.
//!
//! These checks share the swarm of [`super::exec`]: three managers, and the worker `n4` (node 3)
//! with the service `web`. Commands go to the manager `n2` (node 1).

use harness::image::{ImageRecipe, write_archive};
use harness::{Lab, Node, Signal, wait_until};

use super::exec::{remote_client, run_command, wait_event};

pub(super) fn check(lab: &Lab) {
    check_volumes(lab.node(1), lab.node(3));
    check_files_of_a_task(lab);
    check_remote_clients(lab);
}

/// A command changes the selected node, and no other one.
fn check_volumes(manager: &Node, worker: &Node) {
    manager.run("volume create twin");
    manager.run("volume create --node n4 twin");
    let list = "volume ls --all-nodes --filter name=twin --format {{.Node}}";
    assert_eq!(manager.run(list), "n2\nn4\n");
    manager.run("volume --node n4 rm twin");
    assert_eq!(manager.run(list), "n2\n");
    let removal = ["request=Remove", "name=twin", "on node n4"];
    wait_event(manager, "type=audit", &removal);
    worker.run("volume create spare");
    let pruned = manager.run("system prune --node n4 --force");
    assert!(pruned.contains("Total reclaimed space"), "{pruned}");
    let pruned = manager.run("volume prune --node n4 --all --force");
    assert!(pruned.contains("Deleted: spare"), "{pruned}");
    assert_eq!(manager.run(list), "n2\n");
    for node in [manager, worker] {
        node.run("network create --driver bridge --scope local --label spare twin");
    }
    let prune = "network prune --force --filter label=spare";
    assert_eq!(manager.run(&format!("{prune} --node n4")), "twin\n");
    assert_eq!(worker.run(prune), "");
    assert_eq!(manager.run(prune), "twin\n");
    manager.refuses("volume rm --node n9 twin", "n9 not found");
    worker.refuses("volume rm --node n2 twin", "not a swarm manager");
}

fn check_files_of_a_task(lab: &Lab) {
    let manager = lab.node(1);
    let names = manager.run("ps --node n4 --format {{.Names}}");
    assert!(names.starts_with("web.1."), "{names}");
    manager.run("exec web.1 /bin/busybox touch /changed-file");
    manager.run("commit web.1 committed:1");
    let list = "images --all-nodes --format {{.Node}} committed";
    assert_eq!(manager.run(list), "n4\n");
    manager.run("rmi --node n4 committed:1");
    assert_eq!(manager.run(list), "");
    let archive = lab.dir().join("web.tar");
    manager.run(&format!("export --output {} web.1", archive.display()));
    let archive = std::fs::read(archive).unwrap();
    assert!(String::from_utf8_lossy(&archive).contains("changed-file"));
}

/// Operators ship images and manage nodes, but reach no files of local containers. Readers do
/// neither.
fn check_remote_clients(lab: &Lab) {
    let manager = lab.node(1);
    let archive = lab.dir().join("shipped.tar");
    let context = lab.dir().join("context");
    let recipe = ImageRecipe { name: "shipped:1", ..ImageRecipe::busybox() };
    write_archive(&recipe, &archive).unwrap();
    std::fs::create_dir(&context).unwrap();
    std::fs::write(context.join("Dockerfile"), "FROM shipped:1\nCOPY Dockerfile /\n").unwrap();
    let archive = archive.to_str().unwrap();
    let context = context.to_str().unwrap();
    let operator = remote_client(lab, manager, "ci", "operator");
    let reader = remote_client(lab, manager, "viewer", "reader");
    for args in [
        &["image", "load", archive][..],
        &["image", "load", "--node", "n4", archive],
        &["image", "import", archive, "imported:1"],
        &["build", "--tag", "shipped:2", context],
        &["system", "df", "--node", "n4"],
        &["commit", "web.1"],
    ] {
        let (code, _, errors) = run_command(reader(args), "");
        assert!(code == 1 && errors.contains("may not call"), "{args:?}: {errors}");
        let (code, _, errors) = run_command(operator(args), "");
        assert_eq!(code, 0, "{args:?}: {errors}");
    }
    let list = "images --all-nodes --format {{.Node}}={{.Tag}} shipped";
    assert_eq!(manager.run(list), "n2=2\nn2=1\nn4=1\n");
    wait_event(manager, "type=audit", &["request=Load", "user=client ci"]);
    manager.run("create --name private busybox:1");
    let (code, _, errors) = run_command(operator(&["commit", "private"]), "");
    assert!(code == 1 && errors.contains("No such container"), "{errors}");
    let (code, _, errors) = run_command(operator(&["volume", "rm", "twin"]), "");
    assert!(code == 2 && errors.contains("use --node"), "{errors}"); // 2 is invalid usage.
}

/// After the worker loses power, lists report it as missing, and `doctor` names the service that
/// needs its volume.
pub(super) fn check_lost_node(lab: &mut Lab) {
    lab.node(1).run(
        "service create --name lost --constraint node.hostname==n4 --volume data:/data busybox:1",
    );
    // After a restart, the worker reports its volumes at once, so the managers know of `data`.
    lab.node(3).stop_daemon(Signal::TERM).unwrap();
    lab.node(3).start_daemon().unwrap();
    lab.node(1).wait_output("volume ls --node n4", "data");
    lab.node_mut(3).power_off();
    let manager = lab.node(1);
    let listed = manager.refuses("volume ls --all-nodes", "the list lacks n4");
    assert!(listed.output.contains("twin"), "{listed:#?}");
    wait_until("the findings about the service", || {
        let found = manager.finish("doctor", "").output;
        Ok(found.contains("tasks: 0 of 1 tasks run")
            && found.contains("n4: error: volumes: volume data of service lost"))
    });
}
