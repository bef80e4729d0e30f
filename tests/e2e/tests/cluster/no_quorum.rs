//! A manager without a quorum answers reads, and confirms no write, however needless it seems.

use harness::{Signal, wait_until};

#[test]
fn manager_without_a_quorum_confirms_no_needless_write() {
    let Some(lab) = harness::swarm(2, 0) else { return };
    let manager = lab.node(0);
    let file = manager.dir().join("compose.yaml");
    std::fs::write(&file, "services: {web: {image: 'web:1', deploy: {replicas: 0}}}").unwrap();
    let deploy = format!("stack deploy --detach -c {} shop", file.display());
    let needless = [
        deploy.as_str(),
        "stack rm other",
        "service scale --detach shop_web=0",
        "service rebalance",
        "service restore --lost",
        "network prune --force",
        "node promote n2",
        "node update --availability active n1",
    ];
    for line in needless {
        manager.run(line);
    }

    lab.node(1).stop_daemon(Signal::KILL).unwrap();
    wait_until("the loss of the quorum", || {
        Ok(manager.finish("node ls", "").errors.contains("no leader"))
    });
    std::thread::scope(|scope| {
        for line in needless.iter().flat_map(|line| [(*line).to_owned(), format!("--stale {line}")])
        {
            scope.spawn(move || manager.refuses(&line, "does not have a leader"));
        }
    });
    assert_eq!(manager.run("service ls --format {{.Name}}"), "shop_web\n");
    manager.run(&format!("stack plan -c {} shop", file.display()));
    manager.run("node update --plan --availability drain n1");

    manager.run("init --force-new-cluster --yes");
    manager.run(&deploy);
}
