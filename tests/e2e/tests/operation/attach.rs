//! Users who are connected to the program of a container, wait for it and inspect it.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use harness::{HostOptions, Node, eventually};

use super::exec::run;
use super::terminal::{Terminal, has_terminals};

const SH: [&str; 2] = ["/bin/busybox", "sh"];

fn create(node: &Node, flags: &str, command: &[&str]) {
    let words = format!("service create --detach {flags} busybox:1");
    let words: Vec<&str> = words.split(' ').chain(command.iter().copied()).collect();
    node.ctl(&words).unwrap();
}

/// Waits until the log of a service contains a text.
fn until_logged(node: &Node, service: &str, text: &str) {
    eventually(text, || Ok(node.ctl(&["logs", service])?.contains(text))).unwrap();
}

#[test]
fn user_attaches_to_containers_waits_for_them_and_inspects_them() {
    let Some(lab) = swarm_e2e::lab_with_busybox(HostOptions::default(), &[]) else {
        return;
    };
    let node = lab.node(0);
    let script = "echo ready; read line; echo got $line; echo error >&2; exit 7";
    let flags = "--name job -i --restart-condition none --label a=b --mount source=db,target=/db";
    create(node, flags, &[&SH[..], &["-c", script]].concat());
    create(node, "--name console -it", &SH);
    until_logged(node, "job", "ready");
    let inspect = |format: &str, key| run(node, &["inspect", "--format", format, key], "").1;
    assert_eq!(inspect("{{.State.Status}}", "job.1"), "running\n");
    let address = "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}";
    assert!(inspect(address, "job.1").contains('.'));

    let attached = run(node, &["attach", "job"], "it\n");
    assert_eq!(attached, (7, "got it\n".into(), "error\n".into()));
    assert_eq!(run(node, &["wait", "job.1"], "").1, "7\n");
    let (_, logs, errors) = run(node, &["logs", "--raw", "job"], "");
    assert_eq!((&*logs, &*errors), ("ready\ngot it\n", "error\n"));
    let format = "{{.State.Status}} {{.State.ExitCode}} {{.Path}} {{(index .Mounts 0).Name}}";
    assert_eq!(inspect(format, "job.1"), "exited 7 /bin/busybox db\n");
    // The same name can mean another type.
    assert_eq!(inspect("{{.Spec.Name}}", "job"), "job\n");
    assert_eq!(inspect("{{.Driver}}", "db"), "local\n");
    let (code, found, errors) = run(node, &["inspect", "busybox:1", "nope"], "");
    assert!(code == 1 && found.contains("RootFS"), "{found}");
    assert_eq!(errors, "error: No such object: nope\n");
    let (code, _, errors) = run(node, &["attach", "job"], "");
    assert!(code == 1 && errors.contains("no running task"), "{errors}");

    if !has_terminals() {
        return;
    }
    let [mut first, mut second] = [(); 2].map(|()| Terminal::open(node, &["attach", "console"]));
    first.until("# ");
    second.until("# ");
    first.press("busybox stty size\n");
    second.until("33 44\r\n");
    first.press("\x10\x11");
    assert_eq!(first.exit_code(), Some(0));
    second.press("exit 5\n");
    assert_eq!(second.exit_code(), Some(5));
}
