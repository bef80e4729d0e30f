//! Additional processes in a running container. They end with the container.
//! `Container::exec` waits for a program and collects its output; `spawn` streams the output.
//! Exit codes: 125 setup failed, 126 not executable, 127 not found, 137 SIGKILL, 143 SIGTERM.

use std::time::Duration;

use runtime::spec::{ExecSpec, MountSource, Resources, RuntimeMount, RuntimeSpec, TerminalSize};
use runtime::{Container, Error, ExecEvent, ExecProcess, ExecResult, Step};
use test_machine::{TIMEOUT, until, with_timeout};

use crate::harness::Host;

async fn exec(container: &Container, script: &str) -> ExecResult {
    let args = ["sh", "-c", script].map(String::from);
    with_timeout(container.exec(&args, TIMEOUT)).await.unwrap()
}

#[tokio::test]
async fn exec_has_the_containers_restrictions() {
    let Some(host) = Host::new() else { return };
    let script = "for n in mnt pid net ipc uts cgroup; do readlink /proc/self/ns/$n; done; \
        sed -n '/^Cap/p; /^Seccomp:/p; /^NoNewPrivs/p; /^Uid/p; /^Gid/p; /^Groups/p; /^Sig/p' /proc/self/status; \
        sed 's/^[0-9]*://' /proc/self/cgroup | sort; env | sort | grep -v '^_='; pwd; hostname; ls -l /proc/self/fd 2>/dev/null | grep -c socket || true";
    let spec = RuntimeSpec {
        user: "1000:1000".into(),
        cwd: "/tmp/here".into(),
        env: vec!["COLOUR=green".into()],
        hostname: "inside".into(),
        ..host.sh(&format!("{script}; sleep 1000"))
    };
    let container = host.start("confined", &spec).await;
    // The script ends with the number of its inherited sockets, which must be 0.
    let main_output = until_logged(&container, "\n0\n").await;
    let executed = exec(&container, script).await;
    assert_eq!(executed.code, 0, "{}", executed.output);
    let lines = |text: &str| text.lines().map(str::to_owned).collect::<Vec<_>>();
    assert_eq!(lines(&main_output), lines(&executed.output));
    assert!(executed.output.contains("COLOUR=green"), "{}", executed.output);
    assert!(executed.output.contains("/tmp/here\ninside\n"), "{}", executed.output);
    with_timeout(container.remove()).await.unwrap();
}

/// Waits until the container's logged output ends with `end`, and returns it.
async fn until_logged(container: &Container, end: &str) -> String {
    let reading = async {
        loop {
            let text = crate::harness::read_log(&container.log_dir(), runtime::log::Stream::Stdout);
            if text.ends_with(end) {
                return text;
            }
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TIMEOUT, reading).await.expect("the container logs the text")
}

#[tokio::test]
async fn exec_reports_exit_code_and_output() {
    let Some(host) = Host::new() else { return };
    let container = host.start("ends", &host.command(&["sleep", "1000"])).await;
    assert_eq!(exec(&container, "echo out; echo err >&2; exit 7").await.code, 7);
    assert_eq!(exec(&container, "kill -9 $$").await.code, 137);
    let output = exec(&container, "echo out; echo err >&2").await.output;
    assert_eq!(output, "out\nerr\n");
    let long = exec(&container, "seq 1 100000").await;
    assert_eq!((long.code, long.output.len()), (0, 4096), "the remaining output is discarded");
    let missing = with_timeout(container.exec(&["/no/such".into()], TIMEOUT)).await.unwrap();
    assert_eq!(missing.code, 127);
    assert!(missing.output.contains("/no/such"), "{}", missing.output);
    with_timeout(container.remove()).await.unwrap();
}

#[tokio::test]
async fn exec_is_killed_after_timeout() {
    let Some(host) = Host::new() else { return };
    let container = host.start("time", &host.command(&["sleep", "1000"])).await;
    let args = ["sh", "-c", "sleep 999 & sleep 998"].map(String::from);
    let ended = with_timeout(container.exec(&args, Duration::from_millis(200))).await.unwrap();
    assert!(ended.timed_out);
    assert_eq!(ended.code, 137);
    let remaining = exec(&container, "ps | grep -c 'sleep 99[89]$'").await;
    assert_eq!(remaining.output.trim(), "0", "its children were killed, too");
    // The container keeps running, and the next process has the full timeout.
    assert!(!exec(&container, "true").await.timed_out);
    with_timeout(container.remove()).await.unwrap();
}

#[tokio::test]
async fn exec_ends_with_its_container() {
    let Some(host) = Host::new() else { return };
    let container = host.start("together", &host.command(&["sleep", "1000"])).await;
    let args = ["sleep", "999"].map(String::from);
    let (result, ()) = tokio::join!(container.exec(&args, TIMEOUT), async {
        // Waits until the program runs.
        while exec(&container, "ps | grep -c 'sleep 999$'").await.output.trim() == "0" {}
        container.kill().await.unwrap();
    });
    // Either the process is killed first, or the end of the container is reported first.
    match result {
        Ok(ended) => assert_eq!(ended.code, 137),
        Err(error) => assert!(matches!(error, Error::Ended(_)), "{error:?}"),
    }
    with_timeout(container.wait()).await.unwrap();
    let after_exit = with_timeout(container.exec(&args, TIMEOUT)).await;
    assert!(matches!(after_exit, Err(Error::Ended(_))), "{after_exit:?}");
    with_timeout(container.remove()).await.unwrap();
}

#[tokio::test]
async fn exec_counts_toward_container_limits() {
    let Some(host) = Host::new() else { return };
    let spec = RuntimeSpec {
        resources: Resources { pids_max: Some(3), ..Resources::default() },
        ..host.command(&["sleep", "1000"])
    };
    let container = host.start("limits", &spec).await;
    let many = exec(&container, "for n in 1 2 3 4; do sleep 5 & done; echo all").await;
    assert!(!many.output.contains("all"), "{}", many.output);
    with_timeout(container.remove()).await.unwrap();
}

#[tokio::test]
async fn concurrent_execs_are_limited() {
    let Some(host) = Host::new() else { return };
    let container = host.start("many", &host.command(&["sleep", "1000"])).await;
    let args = ["sleep", "2"].map(String::from);
    let all = futures::future::join_all((0..12).map(|_| container.exec(&args, TIMEOUT)));
    let all = with_timeout(all).await;
    let accepted = all.iter().filter(|ended| ended.is_ok()).count();
    // The shim runs at most 8 at a time (`EXECS_MAX`), and refuses the others.
    assert!((8..12).contains(&accepted), "{accepted}");
    assert!(all.iter().flatten().all(|ended| ended.code == 0));
    with_timeout(container.remove()).await.unwrap();
}

fn sh(script: &str) -> ExecSpec {
    ExecSpec { args: ["sh", "-c", script].map(String::from).to_vec(), ..ExecSpec::default() }
}

/// Waits for the end of a program. Returns its stdout, stderr and exit code.
pub(crate) async fn finish(mut process: ExecProcess) -> (String, String, i32) {
    let mut output = Vec::new();
    let mut errors = Vec::new();
    loop {
        match with_timeout(process.next()).await.unwrap() {
            ExecEvent::Output(bytes) => output.extend(bytes),
            ExecEvent::Errors(bytes) => errors.extend(bytes),
            ExecEvent::InputWritten => {}
            ExecEvent::Disconnected => panic!("disconnected"),
            ExecEvent::Exited(code) => {
                let text = |bytes| String::from_utf8(bytes).unwrap();
                return (text(output), text(errors), code);
            }
        }
    }
}

/// Waits until the new output ends with `end`, and returns it.
pub(crate) async fn until_output(process: &mut ExecProcess, end: &str) -> String {
    let mut output = String::new();
    while !output.ends_with(end) {
        match with_timeout(process.next()).await.unwrap() {
            ExecEvent::Output(bytes) => output += &String::from_utf8(bytes).unwrap(),
            ExecEvent::InputWritten => {}
            event => panic!("{event:?} after {output:?}"),
        }
    }
    output
}

#[tokio::test]
async fn spawned_program_has_its_own_streams() {
    let Some(host) = Host::new() else { return };
    let container = host.start("c", &host.command(&["sleep", "1000"])).await;
    let with_input = ExecSpec { has_input: true, ..sh("cat; echo end >&2; exit 7") };
    let mut process = container.spawn(&with_input).await.unwrap();
    // 3 MiB are more than all buffers between the client and the program can hold.
    let text = "x".repeat(3 << 20);
    process.write(text.as_bytes());
    process.close_input();
    assert_eq!(process.pending_input(), text.len());
    let (output, errors, code) = finish(process).await;
    assert!(output == text, "{} bytes", output.len());
    assert_eq!((errors.as_str(), code), ("end\n", 7));
    // Background processes keep the output open, and do not delay the end.
    let without_input = container.spawn(&sh("cat; echo last; sleep 999 &")).await;
    let expected = ("last\n".to_owned(), String::new(), 0);
    assert_eq!(finish(without_input.unwrap()).await, expected);
    // Unread input does not block a signal.
    let idle = ExecSpec { has_input: true, ..sh("exec sleep 998") };
    let mut process = container.spawn(&idle).await.unwrap();
    process.write(text.as_bytes());
    process.signal(libc::SIGTERM).await.unwrap();
    let (_, _, code) = finish(process).await;
    assert_eq!(code, 143);
}

#[tokio::test]
async fn spawned_program_can_differ_from_its_container() {
    let Some(host) = Host::new() else { return };
    let spec = RuntimeSpec {
        user: "1000:1000".into(),
        cwd: "/tmp/here".into(),
        env: vec!["COLOUR=green".into()],
        ..host.command(&["sleep", "1000"])
    };
    let container = host.start("c", &spec).await;
    let script = "id -u; pwd; echo $COLOUR $MORE $HOME; echo $(ls /proc/self/fd); \
        sed -n 's/^CapEff:.//p' /proc/self/status";
    let (same, _, _) = finish(container.spawn(&sh(script)).await.unwrap()).await;
    // Descriptor 3 is the directory that `ls` reads. The last line has the effective capabilities.
    assert_eq!(same, "1000\n/tmp/here\ngreen /srv\n0 1 2 3\n0000000000000000\n");
    let as_root = ExecSpec {
        user: "root".into(),
        cwd: "/etc".into(),
        env: vec!["COLOUR=blue".into(), "MORE=1".into()],
        ..sh(script)
    };
    let (output, _, _) = finish(container.spawn(&as_root).await.unwrap()).await;
    // Root has Docker's default capabilities.
    assert_eq!(output, "0\n/etc\nblue 1 /root\n0 1 2 3\n00000000a80425fb\n");
    let privileged = ExecSpec { privileged: true, ..as_root };
    let (output, _, _) = finish(container.spawn(&privileged).await.unwrap()).await;
    let capabilities = u64::from_str_radix(output.lines().last().unwrap(), 16).unwrap();
    assert_ne!(capabilities & (1 << 21), 0, "CAP_SYS_ADMIN: {output}");
}

#[tokio::test]
async fn spawned_program_has_a_terminal() {
    let Some(host) = Host::new() else { return };
    let container = host.start("c", &host.command(&["sleep", "1000"])).await;
    let size = |rows, columns| TerminalSize { rows, columns };
    let program = ExecSpec {
        terminal: Some(size(10, 20)),
        user: "web".into(),
        ..sh("readlink /proc/self/fd/0; (: < /dev/tty) && echo controlled; echo $TERM; \
              trap 'echo interrupted; exit 9' INT; busybox stty size; read line; busybox stty size; \
              echo errors >&2; sleep 1000 & wait")
    };
    let mut process = container.spawn(&program).await.unwrap();
    let output = until_output(&mut process, "10 20\r\n").await;
    assert_eq!(output, "/dev/pts/0\r\ncontrolled\r\nxterm\r\n10 20\r\n");
    process.resize(size(30, 40)).unwrap();
    process.write(b"line\n");
    let output = until_output(&mut process, "errors\r\n").await;
    assert_eq!(output, "line\r\n30 40\r\nerrors\r\n");
    let ctrl_c = 3;
    process.write(&[ctrl_c]);
    let (output, _, code) = finish(process).await;
    // The kernel sends the signal before it echoes the key, so the program can be faster.
    assert_eq!(output.matches("^C").count(), 1, "{output:?}");
    assert_eq!((&*output.replace("^C", ""), code), ("interrupted\r\n", 9));

    // CVE-2025-52565: a terminal is never opened through a file of a volume or an image.
    let spec = RuntimeSpec {
        mounts: vec![RuntimeMount {
            target: "/dev/pts".into(),
            source: MountSource::Tmpfs { size_bytes: None, mode: None },
            readonly: false,
        }],
        ..host.command(&["sleep", "1000"])
    };
    let without_devpts = host.start("without", &spec).await;
    let error = without_devpts.spawn(&program).await.unwrap_err();
    let fault = error.fault().expect("a fault");
    assert_eq!(fault.step, Step::Stdio, "{error}");
}

#[tokio::test]
async fn reason_is_reported_if_a_program_cannot_be_spawned() {
    let Some(host) = Host::new() else { return };
    let container = host.start("c", &host.command(&["sleep", "1000"])).await;
    let command = |name: &str| ExecSpec { args: vec![name.to_owned()], ..ExecSpec::default() };
    let cwd = "/no/such".to_owned();
    let user = "nobody".to_owned();
    for (program, step, code) in [
        (command("missing"), Step::Exec, 127),
        (command("/etc/passwd"), Step::Exec, 126),
        (command(""), Step::Exec, 126),
        (ExecSpec { cwd, ..sh("true") }, Step::Cwd, 125),
        (ExecSpec { user, ..sh("true") }, Step::User, 125),
    ] {
        for terminal in [None, Some(TerminalSize::default())] {
            let program = ExecSpec { terminal, ..program.clone() };
            let error = container.spawn(&program).await.unwrap_err();
            let fault = error.fault().expect("a fault");
            assert_eq!((fault.step, fault.exit_code()), (step, code), "{error}");
            assert!(container.spawn_detached(&program).await.is_err());
        }
    }
}

#[tokio::test]
async fn spawned_program_ends_with_its_connection_unless_it_is_detached() {
    let Some(host) = Host::new() else { return };
    let container = host.start("c", &host.command(&["sleep", "1000"])).await;
    let with_terminal =
        |script: &str| ExecSpec { terminal: Some(TerminalSize::default()), ..sh(script) };
    // A detached program only reaches its `sleep` if its output is drained. With the last `;`, the
    // command line of the shell does not end with ` sleep 992`, so `count` ignores it.
    let busy = "seq 1 100000; exec sleep 992;";
    container.spawn_detached(&sh(busy)).await.unwrap();
    let detached = container.spawn_detached(&with_terminal(busy)).await;
    detached.unwrap();
    let connected = [
        container.spawn(&sh("exec sleep 991")).await.unwrap(),
        container.spawn(&sh("sleep 991; true")).await.unwrap(),
        container.spawn(&with_terminal("sleep 991")).await.unwrap(),
    ];
    let count = async |name: &str| {
        let listed = exec(&container, "ps").await.output;
        listed.lines().filter(|line| line.ends_with(name)).count()
    };
    until("all programs", async || {
        (count(" sleep 991").await, count(" sleep 992").await) == (3, 2)
    })
    .await;
    drop(connected);
    until("the end of the connected ones", async || count("sleep 991").await == 0).await;
    assert_eq!(count(" sleep 992").await, 2);
}

#[tokio::test]
async fn many_spawned_programs_delay_no_request_and_leave_nothing() {
    let Some(host) = Host::new() else { return };
    let container = host.start("c", &host.command(&["sleep", "1000"])).await;
    let shim = host.shim_pid("c");
    let descriptors = || std::fs::read_dir(format!("/proc/{shim}/fd")).unwrap().count();
    let before = descriptors();
    let program = ExecSpec { has_input: true, ..sh("cat") };
    // The shim accepts 64 connections for requests. Spawned programs must not count toward them.
    let spawned = futures::future::join_all((0..100).map(|_| container.spawn(&program)));
    let mut spawned = with_timeout(spawned).await;
    assert_eq!(exec(&container, "echo here").await.output, "here\n");
    for process in spawned.drain(..50) {
        let mut process = process.unwrap();
        process.close_input();
        let (_, _, code) = finish(process).await;
        assert_eq!(code, 0);
    }
    drop(spawned);
    // `<=`, because `before` can still include the connection that started the container.
    until("the shim to release everything", async || descriptors() <= before).await;
    until("the end of all programs", async || {
        exec(&container, "ps | grep -c ' cat$'").await.output == "0\n"
    })
    .await;

    let process = container.spawn(&program).await.unwrap();
    container.kill().await.unwrap();
    let (_, _, code) = finish(process).await;
    assert_eq!(code, 137);
    let after_exit = container.spawn(&program).await;
    assert!(matches!(after_exit, Err(Error::Ended(_))), "{after_exit:?}");
}
