//! A node whose firewall closes all ports and forwards nothing, like ufw, or flushes all rules.

use harness::{Node, run, wait_until};

fn shell(node: &Node, script: &str) {
    run(node.command("sh").unwrap().args(["-euc", script])).unwrap();
}

/// The commands that `doctor`, whose exit code is ignored, recommends between backticks.
fn recommended_commands(node: &Node) -> Vec<String> {
    let remedies = node.finish("doctor --format {{.Remedy}}", "").text();
    let commands = remedies.lines().filter_map(|line| line.split('`').nth(1));
    commands.filter(|command| command.starts_with("iptables ")).map(str::to_owned).collect()
}

#[test]
fn closed_ports_are_named_with_commands_that_open_them() {
    let Some(mut lab) = harness::lab() else { return };
    if !harness::has_package("iptables", "iptables") || !harness::has_package("nft", "nftables") {
        return;
    }
    // One manager and no workers.
    lab.form_swarm_with(1, 0, &["--data-path-port", "7789"]).unwrap();
    let worker_index = lab.add_node().unwrap();
    let manager = lab.node(0);
    let worker = lab.node(worker_index);
    worker.start_daemon().unwrap();
    assert!(worker.finish("doctor", "").output.contains("This machine is in no swarm"));
    let close_all_ports = "iptables -A INPUT -m conntrack --ctstate ESTABLISHED -j ACCEPT
        iptables -A INPUT -i lo -j ACCEPT
        iptables -A INPUT -p icmp -j ACCEPT
        iptables -P INPUT DROP
        iptables -P FORWARD DROP";
    shell(worker, close_all_ports);
    let token = manager.run("join-token -q worker");
    let join = format!("join --token {} {}", token.trim(), manager.address());
    // If the manager rejects the connection as firewalld does, the error suggests a rich rule.
    let reject = "INPUT -i eth0 -p tcp --dport 2377 -j REJECT --reject-with icmp-admin-prohibited";
    shell(manager, &format!("iptables -A {reject}"));
    worker.refuses(&join, "port port=2377 protocol=tcp accept");
    shell(manager, &format!("iptables -D {reject}"));
    // Without the port of WireGuard, the machine does not join at all.
    let refusal = worker.refuses(&join, "51820/udp of this machine do not arrive").errors;
    shell(worker, refusal.split('`').nth(1).unwrap());
    let join_output = worker.finish(&join, "").text();
    let warning = "iptables blocks 7946/tcp, 7946/udp, 7789/udp, which";
    assert!(join_output.contains(warning), "{join_output}");
    // The warning ends with a command that opens the ports, with NODES for the other addresses.
    // Before it, a remark names the files that keep the rules for the next boot.
    assert!(join_output.contains("/etc/iptables/rules.v4"), "{join_output}");
    let (_, after_hint) = join_output.split_once("/etc/sysconfig/iptables): ").unwrap();
    // Leave the last port closed, so that `doctor` has something to find.
    let (open_ports, _last) = after_hint.lines().next().unwrap().rsplit_once(" && ").unwrap();
    shell(worker, &open_ports.replace("NODES", &manager.address().to_string()));

    lab.load_example("1").unwrap();
    // The proxy must run behind the firewall.
    manager.run("update --route-constraint node.role==worker");
    manager.run("service create --name web --publish 8080:8080 --route web.test,tls=off web:1");
    let answers = |port| lab.fetch(worker.address(), port, "/").is_ok();
    wait_until("the published port", || Ok(lab.fetch(manager.address(), 8080, "/").is_ok()));
    assert!(!answers(8080));
    let created =
        worker.finish("container create -p 9090:8080 -p 127.0.0.1:9091:80 web:1", "").text();
    assert!(created.contains("iptables closes the published port 9090/tcp: "), "{created}");
    // Still closed are the port of the route, the published one, and the last one of the warning.
    let expected = [
        "iptables -I INPUT -p tcp --dport 80 -j ACCEPT",
        "iptables -I INPUT -p tcp --dport 8080 -j ACCEPT",
        &format!("iptables -I INPUT -s {} -p udp --dport 7789 -j ACCEPT", manager.address()),
    ];
    assert_eq!(recommended_commands(manager), expected);
    shell(worker, &expected.join("\n"));
    assert_eq!(recommended_commands(manager), Vec::<String>::new());
    assert!(answers(8080));

    // Many firewalls flush all rules when they reload. The node restores its own, and warns once.
    let count_warnings = || worker.log_tail(usize::MAX).matches("repairing").count();
    let before = count_warnings();
    shell(worker, "nft flush ruleset");
    wait_until("the repair", || Ok(count_warnings() > before && answers(8080)));
    assert_eq!(count_warnings(), before + 1, "{}", worker.log_tail(20));
}
