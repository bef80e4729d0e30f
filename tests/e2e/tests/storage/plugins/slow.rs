//! Plugins with Docker's client, with services on other nodes, and when they fail.
//!
//! `Publisher::with_swarm(workers, daemon arguments)` starts a swarm and a registry with a plugin.
//! `wait_for_lines` counts the lines in a volume of that plugin, to which each writer adds one.

use std::process::Command;

use harness::docker::Docker;
use harness::docker::http::request;
use harness::{Finished, Node, Signal, has_package, wait_until};
use serde_json::json;

use super::{Publisher, has_leftovers, start_writer};

const TLS_PORT: u16 = 2376;

#[test]
fn docker_manages_plugins_and_readers_only_see_them() {
    let listen = format!("--docker-listen=0.0.0.0:{TLS_PORT}");
    let Some((lab, publisher)) = Publisher::with_swarm(0, &[&listen]) else { return };
    let node = lab.node(0);
    let Some(docker) = Docker::new(node) else { return };
    let name = publisher.name("team/rclone");
    let refuses = |line: &str, expected: &str| {
        let (_, error) = docker.fails(line).unwrap();
        assert!(error.contains(expected), "{line}: {error}");
    };
    refuses(&format!("echo n | docker plugin install {name}"), "denied");
    // The plugin needs more privileges than the one that this request grants.
    let granted = json!([{"Name": "network", "Value": ["host"]}]).to_string();
    let pulled = request(node, &format!("POST /plugins/pull?remote={name}"), granted).unwrap();
    assert!(pulled.status == 400 && pulled.text().contains("was not granted"), "{}", pulled.text());
    assert!(!has_leftovers(node));

    let install = format!("echo y | docker plugin install {name} TOKEN=hunter2");
    let prompt = docker.sh(&install).unwrap();
    assert!(prompt.contains("capabilities: [CAP_SYS_ADMIN]"), "{prompt}");
    refuses(&install, "already exists");
    let list = docker.sh("docker plugin ls -f enabled=true -f capability=volumedriver").unwrap();
    assert!(list.contains(&name) && !list.contains('\x1b'), "no escapes expected: {list}");
    assert_eq!(docker.sh("docker plugin ls -qf enabled=false").unwrap(), "");
    let script = format!(
        "docker volume create -d {name} -o remote=/remote media
         docker run --rm -v media:/data busybox:1 /bin/busybox sh -c 'echo a >/data/log'"
    );
    docker.sh(&script).unwrap();
    publisher.wait_for_lines(1);
    refuses(&format!("docker plugin push {name}"), "only installed");

    let [reader, operator] = ["reader", "operator"].map(|role| docker_as(node, &docker, role));
    for (client, sees_settings) in [(&reader, false), (&operator, true)] {
        let shown = docker.sh(&format!("{client} plugin inspect {name}")).unwrap();
        assert_eq!(shown.contains("hunter2"), sees_settings, "{shown}");
    }
    for command in ["install --alias other", "enable", "disable", "rm -f"] {
        refuses(&format!("{reader} plugin {command} {name}"), "may not call");
    }
    refuses(&format!("{reader} plugin set {name} TOKEN=1"), "may not call");
    // The plugin is reconfigured by its ID, and then removed by the remote operator.
    let script = format!(
        "id=$(docker plugin ls -q); docker plugin disable $id; docker plugin set $id TOKEN=2
         docker plugin enable $id; docker inspect -f '{{{{.Settings.Env}}}}' $id | grep TOKEN=2
         docker volume rm --force media; {operator} plugin disable $id; {operator} plugin rm $id"
    );
    docker.sh(&script).unwrap();
    assert!(!has_leftovers(node));
    let audit = node.run("events -f type=audit --since=1h --until=0s");
    assert!(audit.contains("POST /plugins/pull") && !audit.contains("hunter2"), "{audit}");
}

/// Creates a remote client with this role. Returns `docker` with the variables that select it.
fn docker_as(node: &Node, docker: &Docker, role: &str) -> String {
    let dir = docker.dir().join(role).display().to_string();
    node.run(&format!("client create {role} --role {role} --docker-certs {dir}"));
    let host = format!("DOCKER_HOST=tcp://{}:{TLS_PORT}", node.address());
    format!("{host} DOCKER_TLS_VERIFY=1 DOCKER_CERT_PATH={dir} docker")
}

#[test]
fn service_uses_the_plugin_of_another_node() {
    let Some((mut lab, publisher)) = Publisher::with_swarm(1, &[]) else { return };
    let manager = lab.node(0);
    let name = publisher.name("team/rclone");
    // With these options, rclone accepts appends, and writes them to the remote at once.
    let cache = "volume-opt=vfs-cache-mode=writes,volume-opt=vfs-write-back=0s";
    let mount = format!("source=media,target=/data,volume-driver={name},volume-opt=remote=/remote");
    let flags = "--restart-delay 1s --stop-grace-period 0s --constraint node.role==worker";
    let create = format!("service create --detach --name web {flags} --mount {mount},{cache}");
    start_writer(manager, &create);
    manager.wait_task_error("web", "missing plugin on 2 nodes");
    manager.run(&format!("plugin install --node n2 --grant-all-permissions {name}"));
    publisher.wait_for_lines(1);
    let list = manager.run("plugin ls --all-nodes --format {{.Node}},{{.Enabled}}");
    assert_eq!(list, "n2,true\n");
    manager.refuses(&format!("plugin disable --node n2 {name}"), "in use by task web.1");

    // The plugin returns after a reboot, and stays when its node leaves the swarm.
    lab.node_mut(1).power_off();
    lab.node_mut(1).power_on().unwrap();
    lab.node(1).start_daemon().unwrap();
    publisher.wait_for_lines(2);

    lab.node(0).run("service rm web");
    let worker = lab.node(1);
    wait_until("an unused volume", || Ok(worker.try_run("volume rm --force media").is_ok()));
    worker.run("leave");
    assert_eq!(worker.run("plugin ls --format {{.Enabled}}"), "true\n");
}

#[test]
fn failures_of_a_plugin_are_reported_until_it_recovers() {
    let Some((lab, publisher)) = Publisher::with_swarm(0, &[]) else { return };
    let node = lab.node(0);
    let install = "plugin install --grant-all-permissions --disable --alias nas";
    let name = publisher.name("team/rclone");
    // The second layer fails: two requests for the configuration and one for the first layer pass.
    publisher.registry.inner().add_fault("status=404 on=blob skip=3");
    node.refuses(&format!("{install} {name}"), "not found");
    assert!(!has_leftovers(node));
    publisher.registry.inner().clear_faults();

    node.run(&format!("{install} {name} args=--socket-addr=/other.sock"));
    let timeout_error = "did not open its socket rclone.sock within 1 s";
    node.refuses("plugin enable --timeout 1 nas", timeout_error);
    assert!(node.pids_of("rclone").unwrap().is_empty());
    node.run("plugin set nas args=");
    node.run("plugin enable nas");

    // Without the directory that it serves, the killed plugin cannot restart.
    let remote = &publisher.remote;
    let moved_remote = lab.dir().join("away");
    std::fs::rename(remote, &moved_remote).unwrap();
    node.signal(node.pids_of("rclone").unwrap()[0], Signal::KILL).unwrap();
    let error = || node.run("plugin ls --no-trunc --format {{.Error}}");
    wait_until("the missing path", || Ok(error().contains(remote.to_str().unwrap())));
    std::fs::rename(moved_remote, remote).unwrap();
    // The command waits until the plugin has been restarted, which clears the error.
    node.run("volume create -d nas -o remote=/remote media");
    assert_eq!(error(), "\n");

    // A volume still works after a reinstallation, although the new plugin has no record of it.
    node.run("plugin rm --force nas");
    node.run(&format!("{install} {name}"));
    node.run("plugin enable nas");
    std::fs::write(remote.join("kept"), "").unwrap();
    let list = node.run("run --rm -v media:/data busybox:1 /bin/busybox ls /data");
    assert_eq!(list, "kept\n");
    node.refuses("volume rm media", "`volume rm --force media`");
    node.run("volume rm --force media");
}

#[test]
fn only_the_answer_yes_grants_privileges() {
    if !has_package("script", "bsdutils") {
        return;
    }
    let Some((lab, publisher)) = Publisher::with_swarm(0, &[]) else { return };
    let node = lab.node(0);
    let name = publisher.name("team/rclone");
    let ctl = node.ctl_command(&["plugin", "install", &name]);
    let words = [ctl.get_program()].into_iter().chain(ctl.get_args());
    let install = words.map(|word| word.to_string_lossy()).collect::<Vec<_>>().join(" ");
    for (answer, code, expected_list) in [("\n", 1, ""), ("y\n", 0, "true\n")] {
        // `script` runs the command in a terminal, and returns its exit code.
        let mut terminal = Command::new("script");
        let finished = Finished::run(terminal.args(["-qec", &install, "/dev/null"]), answer);
        assert!(finished.code == code && finished.output.contains("[y/N]"), "{finished:?}");
        assert_eq!(node.run("plugin ls --format {{.Enabled}}"), expected_list);
    }
}
