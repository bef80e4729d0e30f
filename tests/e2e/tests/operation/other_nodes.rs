//! Commands for the containers, images and volumes of other nodes.
//!
//! These checks share the swarm of [`super::exec`]: three managers, and a worker that runs `web`.

use harness::image::{ImageRecipe, write_archive};
use harness::{Lab, Node, Signal, wait_until};

use super::exec::{assert_failed, finish, remote_client, wait_event};

/// The index of `n2`, which receives the commands.
const MANAGER: usize = 1;
/// The index of `n4`.
const WORKER: usize = 3;

/// Leaves the volume `twin` on the manager, for [`check_lost_node`].
pub(super) fn check_commands(lab: &Lab) {
    check_node_selection(lab.node(MANAGER), lab.node(WORKER));
    check_files_of_a_task(lab);
    check_remote_clients(lab);
}

/// A command changes only the selected node. Both nodes have objects called `twin`.
fn check_node_selection(manager: &Node, worker: &Node) {
    manager.run("volume create twin");
    manager.run("volume create --node n4 twin");
    let list = "volume ls --all-nodes --filter name=twin --format {{.Node}}";
    assert_eq!(manager.run(list), "n2\nn4\n");
    manager.run("volume --node n4 rm twin");
    assert_eq!(manager.run(list), "n2\n");
    wait_event(manager, "type=audit", &["request=Remove", "name=twin", "on node n4"]);
    worker.run("volume create spare");
    let pruned = manager.run("system prune --node n4 --force");
    assert!(pruned.contains("Total reclaimed space"), "{pruned}");
    let pruned_volumes = manager.run("volume prune --node n4 --all --force");
    assert!(pruned_volumes.contains("Deleted: spare"), "{pruned_volumes}");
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
    let manager = lab.node(MANAGER);
    let names = manager.run("ps --node n4 --format {{.Names}}");
    assert!(names.starts_with("web.1."), "{names}");
    manager.run("exec web.1 /bin/busybox touch /changed-file");
    manager.run("commit web.1 committed:1");
    let list = "images --all-nodes --format {{.Node}} committed";
    assert_eq!(manager.run(list), "n4\n");
    manager.run("rmi --node n4 committed:1");
    assert_eq!(manager.run(list), "");
    let export = lab.dir().join("web.tar");
    manager.run(&format!("export --output {} web.1", export.display()));
    assert!(String::from_utf8_lossy(&std::fs::read(export).unwrap()).contains("changed-file"));
}

/// Operators ship images and manage nodes, but reach no files of local containers. Readers do
/// neither.
fn check_remote_clients(lab: &Lab) {
    let manager = lab.node(MANAGER);
    let archive_path = lab.dir().join("shipped.tar");
    let context_dir = lab.dir().join("context");
    let recipe = ImageRecipe { name: "shipped:1", ..ImageRecipe::busybox() };
    write_archive(&recipe, &archive_path).unwrap();
    std::fs::create_dir(&context_dir).unwrap();
    std::fs::write(context_dir.join("Dockerfile"), "FROM shipped:1\nCOPY Dockerfile /\n").unwrap();
    let archive = archive_path.to_str().unwrap();
    let context = context_dir.to_str().unwrap();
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
        assert_failed(&finish(reader(args)), "may not call");
        let finished = finish(operator(args));
        assert_eq!(finished.code, 0, "{args:?}: {finished:?}");
    }
    let list = "images --all-nodes --format {{.Node}}={{.Tag}} shipped";
    // The build has made the tag 2, and the two loads the tag 1.
    assert_eq!(manager.run(list), "n2=2\nn2=1\nn4=1\n");
    wait_event(manager, "type=audit", &["request=Load", "user=client ci"]);
    manager.run("create --name private busybox:1");
    assert_failed(&finish(operator(&["commit", "private"])), "No such container");
    // A remote client has no node of its own, so it must name one. The code 2 is invalid usage.
    let unnamed = finish(operator(&["volume", "rm", "twin"]));
    assert!(unnamed.code == 2 && unnamed.errors.contains("use --node"), "{unnamed:?}");
}

/// After the worker loses power, lists report it as missing, and `doctor` names the service that
/// needs its volume.
pub(super) fn check_lost_node(lab: &mut Lab) {
    let flags = "--constraint node.hostname==n4 --volume data:/data";
    lab.node(MANAGER)
        .run(&format!("service create --update-monitor 0s --name lost {flags} busybox:1"));
    // After a restart, the worker reports its volumes at once, so the managers know of `data`.
    lab.node(WORKER).stop_daemon(Signal::TERM).unwrap();
    lab.node(WORKER).start_daemon().unwrap();
    lab.node(MANAGER).wait_output("volume ls --node n4", "data");
    lab.node_mut(WORKER).power_off();
    let manager = lab.node(MANAGER);
    let listed = manager.refuses("volume ls --all-nodes", "the list lacks n4");
    assert!(listed.output.contains("twin"), "{listed:#?}");
    wait_until("the findings about the service", || {
        let found = manager.finish("doctor", "").output;
        Ok(found.contains("tasks: 0 of 1 tasks run")
            && found.contains("n4: error: volumes: volume data of service lost"))
    });
    assert!(!listed.output.contains("data") && !listed.output.contains("OWNER"), "{listed:#?}");
    let with_states = "volume ls --all-nodes --format {{.Node}}:{{.Name}}:{{.Owner}}:{{.State}}";
    let states = manager.refuses(with_states, "the list lacks n4").output;
    assert!(
        states.contains("n2:twin:-:present") && states.contains("n4:data:lost:unreachable"),
        "{states}"
    );
    let removed = manager.finish("node rm --force n4", "");
    assert!(
        removed.errors.contains("tasks keep waiting for volume data of node n4"),
        "{removed:#?}"
    );
}
