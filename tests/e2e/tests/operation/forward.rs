//! `port-forward`, `stats` and `top`, and the end of such commands if the daemon fails.

use std::io::{BufRead as _, BufReader, ErrorKind, Read as _, Write as _};
use std::net::{Ipv4Addr, Ipv6Addr, Shutdown, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::process::{Child, ChildStdout, Stdio};
use std::time::Duration;

use anyhow::Context as _;
use harness::cgroup::{Controller, has_controllers};
use harness::{HostOptions, Lab, Node, Signal, TIMEOUT, uninterrupted, wait_ok};

/// A lab whose only node runs the service `web`, with these flags.
fn lab(flags: &str) -> Option<Lab> {
    let lab = harness::lab_with_busybox(HostOptions::default(), &[])?;
    lab.node(0).run(&format!("service create --update-monitor 0s --name web {flags} busybox:1"));
    Some(lab)
}

/// Runs `work` in the network namespace of the only container, to bind a socket there.
fn in_container<T: Send>(node: &Node, work: impl FnOnce() -> std::io::Result<T> + Send) -> T {
    let pid = node.container_pids().unwrap()[0];
    node.inside_of(pid, || Ok(work()?)).unwrap()
}

/// A running `swarmctl port-forward` with its local addresses.
struct Forwarding {
    child: Child,
    /// Kept open, because the command ends when the pipe of its output closes.
    output: BufReader<ChildStdout>,
    addresses: Vec<SocketAddr>,
}

impl Forwarding {
    /// Forwards a free local port to each of these ports of `web.1`, which are written as `:PORT`.
    fn start(node: &Node, ports: &[&str]) -> Self {
        let mut command = node.ctl_command(&[&["port-forward", "web.1"], ports].concat());
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let mut output = BufReader::new(child.stdout.take().unwrap());
        let mut addresses = vec![];
        while addresses.len() < ports.len() {
            let mut line = String::new();
            output.read_line(&mut line).unwrap();
            let words: Vec<&str> = line.split(' ').collect();
            let ["Forwarding", "from", address, "->", _] = words[..] else {
                panic!("{line:?}");
            };
            let address: SocketAddr = address.parse().unwrap();
            // With IPv6, each port has a second line for ::1, which is skipped.
            if address.ip() == Ipv4Addr::LOCALHOST {
                addresses.push(address);
            }
        }
        Self { child, output, addresses }
    }

    /// Waits for the end of the command and returns its errors.
    fn wait_failure(self) -> String {
        let errors = wait_failure(self.child);
        drop(self.output);
        errors
    }
}

/// Waits until a command has failed, and returns its errors.
fn wait_failure(mut child: Child) -> String {
    let status = wait_ok("the end of a command", || child.try_wait()?.context("it continues"));
    let mut errors = String::new();
    let mut stderr = child.stderr.take().unwrap();
    stderr.read_to_string(&mut errors).unwrap();
    assert_eq!(status.code(), Some(1), "{errors}");
    errors
}

#[test]
fn local_ports_lead_to_programs_in_a_container() {
    let Some(lab) = lab("") else { return };
    let node = lab.node(0);
    let loopback = Ipv4Addr::LOCALHOST;
    let listener = in_container(node, || TcpListener::bind((loopback, 80)));
    let listener_v6 = in_container(node, || TcpListener::bind((Ipv6Addr::LOCALHOST, 81)));
    let udp_socket = in_container(node, || UdpSocket::bind((loopback, 53)));
    let forwarding = Forwarding::start(node, &[":80", ":81", ":82", ":53/udp"]);
    let [tcp_address, tcp_v6_address, closed_address, udp_address] = forwarding.addresses[..]
    else {
        panic!("{:?}", forwarding.addresses);
    };
    check_half_close(&listener, tcp_address);
    check_half_close(&listener_v6, tcp_v6_address);
    check_resets(&listener, tcp_address);
    assert_reset(TcpStream::connect(closed_address).unwrap()); // No program listens on port 82.
    check_datagrams(&udp_socket, udp_address);

    node.refuses(&format!("port-forward web.1 {}:80", tcp_address.port()), "is already in use");
    node.refuses("port-forward web.2 :80", "No such container");
    // The command ends with the container.
    node.signal(node.container_pids().unwrap()[0], Signal::KILL).unwrap();
    let errors = forwarding.wait_failure();
    let refused = "no program in the container listens on port 82/tcp";
    assert!(errors.contains(refused), "{errors}");
    let exited = "error: container web.1 has exited with code 137"; // 128 + SIGKILL.
    assert!(errors.contains(exited), "{errors}");
}

/// The program answers after the client has closed its direction, and then closes the other one.
fn check_half_close(listener: &TcpListener, address: SocketAddr) {
    let request = vec![7; 3 << 20]; // This exceeds all buffers on the way.
    let mut client = TcpStream::connect(address).unwrap();
    let (mut program, _) = listener.accept().unwrap();
    let mut response = vec![];
    std::thread::scope(|scope| {
        scope.spawn(|| {
            client.write_all(&request).unwrap();
            client.shutdown(Shutdown::Write).unwrap();
            client.read_to_end(&mut response).unwrap();
        });
        let mut received = vec![];
        program.read_to_end(&mut received).unwrap();
        program.write_all(&received).unwrap();
        drop(program);
    });
    assert!(response == request, "the response, too long to print, differs");
}

/// A reset at one end arrives at the other one, and affects no other connection.
fn check_resets(listener: &TcpListener, address: SocketAddr) {
    let connect = || {
        let client = TcpStream::connect(address).unwrap();
        (client, listener.accept().unwrap().0)
    };
    // Dropping a socket whose linger time is zero sends a reset.
    let reset = |stream: TcpStream| {
        let linger = Some(Duration::ZERO);
        rustix::net::sockopt::set_socket_linger(&stream, linger).unwrap();
    };
    let (mut bystander, mut bystander_program) = connect();
    let (client, program) = connect();
    reset(program);
    assert_reset(client);
    let (client, program) = connect();
    reset(client);
    assert_reset(program);
    bystander.write_all(b"x").unwrap();
    bystander_program.read_exact(&mut [0]).unwrap();
}

fn assert_reset(mut stream: TcpStream) {
    let error = uninterrupted(|| stream.read(&mut [0])).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ConnectionReset);
}

/// Each client receives its own responses.
fn check_datagrams(program: &UdpSocket, address: SocketAddr) {
    let clients = [b"a", b"b"].map(|message| {
        let client = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        client.set_read_timeout(Some(TIMEOUT)).unwrap();
        client.connect(address).unwrap();
        client.send(message).unwrap();
        (client, message)
    });
    for _ in &clients {
        let mut buffer = [0; 8];
        let (count, sender) = uninterrupted(|| program.recv_from(&mut buffer)).unwrap();
        program.send_to(&buffer[..count], sender).unwrap();
    }
    for (client, message) in clients {
        let mut response = [0; 8];
        let count = uninterrupted(|| client.recv(&mut response)).unwrap();
        assert_eq!(&response[..count], message);
    }
}

/// Commands that wait for a container end when its daemon fails, with an error.
#[test]
fn commands_end_with_their_daemon() {
    let Some(lab) = lab("") else { return };
    let node = lab.node(0);
    let commands = [
        "exec -i web.1 /bin/busybox cat",
        "attach --no-stdin web.1",
        "logs -f web.1",
        "service logs -f web",
        "stats web",
        "port-forward web.1 :80",
        "cp - web.1:/tmp",
        "wait web.1",
    ];
    let start = |line: &str| {
        let mut command = node.ctl_command(&harness::words(line));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    };
    let mut running = commands.map(start);
    // `stats` is the last command to get going, so its first output shows that all have started.
    let stats_index = commands.iter().position(|command| *command == "stats web").unwrap();
    let stats_output = running[stats_index].stdout.as_mut().unwrap();
    stats_output.read_exact(&mut [0]).unwrap();
    for (child, command) in running.iter_mut().zip(commands) {
        assert!(child.try_wait().unwrap().is_none(), "{command}");
    }
    node.stop_daemon(Signal::KILL).unwrap();
    for (child, command) in running.into_iter().zip(commands) {
        let errors = wait_failure(child);
        assert!(errors.contains("daemon") || errors.contains("swarmd"), "{command}: {errors}");
    }
}

#[test]
fn usage_and_processes_of_a_container_are_shown() {
    if !has_controllers(&[Controller::Memory, Controller::Pids]) {
        return;
    }
    let Some(lab) = lab("--limit-memory 64m") else { return };
    let node = lab.node(0);
    let stats = node.run("stats --no-stream");
    let lines: Vec<&str> = stats.lines().collect();
    let titles = "CONTAINER ID   NAME      CPU %     MEM USAGE / LIMIT";
    assert!(lines.len() == 2 && lines[0].starts_with(titles), "{stats}");
    assert!(lines[1].contains(" web.1 ") && lines[1].contains(" / 64MiB "), "{stats}");
    let name_and_pids = node
        .ctl(&["stats", "--no-stream", "--format", "{{.Container}} {{.PIDs}} {{.NetIO}}", "web"])
        .unwrap();
    assert!(name_and_pids.starts_with("web.1 1 "), "{name_and_pids}");
    node.refuses("stats --no-stream web.2", "No such container");

    let pid = node.container_pids().unwrap()[0].to_string();
    let top = node.run("top web.1");
    let rows: Vec<Vec<&str>> = top.lines().map(harness::words).collect();
    assert_eq!(rows[0].join(" "), "UID PID PPID C STIME TTY TIME CMD");
    assert_eq!(rows[1][..2], ["root", &pid], "{top}");
    assert!(rows[1].ends_with(&["/bin/busybox", "sleep", "1000"]), "{top}");
    assert_eq!(
        harness::words(&node.run("top web.1 -o pid,comm")),
        ["PID", "COMMAND", &pid, "busybox"]
    );
    node.refuses("top web.1 --forest", "use -ef, aux, or -o");
}
