//! Restarts of the daemon and of its datapath process. `publish(FRONT, "web", 2)` adds a service
//! with the ID `owner-of-web`, the address 10.1.0.1 and two tasks. A daemon calls `complete` after
//! it has sent its whole configuration, and the process then drops the rest.

use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use datapath_client::Datapath;
use hickory_proto::rr::RecordType;
use rustix::process::{Signal, getsid, kill_process, test_kill_process};
use test_machine::{has_namespaces, until, with_timeout};
use tokio::task::JoinSet;

use crate::machine::{
    DNS_SERVER, FRONT, Machine, PROGRAM, addresses, descriptor_path, new_namespace, query,
    record_texts, records, resolve, view,
};

/// Set only for a test process that acts as the daemon: the path of the sandbox's namespace.
const NAMESPACE_VAR: &str = "DATAPATH_TEST_NAMESPACE";
/// For the same process: the path of the datapath process's socket.
const SOCKET_VAR: &str = "DATAPATH_TEST_SOCKET";

#[tokio::test]
async fn dns_continues_until_the_next_daemon_changes_or_ends_it() {
    if !has_namespaces() {
        return;
    }
    let machine = Machine::new();
    let namespace = new_namespace();
    let daemon = machine.daemon();
    daemon.publish(FRONT, "web", 1).await;
    daemon.add_sandbox("a", &[FRONT], &namespace).await;
    let pid = machine.datapath_pid().unwrap();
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
    assert_eq!(machine.datapath_pid(), Some(pid));
    daemon.handle.end().await.unwrap();
    until("the process to exit", async || test_kill_process(pid).is_err()).await;
    assert!(!machine.socket().exists());
}

/// Not a test of its own: [`dns_continues_after_daemon_is_killed`] starts and kills it.
#[tokio::test]
async fn child_daemon_that_is_killed() {
    let Some(namespace_path) = std::env::var_os(NAMESPACE_VAR) else { return };
    let socket = std::env::var_os(SOCKET_VAR).unwrap();
    let (handle, service) = Datapath::new(datapath_client::Options {
        program: datapath_client::ProgramSource::Path(PROGRAM.into()),
        socket: socket.into(),
    });
    let serve = service.run(tokio_util::sync::CancellationToken::new());
    let configure = async {
        let namespace = Arc::new(std::fs::File::open(namespace_path).unwrap().into());
        handle.set_network(records(FRONT, "web", 1)).await.unwrap();
        handle.set_sandbox("a".parse().unwrap(), namespace, view(&[FRONT])).await.unwrap();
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
        let connect_to_dns = || std::net::TcpStream::connect(DNS_SERVER);
        machine.datapath_pid().is_some()
            && datapath::namespace::within(&namespace, connect_to_dns).is_ok()
    })
    .await;
    let pid = machine.datapath_pid().unwrap();
    child_daemon.kill().unwrap();
    child_daemon.wait().unwrap();
    assert_eq!(addresses(&namespace, "web"), ["10.1.0.1"]);
    let daemon = machine.daemon();
    daemon.publish(FRONT, "web", 2).await;
    daemon.add_sandbox("a", &[FRONT], &namespace).await;
    daemon.handle.complete().await.unwrap();
    assert_eq!(machine.datapath_pid(), Some(pid));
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
        let pid = machine.datapath_pid().unwrap();
        kill_process(pid, signal).unwrap();
        until("a new process", async || machine.datapath_pid().is_some_and(|new| new != pid)).await;
        until("its sandbox", async || {
matches!(daemon.handle.status().await, Ok(Some(status)) if status.sandboxes.len() == 1)
        })
        .await;
        assert_eq!(addresses(&namespace, "web"), ["10.1.0.1"]);
    }
}

#[tokio::test]
async fn frozen_process_is_replaced() {
    if !has_namespaces() {
        return;
    }
    #[derive(PartialEq)]
    enum Then {
        Nothing,
        /// The requests fill the socket's buffer, so that the daemon cannot even send.
        ManyChanges,
        NewDaemon,
    }
    let check = async |then: Then| {
        let machine = Machine::new();
        let namespace = new_namespace();
        let mut daemon = machine.daemon();
        daemon.publish(FRONT, "web", 1).await;
        daemon.add_sandbox("a", &[FRONT], &namespace).await;
        let pid = machine.datapath_pid().unwrap();
        kill_process(pid, Signal::STOP).unwrap();
        if then == Then::NewDaemon {
            daemon.stop().await;
            daemon = machine.daemon();
            daemon.publish(FRONT, "web", 1).await;
            daemon.add_sandbox("a", &[FRONT], &namespace).await;
        } else if then == Then::ManyChanges {
            let change = |handle: Datapath| async move {
                handle.set_network(records(FRONT, "web", 1)).await.unwrap();
            };
            let changes: JoinSet<()> = (0..2000).map(|_| change(daemon.handle.clone())).collect();
            with_timeout(changes.join_all()).await;
        }
        // Each look at the socket would leave a connection in the queue of the frozen process.
        until("the process to be killed", async || test_kill_process(pid).is_err()).await;
        assert_eq!(daemon.handle.status().await.unwrap().unwrap().sandboxes.len(), 1);
        assert_eq!(addresses(&namespace, "web"), ["10.1.0.1"]);
    };
    tokio::join!(check(Then::Nothing), check(Then::ManyChanges), check(Then::NewDaemon));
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
    let is_done = Arc::new(AtomicBool::new(false));
    let client = {
        let namespace = Arc::clone(&namespace);
        let is_done = Arc::clone(&is_done);
        // A query without a response panics; queries are not repeated.
        std::thread::spawn(move || {
            let mut count = 0_u32;
            while !is_done.load(Ordering::Relaxed) {
                let reply = resolve(&namespace, &query("web", RecordType::A));
                assert_eq!(record_texts(&reply), ["10.1.0.1"]);
                count += 1;
            }
            count
        })
    };
    for release in 0..3 {
        let old_pid = machine.datapath_pid().unwrap();
        let program = machine.write_release(&format!("release{release}"));
        let daemon = machine.daemon_with_program(&program);
        let status = daemon.handle.status().await.unwrap().unwrap();
        assert_eq!(status.sandboxes.len(), 1);
        until("the successor", async || machine.datapath_pid().is_some_and(|pid| pid != old_pid))
            .await;
        until("the previous process to exit", async || test_kill_process(old_pid).is_err()).await;
        daemon.stop().await;
    }
    is_done.store(true, Ordering::Relaxed);
    assert!(client.join().unwrap() > 0);
}
