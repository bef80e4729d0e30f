//! Commands that users execute in running containers.

use std::path::Path;
use std::process::{Child, Command};

use anyhow::Context as _;
use harness::image::ImageRecipe;
use harness::{Finished, HostOptions, Lab, Node, Signal, has_containers, wait_ok, wait_until};

use super::terminal::{Terminal, has_terminals};

const BUSYBOX: &str = "/bin/busybox";

/// The exit code, standard output and standard error of a command.
pub(super) type Outcome = (i32, String, String);
const SILENT_SUCCESS: Outcome = (0, String::new(), String::new());

/// A lab whose only node runs the service `web`.
fn lab() -> Option<Lab> {
    let lab = harness::lab_with_busybox(HostOptions::default(), &[])?;
    lab.node(0).run("service create --name web --env LEVEL=info busybox:1");
    Some(lab)
}

/// Runs `swarmctl exec` with `input` on its standard input.
fn exec(node: &Node, args: &[&str], input: &str) -> Outcome {
    run_command(node.ctl_command(&[&["exec"], args].concat()), input)
}

/// Whether a command can be executed in this container.
fn can_exec(node: &Node, container: &str) -> bool {
    let (code, _, _) = exec(node, &[container, BUSYBOX, "true"], "");
    code == 0
}

pub(super) fn run_command(mut command: Command, input: &str) -> Outcome {
    let finished = Finished::run(&mut command, input);
    (finished.code, finished.output, finished.errors)
}

#[test]
fn command_runs_in_a_container_of_the_node() {
    let Some(lab) = lab() else { return };
    let node = lab.node(0);
    let script = "echo $LEVEL $MORE; busybox pwd; busybox id -u; echo error >&2; exit 7";
    let flags = ["-e", "MORE=1", "-w", "/etc", "-u", "1000", "web.1"];
    let args = [&flags[..], &[BUSYBOX, "sh", "-c", script]].concat();
    let expected = (7, "info 1\n/etc\n1000\n".to_owned(), "error\n".to_owned());
    assert_eq!(exec(node, &args, ""), expected);
    let cat = ["-i", "web", BUSYBOX, "cat"];
    let text = "line\n".repeat(100_000);
    assert!(exec(node, &cat, &text) == (0, text, String::new()));
    for (args, code, problem) in [
        (["web.1", "missing"], 127, "error: exec missing: No such"),
        (["web.1", "/etc/hosts"], 126, "error: exec /etc/hosts: Perm"),
        (["web.2", "true"], 1, "error: No such container: web.2"),
    ] {
        let (found, _, errors) = exec(node, &args, "");
        assert_eq!(found, code, "{args:?}: {errors}");
        assert!(errors.starts_with(problem), "{args:?}: {errors}");
    }
    // SIGINT ends the command (128 + 2), although input that it never reads fills the stream.
    let mut idle = node.ctl_command(&["exec", "-i", "web.1", BUSYBOX, "sleep", "997"]);
    let endless = std::fs::File::open("/dev/zero").unwrap();
    let mut idle = idle.stdin(endless).spawn().unwrap();
    wait_process(node, "sleep 997");
    let pid = idle.id().to_string();
    harness::run(Command::new("kill").args(["-INT", &pid])).unwrap();
    assert_eq!(idle.wait().unwrap().code(), Some(130));
    let background = ["-d", "web.1", BUSYBOX, "sleep", "999"];
    assert_eq!(exec(node, &background, ""), SILENT_SUCCESS);
    wait_process(node, "sleep 999");
    check_starting_task(node);

    // A local container has the name of the service. `/web` selects it, and `web.1` the task.
    node.ctl(&["run", "-d", "--name", "web", "busybox:1"]).unwrap();
    let (code, _, errors) = exec(node, &["web", BUSYBOX, "true"], "");
    assert!(code == 1 && errors.contains("is ambiguous"), "{errors}");
    for (key, level) in [("/web", "\n"), ("web.1", "info\n")] {
        let print_level = [key, BUSYBOX, "sh", "-c", "echo $LEVEL"];
        assert_eq!(exec(node, &print_level, "").1, level);
    }
}

/// A task whose health check has not passed yet is the one that users want to look into.
fn check_starting_task(node: &Node) {
    node.run("service create -d --name sick --health-cmd false --health-start-period 1h busybox:1");
    wait_until("a command in a task that is not healthy", || Ok(can_exec(node, "sick.1")));
    for (args, expected) in [
        (&["service", "ps", "sick"][..], "Starting"),
        (&["top", "sick.1"], "sleep 1000"),
        (&["stats", "--no-stream", "sick"], "sick.1"),
        (&["ps", "--filter", "name=sick"], "(health: starting)"),
    ] {
        let output = node.ctl(args).unwrap();
        assert!(output.contains(expected), "{args:?}: {output}");
    }
}

/// Waits until the container has a process whose arguments end with this text.
fn wait_process(node: &Node, arguments: &str) {
    wait_until(arguments, || {
        let (_, processes, _) = exec(node, &["web.1", BUSYBOX, "ps"], "");
        Ok(processes.lines().any(|line| line.ends_with(arguments)))
    });
}

/// Opens a shell in the container of `web.1`.
fn shell(node: &Node) -> Terminal {
    let mut terminal = Terminal::open(node, &["exec", "-it", "web.1", BUSYBOX, "sh"]);
    terminal.until("# ");
    terminal
}

/// The shell has the size and the keys of the user's terminal.
fn check_terminal(node: &Node) {
    let mut terminal = shell(node);
    terminal.press("busybox stty size\n");
    terminal.until("33 44\r\n"); // The rows and columns of a new `Terminal`.
    terminal.resize("50", "120");
    terminal.press("busybox sleep 998\n");
    wait_process(node, "busybox sleep 998");
    // Ctrl-C only interrupts the program in the foreground.
    terminal.press("\x03");
    terminal.until("^C");
    terminal.press("echo status $?\n");
    terminal.until("status 130\r\n");
    terminal.press("exit 7\n");
    assert_eq!(terminal.exit_code(), Some(7));

    let mut terminal = shell(node);
    terminal.press("\x10\x11"); // Ctrl-P Ctrl-Q detaches, and the shell keeps running.
    assert_eq!(terminal.exit_code(), Some(0));
    wait_process(node, "busybox sh");
}

/// Files move between the tasks of two other nodes.
fn check_copy_between_nodes(node: &Node) {
    node.run(
        "service create --name db --constraint node.hostname==n3 --restart-delay 0s busybox:1",
    );
    node.ctl(&["cp", "web.1:/bin/busybox", "db.1:/busybox"]).unwrap();
    let compare = ["db.1", "/busybox", "cmp", "/busybox", BUSYBOX];
    assert_eq!(exec(node, &compare, ""), SILENT_SUCCESS);
}

/// Users can stop or kill the container of `db.1` on another node, but not remove or pause it.
fn check_changes_of_a_task(node: &Node) {
    for (args, problem) in [
        (&["rm", "-f", "db.1"][..], "managed as service db"),
        (&["pause", "db.1"], "managed as service db"),
        (&["stop", "db"], "managed as service db"),
    ] {
        let (code, _, errors) = run_command(node.ctl_command(args), "");
        assert!(code == 1 && errors.contains(problem), "{args:?}: {errors}");
    }
    for command in [&["stop", "-t", "0"][..], &["kill"]] {
        let id = wait_ok("a running task", || {
            let format =
                r#"{{.State.Running}} {{index .Config.Labels "com.docker.swarm.task.id"}}"#;
            let inspect = node.ctl_command(&["container", "inspect", "-f", format, "db.1"]);
            let (_, found, _) = run_command(inspect, "");
            let id = found.trim().strip_prefix("true ").map(str::to_owned);
            id.filter(|id| can_exec(node, id)).context(found)
        });
        assert_eq!(node.ctl(&[command, &["db.1"]].concat()).unwrap(), "db.1\n");
        assert_eq!(node.ctl(&["wait", &id]).unwrap(), "137\n"); // 128 + SIGKILL.
    }
}

/// Waits until the events that match a filter contain a line with all of these texts.
pub(super) fn wait_event(manager: &Node, filter: &str, texts: &[&str]) {
    let events = ["events", "--since", "1h", "--until", "0s", "--filter", filter];
    wait_until(&texts.join(" "), || {
        let events = manager.ctl(&events)?;
        let mut lines = events.lines();
        Ok(lines.any(|line| texts.iter().all(|text| line.contains(text))))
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
    let swarmctl = lab.programs().swarmctl.clone();
    let home = lab.dir().join(name);
    let file = home.with_extension("context");
    let file = file.to_str().unwrap();
    let addr = format!("{}:2377", node.address());
    let create = ["client", "create", name, "--role", role, "--manager", &addr];
    node.ctl(&[&create[..], &["-o", file]].concat()).unwrap();
    let on_node = node.command(&swarmctl).unwrap();
    let command = move |home: &Path, args: &[&str]| {
        let mut command = Command::new(on_node.get_program());
        command.args(on_node.get_args()).args(args).env("HOME", home);
        command
    };
    let import = command(&home, &["context", "import", name, file]);
    assert_eq!(run_command(import, "").0, 0);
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
    lab.node(0).run("service create --name web --constraint node.role==worker busybox:1");
    let follower = lab.node(1);
    let worker = lab.node(3);
    let failing_command = ["web", BUSYBOX, "sh", "-c", "echo out; exit 7"];
    let expected = (7, "out\n".to_owned(), String::new());
    assert_eq!(exec(follower, &failing_command, ""), expected);
    let subject = r#"subject=/bin/busybox sh -c "echo out; exit 7""#;
    let audit = "type=audit";
    wait_event(follower, audit, &["exec_start", subject, "user=user 0", "origin=n2"]);
    wait_event(follower, audit, &["exec_die", "exitCode=7", "name=web.1."]);
    let container_event = ["exec_die", "exitCode=7", "image=busybox:1", "node.name=n4"];
    wait_event(lab.node(2), "type=container", &container_event);
    let text = "line\n".repeat(1_000_000);
    let cat = ["-i", "web.1", BUSYBOX, "cat"];
    assert!(exec(follower, &cat, &text) == (0, text, String::new()));
    // A name like `db` would sometimes be the start of the hexadecimal ID of a container.
    let (code, _, errors) = exec(worker, &["unknown", "true"], "");
    assert!(code == 1 && errors.contains("on a manager"), "{errors}");

    check_terminal(follower);
    check_copy_between_nodes(follower);
    check_changes_of_a_task(follower);

    // The session continues while another manager becomes the leader.
    let mut terminal = shell(follower);
    lab.node(0).stop_daemon(Signal::TERM).unwrap();
    terminal.resize("20", "100");
    assert_eq!(exec(follower, &failing_command, ""), expected);
    lab.node(0).start_daemon().unwrap();

    check_killed_clients(follower, worker);

    // A restart of the daemon ends the session, but not the container.
    let container = worker.container_pids().unwrap()[0];
    worker.stop_daemon(Signal::TERM).unwrap();
    terminal.until("containers keep running");
    assert_eq!(terminal.exit_code(), Some(1));
    worker.start_daemon().unwrap();
    assert!(worker.container_pids().unwrap().contains(&container));
    wait_until("a command after the restart", || {
        Ok(exec(follower, &failing_command, "") == expected)
    });
    super::other_nodes::check(&lab);
    check_remote_clients(&lab, &expected);
    super::other_nodes::check_lost_node(&mut lab);
}

/// Number of files and connections that the daemon of a node has open.
fn open_files(node: &Node) -> usize {
    let pid = node.pids_of("swarmd").unwrap()[0];
    let mut list = node.command("ls").unwrap();
    let files = list.arg(format!("/proc/{pid}/fd")).output().unwrap();
    files.stdout.iter().filter(|byte| **byte == b'\n').count()
}

/// Commands end with their clients, and leave nothing on any node.
fn check_killed_clients(follower: &Node, worker: &Node) {
    const CLIENTS: usize = 30;
    let sleeping = || {
        let (_, processes, _) = exec(follower, &["web.1", BUSYBOX, "ps"], "");
        processes.matches("sleep 997").count()
    };
    let before = [follower, worker].map(open_files);
    let sleep = ["exec", "web.1", BUSYBOX, "sleep", "997"];
    let spawn = |_| follower.ctl_command(&sleep).spawn().unwrap();
    let clients: Vec<Child> = (0..CLIENTS).map(spawn).collect();
    wait_until("all commands", || Ok(sleeping() == CLIENTS));
    for mut client in clients {
        client.kill().unwrap();
        client.wait().unwrap();
    }
    wait_until("the end of all commands", || Ok(sleeping() == 0));
    wait_until("closed connections", || {
        let after = [follower, worker].map(open_files);
        // Connections between nodes vary, so allow some growth, but far less than one per client.
        Ok(after.into_iter().zip(before).all(|(after, before)| after < before + CLIENTS / 3))
    });
}

/// Operators may execute commands, readers may not. `expected` is the outcome of `failing_command`.
fn check_remote_clients(lab: &Lab, expected: &Outcome) {
    let follower = lab.node(1);
    let failing_command = ["exec", "web.1", BUSYBOX, "sh", "-c", "echo out; exit 7"];
    let operator = remote_client(lab, follower, "operator", "operator");
    assert_eq!(run_command(operator(&failing_command), ""), *expected);
    let audit = "type=audit";
    wait_event(follower, audit, &["exec_start", "user=client operator", "certificate="]);
    let reader = remote_client(lab, follower, "reader", "reader");
    let (code, _, errors) = run_command(reader(&failing_command), "");
    assert!(code == 1 && errors.contains("may not call"), "{errors}");
    let refused = ["refuse", "request=Exec", "user=client reader", "name=web.1"];
    wait_event(follower, audit, &refused);
    let events = ["events", "--since", "1h", "--until", "0s"];
    let (_, events, _) = run_command(reader(&events), "");
    assert!(events.contains("container exec_die") && !events.contains(" audit "));
    assert!(!events.contains("echo out"), "{events}");
    let audit_events = ["events", "--filter", audit];
    let (code, _, errors) = run_command(reader(&audit_events), "");
    assert!(code == 1 && errors.contains("may not call"), "{errors}");

    let all = ["service", "exec", "--all", "web", "--"];
    let [_exec, _task, program @ ..] = failing_command;
    let outcome = run_command(operator(&[&all[..], &program[..]].concat()), "");
    assert_eq!(outcome, (7, "web.1 | out\n".to_owned(), String::new()));
    // Containers without a service belong to the users of their node.
    let local = ["run", "-d", "--name", "local", "busybox:1"];
    follower.ctl(&local).unwrap();
    assert!(can_exec(follower, "local"));
    let (code, _, errors) = run_command(operator(&["exec", "local", BUSYBOX, "true"]), "");
    assert!(code == 1 && errors.contains("No such container"), "{errors}");
    // The removal of the container kills a running command (128 + SIGKILL).
    let mut idle = operator(&["exec", "web.1", BUSYBOX, "sleep", "996"]).spawn().unwrap();
    wait_process(follower, "sleep 996");
    follower.ctl(&["service", "rm", "web"]).unwrap();
    assert_eq!(idle.wait().unwrap().code(), Some(137));
}
