//! Restarts of the daemon and of its datapath process. `publish(FRONT, "web", 2)` adds a service at
//! 10.1.0.1 with two tasks. `complete` removes what only an earlier daemon has configured.

use std::io::Write;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use hickory_proto::rr::RecordType;
use rustix::process::{Signal, getsid, kill_process, test_kill_process};
use test_machine::{has_namespaces, until};

use crate::machine::{
    FRONT, Machine, PROGRAM, addresses, descriptor_path, new_namespace, query, record_texts,
    records, resolve,
};

/// Set only for a test process that acts as the daemon: the path of the sandbox's namespace.
const NAMESPACE_VAR: &str = "DATAPATH_TEST_NAMESPACE";
/// For the same process: the path of the datapath process's socket.
const SOCKET_VAR: &str = "DATAPATH_TEST_SOCKET";

#[tokio::test]
async fn dns_continues_after_daemon_stops() {
    if !has_namespaces() {
        return;
    }
    let machine = Machine::new();
    let namespace = new_namespace();
    let daemon = machine.daemon();
    daemon.publish(FRONT, "web", 1).await;
    daemon.add_sandbox("a", &[FRONT], &namespace).await;
    let pid = machine.process().unwrap();
    // The process has its own session, so signals to the daemon's session do not reach it.
    assert_eq!(getsid(Some(pid)).unwrap(), pid);
    daemon.stop().await;
    assert_eq!(addresses(&namespace, "web"), ["10.1.0.1"]);
    // The next daemon sends a different configuration. The old one is served until `complete`.
    let daemon = machine.daemon();
    daemon.publish(FRONT, "api", 1).await;
    daemon.add_sandbox("b", &[FRONT], &new_namespace()).await;
    assert_eq!(addresses(&namespace, "web"), ["10.1.0.1"]);
    assert_eq!(addresses(&namespace, "api"), ["10.1.0.1"]);
    daemon.handle.complete().await.unwrap();
    let status = daemon.handle.status().await.unwrap().unwrap();
    assert_eq!(status.sandboxes, ["b".parse().unwrap()]);
    // The records of the previous daemon are gone.
    let records = &status.networks[&FRONT.id()];
    assert!(records.keys().eq(["owner-of-api"]), "{records:?}");
    assert_eq!(machine.process(), Some(pid));
    daemon.handle.end().await.unwrap();
    until("the end", async || test_kill_process(pid).is_err()).await;
    assert!(!machine.socket().exists());
}

/// Not a test of its own: [`dns_continues_after_daemon_is_killed`] starts and kills it.
#[tokio::test]
async fn child_daemon_that_is_killed() {
    let Some(namespace) = std::env::var_os(NAMESPACE_VAR) else { return };
    let socket = std::env::var_os(SOCKET_VAR).unwrap();
    let (handle, service) = datapath_client::Datapath::new(datapath_client::Options {
        program: datapath_client::ProgramSource::Path(PROGRAM.into()),
        socket: socket.into(),
    });
    let serve = service.run(tokio_util::sync::CancellationToken::new());
    let configure = async {
        let namespace = Arc::new(std::fs::File::open(namespace).unwrap().into());
        handle.set_network(records(FRONT, "web", 1)).await.unwrap();
        let view = crate::machine::view(&[FRONT]);
        handle.set_sandbox("a".parse().unwrap(), namespace, view).await.unwrap();
        std::future::pending::<()>().await;
    };
    tokio::join!(serve, configure);
}

#[tokio::test]
async fn dns_continues_after_daemon_is_killed() {
    if !has_namespaces() {
        return;
    }
    let machine = Machine::new();
    let namespace = new_namespace();
    let mut child_daemon = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "survival::child_daemon_that_is_killed"])
        .env(NAMESPACE_VAR, descriptor_path(&namespace))
        .env(SOCKET_VAR, machine.socket())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    until("the sandbox", async || {
        let connect_to_dns = || std::net::TcpStream::connect("127.0.0.11:53");
        machine.process().is_some()
            && datapath::namespace::within(&namespace, connect_to_dns).is_ok()
    })
    .await;
    let pid = machine.process().unwrap();
    child_daemon.kill().unwrap();
    child_daemon.wait().unwrap();
    assert_eq!(addresses(&namespace, "web"), ["10.1.0.1"]);
    let daemon = machine.daemon();
    daemon.publish(FRONT, "web", 2).await;
    daemon.add_sandbox("a", &[FRONT], &namespace).await;
    daemon.handle.complete().await.unwrap();
    assert_eq!(machine.process(), Some(pid));
    assert_eq!(addresses(&namespace, "tasks.web").len(), 2);
}

#[tokio::test]
async fn new_process_receives_complete_configuration() {
    if !has_namespaces() {
        return;
    }
    let machine = Machine::new();
    let namespace = new_namespace();
    let daemon = machine.daemon();
    daemon.publish(FRONT, "web", 1).await;
    daemon.add_sandbox("a", &[FRONT], &namespace).await;
    daemon.handle.complete().await.unwrap();
    for signal in [Signal::KILL, Signal::TERM] {
        let pid = machine.process().unwrap();
        kill_process(pid, signal).unwrap();
        until("a new process", async || machine.process().is_some_and(|new| new != pid)).await;
        until("its sandbox", async || {
            let status = daemon.handle.status().await;
            status.is_ok_and(|status| status.is_some_and(|status| status.sandboxes.len() == 1))
        })
        .await;
        assert_eq!(addresses(&namespace, "web"), ["10.1.0.1"]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upgrade_loses_no_query() {
    if !has_namespaces() {
        return;
    }
    let machine = Machine::new();
    let namespace = new_namespace();
    let daemon = machine.daemon();
    daemon.publish(FRONT, "web", 1).await;
    daemon.add_sandbox("a", &[FRONT], &namespace).await;
    daemon.stop().await;
    let stop = Arc::new(AtomicBool::new(false));
    let client = {
        let namespace = Arc::clone(&namespace);
        let stop = Arc::clone(&stop);
        // A query without a response panics; queries are not repeated.
        std::thread::spawn(move || {
            let mut count = 0_u32;
            while !stop.load(Ordering::Relaxed) {
                let reply = resolve(&namespace, &query("web", RecordType::A));
                assert_eq!(record_texts(&reply), ["10.1.0.1"]);
                count += 1;
            }
            count
        })
    };
    for release in 0..3 {
        let old_pid = machine.process().unwrap();
        let program = machine.path(&format!("release{release}"));
        std::fs::copy(PROGRAM, &program).unwrap();
        let mut file = std::fs::File::options().append(true).open(&program).unwrap();
        // Appending changes the digest of the program, so it counts as a new release.
        writeln!(file, "release {release}").unwrap();
        let daemon = machine.daemon_with(&program);
        let status = daemon.handle.status().await.unwrap().unwrap();
        assert_eq!(status.sandboxes.len(), 1);
        until("the successor", async || machine.process().is_some_and(|now| now != old_pid)).await;
        until("the previous process to exit", async || test_kill_process(old_pid).is_err()).await;
        daemon.stop().await;
    }
    stop.store(true, Ordering::Relaxed);
    assert!(client.join().unwrap() > 0);
}
