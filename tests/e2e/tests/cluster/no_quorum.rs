//! A manager without a quorum answers reads, and confirms no write, however needless it seems.

use harness::{Signal, wait_until};

/// The commands that change the swarm, in a form that has nothing to do.
const NEEDLESS: [&str; 16] = [
    "config update --label-add a=b motd",
    "deploy --detach -f FILE shop",
    "network prune --force",
    "network rm --force missing",
    "node promote n2",
    "node update --availability active n1",
    "secret update --label-add a=b key",
    "service rebalance",
    "service restore --lost",
    "service scale --detach shop_web=0",
    "service update --detach --replicas 0 shop_web",
    "stack deploy --detach -c FILE shop",
    "stack rm other",
    "swarm update --task-history-limit 3",
    "update --autolock=false",
    "update --task-history-limit 3",
];

/// The others, except for those that need running containers or further machines.
const CHANGES: [&str; 36] = [
    "backup run",
    "backup setup --remove",
    "backup test-restore",
    "client create --output FILE.new other",
    "client renew --output FILE.renewed ci",
    "client rm ci",
    "config create other FILE",
    "config rm motd",
    "job run shop_web",
    "join-token --rotate worker",
    "network create --driver overlay other",
    "network rm shop_default",
    "node abandon n2 data",
    "node demote n2",
    "node rm --force n2",
    "registry logout registry.test",
    "rollback --detach shop",
    "route retry shop.test",
    "secret create other FILE",
    "secret rm key",
    "service create --detach --name other web:1",
    "service promote shop_web",
    "service rm shop_web",
    "service rollback --detach shop_web",
    "service run shop_web true",
    "stack move --to n2 shop",
    "stack promote shop",
    "stack rm shop",
    "stack rollback shop",
    "swarm ca --rotate --detach",
    "swarm ca --skip-unreachable --detach",
    "token create other",
    "token rm missing",
    "unlock-key --rotate",
    "volume move --cancel data",
    "volume move --to n2 data",
];

#[test]
fn manager_without_a_quorum_confirms_no_needless_write() {
    let Some(lab) = harness::swarm(2, 0) else { return };
    let manager = lab.node(0);
    let file = manager.dir().join("compose.yaml");
    std::fs::write(&file, "services: {web: {image: 'web:1', deploy: {replicas: 0}}}").unwrap();
    let complete = |line: &str| line.replace("FILE", &file.to_string_lossy());
    let deploy = complete("stack deploy --detach -c FILE shop");
    manager.run(&deploy);
    for line in ["config create motd FILE", "secret create key FILE", "client create -o FILE.ci ci"]
    {
        manager.run(&complete(line));
    }
    let needless = NEEDLESS.map(complete);
    for line in &needless {
        manager.run(line);
    }

    lab.node(1).stop_daemon(Signal::KILL).unwrap();
    wait_until("the loss of the quorum", || {
        Ok(manager.finish("node ls", "").errors.contains("no leader"))
    });
    std::thread::scope(|scope| {
        let stale = needless.iter().map(|line| format!("--stale {line}"));
        for line in stale.chain(needless.clone()).chain(CHANGES.map(complete)) {
            scope.spawn(move || {
                let refused = manager.refuses(&line, "does not have a leader");
                assert!(!refused.output.contains("updated"), "{line}: {}", refused.output);
            });
        }
    });
    assert_eq!(manager.run("service ls --format {{.Name}}"), "shop_web\n");
    manager.run(&format!("stack plan -c {} shop", file.display()));
    manager.run("node update --plan --availability drain n1");
    manager.run("swarm advertise");

    manager.run("init --force-new-cluster --yes");
    manager.run(&deploy);
}
