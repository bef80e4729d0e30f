//! Start and end of containers: exit codes, signals, grace periods, invalid programs, and output.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::time::{Duration, Instant};

use runtime::control::Phase;
use runtime::log::Stream;
use runtime::{Container, Error, Step};
use test_machine::{until, with_timeout};

use crate::harness::{Host, read_log};

/// Sends SIGTERM with a grace period that no test reaches, and returns the exit.
pub(crate) async fn stop(container: &Container) -> runtime::ExitStatus {
    with_timeout(container.stop(libc::SIGTERM, Duration::from_hours(1))).await.unwrap()
}

/// Waits until a script has printed `up`, which shows that it is ready for signals.
pub(crate) async fn until_up(container: &Container) {
    until("the script", async || read_log(&container.log_dir(), Stream::Stdout) == "up\n").await;
}

#[tokio::test]
async fn exit_code_and_output_are_kept() {
    let Some(host) = Host::new() else { return };
    let run = host.run(&host.sh("echo out; echo err >&2; exit 7")).await;
    assert_eq!(run.status.code, 7, "{run:?}");
    assert_eq!((run.stdout.as_str(), run.stderr.as_str()), ("out\n", "err\n"));
    assert_eq!(run.status.signal, None);
    assert!(!run.status.oom_killed);
}

#[tokio::test]
async fn container_is_created_once_and_starts_once_on_request() {
    let Some(host) = Host::new() else { return };
    let container = with_timeout(host.runtime.create("c", &host.sh("echo ran"))).await.unwrap();
    assert_eq!(container.phase().await.unwrap(), Phase::Created);
    assert!(container.pid() > 0);
    assert_eq!(read_log(&container.log_dir(), Stream::Stdout), "");
    assert!(matches!(
        with_timeout(host.runtime.create("c", &host.sh("true"))).await,
        Err(Error::Exists(id)) if id == "c"
    ));
    with_timeout(container.start()).await.unwrap();
    assert_eq!(with_timeout(container.wait()).await.unwrap().code, 0);
    assert_eq!(container.phase().await.unwrap(), Phase::Exited);
    assert_eq!(read_log(&container.log_dir(), Stream::Stdout), "ran\n");
    assert!(matches!(with_timeout(container.start()).await, Err(Error::Ended(_))));
    assert!(matches!(with_timeout(container.kill()).await, Err(Error::Ended(_))));
    // The rejected requests have not changed the exit status.
    assert_eq!(with_timeout(container.wait()).await.unwrap().code, 0);
}

#[tokio::test]
async fn second_start_is_rejected() {
    let Some(host) = Host::new() else { return };
    let container = host.start("c", &host.command(&["sleep", "1000"])).await;
    let error = with_timeout(container.start()).await.unwrap_err();
    assert!(error.to_string().contains("it has already been started"), "{error}");
    with_timeout(container.kill()).await.unwrap();
    assert_eq!(with_timeout(container.wait()).await.unwrap().signal, Some(libc::SIGKILL));
}

#[tokio::test]
async fn handled_signal_determines_exit_code() {
    let Some(host) = Host::new() else { return };
    let script = "trap 'echo got; exit 5' TERM; echo up; while :; do sleep 0.01; done";
    let container = host.start("c", &host.sh(script)).await;
    until_up(&container).await;
    let status = stop(&container).await;
    assert_eq!((status.code, status.signal), (5, None));
    assert_eq!(read_log(&container.log_dir(), Stream::Stdout), "up\ngot\n");
}

#[tokio::test]
async fn container_is_killed_after_grace_period() {
    let Some(host) = Host::new() else { return };
    let container = host.start("c", &host.sh("trap '' TERM; echo up; sleep 1000")).await;
    until_up(&container).await;
    let start = Instant::now();
    let grace = Duration::from_millis(300);
    let status = with_timeout(container.stop(libc::SIGTERM, grace)).await.unwrap();
    assert_eq!((status.code, status.signal), (128 + libc::SIGKILL, Some(libc::SIGKILL)));
    let took = start.elapsed();
    assert!(took >= grace, "{took:?}");
}

#[tokio::test]
async fn created_container_can_be_stopped_and_removed() {
    let Some(host) = Host::new() else { return };
    let container = with_timeout(host.runtime.create("c", &host.sh("true"))).await.unwrap();
    // A container that has not started is killed at once.
    assert_eq!(stop(&container).await.code, 128 + libc::SIGKILL);
    let other = with_timeout(host.runtime.create("d", &host.sh("true"))).await.unwrap();
    with_timeout(other.remove()).await.unwrap();
    assert_eq!(host.runtime.list().unwrap(), ["c"]);
    assert!(host.cgroups("d").is_empty());
}

#[tokio::test]
async fn exec_errors_have_distinct_exit_codes() {
    let Some(host) = Host::new() else { return };
    std::fs::write(host.image.join("bin/text"), "no program").unwrap();
    std::fs::write(host.image.join("bin/broken"), "\x7fELF").unwrap();
    std::fs::set_permissions(host.image.join("bin/broken"), Permissions::from_mode(0o755)).unwrap();
    for (program, code, reason) in [
        ("nonexistent", 127, "No such file"),
        ("/bin/nonexistent", 127, "No such file"),
        ("/bin/sh/x", 127, "Not a directory"),
        ("text", 126, "Permission denied"),
        ("/bin/text", 126, "Permission denied"),
        ("/bin", 126, "Permission denied"),
        ("broken", 126, "Exec format error"),
    ] {
        for init in [false, true] {
            let spec = runtime::RuntimeSpec { init, ..host.command(&[program]) };
            let container = with_timeout(host.runtime.create("c", &spec)).await.unwrap();
            let error = with_timeout(container.start()).await.unwrap_err();
            let fault = error.fault().expect("the shim reports the step").clone();
            assert_eq!(fault.step, Step::Exec, "{program}");
            assert_eq!(fault.subject, program);
            assert!(error.to_string().contains(reason), "{error}");
            let status = with_timeout(container.wait()).await.unwrap();
            assert_eq!((status.code, status.error), (code, Some(fault)), "{program} init {init}");
            with_timeout(container.remove()).await.unwrap();
        }
    }
}

#[tokio::test]
async fn init_forwards_signals_and_exit_code() {
    let Some(host) = Host::new() else { return };
    let spec = |script: &str| runtime::RuntimeSpec { init: true, ..host.sh(script) };
    let run = host.run(&spec("echo $$ $PPID; (sleep 0.05 &) ; exit 3")).await;
    // The shell has the PID 2, and its parent init does not wait for the orphaned `sleep`.
    assert_eq!((run.status.code, run.stdout.as_str()), (3, "2 1\n"), "{run:?}");
    // As PID 1, the shell would ignore SIGTERM, for which it has no handler. Below init, it dies.
    let container = host.start("c", &spec("echo up; sleep 1000")).await;
    until_up(&container).await;
    assert_eq!(stop(&container).await.code, 128 + libc::SIGTERM);
}

#[tokio::test]
async fn output_without_newline_and_long_lines_are_kept() {
    let Some(host) = Host::new() else { return };
    let script = "head -c 100000 /dev/zero | tr '\\0' x; echo; echo -n end";
    let run = host.run(&host.sh(script)).await;
    // `Run::stdout` adds a newline to an incomplete last line.
    assert_eq!(run.stdout.len(), 100_000 + "\nend\n".len());
    assert!(run.stdout.ends_with("x\nend\n"));
}

#[tokio::test]
async fn large_output_is_rotated_and_never_blocks() {
    let Some(host) = Host::new() else { return };
    let mut spec = host.sh("seq 1 200000");
    spec.log.file_bytes_max = 64 << 10;
    spec.log.files_max = 3;
    let run = host.run(&spec).await;
    assert_eq!(run.status.code, 0);
    let lines: Vec<_> = run.stdout.lines().collect();
    assert_eq!(lines.last(), Some(&"200000"));
    let oldest_kept: usize = lines[0].parse().unwrap();
    assert_eq!(lines.len(), 200_000 - oldest_kept + 1, "no gap");
    assert!(lines.len() > 3000, "two full files hold more than {} lines", lines.len());
}
