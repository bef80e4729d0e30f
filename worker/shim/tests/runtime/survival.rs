//! Containers under stress: killed daemons and shims, floods of requests, a full disk. A second
//! `Runtime` with the same options acts as the restarted daemon.

use std::fs::Permissions;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use runtime::control::{PROTOCOL, Phase, UNKNOWN_REQUEST};
use runtime::log::{Follower, Reader, Start, Stream};
use runtime::state::{ContainerProcesses, Process, SOCKET_FILE, STATE_FILE};
use runtime::{Container, Runtime, Step};
use rustix::process::{Pid, Signal, kill_process};
use test_machine::{until, with_timeout};

use crate::exit::{stop, until_up};
use crate::harness::{Host, read_log, rerun_with_mounts};

const EXIT_4_ON_SIGTERM: &str = "trap 'exit 4' TERM; echo up; while :; do sleep 0.01; done";

fn stored_processes(host: &Host, id: &str) -> ContainerProcesses {
    runtime::state::read(&host.options.state_dir.join(id), STATE_FILE).unwrap().expect("a state")
}

async fn find(runtime: &Runtime, id: &str) -> Container {
    with_timeout(runtime.attach(id)).await.unwrap().expect("the container exists")
}

fn kill(process: Process) {
    assert!(process.exists());
    kill_process(Pid::from_raw(process.pid).unwrap(), Signal::KILL).unwrap();
}

fn is_gone(process: Process) -> bool {
    // A zombie, `PID (NAME) Z …`, counts as ended, because its new parent may be slow to reap it.
    let is_zombie =
        |stat: String| stat.rsplit(')').next().is_some_and(|rest| rest.starts_with(" Z"));
    !process.exists()
        || std::fs::read_to_string(format!("/proc/{}/stat", process.pid)).is_ok_and(is_zombie)
}

#[tokio::test]
async fn containers_survive_their_daemon() {
    let Some(host) = Host::new() else { return };
    let container = host.start("c", &host.sh(EXIT_4_ON_SIGTERM)).await;
    let waiting = with_timeout(host.runtime.create("waiting", &host.sh("exit 6"))).await.unwrap();
    let pid = container.pid();
    let waiting_pid = waiting.pid();
    drop((container, waiting));

    let next_daemon = Runtime::new(host.options.clone()).unwrap();
    let mut ids = next_daemon.list().unwrap();
    ids.sort();
    assert_eq!(ids, ["c", "waiting"]);
    let container = find(&next_daemon, "c").await;
    assert_eq!(container.pid(), pid);
    assert_eq!(container.phase().await.unwrap(), Phase::Running);
    until_up(&container).await;
    assert_eq!(stop(&container).await.code, 4);

    let waiting = find(&next_daemon, "waiting").await;
    assert_eq!((waiting.pid(), waiting.phase().await.unwrap()), (waiting_pid, Phase::Created));
    with_timeout(waiting.start()).await.unwrap();
    assert_eq!(with_timeout(waiting.wait()).await.unwrap().code, 6);
    assert!(with_timeout(next_daemon.attach("none")).await.unwrap().is_none());
}

#[tokio::test]
async fn unknown_request_fails_without_closing_the_connection() {
    let Some(host) = Host::new() else { return };
    let container = host.start("c", &host.sh("sleep 1000")).await;
    assert_eq!(stored_processes(&host, "c").protocol, PROTOCOL);
    let socket = host.options.state_dir.join("c").join(SOCKET_FILE);
    let mut stream = UnixStream::connect(socket).unwrap();
    // This shim does not know the operation `later`, but must still answer the next request.
    let requests = b"{\"op\":\"later\",\"size\":1}\n{\"op\":\"state\"}\n";
    stream.write_all(requests).unwrap();
    let mut replies = BufReader::new(stream).lines().map(Result::unwrap);
    let failed = replies.next().unwrap();
    assert!(failed.contains(&format!("\"subject\":\"{UNKNOWN_REQUEST}\"")), "{failed}");
    let state = replies.next().unwrap();
    assert!(state.contains("running"), "{state}");
    container.kill().await.unwrap();
}

#[tokio::test]
async fn exit_without_daemon_is_recorded() {
    let Some(host) = Host::new() else { return };
    let container = host.start("c", &host.sh("sleep 0.05; echo bye; exit 9")).await;
    let shim = stored_processes(&host, "c").shim;
    drop(container);
    until("the shim to exit", async || is_gone(shim)).await;
    let next_daemon = Runtime::new(host.options.clone()).unwrap();
    let container = find(&next_daemon, "c").await;
    assert_eq!(container.exit_status().unwrap().expect("an exit").code, 9);
    assert_eq!(with_timeout(container.wait()).await.unwrap().code, 9);
    assert_eq!(read_log(&container.log_dir(), Stream::Stdout), "bye\n");
    assert!(host.cgroups("c").is_empty(), "the shim has cleaned up automatically");
}

#[tokio::test]
async fn container_ends_with_its_shim() {
    let Some(host) = Host::new() else { return };
    let container = host.start("c", &host.sh("sleep 1000 & sleep 1000")).await;
    let ContainerProcesses { shim, init, .. } = stored_processes(&host, "c");
    let mut waiters = tokio::task::JoinSet::new();
    for _ in 0..3 {
        let container = container.clone();
        waiters.spawn(async move { container.wait().await.unwrap() });
    }
    // Lets the waiters begin to wait before the shim dies.
    tokio::task::yield_now().await;
    kill(shim);
    let mut statuses = with_timeout(waiters.join_all()).await;
    let status = statuses.pop().expect("a status per waiter");
    assert!(statuses.iter().all(|other| *other == status), "all clients receive the same status");
    assert_eq!(status.code, 128 + libc::SIGKILL);
    assert_eq!(status.error.map(|fault| fault.step), Some(Step::ShimDied));
    assert!(is_gone(init));
    assert!(host.cgroups("c").is_empty());
    assert_eq!(container.phase().await.unwrap(), Phase::Exited);
    with_timeout(container.remove()).await.unwrap();
    assert!(host.runtime.list().unwrap().is_empty());
}

#[tokio::test]
async fn dead_shim_is_cleaned_up_on_attach() {
    let Some(host) = Host::new() else { return };
    drop(host.start("c", &host.command(&["sleep", "1000"])).await);
    drop(with_timeout(host.runtime.create("d", &host.sh("true"))).await.unwrap());
    let running = stored_processes(&host, "c");
    let created = stored_processes(&host, "d");
    kill(running.shim);
    kill(created.shim);
    until("the shims' ends", async || is_gone(running.shim) && is_gone(created.shim)).await;
    let next_daemon = Runtime::new(host.options.clone()).unwrap();
    for id in ["c", "d"] {
        let container = find(&next_daemon, id).await;
        let status = with_timeout(container.wait()).await.unwrap();
        assert_eq!(status.error.map(|fault| fault.step), Some(Step::ShimDied));
        assert!(host.cgroups(id).is_empty());
    }
    assert!(is_gone(running.init) && is_gone(created.init));
}

#[tokio::test]
async fn process_that_survives_its_shim_is_killed() {
    let Some(host) = Host::new() else { return };
    // The kernel clears the parent death signal of set-user-ID programs. The runtime must find such
    // a process through the shim's state file or, without that file, through the cgroup.
    let program = host.image.join("suid/busybox");
    std::fs::create_dir(host.image.join("suid")).unwrap();
    std::fs::copy("/bin/busybox", &program).unwrap();
    std::fs::set_permissions(&program, Permissions::from_mode(0o4755)).unwrap();
    for has_state in [true, false] {
        let mut spec = host.command(&["/suid/busybox", "sleep", "1000"]);
        spec.user = "web".into();
        let container = host.start("c", &spec).await;
        let ContainerProcesses { shim, init, .. } = stored_processes(&host, "c");
        if !has_state {
            std::fs::remove_file(host.options.state_dir.join("c").join(STATE_FILE)).unwrap();
        }
        kill(shim);
        until("the shim to exit", async || is_gone(shim)).await;
        assert!(!is_gone(init), "the kernel must not have killed it");
        let status = with_timeout(container.wait()).await.unwrap();
        assert_eq!(status.code, 128 + libc::SIGKILL);
        // A process leaves its cgroup shortly before it ends.
        until("the process to exit", async || is_gone(init)).await;
        assert!(host.cgroups("c").is_empty());
        with_timeout(container.remove()).await.unwrap();
    }
}

#[tokio::test]
async fn flooded_shim_keeps_its_container() {
    let Some(host) = Host::new() else { return };
    let container = host.start("c", &host.command(&["sleep", "1000"])).await;
    let socket = host.options.state_dir.join("c").join(SOCKET_FILE);
    // The shim accepts 64 of these. Further requests wait, but the shim is not considered dead.
    let held: Vec<_> = (0..80).map(|_| UnixStream::connect(&socket).unwrap()).collect();
    let response = tokio::time::timeout(Duration::from_millis(100), container.phase()).await;
    assert!(response.is_err(), "it has to wait: {response:?}");
    drop(held);
    assert_eq!(with_timeout(container.phase()).await.unwrap(), Phase::Running);
    // Invalid data closes only its own connection.
    let mut stream = UnixStream::connect(&socket).unwrap();
    stream.write_all(b"{\"op\":\n").unwrap();
    assert_eq!(stream.read(&mut [0; 10]).unwrap(), 0);
    assert_eq!(with_timeout(container.phase()).await.unwrap(), Phase::Running);
}

#[tokio::test]
async fn incomplete_container_is_cleaned_up() {
    let Some(host) = Host::new() else { return };
    // A daemon that was killed before it started the shim leaves only a directory and its marker.
    let dir = host.options.state_dir.join("c");
    std::fs::create_dir(&dir).unwrap();
    std::fs::write(dir.join(runtime::state::MADE_FILE), "").unwrap();
    let container = find(&host.runtime, "c").await;
    let status = with_timeout(container.wait()).await.unwrap();
    assert_eq!(status.error.map(|fault| fault.step), Some(Step::ShimDied));
    assert_eq!(container.pid(), 0, "it never had a process");
    with_timeout(container.remove()).await.unwrap();
    assert!(!dir.exists());
}

#[tokio::test]
async fn output_can_be_followed() {
    let Some(host) = Host::new() else { return };
    let mut spec = host.sh("for i in $(seq 1 400); do echo line $i; sleep 0.001; done");
    // The files are small, so that the follower must pass several rotations.
    spec.log.file_bytes_max = 2000;
    spec.log.files_max = 10;
    let container = with_timeout(host.runtime.create("c", &spec)).await.unwrap();
    let log_dir = container.log_dir();
    let since_epoch_ns = 0;
    let reader = Reader::open(&log_dir, Start::Oldest, since_epoch_ns).unwrap();
    let mut follower = Follower::new(&log_dir, reader).unwrap();
    with_timeout(container.start()).await.unwrap();
    for number in 1..=400 {
        let record = with_timeout(follower.next()).await.unwrap();
        assert_eq!(String::from_utf8(record.text).unwrap(), format!("line {number}"));
    }
    with_timeout(container.wait()).await.unwrap();
    assert_eq!(follower.try_next().unwrap(), None);
}

#[tokio::test]
async fn many_containers_run_concurrently() {
    let Some(host) = Host::new() else { return };
    let mut tasks = tokio::task::JoinSet::new();
    for number in 0..40 {
        let runtime = host.runtime.clone();
        let spec = host.sh(&format!("exit {number}"));
        tasks.spawn(async move {
            let container = runtime.create(&format!("c{number}"), &spec).await.unwrap();
            container.start().await.unwrap();
            let code = container.wait().await.unwrap().code;
            container.remove().await.unwrap();
            (number, code)
        });
    }
    for (number, code) in with_timeout(tasks.join_all()).await {
        assert_eq!(number, code);
    }
    assert!(host.runtime.list().unwrap().is_empty());
}

#[tokio::test]
async fn container_survives_a_full_disk() {
    if !rerun_with_mounts(
        "survival::container_survives_a_full_disk",
        "mount -t tmpfs -o size=8m tmpfs /mnt && export TMPDIR=/mnt",
    ) {
        return;
    }
    let Some(host) = Host::new() else { return };
    // Unlike a foreground `sleep`, `wait` lets the shell run its trap as soon as SIGTERM arrives.
    let script = "trap 'echo after; exit 4' TERM; echo before; sleep 1000 & wait";
    let container = host.start("c", &host.sh(script)).await;
    until("output", async || !read_log(&container.log_dir(), Stream::Stdout).is_empty()).await;
    let filler = host.dir.path().join("filler");
    let full = std::io::copy(&mut std::io::repeat(0), &mut std::fs::File::create(&filler).unwrap());
    assert_eq!(full.unwrap_err().kind(), std::io::ErrorKind::StorageFull);

    let error = with_timeout(host.runtime.create("d", &host.sh("true"))).await.unwrap_err();
    assert!(format!("{error:?}").contains(&libc::ENOSPC.to_string()), "no space left: {error:?}");
    assert_eq!(host.runtime.list().unwrap(), ["c"]);
    assert!(host.cgroups("d").is_empty());
    assert_eq!(stop(&container).await.code, 4);
    until("the cgroups to be removed", async || host.cgroups("c").is_empty()).await;

    std::fs::remove_file(&filler).unwrap();
    assert_eq!(host.run(&host.sh("echo again")).await.stdout, "again\n");
}
