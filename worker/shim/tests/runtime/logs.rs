//! Log files, and log servers that are slow, restarted or never read.

use std::fs::File;
use std::io::{BufRead as _, BufReader, ErrorKind, Read as _, Seek as _, Write as _};
use std::net::TcpListener;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixDatagram;
use std::path::Path;

use runtime::log::Stream;
use runtime::spec::{LogAddress, LogFormat, LogOptions, LogReceiver};
use rustix::process::{Pid, Signal, kill_process};
use test_machine::{until, with_timeout};
use types::log_driver::SyslogFormat;

use crate::harness::{Host, read_log};

pub(crate) const FACILITY_LOCAL0: u8 = 16;

/// Logs to a socket in the native protocol of journald, with a copy in files.
fn journald_options(socket: &Path, fields: &[(&str, &str)]) -> LogOptions {
    let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
    LogOptions {
        receiver: Some(LogReceiver {
            address: LogAddress::Unix(socket.to_owned()),
            format: LogFormat::Journald { fields: fields.iter().map(owned).collect() },
        }),
        ..LogOptions::default()
    }
}

/// The value of a field of a journald message. The value must not contain line breaks.
fn field<'m>(message: &'m str, name: &str) -> Option<&'m str> {
    let mut fields = message.lines().filter_map(|line| line.split_once('='));
    fields.find(|(field_name, _)| *field_name == name).map(|(_, value)| value)
}

/// Number of lines that a notice in the files reports as dropped.
fn dropped_lines(log_dir: &Path) -> usize {
    let notices = read_log(log_dir, Stream::Notice);
    let numbers = notices.lines().map(|notice| {
        let (number, _) = notice.split_once(" lines were dropped").expect(notice);
        number.parse::<usize>().unwrap()
    });
    numbers.sum()
}

#[tokio::test]
async fn files_use_limited_space() {
    let Some(host) = Host::new() else { return };
    let mut spec = host.sh("seq 1 300000");
    spec.log.file_bytes_max = 64 << 10;
    spec.log.files_max = 3;
    let container = host.start("c", &spec).await;
    assert_eq!(with_timeout(container.wait()).await.unwrap().code, 0);
    let files = std::fs::read_dir(container.log_dir()).unwrap();
    let size: u64 = files.map(|file| file.unwrap().metadata().unwrap().len()).sum();
    let full = spec.log.file_bytes_max;
    assert!(size > 2 * full && size <= 3 * full, "two full files and a part: {size} bytes");
    assert!(read_log(&container.log_dir(), Stream::Stdout).ends_with("\n300000\n"));
}

#[tokio::test]
async fn journald_receives_fields_and_large_messages() {
    let Some(host) = Host::new() else { return };
    let path = host.dir.path().join("journal");
    let socket = UnixDatagram::bind(&path).unwrap();
    // A message that is too large for a datagram arrives in one sealed memfd instead.
    for (size, memfd_count) in [(10, 0), (300_000, 1)] {
        let large = "x".repeat(size);
        let spec = runtime::RuntimeSpec {
            log: journald_options(&path, &[("CONTAINER_NAME", "web.1"), ("LARGE", &large)]),
            ..host.sh("echo hello; echo oops >&2")
        };
        assert_eq!(host.run(&spec).await.stdout, "hello\n");
        let mut seen = Vec::new();
        for _stream in [Stream::Stdout, Stream::Stderr] {
            let mut bytes = vec![0; 100_000];
            let mut files = Vec::<OwnedFd>::new();
            let count = fd_socket::receive(&socket, &mut bytes, &mut files).unwrap();
            let mut message = String::from_utf8(bytes[..count].to_vec()).unwrap();
            assert_eq!(files.len(), memfd_count);
            for file in files {
                let mut file = File::from(file);
                file.rewind().unwrap();
                file.read_to_string(&mut message).unwrap();
                let write_error = file.write(b"x").unwrap_err();
                assert_eq!(write_error.kind(), ErrorKind::PermissionDenied, "it is sealed");
            }
            assert_eq!(field(&message, "CONTAINER_NAME"), Some("web.1"));
            assert_eq!(field(&message, "LARGE"), Some(large.as_str()));
            let owned_field = |name| field(&message, name).unwrap().to_owned();
            seen.push((owned_field("MESSAGE"), owned_field("PRIORITY")));
        }
        seen.sort();
        // The syslog priorities: 6 is info, 3 is error.
        let expected = [("hello", "6"), ("oops", "3")];
        assert_eq!(seen, expected.map(|(text, priority)| (text.into(), priority.into())));
    }
}

#[tokio::test]
async fn slow_server_delays_the_container_but_not_the_shim() {
    const LINES: usize = 1500;
    let Some(host) = Host::new() else { return };
    // The output must exceed the pipe, which grows to 1 MiB. It consists of few long lines, because
    // many short ones are too slow on emulated machines.
    let padding = "x".repeat(1000);
    let path = host.dir.path().join("journal");
    let socket = UnixDatagram::bind(&path).unwrap();
    let spec = runtime::RuntimeSpec {
        log: journald_options(&path, &[]),
        ..host.sh(&format!("seq 1 {LINES} | sed 's/$/{padding}/'; touch /done"))
    };
    let container = host.start("c", &spec).await;
    // The first message has arrived, so the server counts as reachable.
    socket.recv(&mut [0; 2000]).unwrap();
    let done = host.runtime.files_dir("c").join("done");
    // The shim still answers. The check is short, because a server counts as lost after 10 s.
    for _ in 0..10 {
        with_timeout(container.phase()).await.unwrap();
        assert!(!done.exists(), "the container waits for the server");
    }
    let reader = tokio::task::spawn_blocking(move || {
        let mut bytes = [0; 2000];
        for number in 2..=LINES {
            let count = socket.recv(&mut bytes).unwrap();
            let message = String::from_utf8_lossy(&bytes[..count]).into_owned();
            let expected = format!("{number}{padding}");
            assert_eq!(field(&message, "MESSAGE"), Some(&*expected));
        }
    });
    with_timeout(reader).await.unwrap();
    assert_eq!(with_timeout(container.wait()).await.unwrap().code, 0);
    assert_eq!(dropped_lines(&container.log_dir()), 0);
}

#[tokio::test]
async fn non_blocking_mode_drops_and_counts_lines() {
    const LINES: usize = 100_000;
    let Some(host) = Host::new() else { return };
    let path = host.dir.path().join("journal");
    let socket = UnixDatagram::bind(&path).unwrap();
    let mut log = journald_options(&path, &[]);
    // A buffer selects the non-blocking mode: lines that do not fit into it are dropped.
    log.buffer_bytes = Some(64 << 10);
    let spec = runtime::RuntimeSpec { log, ..host.sh(&format!("seq 1 {LINES}")) };
    let container = host.start("c", &spec).await;
    assert_eq!(with_timeout(container.wait()).await.unwrap().code, 0);
    socket.set_nonblocking(true).unwrap();
    let mut received = 0;
    while socket.recv(&mut [0; 1000]).is_ok() {
        received += 1;
    }
    assert!(received > 0);
    assert_eq!(received + dropped_lines(&container.log_dir()), LINES);
}

#[tokio::test]
async fn non_blocking_files_do_not_wait_for_the_disk() {
    const LINES: usize = 400_000;
    let Some(host) = Host::new() else { return };
    let mut spec = host.sh(&format!("seq 1 {LINES}; touch /done; sleep 1000"));
    spec.log.file_bytes_max = 64 << 20;
    spec.log.buffer_bytes = Some(1 << 20);
    let container = with_timeout(host.runtime.create("c", &spec)).await.unwrap();
    let shim = host.shim_pid("c");
    let children_file = format!("/proc/{shim}/task/{shim}/children");
    // With a buffer, a second child of the shim writes the log files.
    let mut writer = None;
    until("the process that writes files", async || {
        let children = std::fs::read_to_string(&children_file).unwrap();
        let mut pids = children.split_whitespace().map(|pid| pid.parse::<i32>().unwrap());
        writer = pids.find(|pid| *pid != container.pid());
        writer.is_some()
    })
    .await;
    // Stopping the writer imitates a disk that does not respond.
    let writer_pid = Pid::from_raw(writer.unwrap()).unwrap();
    kill_process(writer_pid, Signal::STOP).unwrap();
    with_timeout(container.start()).await.unwrap();
    until("the end of the output", async || host.runtime.files_dir("c").join("done").exists())
        .await;
    kill_process(writer_pid, Signal::CONT).unwrap();
    with_timeout(container.kill()).await.unwrap();
    with_timeout(container.wait()).await.unwrap();
    let written = read_log(&container.log_dir(), Stream::Stdout).lines().count();
    let dropped = dropped_lines(&container.log_dir());
    assert!(written > 0 && dropped > 0, "{written} written, {dropped} dropped");
    assert_eq!(written + dropped, LINES);
}

#[tokio::test]
async fn syslog_continues_after_a_restart_of_the_server() {
    let Some(host) = Host::new() else { return };
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let mut spec = host.sh("i=0; while :; do i=$((i+1)); echo $i; sleep 0.01; done");
    spec.log.receiver = Some(LogReceiver {
        address: LogAddress::Tcp(address),
        format: LogFormat::Syslog {
            version: SyslogFormat::Rfc5424,
            facility: FACILITY_LOCAL0,
            hostname: "m1".to_owned(),
            tag: "web".to_owned(),
        },
    });
    let container = host.start("c", &spec).await;
    let pid = container.pid();
    // Returns the first five numbers. The server then stops, because it drops its listener.
    let serve = move |server: TcpListener| {
        let (stream, _) = server.accept().unwrap();
        let mut numbers = Vec::new();
        for line in BufReader::new(stream).lines().take(5).map(Result::unwrap) {
            let (head, number) = line.rsplit_once(' ').unwrap();
            // 134 is the facility 16 * 8 + severity 6 (info). Version 1 and the year follow.
            assert!(head.starts_with("<134>1 20"), "{line}");
            assert!(head.ends_with(&format!("Z m1 web {pid} - -")), "{line}");
            numbers.push(number.parse::<u32>().unwrap());
        }
        numbers
    };
    let serving = tokio::task::spawn_blocking(move || {
        [serve(listener), serve(TcpListener::bind(address).unwrap())].concat()
    });
    let numbers = with_timeout(serving).await.unwrap();
    assert_eq!(numbers[..5], [1, 2, 3, 4, 5]);
    assert!(numbers.is_sorted() && numbers.len() == 10, "{numbers:?}");
    container.kill().await.unwrap();
}

#[tokio::test]
async fn complete_files_are_compressed() {
    let Some(host) = Host::new() else { return };
    let mut spec = host.sh("seq 1 20000; exec sleep 1000");
    spec.log.file_bytes_max = 64 << 10;
    spec.log.files_max = 10;
    spec.log.compress = true;
    let expected: String = (1..=20_000).map(|number| format!("{number}\n")).collect();
    for (id, buffer_bytes) in [("blocking", None), ("non-blocking", Some(64 << 20))] {
        spec.log.buffer_bytes = buffer_bytes;
        let container = host.start(id, &spec).await;
        let dir = container.log_dir();
        let has = |name: &str| dir.join(name).exists();
        until("the log file with the number 1 to be compressed", async || {
            has("0000000001.gz") && !has("0000000001")
        })
        .await;
        until("all output", async || read_log(&dir, Stream::Stdout) == expected).await;
        container.kill().await.unwrap();
    }
}
