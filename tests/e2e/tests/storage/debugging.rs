//! `exec`, `top`, `stats`, `cp` and `port-forward` work through a follower during an election. The
//! test in `applications/slow.rs` deploys the services, and calls these checks.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use harness::{Lab, Node, Signal, uninterrupted, wait_ok, wait_until};

/// A service, with a request and a script that show that its task works.
struct Application {
    service: &'static str,
    port: u16,
    exchange: Exchange,
    script: &'static str,
    /// A part of the output of the script.
    script_output: &'static str,
    /// A part of the output of `top`.
    process: &'static str,
}

/// A request, and the start of its response, which is empty if any response is accepted.
type Exchange = (&'static [u8], &'static str);

/// The first nodes of the caller's lab are managers, and the others are workers.
const MANAGERS: usize = 3;
const HTTP_EXCHANGE: Exchange = (b"GET /missing HTTP/1.0\r\n\r\n", "HTTP/1.");
/// PostgreSQL's `GSSENCRequest`: length 8 and code 80877104. The server answers with one letter.
const GSS_ENC_REQUEST: &[u8] = &[0, 0, 0, 8, 4, 210, 22, 48];

const APPLICATIONS: [Application; 4] = [
    Application {
        service: "redis",
        port: 6379,
        exchange: (b"PING\r\n", "+PONG"),
        script: "redis-cli PING",
        script_output: "PONG",
        process: "redis-server",
    },
    Application {
        service: "postgres",
        port: 5432,
        exchange: (GSS_ENC_REQUEST, ""),
        // The password is that of the secret which the caller has created.
        script: "PGPASSWORD='correct horse' /usr/lib/postgresql/*/bin/psql -h 127.0.0.1 \
                 -U postgres -Atc 'select 6 * 7'",
        script_output: "42",
        process: "checkpointer",
    },
    Application {
        service: "visits",
        port: 8000,
        exchange: HTTP_EXCHANGE,
        script: "python3 -c 'print(6 * 7)'",
        script_output: "42",
        process: "flask",
    },
    Application {
        service: "nginx",
        port: 80,
        exchange: HTTP_EXCHANGE,
        script: "nginx -t 2>&1",
        script_output: "successful",
        process: "nginx",
    },
];

/// Debugs Redis, PostgreSQL, nginx and a Python application on workers. Kills the leader after the
/// first sessions have begun, and starts it again at the end.
pub(super) fn debug_applications(lab: &Lab) {
    let leader = lab.leader();
    let follower = lab.node((leader + 1) % MANAGERS);
    let tasks = APPLICATIONS.map(|application| task_on_a_worker(lab, application.service));
    let forwards: Vec<_> = APPLICATIONS
        .iter()
        .zip(&tasks)
        .map(|(application, task)| Forward::open(follower, task, application.port))
        .collect();
    // Two sessions to Redis, the first application, must survive the loss of the leader.
    let mut connection = TcpStream::connect(forwards[0].address).unwrap();
    check_exchange(&mut connection, APPLICATIONS[0].exchange).unwrap();
    let mut console = Console::open(follower, &["exec", "-i", "redis", "redis-cli"]);
    assert_eq!(console.request("PING"), "PONG");

    lab.node(leader).stop_daemon(Signal::KILL).unwrap();
    assert_eq!(console.request("PING"), "PONG");
    check_exchange(&mut connection, APPLICATIONS[0].exchange).unwrap();
    for ((application, task), forward) in APPLICATIONS.iter().zip(&tasks).zip(&forwards) {
        // New sessions need the leader's permission, so they are repeated until one is elected.
        let output_of = |args: &[&str]| wait_ok(&args.join(" "), || follower.ctl(args));
        let wait_output = |args: &[&str], text: &str| {
            wait_until(&format!("{text:?} from {args:?}"), || {
                Ok(follower.ctl(args)?.contains(text))
            });
        };
        wait_output(&["exec", task, "sh", "-c", application.script], application.script_output);
        wait_output(&["top", task], application.process);
        wait_output(&["stats", "--no-stream", "--format", "{{.Name}}", task], application.service);
        let sent = lab.dir().join("sent");
        let received = lab.dir().join("received");
        std::fs::write(&sent, task).unwrap();
        let in_container = format!("{task}:/copied");
        output_of(&["cp", sent.to_str().unwrap(), &in_container]);
        output_of(&["cp", &in_container, received.to_str().unwrap()]);
        assert_eq!(std::fs::read_to_string(received).unwrap(), *task);
        wait_ok("a forwarded response", || {
            check_exchange(&mut TcpStream::connect(forward.address)?, application.exchange)
        });
    }
    assert_eq!(console.request("PING"), "PONG");
    console.end();

    lab.node(leader).start_daemon().unwrap();
    wait_ok("a command on every node", || follower.try_run("service exec --all nginx -- nginx -t"));
}

/// The ID of a running task of a service on a worker.
fn task_on_a_worker(lab: &Lab, service: &str) -> String {
    let is_worker = |name: &str| lab.nodes()[MANAGERS..].iter().any(|node| node.name() == name);
    wait_ok("a running task", || {
        let tasks = lab.node(0).tasks(service)?;
        let task = tasks.iter().find(|task| task.is_running() && is_worker(&task.node));
        Ok(task.with_context(|| format!("{tasks:#?}"))?.id.clone())
    })
}

fn check_exchange(connection: &mut TcpStream, (request, expected): Exchange) -> Result<()> {
    connection.set_read_timeout(Some(Duration::from_secs(60)))?;
    connection.write_all(request)?;
    let mut buffer = [0; 1024];
    let length = uninterrupted(|| connection.read(&mut buffer))?;
    let response = String::from_utf8_lossy(&buffer[..length]);
    ensure!(length > 0 && response.starts_with(expected), "{response:?}");
    Ok(())
}

/// A running `port-forward`.
struct Forward {
    console: Console,
    address: SocketAddr,
}

impl Forward {
    fn open(node: &Node, task: &str, port: u16) -> Self {
        let any_local_port = format!(":{port}");
        let forward = ["port-forward", "--address", "127.0.0.1", task, &any_local_port];
        let mut console = Console::open(node, &forward);
        // The first line is "Forwarding from ADDRESS -> PORT".
        let address = console.read_line().split(' ').nth(2).unwrap().parse().unwrap();
        Self { console, address }
    }
}

impl Drop for Forward {
    fn drop(&mut self) {
        // The command may already have ended with its daemon.
        let _ = self.console.child.kill();
        let _ = self.console.child.wait();
    }
}

/// A running command whose output is read line by line.
struct Console {
    child: Child,
    output: BufReader<std::process::ChildStdout>,
}

impl Console {
    fn open(node: &Node, args: &[&str]) -> Self {
        let mut child =
            node.ctl_command(args).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        Self { child, output }
    }

    fn read_line(&mut self) -> String {
        let mut line = String::new();
        self.output.read_line(&mut line).unwrap();
        line.trim_end().to_owned()
    }

    fn request(&mut self, text: &str) -> String {
        writeln!(self.child.stdin.as_mut().unwrap(), "{text}").unwrap();
        self.read_line()
    }

    /// Closes the input, which ends the program.
    fn end(mut self) {
        drop(self.child.stdin.take());
        assert!(self.child.wait().unwrap().success());
    }
}
