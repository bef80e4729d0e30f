//! Cleanup after containers and after a daemon that ended at an arbitrary moment, idle bridges and
//! daemons, and subnets that cannot be saved.

use std::collections::BTreeSet;

use swarm_network::NetworkRequest;
use test_machine::has_namespaces;

use crate::lab::{
    ANY_ADDRESS, Lab, Namespace, Underlay, attachment, eventually, our_links, request,
};

fn assert_nothing_repaired(lab: &Lab) {
    let repairs = lab.daemon(0).counts().repairs;
    assert!(repairs.values().all(|count| *count == 0), "cleanup is no repair: {repairs:?}");
}

#[tokio::test]
async fn released_tasks_leave_no_resources() {
    if !has_namespaces() {
        return;
    }
    let mut lab = Lab::with_nodes(1, Underlay::Ipv4);
    let web = lab.add_overlay(&["10.0.1.0/24"]);
    let (released, sandbox) = lab.run_task_with_sandbox(0, &[(web, "10.0.1.5/24")]).await;
    let ending = lab.run_task(0, &[(web, "10.0.1.6/24")]).await;
    assert_eq!(sandbox.interfaces.len(), 2, "on the overlay and on the outbound bridge");
    lab.daemon(0).release(sandbox.task).await.unwrap();
    let inside = lab.container(released).ip("-o link show");
    assert!(!inside.contains("eth0") && !inside.contains("eth1"), "{inside}");
    assert_eq!(our_links(&lab.nodes[0].namespace).len(), 4, "two bridges and two veth ends");
    // The other container ends.
    lab.containers.remove(ending);
    eventually("removal of all links", || {
        our_links(&lab.nodes[0].namespace).is_empty().then_some(())
    });
    assert_nothing_repaired(&lab);
}

#[tokio::test]
async fn default_bridge_waits_for_the_next_container() {
    if !has_namespaces() {
        return;
    }
    let mut lab = Lab::with_nodes(1, Underlay::Ipv4);
    lab.send_endpoint_table();
    let daemon = lab.daemon(0);
    let node = &lab.nodes[0].namespace;
    // The same container starts again, so its veth end has the same name.
    let task = types::TaskId::from_number(1);
    let run_and_release = async || {
        let attachment = attachment(swarm_network::DEFAULT_BRIDGE, ANY_ADDRESS);
        let container = Namespace::new();
        let reserved = daemon.reserve(task, request(vec![attachment], vec![]));
        let address = reserved.await.unwrap().own_addresses()[0];
        daemon.attach(task, container.pid()).await.unwrap();
        node.reaches(&container, address).unwrap();
        daemon.release(task).await.unwrap();
        assert!(daemon.watch_sandboxes().borrow().is_empty());
        our_links(node)
    };
    // A periodic repair can remove the idle bridge (`sw-b`), so it need only stay in one round.
    let mut was_bridge_kept = false;
    for _ in 0..10 {
        let links = run_and_release().await;
        assert!(links.iter().all(|link| link.starts_with("sw-b")), "{links:?}");
        was_bridge_kept |= !links.is_empty();
    }
    assert!(was_bridge_kept);
    assert!(daemon.verify().await.unwrap().is_empty(), "an idle bridge is no difference");
    assert_eq!(our_links(node), Vec::<String>::new(), "`verify` removes the idle bridge");
    // The end of the daemon removes the idle bridge too.
    run_and_release().await;
    assert_nothing_repaired(&lab);
    lab.stop_daemon(0);
    assert_eq!(our_links(&lab.nodes[0].namespace), Vec::<String>::new());
}

#[tokio::test]
async fn containers_keep_their_network_without_daemon() {
    if !has_namespaces() {
        return;
    }
    let mut lab = Lab::with_nodes(2, Underlay::Ipv4);
    let web = lab.add_overlay(&["10.0.1.0/24"]);
    let (on_node_0, mut before) = lab.run_task_with_sandbox(0, &[(web, "10.0.1.5/24")]).await;
    let on_node_1 = lab.run_task(1, &[(web, "10.0.1.6/24")]).await;
    let exited = lab.run_task(0, &[(web, "10.0.1.7/24")]).await;
    lab.await_all_converged().await;
    lab.stop_daemon(0);
    let assert_connected = |lab: &Lab| {
        let [first, second] = [on_node_0, on_node_1].map(|position| lab.container(position));
        first.reaches(second, "10.0.1.6".parse().unwrap()).unwrap();
        second.reaches(first, "10.0.1.5".parse().unwrap()).unwrap();
    };
    assert_connected(&lab);
    // Meanwhile a container exits, and a link appears that looks like one of our overlay bridges.
    let unknown_bridge = "sw-o0000000000";
    lab.nodes[0].namespace.ip(&format!("link add {unknown_bridge} type bridge"));
    lab.containers.remove(exited);
    lab.tasks.remove(exited); // The managers have noticed the exit.
    lab.start_daemon(0);
    lab.send_endpoint_table();
    lab.await_converged(0).await;
    assert_connected(&lab);
    let node = &lab.nodes[0].namespace;
    assert!(!our_links(node).iter().any(|name| name == unknown_bridge));
    assert!(!node.ip("neighbour show nud permanent").contains("10.0.1.7"));
    // Any further request for the task returns its existing reservation.
    let task = before.task;
    let again = lab.daemon(0).reserve(task, NetworkRequest::default()).await.unwrap();
    // The name of a task is not stored on disk, so the new daemon lacks it.
    before.name.clear();
    assert_eq!(again, before);
    lab.daemon(0).attach(task, lab.container(on_node_0).pid()).await.unwrap();
}

/// The moment in the life of a container at which the daemon ends.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Crash {
    AfterReservation,
    DuringAttachment,
    BeforeContainerEnds,
}

#[tokio::test]
async fn crashed_daemon_leaves_no_resources() {
    if !has_namespaces() {
        return;
    }
    let mut lab = Lab::with_nodes(1, Underlay::Ipv4);
    let web = lab.add_overlay(&["10.0.1.0/24"]);
    lab.send_endpoint_table();
    let web_request = || request(vec![attachment(web, "10.0.1.5/24")], vec![]);
    let crashes = [Crash::AfterReservation, Crash::DuringAttachment, Crash::BeforeContainerEnds];
    for (crash, task_number) in crashes.into_iter().zip(100..) {
        let task = types::TaskId::from_number(task_number);
        let container = Namespace::new();
        let mut reserved = lab.daemon(0).reserve(task, web_request()).await.unwrap();
        if crash == Crash::DuringAttachment {
            // The links exist, but the daemon ended before it configured the container side.
            lab.daemon(0).attach(task, container.pid()).await.unwrap();
            container.ip("link set eth0 down");
            container.ip("address flush dev eth0");
        }
        lab.stop_daemon(0);
        let surviving = (crash != Crash::BeforeContainerEnds).then_some(container);
        lab.start_daemon(0);
        lab.send_endpoint_table();
        if let Some(container) = &surviving {
            // The new daemon finds the container and repeats its requests.
            let again = lab.daemon(0).reserve(task, web_request()).await.unwrap();
            // The name of a task is not stored on disk, so the new daemon lacks it.
            reserved.name.clear();
            assert_eq!(again, reserved);
            lab.daemon(0).attach(task, container.pid()).await.unwrap();
            let inside = container.ip("-o -4 address show");
            assert!(inside.contains("10.0.1.5/24"), "{crash:?}: {inside}");
            assert!(container.ip("route").contains("default via"), "{crash:?}");
        }
        lab.daemon(0).retain(BTreeSet::new()).await.unwrap();
        assert_eq!(our_links(&lab.nodes[0].namespace), Vec::<String>::new(), "{crash:?}");
    }
}

/// On a full disk, releasing tasks and their subnets must work, because a starting daemon does
/// that. But no task may get a new subnet, which the next daemon would not know.
#[tokio::test]
async fn subnets_that_cannot_be_saved_are_released_but_not_used() {
    if !has_namespaces() {
        return;
    }
    let mut lab = Lab::with_nodes(1, Underlay::Ipv4);
    let web = lab.add_overlay(&["10.0.1.0/24"]);
    lab.send_endpoint_table();
    let reserve = async || {
        let attachment = attachment(web, "10.0.1.5/24");
        let task = types::TaskId::from_number(1);
        let request = request(vec![attachment], vec![]);
        lab.daemon(0).reserve(task, request).await
    };
    reserve().await.unwrap();
    let file = lab.nodes[0].dir.join("subnets.json");
    // A directory in its place makes each write fail, as a full disk does.
    std::fs::remove_file(&file).unwrap();
    std::fs::create_dir(&file).unwrap();
    let no_tasks = BTreeSet::new();
    lab.daemon(0).retain(no_tasks).await.unwrap();
    // The second attempt must not find the unsaved subnet of the first one.
    for attempt in 0..2 {
        assert!(reserve().await.is_err(), "attempt {attempt}");
    }
    std::fs::remove_dir(&file).unwrap();
    reserve().await.unwrap();
    assert!(file.is_file());
}

/// A daemon outside a swarm gets no inputs from managers, possibly for months.
#[test]
fn node_without_inputs_is_idle() {
    if !has_namespaces() {
        return;
    }
    let lab = Lab::with_nodes(1, Underlay::Ipv4);
    let namespace_of = |path: String| std::fs::read_link(format!("{path}/ns/net")).ok();
    let of_node = namespace_of(format!("/proc/{}", lab.nodes[0].namespace.pid())).unwrap();
    eventually("sleeping thread", || {
        let mut threads = std::fs::read_dir("/proc/self/task").unwrap();
        threads.find_map(|thread| {
            let path = thread.unwrap().path().display().to_string();
            let is_node = namespace_of(path.clone()).as_ref() == Some(&of_node);
            let state = std::fs::read_to_string(format!("{path}/stat")).unwrap_or_default();
            // The thread "network" has the state S (sleeping), so it is not in a busy loop.
            (is_node && state.contains("(network) S ")).then_some(())
        })
    });
}
