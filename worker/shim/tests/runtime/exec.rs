//! Additional processes in a running container. They end with the container.
//! `Container::exec` waits for a program and collects its output; `spawn` streams the output.

use std::time::Duration;

use runtime::control::{EXEC_OUTPUT_BYTES_MAX, EXECS_MAX};
use runtime::log::Stream;
use runtime::spec::{ExecSpec, Resources, RuntimeSpec, TerminalSize};
use runtime::{Error, ExecEvent, ExecProcess, Step};
use test_machine::cgroup::{Controller, has_controllers};
use test_machine::{TIMEOUT, until, with_timeout};

use crate::harness::{Host, exec_script, read_log, tmpfs_mount};

// Exit codes of a program that did not run or did not end by itself.
pub(crate) const SETUP_FAILED: i32 = 125;
pub(crate) const NOT_EXECUTABLE: i32 = 126;
pub(crate) const NOT_FOUND: i32 = 127;
const KILLED: i32 = 128 + libc::SIGKILL;

#[tokio::test]
async fn exec_has_the_containers_restrictions() {
    let Some(host) = Host::new() else { return };
    // Prints the namespaces, privileges, cgroups, variables, directory and name of a process.
    let script = "for n in mnt pid net ipc uts cgroup; do readlink /proc/self/ns/$n; done; \
        grep -E '^(Cap|Seccomp:|NoNewPrivs|Uid|Gid|Groups|Sig)' /proc/self/status; \
        sed 's/^[0-9]*://' /proc/self/cgroup | sort; env | sort | grep -v '^_='; pwd; hostname; \
        cat /proc/self/oom_score_adj; \
        ls -l /proc/self/fd 2>/dev/null | grep -c socket || true";
    let spec = RuntimeSpec {
        user: "1000:1000".into(),
        cwd: "/tmp/here".into(),
        env: vec!["COLOUR=green".into()],
        hostname: "inside".into(),
        oom_score_adj: 321,
        ..host.sh(&format!("{script}; sleep 1000"))
    };
    let container = host.start("confined", &spec).await;
    // The script ends with the number of its inherited sockets, which must be 0.
    let main_output = || read_log(&container.log_dir(), Stream::Stdout);
    until("the end of the script", async || main_output().ends_with("\n0\n")).await;
    let executed = exec_script(&container, script).await;
    assert_eq!(executed.code, 0, "{}", executed.output);
    assert_eq!(main_output(), executed.output);
    assert!(executed.output.contains("COLOUR=green"), "{}", executed.output);
    assert!(executed.output.contains("/tmp/here\ninside\n"), "{}", executed.output);
    with_timeout(container.remove()).await.unwrap();
}

#[tokio::test]
async fn exec_reports_exit_code_and_output() {
    let Some(host) = Host::new() else { return };
    let container = host.start("ends", &host.command(&["sleep", "1000"])).await;
    assert_eq!(exec_script(&container, "echo out; echo err >&2; exit 7").await.code, 7);
    assert_eq!(exec_script(&container, "kill -9 $$").await.code, KILLED);
    let output = exec_script(&container, "echo out; echo err >&2").await.output;
    assert_eq!(output, "out\nerr\n");
    let long = exec_script(&container, "seq 1 100000").await;
    assert_eq!((long.code, long.output.len()), (0, EXEC_OUTPUT_BYTES_MAX), "the rest is dropped");
    let missing = with_timeout(container.exec(&["/no/such".into()], TIMEOUT)).await.unwrap();
    assert_eq!(missing.code, NOT_FOUND);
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
    assert_eq!(ended.code, KILLED);
    let remaining = exec_script(&container, "ps | grep -c 'sleep 99[89]$'").await;
    assert_eq!(remaining.output.trim(), "0", "its children were killed, too");
    // The container keeps running, and the next process has the full timeout.
    assert!(!exec_script(&container, "true").await.timed_out);
    with_timeout(container.remove()).await.unwrap();
}

#[tokio::test]
async fn exec_ends_with_its_container() {
    let Some(host) = Host::new() else { return };
    let container = host.start("together", &host.command(&["sleep", "1000"])).await;
    let args = ["sleep", "999"].map(String::from);
    let (result, ()) = tokio::join!(container.exec(&args, TIMEOUT), async {
        let count_programs =
            async || exec_script(&container, "ps | grep -c 'sleep 999$'").await.output;
        until("the program to run", async || count_programs().await.trim() != "0").await;
        container.kill().await.unwrap();
    });
    // Either the process is killed first, or the end of the container is reported first.
    match result {
        Ok(ended) => assert_eq!(ended.code, KILLED),
        Err(error) => assert!(matches!(error, Error::Ended(_)), "{error:?}"),
    }
    with_timeout(container.wait()).await.unwrap();
    let after_exit = with_timeout(container.exec(&args, TIMEOUT)).await;
    assert!(matches!(after_exit, Err(Error::Ended(_))), "{after_exit:?}");
    with_timeout(container.remove()).await.unwrap();
}

#[tokio::test]
async fn exec_counts_toward_container_limits() {
    if !has_controllers(&[Controller::Pids]) {
        return;
    }
    let Some(host) = Host::new() else { return };
    let spec = RuntimeSpec {
        resources: Resources { pids_max: Some(3), ..Resources::default() },
        ..host.command(&["sleep", "1000"])
    };
    let container = host.start("limits", &spec).await;
    // The shell exits when it cannot fork, and so never prints `all`.
    let many = exec_script(&container, "for n in 1 2 3 4; do sleep 5 & done; echo all").await;
    assert!(!many.output.contains("all"), "{}", many.output);
    with_timeout(container.remove()).await.unwrap();
}

#[tokio::test]
async fn concurrent_execs_are_limited() {
    let Some(host) = Host::new() else { return };
    let container = host.start("many", &host.command(&["sleep", "1000"])).await;
    let args = ["sleep", "2"].map(String::from);
    let requested = EXECS_MAX + 4;
    let running = (0..requested).map(|_| container.exec(&args, TIMEOUT));
    let results = with_timeout(futures::future::join_all(running)).await;
    let accepted = results.iter().flatten().count();
    // The shim refuses those beyond its limit, unless an earlier one has ended meanwhile.
    assert!((EXECS_MAX..requested).contains(&accepted), "{accepted}");
    assert!(results.iter().flatten().all(|ended| ended.code == 0));
    with_timeout(container.remove()).await.unwrap();
}

fn script_spec(script: &str) -> ExecSpec {
    ExecSpec { args: ["sh", "-c", script].map(String::from).to_vec(), ..ExecSpec::default() }
}

/// The remaining output and the exit code of a program.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Finished {
    pub(crate) stdout: String,
    pub(crate) stderr: String,
    pub(crate) code: i32,
}

pub(crate) async fn finish(mut process: ExecProcess) -> Finished {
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
                return Finished { stdout: text(output), stderr: text(errors), code };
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
async fn streams_of_a_spawned_program_block_neither_its_end_nor_signals() {
    let Some(host) = Host::new() else { return };
    let container = host.start("c", &host.command(&["sleep", "1000"])).await;
    let with_input = ExecSpec { has_input: true, ..script_spec("cat; echo end >&2; exit 7") };
    let mut process = container.spawn(&with_input).await.unwrap();
    // 3 MiB are more than all buffers between the client and the program can hold.
    let text = "x".repeat(3 << 20);
    process.write(text.as_bytes());
    process.close_input();
    assert_eq!(process.pending_input(), text.len());
    let Finished { stdout, stderr, code } = finish(process).await;
    assert!(stdout == text, "{} bytes", stdout.len());
    assert_eq!((stderr.as_str(), code), ("end\n", 7));
    // Background processes keep the output open, and do not delay the end.
    let without_input = container.spawn(&script_spec("cat; echo last; sleep 999 &")).await.unwrap();
    let expected = Finished { stdout: "last\n".to_owned(), stderr: String::new(), code: 0 };
    assert_eq!(finish(without_input).await, expected);
    // Unread input does not block a signal.
    let idle = ExecSpec { has_input: true, ..script_spec("exec sleep 998") };
    let mut process = container.spawn(&idle).await.unwrap();
    process.write(text.as_bytes());
    process.signal(libc::SIGTERM).await.unwrap();
    assert_eq!(finish(process).await.code, 128 + libc::SIGTERM);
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
    let same = finish(container.spawn(&script_spec(script)).await.unwrap()).await.stdout;
    // User 1000 has the home `/srv`, `ls` opens descriptor 3, and the last line has capabilities.
    assert_eq!(same, "1000\n/tmp/here\ngreen /srv\n0 1 2 3\n0000000000000000\n");
    // CVE-2026-30892 of crun: the user 1 became root.
    let as_one = ExecSpec { user: "1".into(), ..script_spec("id -u") };
    assert_eq!(finish(container.spawn(&as_one).await.unwrap()).await.stdout, "1\n");
    let as_root = ExecSpec {
        user: "root".into(),
        cwd: "/etc".into(),
        env: vec!["COLOUR=blue".into(), "MORE=1".into()],
        ..script_spec(script)
    };
    let output = finish(container.spawn(&as_root).await.unwrap()).await.stdout;
    // Root has Docker's default capabilities.
    assert_eq!(output, "0\n/etc\nblue 1 /root\n0 1 2 3\n00000000a80425fb\n");
    let privileged = ExecSpec { privileged: true, ..as_root };
    let output = finish(container.spawn(&privileged).await.unwrap()).await.stdout;
    let capabilities = u64::from_str_radix(output.lines().last().unwrap(), 16).unwrap();
    let sys_admin = rustix::thread::CapabilitySet::SYS_ADMIN.bits();
    assert_ne!(capabilities & sys_admin, 0, "{output}");
}

#[tokio::test]
async fn spawned_program_has_a_terminal_from_the_devpts_of_its_container() {
    let Some(host) = Host::new() else { return };
    let container = host.start("c", &host.command(&["sleep", "1000"])).await;
    let size = |rows, columns| TerminalSize { rows, columns };
    let program = ExecSpec {
        terminal: Some(size(10, 20)),
        user: "web".into(),
        ..script_spec(
            "readlink /proc/self/fd/0; (: < /dev/tty) && echo controlled; echo $TERM; \
              trap 'echo interrupted; exit 9' INT; busybox stty size; read line; busybox stty size; \
              echo errors >&2; sleep 1000 & wait",
        )
    };
    let mut process = container.spawn(&program).await.unwrap();
    let output = until_output(&mut process, "10 20\r\n").await;
    assert_eq!(output, "/dev/pts/0\r\ncontrolled\r\nxterm\r\n10 20\r\n");
    process.resize(size(30, 40)).unwrap();
    process.write(b"line\n");
    assert_eq!(until_output(&mut process, "errors\r\n").await, "line\r\n30 40\r\nerrors\r\n");
    let ctrl_c = b'\x03';
    process.write(&[ctrl_c]);
    let Finished { stdout, code, .. } = finish(process).await;
    // The kernel sends the signal before it echoes the key, so the program can be faster.
    assert_eq!(stdout.matches("^C").count(), 1, "{stdout:?}");
    assert_eq!((&*stdout.replace("^C", ""), code), ("interrupted\r\n", 9));

    // CVE-2025-52565: a terminal is never opened through a file of a volume or an image.
    let mounts = vec![tmpfs_mount("/dev/pts")];
    let spec = RuntimeSpec { mounts, ..host.command(&["sleep", "1000"]) };
    let without_devpts = host.start("without", &spec).await;
    let error = without_devpts.spawn(&program).await.unwrap_err();
    assert_eq!(error.fault().expect("the shim reports the step").step, Step::Stdio, "{error}");
}

#[tokio::test]
async fn reason_is_reported_if_a_program_cannot_be_spawned() {
    let Some(host) = Host::new() else { return };
    let container = host.start("c", &host.command(&["sleep", "1000"])).await;
    let command = |name: &str| ExecSpec { args: vec![name.to_owned()], ..ExecSpec::default() };
    for (program, step, code) in [
        (command("missing"), Step::Exec, NOT_FOUND),
        (command("/etc/passwd"), Step::Exec, NOT_EXECUTABLE),
        (command(""), Step::Exec, NOT_EXECUTABLE),
        (ExecSpec { cwd: "/missing".into(), ..script_spec("true") }, Step::Cwd, SETUP_FAILED),
        (ExecSpec { user: "unknown".into(), ..script_spec("true") }, Step::User, SETUP_FAILED),
    ] {
        for terminal in [None, Some(TerminalSize::default())] {
            let program = ExecSpec { terminal, ..program.clone() };
            let error = container.spawn(&program).await.unwrap_err();
            let fault = error.fault().expect("the shim reports the step");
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
        |script: &str| ExecSpec { terminal: Some(TerminalSize::default()), ..script_spec(script) };
    // In `ps`, the two detached programs sleep 992 seconds, and the three connected ones 991. A
    // detached one only reaches its `sleep` if its output is drained. With the last `;`, the
    // command line of the shell does not end with ` sleep 992`, so `count` ignores it.
    let busy = "seq 1 100000; exec sleep 992;";
    container.spawn_detached(&script_spec(busy)).await.unwrap();
    container.spawn_detached(&with_terminal(busy)).await.unwrap();
    let connected = [
        container.spawn(&script_spec("exec sleep 991")).await.unwrap(),
        container.spawn(&script_spec("sleep 991; true")).await.unwrap(),
        container.spawn(&with_terminal("sleep 991")).await.unwrap(),
    ];
    let count = async |suffix: &str| {
        let listed = exec_script(&container, "ps").await.output;
        listed.lines().filter(|line| line.ends_with(suffix)).count()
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
    let program = ExecSpec { has_input: true, ..script_spec("cat") };
    // The shim accepts 64 connections for requests. Spawned programs must not count toward them.
    let spawning = futures::future::join_all((0..100).map(|_| container.spawn(&program)));
    let mut spawned = with_timeout(spawning).await;
    assert_eq!(exec_script(&container, "echo here").await.output, "here\n");
    // Half of the programs end with their input, and the other half with their connection.
    for process in spawned.drain(..50) {
        let mut process = process.unwrap();
        process.close_input();
        assert_eq!(finish(process).await.code, 0);
    }
    drop(spawned);
    // `<=`, because `before` can still include the connection that started the container.
    until("the shim to release everything", async || descriptors() <= before).await;
    until("the end of all programs", async || {
        exec_script(&container, "ps | grep -c ' cat$'").await.output == "0\n"
    })
    .await;

    let process = container.spawn(&program).await.unwrap();
    container.kill().await.unwrap();
    assert_eq!(finish(process).await.code, KILLED);
    let after_exit = container.spawn(&program).await;
    assert!(matches!(after_exit, Err(Error::Ended(_))), "{after_exit:?}");
}
