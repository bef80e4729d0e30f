//! Users who are connected to the program of a container, wait for it and inspect it.
//!
//! `finish(line, input)` runs `swarmctl` with this standard input, and accepts any exit code.

use harness::{HostOptions, Node, cases, wait_until, words};

use super::terminal::{COLUMNS, ROWS, Terminal, has_terminals};

#[test]
fn user_attaches_to_containers_waits_for_them_and_inspects_them() {
    let Some(lab) = harness::lab_with_busybox(HostOptions::default(), &[]) else { return };
    cases!(
        lab.node(0),
        [
            attach_passes_the_streams_and_the_exit_code,
            ended_container_keeps_its_exit_code_and_logs,
            ended_container_refuses_attach,
            inspect_follows_the_state_of_a_container,
            inspect_finds_objects_of_each_type,
            inspect_reports_unknown_names_after_the_others,
            terminals_share_a_container,
        ]
    );
}

/// Starts a service whose program answers a line and exits with 7. It has the volume `NAME-data`.
fn start_program(node: &Node, name: &str) {
    let create = format!(
        "service create --detach --name {name} -i --restart-condition none \
         --mount source={name}-data,target=/db busybox:1 /bin/busybox sh -c"
    );
    let script = "echo ready; read line; echo got $line; echo error >&2; exit 7";
    node.ctl(&[words(&create), vec![script]].concat()).unwrap();
    wait_until("the start of the program", || Ok(node.ctl(&["logs", name])?.contains("ready")));
}

/// Sends the line that ends the program, and returns the exit code as `wait` prints it.
fn end_program(node: &Node, name: &str) -> String {
    node.finish(&format!("attach {name}"), "input\n");
    node.finish(&format!("wait {name}.1"), "").output
}

fn inspect(node: &Node, format: &str, name: &str) -> String {
    node.ctl(&["inspect", "--format", format, name]).unwrap()
}

fn attach_passes_the_streams_and_the_exit_code(node: &Node) {
    start_program(node, "streams");
    let attached = node.finish("attach streams", "input\n");
    assert_eq!(attached.code, 7);
    assert_eq!((&*attached.output, &*attached.errors), ("got input\n", "error\n"));
}

fn ended_container_keeps_its_exit_code_and_logs(node: &Node) {
    start_program(node, "logged");
    assert_eq!(end_program(node, "logged"), "7\n");
    let logs = node.finish("logs --raw logged", "");
    assert_eq!((&*logs.output, &*logs.errors), ("ready\ngot input\n", "error\n"));
}

fn ended_container_refuses_attach(node: &Node) {
    start_program(node, "ended");
    end_program(node, "ended");
    // Attached clients see the exit before the manager does, so wait for the state of the task.
    wait_until("the end of the task", || {
        Ok(node.tasks("ended")?.first().is_some_and(|task| task.state == "Failed"))
    });
    assert_eq!(node.refuses("attach ended", "no running task").code, 1);
}

fn inspect_follows_the_state_of_a_container(node: &Node) {
    start_program(node, "state");
    assert_eq!(inspect(node, "{{.State.Status}}", "state.1"), "running\n");
    let address_format = "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}";
    assert!(inspect(node, address_format, "state.1").contains('.'), "it has an IPv4 address");
    end_program(node, "state");
    let format = "{{.State.Status}} {{.State.ExitCode}} {{.Path}} {{(index .Mounts 0).Name}}";
    assert_eq!(inspect(node, format, "state.1"), "exited 7 /bin/busybox state-data\n");
}

fn inspect_finds_objects_of_each_type(node: &Node) {
    start_program(node, "typed");
    assert_eq!(inspect(node, "{{.Spec.Name}}", "typed"), "typed\n");
    assert_eq!(inspect(node, "{{.Driver}}", "typed-data"), "local\n");
}

fn inspect_reports_unknown_names_after_the_others(node: &Node) {
    let inspected = node.refuses("inspect busybox:1 nope", "No such object");
    assert_eq!(inspected.code, 1);
    assert!(inspected.output.contains("RootFS"), "{inspected:?}");
    assert_eq!(inspected.errors, "error: No such object: nope\n");
}

fn terminals_share_a_container(node: &Node) {
    if !has_terminals() {
        return;
    }
    // The script prints the terminal size repeatedly, because a single prompt would miss terminals
    // that attach later. As a background job, `stty` only finds the terminal on its output.
    let script = "while busybox stty size <&1; do busybox sleep 0.2; done & \
                  while read line; do eval $line; done";
    let create = words("service create --name console -it busybox:1 /bin/busybox sh -c");
    node.ctl(&[create, vec![script]].concat()).unwrap();
    let mut first = Terminal::open(node, &["attach", "console"]);
    let mut second = Terminal::open(node, &["attach", "console"]);
    let size_line = format!("{ROWS} {COLUMNS}\r\n");
    first.read_until(&size_line);
    second.read_until(&size_line);
    first.press("echo $((40+2))\n");
    second.read_until("42\r\n");
    // Ctrl-P Ctrl-Q detaches the first terminal, and the container continues.
    first.press("\x10\x11");
    assert_eq!(first.exit_code(), Some(0));
    second.press("exit 5\n");
    assert_eq!(second.exit_code(), Some(5));
}
