//! Commands in running containers, also of other nodes and by remote clients: `exec` with its audit
//! events, `cp`, `stop` and `kill`. Each `sleep` has its own duration, by which tests recognize it.

use std::path::Path;
use std::process::{Child, Command};

use anyhow::Context as _;
use harness::busybox::PROGRAM as BUSYBOX;
use harness::image::ImageRecipe;
use harness::{Finished, HostOptions, Lab, Node, Signal, has_containers, wait_ok, wait_until};

use super::terminal::{COLUMNS, ROWS, Terminal, has_terminals};

/// A command that prints `out` and exits with 7.
const FAILING_PROGRAM: [&str; 4] = [BUSYBOX, "sh", "-c", "echo out; exit 7"];

/// A lab whose only node runs the service `web`.
fn lab() -> Option<Lab> {
    let lab = harness::lab_with_busybox(HostOptions::default(), &[])?;
    lab.node(0).run("service create --update-monitor 0s --name web --env LEVEL=info busybox:1");
    Some(lab)
}

/// Runs `swarmctl exec` with `input` on its standard input.
fn exec(node: &Node, args: &[&str], input: &str) -> Finished {
    Finished::run(&mut node.ctl_command(&[&["exec"], args].concat()), input)
}

/// Whether a command can be executed in this container.
fn can_exec(node: &Node, container: &str) -> bool {
    exec(node, &[container, BUSYBOX, "true"], "").code == 0
}

/// Runs a command with an empty input.
pub(super) fn finish(mut command: Command) -> Finished {
    Finished::run(&mut command, "")
}

/// The result of a command that printed no errors.
fn printed(code: i32, output: &str) -> Finished {
    Finished { code, output: output.to_owned(), errors: String::new() }
}

/// Asserts that a request has failed, with this text in the errors of the command.
#[track_caller]
pub(super) fn assert_failed(finished: &Finished, expected: &str) {
    assert!(finished.code == 1 && finished.errors.contains(expected), "{finished:?}");
}

#[test]
fn command_runs_in_a_container_of_the_node() {
    let Some(lab) = lab() else { return };
    let node = lab.node(0);
    let script = "echo $LEVEL $MORE; busybox pwd; busybox id -u; echo error >&2; exit 7";
    let flags = ["-e", "MORE=1", "-w", "/etc", "-u", "1000", "web.1"];
    let args = [&flags[..], &[BUSYBOX, "sh", "-c", script]].concat();
    let expected = Finished { errors: "error\n".to_owned(), ..printed(7, "info 1\n/etc\n1000\n") };
    assert_eq!(exec(node, &args, ""), expected);
    let cat = ["-i", "web", BUSYBOX, "cat"];
    let text = "line\n".repeat(100_000);
    assert!(exec(node, &cat, &text) == printed(0, &text), "the long output differs");
    for (args, code, problem) in [
        (["web.1", "missing"], 127, "error: exec missing: No such"),
        (["web.1", "/etc/hosts"], 126, "error: exec /etc/hosts: Perm"),
        (["web.2", "true"], 1, "error: No such container: web.2"),
    ] {
        let finished = exec(node, &args, "");
        assert_eq!(finished.code, code, "{args:?}: {finished:?}");
        assert!(finished.errors.starts_with(problem), "{args:?}: {finished:?}");
    }
    // SIGINT ends the command (128 + 2), although input that it never reads fills the stream.
    let mut command = node.ctl_command(&["exec", "-i", "web.1", BUSYBOX, "sleep", "997"]);
    let mut idle = command.stdin(std::fs::File::open("/dev/zero").unwrap()).spawn().unwrap();
    wait_process(node, "sleep 997");
    harness::run(Command::new("kill").args(["-INT", &idle.id().to_string()])).unwrap();
    assert_eq!(idle.wait().unwrap().code(), Some(130));
    let background = ["-d", "web.1", BUSYBOX, "sleep", "999"];
    assert_eq!(exec(node, &background, ""), printed(0, ""));
    wait_process(node, "sleep 999");
    check_starting_task(node);

    // A local container has the name of the service. `/web` selects it, and `web.1` the task.
    node.ctl(&["run", "-d", "--name", "web", "busybox:1"]).unwrap();
    assert_failed(&exec(node, &["web", BUSYBOX, "true"], ""), "is ambiguous");
    for (key, level) in [("/web", "\n"), ("web.1", "info\n")] {
        let print_level = [key, BUSYBOX, "sh", "-c", "echo $LEVEL"];
        assert_eq!(exec(node, &print_level, "").output, level);
    }
}

/// A task whose health check has not passed yet is the one that users want to look into.
fn check_starting_task(node: &Node) {
    node.run("service create -d --name sick --health-cmd false --health-start-period 1h busybox:1");
    wait_until("a command in a task that is not healthy", || Ok(can_exec(node, "sick.1")));
    for (command, expected) in [
        ("service ps sick", "Starting"),
        ("top sick.1", "sleep 1000"),
        ("stats --no-stream sick", "sick.1"),
        ("ps --filter name=sick", "(health: starting)"),
    ] {
        let output = node.run(command);
        assert!(output.contains(expected), "{command}: {output}");
    }
}

/// Waits until the container of `web.1` has a process whose arguments end with this text.
fn wait_process(node: &Node, arguments: &str) {
    wait_until(arguments, || {
        let processes = exec(node, &["web.1", BUSYBOX, "ps"], "").output;
        Ok(processes.lines().any(|line| line.ends_with(arguments)))
    });
}

/// Opens a shell in the container of `web.1`.
fn shell(node: &Node) -> Terminal {
    let mut terminal = Terminal::open(node, &["exec", "-it", "web.1", BUSYBOX, "sh"]);
    terminal.read_until("# ");
    terminal
}

/// The shell has the size and the keys of the user's terminal.
fn check_terminal(node: &Node) {
    let mut terminal = shell(node);
    terminal.press("busybox stty size\n");
    terminal.read_until(&format!("{ROWS} {COLUMNS}\r\n"));
    terminal.resize(50, 120); // This waits until the shell reports the new size.
    terminal.press("busybox sleep 998\n");
    wait_process(node, "busybox sleep 998");
    // Ctrl-C only interrupts the program in the foreground.
    terminal.press("\x03");
    terminal.read_until("^C");
    terminal.press("echo status $?\n");
    terminal.read_until("status 130\r\n");
    terminal.press("exit 7\n");
    assert_eq!(terminal.exit_code(), Some(7));

    let mut terminal = shell(node);
    terminal.press("\x10\x11"); // Ctrl-P Ctrl-Q detaches, and the shell keeps running.
    assert_eq!(terminal.exit_code(), Some(0));
    wait_process(node, "busybox sh");
}

/// Files move between the tasks of two other nodes. Creates the service `db` for the next check.
fn check_copy_between_nodes(node: &Node) {
    let on_n3 = "--constraint node.hostname==n3";
    node.run(&format!(
        "service create --update-monitor 0s --name db {on_n3} --restart-delay 0s busybox:1"
    ));
    node.ctl(&["cp", "web.1:/bin/busybox", "db.1:/busybox"]).unwrap();
    let compare = ["db.1", "/busybox", "cmp", "/busybox", BUSYBOX];
    assert_eq!(exec(node, &compare, ""), printed(0, ""));
}

/// Users can stop or kill the container of `db.1` on another node, but not remove or pause it.
fn check_changes_of_a_task(node: &Node) {
    for command in ["rm -f db.1", "pause db.1", "stop db"] {
        assert_failed(&node.finish(command, ""), "managed as service db");
    }
    for command in [&["stop", "-t", "0"][..], &["kill"]] {
        let id = wait_ok("a running task", || {
            let format =
                r#"{{.State.Running}} {{index .Config.Labels "com.docker.swarm.task.id"}}"#;
            let inspect = node.ctl_command(&["container", "inspect", "-f", format, "db.1"]);
            let inspected = finish(inspect).output;
            let id = inspected.trim().strip_prefix("true ").map(str::to_owned);
            id.filter(|id| can_exec(node, id)).context(inspected)
        });
        assert_eq!(node.ctl(&[command, &["db.1"]].concat()).unwrap(), "db.1\n");
        assert_eq!(node.ctl(&["wait", &id]).unwrap(), "137\n"); // 128 + SIGKILL.
    }
}

/// Waits until the events that match a filter contain a line with all of these texts.
pub(super) fn wait_event(manager: &Node, filter: &str, texts: &[&str]) {
    let list_events = ["events", "--since", "1h", "--until", "0s", "--filter", filter];
    wait_until(&texts.join(" "), || {
        let events = manager.ctl(&list_events)?;
        Ok(events.lines().any(|line| texts.iter().all(|text| line.contains(text))))
    });
}

/// Creates a client with this name and role, which connects to the manager `node` over TLS. Returns
/// a function that makes its `swarmctl` commands.
pub(super) fn remote_client(
    lab: &Lab,
    node: &Node,
    name: &str,
    role: &str,
) -> impl Fn(&[&str]) -> Command + use<> {
    let home = lab.dir().join(name);
    let context_file = home.with_extension("context").display().to_string();
    let manager = format!("--manager {}:2377", node.address());
    node.run(&format!("client create {name} --role {role} {manager} -o {context_file}"));
    // A `Command` cannot be cloned, so each call copies this one, which enters the node.
    let on_node = node.command(&lab.programs().swarmctl).unwrap();
    let command = move |home: &Path, args: &[&str]| {
        let mut command = Command::new(on_node.get_program());
        command.args(on_node.get_args()).args(args).env("HOME", home);
        command
    };
    assert_eq!(finish(command(&home, &["context", "import", name, &context_file])).code, 0);
    let name = name.to_owned();
    move |args| command(&home, &[&["--context", &name], args].concat())
}

#[test]
fn command_reaches_every_node_through_every_manager() {
    if !has_terminals() || !has_containers() {
        return;
    }
    let Some(mut lab) = harness::lab() else { return };
    lab.form_swarm(3, 1).unwrap(); // Three managers and one worker.
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    lab.node(0).run(
        "service create --update-monitor 0s --name web --constraint node.role==worker \
         --stop-signal KILL busybox:1",
    );
    let follower = lab.node(1);
    let worker = lab.node(3);
    let failing_command = [&["web"], &FAILING_PROGRAM[..]].concat();
    let expected = printed(7, "out\n");
    assert_eq!(exec(follower, &failing_command, ""), expected);
    let subject = r#"subject=/bin/busybox sh -c "echo out; exit 7""#;
    let audit = "type=audit";
    wait_event(follower, audit, &["exec_start", subject, "user=user 0", "origin=n2"]);
    wait_event(follower, audit, &["exec_die", "exitCode=7", "name=web.1."]);
    let container_event = ["exec_die", "exitCode=7", "image=busybox:1", "node.name=n4"];
    wait_event(lab.node(2), "type=container", &container_event);
    let text = "line\n".repeat(harness::short_or_long(400_000, 1_000_000));
    let cat = ["-i", "web.1", BUSYBOX, "cat"];
    assert!(exec(follower, &cat, &text) == printed(0, &text), "the long output differs");
    // The name is not hexadecimal, so it cannot be the start of the ID of a container.
    assert_failed(&exec(worker, &["unknown", "true"], ""), "on a manager");

    check_terminal(follower);
    check_copy_between_nodes(follower);
    check_changes_of_a_task(follower);

    // The session continues while node 0, the leader, is replaced by another manager.
    let mut terminal = shell(follower);
    lab.node(0).stop_daemon(Signal::TERM).unwrap();
    terminal.resize(20, 100);
    assert_eq!(exec(follower, &failing_command, ""), expected);
    lab.node(0).start_daemon().unwrap();

    check_killed_clients(follower, worker);

    // A restart of the daemon ends the session, but not the container.
    let container_pid = worker.container_pids().unwrap()[0];
    worker.stop_daemon(Signal::TERM).unwrap();
    terminal.read_until("containers keep running");
    assert_eq!(terminal.exit_code(), Some(1));
    worker.start_daemon().unwrap();
    assert!(worker.container_pids().unwrap().contains(&container_pid));
    let runs_again = || Ok(exec(follower, &failing_command, "") == expected);
    wait_until("a command after the restart", runs_again);
    super::other_nodes::check_commands(&lab);
    check_remote_clients(&lab);
    super::other_nodes::check_lost_node(&mut lab);
}

/// Number of files and connections that the daemon of a node has open.
fn count_open_files(node: &Node) -> usize {
    let pid = node.pids_of("swarmd").unwrap()[0];
    let mut ls = node.command("ls").unwrap();
    harness::run(ls.arg(format!("/proc/{pid}/fd"))).unwrap().lines().count()
}

/// Commands end with their clients, and leave nothing on any node.
fn check_killed_clients(follower: &Node, worker: &Node) {
    const CLIENTS: usize = 30;
    let count_sleeping =
        || exec(follower, &["web.1", BUSYBOX, "ps"], "").output.matches("sleep 997").count();
    let before = [follower, worker].map(count_open_files);
    let sleep = ["exec", "web.1", BUSYBOX, "sleep", "997"];
    let spawn = |_| follower.ctl_command(&sleep).spawn().unwrap();
    let clients: Vec<Child> = (0..CLIENTS).map(spawn).collect();
    wait_until("all commands", || Ok(count_sleeping() == CLIENTS));
    for mut client in clients {
        client.kill().unwrap();
        client.wait().unwrap();
    }
    wait_until("the end of all commands", || Ok(count_sleeping() == 0));
    wait_until("closed connections", || {
        let after = [follower, worker].map(count_open_files);
        // Connections between nodes vary, so allow some growth, but far less than one per client.
        Ok(after.into_iter().zip(before).all(|(after, before)| after < before + CLIENTS / 3))
    });
}

/// Operators may execute commands in tasks, but not in local containers. Readers may do neither.
fn check_remote_clients(lab: &Lab) {
    let follower = lab.node(1);
    let failing_command = [&["exec", "web.1"], &FAILING_PROGRAM[..]].concat();
    let operator = remote_client(lab, follower, "operator", "operator");
    assert_eq!(finish(operator(&failing_command)), printed(7, "out\n"));
    let audit = "type=audit";
    wait_event(follower, audit, &["exec_start", "user=client operator", "certificate="]);
    let reader = remote_client(lab, follower, "reader", "reader");
    assert_failed(&finish(reader(&failing_command)), "may not call");
    let refused = ["refuse", "request=Exec", "user=client reader", "name=web.1"];
    wait_event(follower, audit, &refused);
    let events = finish(reader(&["events", "--since", "1h", "--until", "0s"])).output;
    assert!(events.contains("container exec_die"), "{events}");
    assert!(!events.contains(" audit ") && !events.contains("echo out"), "{events}");
    assert_failed(&finish(reader(&["events", "--filter", audit])), "may not call");
    let in_all_tasks = [&["service", "exec", "--all", "web", "--"], &FAILING_PROGRAM[..]].concat();
    assert_eq!(finish(operator(&in_all_tasks)), printed(7, "web.1 | out\n"));
    // Containers without a service belong to the users of their node.
    follower.run("run -d --name local busybox:1");
    assert!(can_exec(follower, "local"));
    assert_failed(&finish(operator(&["exec", "local", BUSYBOX, "true"])), "No such container");
    // The removal of the container kills a running command (128 + SIGKILL).
    let mut idle = operator(&["exec", "web.1", BUSYBOX, "sleep", "996"]).spawn().unwrap();
    wait_process(follower, "sleep 996");
    follower.ctl(&["service", "rm", "web"]).unwrap();
    assert_eq!(idle.wait().unwrap().code(), Some(137));
}
