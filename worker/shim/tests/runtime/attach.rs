//! Clients that are connected to the program of a container.

use runtime::control::ATTACHED_MAX;
use runtime::log::Stream;
use runtime::spec::{RuntimeSpec, TerminalSize};
use runtime::{Container, Error, ExecEvent, ExecProcess};
use test_machine::{until, with_timeout};

use crate::exec::{Finished, finish, until_output};
use crate::harness::{Host, read_log};

async fn create(host: &Host, spec: &RuntimeSpec) -> Container {
    with_timeout(host.runtime.create("c", spec)).await.unwrap()
}

/// The two values for `Container::attach`: whether the program receives what the client writes.
const WITH_INPUT: bool = true;
const WITHOUT_INPUT: bool = false;

async fn attach(container: &Container) -> ExecProcess {
    with_timeout(container.attach(WITH_INPUT)).await.unwrap()
}

#[tokio::test]
async fn clients_share_the_input_and_receive_all_output() {
    let Some(host) = Host::new() else { return };
    let script = "printf '> '; while read line && [ $line != end ]; do echo $line; \
        printf '> '; done; echo error >&2; exit 7";
    let spec = RuntimeSpec { open_stdin: true, ..host.sh(script) };
    let container = host.start("c", &spec).await;
    let mut first = attach(&container).await;
    let mut second = attach(&container).await;
    for client in [&mut first, &mut second] {
        until_output(client, "> ").await;
    }
    // The echo of the line can arrive before the shim confirms the write.
    let early_output = write_and_wait(&mut first, b"one\n").await;
    assert_eq!(until_output(&mut second, "> ").await, "one\n> ");
    first.close_input();
    second.write(b"two\n");
    assert_eq!(until_output(&mut second, "> ").await, "two\n> ");
    // The first client has closed its input, but still receives output.
    let rest = until_output(&mut first, "two\n> ").await;
    assert_eq!(early_output + &rest, "one\n> two\n> ");
    second.detach().await.unwrap();

    // A later client receives only the incomplete last line; complete lines are in the log. The
    // watcher has no input, so only the `end` of the writer ends the program.
    let mut watcher = with_timeout(container.attach(WITHOUT_INPUT)).await.unwrap();
    assert_eq!(until_output(&mut watcher, "> ").await, "> ");
    watcher.write(b"end\n");
    let mut writer = attach(&container).await;
    write_and_wait(&mut writer, b"end\n").await;
    let expected = Finished { stdout: String::new(), stderr: "error\n".to_owned(), code: 7 };
    for client in [first, watcher] {
        assert_eq!(finish(client).await, expected);
    }
    assert_eq!(finish(writer).await.code, 7, "the write may have consumed its output");
    let after_exit = container.attach(WITH_INPUT).await;
    assert!(matches!(after_exit, Err(Error::Ended(_))), "{after_exit:?}");
}

#[tokio::test]
async fn input_ends_when_a_client_from_before_the_start_closes_it() {
    let Some(host) = Host::new() else { return };
    // The input ends both if the client closes it and if the client disappears.
    for is_dropped in [false, true] {
        let spec = RuntimeSpec { open_stdin: true, ..host.sh("cat; exit 7") };
        let container = create(&host, &spec).await;
        let mut client = attach(&container).await;
        let watcher = container.attach(WITHOUT_INPUT).await.unwrap();
        container.start().await.unwrap();
        // 3 MiB are more than all buffers between the client and the program can hold.
        let text = "x".repeat(3 << 20);
        let expected = Finished { stdout: text.clone(), stderr: String::new(), code: 7 };
        let use_input = async {
            if is_dropped {
                write_and_wait(&mut client, text.as_bytes()).await;
                drop(client);
            } else {
                client.write(text.as_bytes());
                client.close_input();
                assert!(finish(client).await == expected, "the output is too large to print");
            }
        };
        let ((), watched) = tokio::join!(use_input, finish(watcher));
        assert!(watched == expected, "the output is too large to print");
        with_timeout(container.remove()).await.unwrap();
    }
}

/// Waits until the shim has taken `input`, and returns the output that has arrived meanwhile.
async fn write_and_wait(client: &mut ExecProcess, input: &[u8]) -> String {
    client.write(input);
    let mut output = Vec::new();
    loop {
        match with_timeout(client.next()).await.unwrap() {
            ExecEvent::Output(bytes) => output.extend(bytes),
            ExecEvent::InputWritten => return String::from_utf8(output).unwrap(),
            event => panic!("{event:?}"),
        }
    }
}

/// A script whose output, [`many_lines`], is more than all buffers can hold.
const MANY_LINES: &str = "yes 0123456789abcde | head -n 300000; echo end";

fn many_lines() -> String {
    "0123456789abcde\n".repeat(300_000) + "end\n"
}

#[tokio::test]
async fn slow_client_is_disconnected_from_a_running_program() {
    let Some(host) = Host::new() else { return };
    let spec = RuntimeSpec {
        open_stdin: true,
        ..host.sh(&format!("read line; {MANY_LINES}; sleep 1000"))
    };
    let container = host.start("c", &spec).await;
    let mut client = attach(&container).await;
    write_and_wait(&mut client, b"\n").await;
    let log = || read_log(&container.log_dir(), Stream::Stdout);
    until("all output in the log", async || log() == many_lines()).await;
    let mut output = String::new();
    let last_event = loop {
        match with_timeout(client.next()).await.unwrap() {
            ExecEvent::Output(bytes) => output += &String::from_utf8(bytes).unwrap(),
            event => break event,
        }
    };
    assert_eq!(last_event, ExecEvent::Disconnected);
    assert!(output.len() >= 64 << 10, "the client has received what its buffers hold");
    assert!(many_lines().starts_with(&output), "the output has no gaps");
}

#[tokio::test]
async fn program_waits_for_clients_that_were_attached_before_its_start() {
    let Some(host) = Host::new() else { return };
    let container = create(&host, &host.sh(MANY_LINES)).await;
    let mut client = attach(&container).await;
    container.start().await.unwrap();
    let expected = many_lines();
    let mut output = Vec::new();
    // The buffers hold the last 1.5 MiB, so the program exits. That rest must outlast the removal.
    while output.len() < expected.len() - (1536 << 10) {
        match with_timeout(client.next()).await.unwrap() {
            ExecEvent::Output(bytes) => output.extend(bytes),
            event => panic!("{event:?}"),
        }
    }
    with_timeout(container.wait()).await.unwrap();
    with_timeout(container.remove()).await.unwrap();
    let rest = finish(client).await;
    output.extend(rest.stdout.into_bytes());
    assert!(output == expected.as_bytes(), "{}", output.len());
    assert_eq!(rest.code, 0);
}

#[tokio::test]
async fn clients_share_the_terminal() {
    let Some(host) = Host::new() else { return };
    // The script prints the size of the terminal before and after a line, and waits for Ctrl-C.
    let script = "trap 'echo interrupted; exit 9' INT; busybox stty size; read line; \
        busybox stty size; echo errors >&2; sleep 1000 & wait";
    let spec = RuntimeSpec { tty: true, ..host.sh(script) };
    let container = create(&host, &spec).await;
    let size = |rows, columns| TerminalSize { rows, columns };
    let mut first = attach(&container).await;
    let mut second = container.attach(WITHOUT_INPUT).await.unwrap();
    first.resize(size(10, 20)).unwrap();
    container.start().await.unwrap();
    until_output(&mut first, "10 20\r\n").await;
    second.resize(size(30, 40)).unwrap();
    second.write(b"ignored\n");
    first.write(b"line\n");
    assert_eq!(until_output(&mut first, "errors\r\n").await, "line\r\n30 40\r\nerrors\r\n");
    // A terminal stays open, also for clients that are connected later.
    first.close_input();
    drop(first);
    let mut third = attach(&container).await;
    let ctrl_c = b'\x03';
    third.write(&[ctrl_c]);
    let finished = finish(third).await;
    assert_eq!((finished.stdout.as_str(), finished.code), ("^Cinterrupted\r\n", 9));
    let output = until_output(&mut second, "interrupted\r\n").await;
    assert_eq!(output, "10 20\r\nline\r\n30 40\r\nerrors\r\n^Cinterrupted\r\n");
}

#[tokio::test]
async fn clients_are_limited_and_leave_no_descriptors() {
    let Some(host) = Host::new() else { return };
    let spec = RuntimeSpec { open_stdin: true, ..host.command(&["cat"]) };
    let container = host.start("c", &spec).await;
    let shim = host.shim_pid("c");
    let descriptors = || std::fs::read_dir(format!("/proc/{shim}/fd")).unwrap().count();
    let idle_descriptors = descriptors();
    let mut clients = Vec::new();
    for _ in 0..ATTACHED_MAX {
        clients.push(attach(&container).await);
    }
    let error = container.attach(WITH_INPUT).await.unwrap_err().to_string();
    assert!(error.contains(&format!("the limit of {ATTACHED_MAX} attached clients")), "{error}");
    // The limit applies only to attached clients, so the shim still answers other requests.
    container.phase().await.unwrap();
    drop(clients);
    until("the shim to release everything", async || descriptors() <= idle_descriptors).await;
    let mut client = attach(&container).await;
    client.write(b"echo\n");
    until_output(&mut client, "echo\n").await;
    client.signal(libc::SIGKILL).await.unwrap();
    assert_eq!(finish(client).await.code, 128 + libc::SIGKILL, "the code after a signal");
}
