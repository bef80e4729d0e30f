//! Docker's commands for single containers, on a machine without a swarm.

use std::io::{Read as _, Write as _};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};

use harness::registry::{LabRegistry, Settings};
use harness::{Node, busybox, eventually, has_containers};

use super::terminal::has_terminals;

const COMMANDS: &str = include_str!("docker_commands.txt");

/// A fake server that prints its arguments, and runs until SIGTERM or SIGINT.
const SERVE: &str = "#!/bin/sh
trap 'exit 0' TERM INT
echo \"$@\"
while :; do sleep 1000 & wait $!; done
";
const POSTGRES: &str = "#!/bin/sh
if [ -z \"$POSTGRES_PASSWORD\" ]; then echo 'POSTGRES_PASSWORD is not set' >&2; exit 1; fi
exec serve 'database system is ready to accept connections'
";
/// Paths and contents that all images have in addition to BusyBox. Directories end with `/`.
const FILES: [(&str, &str); 12] = [
    ("bin/bash", "#!/bin/sh\nexec sh \"$@\"\n"),
    ("bin/date", "#!/bin/sh\nexec busybox date \"$@\"\n"),
    ("bin/serve", SERVE),
    ("bin/postgres", POSTGRES),
    ("tmp/", ""),
    ("etc/nginx/", ""),
    ("etc/nginx/nginx.conf", "worker_processes 1;\n"),
    ("usr/", ""),
    ("usr/share/", ""),
    ("usr/share/nginx/", ""),
    ("usr/share/nginx/html/", ""),
    ("usr/share/nginx/html/index.html", "Welcome\n"),
];
/// The names of the fake images, and the `CMD` of each.
const IMAGES: [(&str, &str); 9] = [
    ("busybox", "[\"sh\"]"),
    ("alpine", "[\"sh\"]"),
    ("ubuntu", "[\"bash\"]"),
    (
        "nginx",
        "[\"sh\", \"-c\", \"busybox httpd -p 80 -h /usr/share/nginx/html && exec serve started\"]",
    ),
    ("redis", "[\"serve\", \"Ready to accept connections\"]"),
    ("redis:6.2", "[\"serve\", \"6.2\"]"),
    ("postgres:13.10", "[\"postgres\"]"),
    ("postgres:14.7", "[\"postgres\"]"),
    ("web", "[\"serve\"]"),
];

/// A line of [`COMMANDS`]: `[TYPED <<< ][until ]COMMAND => CODE[ PART OF THE OUTPUT]`.
struct Line<'a> {
    /// Text to type in a terminal.
    typed: Option<&'a str>,
    command: &'a str,
    /// Whether the command is repeated until it has the expected result (`until`).
    is_awaited: bool,
    code: i32,
    output: &'a str,
}

impl<'a> Line<'a> {
    fn parse(line: &'a str) -> Self {
        let (command, expected) = line.rsplit_once(" => ").unwrap();
        let (code, output) = expected.split_once(' ').unwrap_or((expected, ""));
        let (typed, command) = match command.split_once(" <<< ") {
            Some((typed, command)) => (Some(typed), command),
            None => (None, command),
        };
        let awaited = command.strip_prefix("until ");
        Self {
            typed,
            command: awaited.unwrap_or(command),
            is_awaited: awaited.is_some(),
            code: code.parse().unwrap(),
            output,
        }
    }

    /// Runs the command on the node. Returns the difference from the expected result.
    fn run(&self, node: &Node, dir: &Path, registry: &str) -> Result<(), String> {
        let mut command = Command::new("timeout");
        command.args(["-s", "KILL", "60"]);
        match self.typed {
            Some(_) => command.args(["script", "-qec", self.command, "/dev/null"]),
            None => command.args(["sh", "-c", &format!("{{ {}; }} 2>&1", self.command)]),
        };
        let path = format!("{}:{}", dir.display(), std::env::var("PATH").unwrap());
        command.env("PATH", path).current_dir(dir);
        command.env("REGISTRY", registry);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let finished = node.inside(|| {
            let mut child = command.spawn()?;
            let mut stdin_pipe = child.stdin.take();
            let mut output = child.stdout.take().unwrap();
            let mut text = vec![];
            if let (Some(typed), Some(stdin_pipe)) = (self.typed, &mut stdin_pipe) {
                // The shell is ready when it shows its prompt.
                let mut byte = [0];
                while !text.ends_with(b"# ") && output.read(&mut byte)? == 1 {
                    text.push(byte[0]);
                }
                stdin_pipe.write_all(format!("{typed}\nexit\n").as_bytes())?;
            } else {
                stdin_pipe = None; // Closes the input.
            }
            output.read_to_end(&mut text)?;
            let status = child.wait()?;
            drop(stdin_pipe); // Only now, because `script` passes a closed input on as Ctrl-D.
            Ok((status.code(), String::from_utf8_lossy(&text).into_owned()))
        });
        let (code, text) = finished.unwrap();
        if code == Some(self.code) && text.contains(self.output) {
            Ok(())
        } else {
            Err(format!("exit code {code:?}, output {text:?}"))
        }
    }
}

/// Imports [`IMAGES`], and fills `dir` with a script `docker` that runs `swarmctl`, and other files
/// that the commands use.
fn prepare(node: &Node, dir: &Path) {
    let command_line = |command: &Command| {
        let words = [command.get_program()]
            .into_iter()
            .chain(command.get_args())
            .map(|word| word.to_str().unwrap().to_owned());
        words.collect::<Vec<_>>().join(" ")
    };
    let script = format!("#!/bin/sh\nexec {} \"$@\"\n", command_line(&node.ctl_command(&[])));
    let docker = dir.join("docker");
    std::fs::write(&docker, script).unwrap();
    std::fs::set_permissions(&docker, PermissionsExt::from_mode(0o755)).unwrap();
    std::os::unix::fs::symlink("/bin/busybox", dir.join("wget")).unwrap();
    std::fs::create_dir(dir.join("www")).unwrap();
    std::fs::write(dir.join("www/index.html"), "from this machine\n").unwrap();
    let archive = dir.join("rootfs.tar");
    std::fs::write(&archive, busybox::archive(&FILES).unwrap()).unwrap();
    for (name, command) in IMAGES {
        let change = format!("CMD {command}");
        let import = ["import", "--change", &change, archive.to_str().unwrap(), name];
        node.ctl(&import).unwrap();
    }
}

#[test]
fn docker_commands_have_the_same_effect() {
    if !has_containers() {
        return;
    }
    let Some(mut lab) = harness::lab_with(&[]) else { return };
    if !has_terminals() {
        return;
    }
    let index = lab.add_node().unwrap();
    let node = lab.node(index);
    node.start_daemon().unwrap();
    let dir = tempfile::tempdir().unwrap();
    prepare(node, dir.path());
    let registry = LabRegistry::start(&lab, Settings::default()).unwrap();
    let mut problems = vec![];
    for text in COMMANDS.lines() {
        if text.is_empty() || text.starts_with('#') {
            continue;
        }
        let line = Line::parse(text);
        let run = || line.run(node, dir.path(), &registry.host());
        let result = if line.is_awaited {
            let awaited = eventually(text, || Ok(run().is_ok()));
            awaited.map_err(|error| error.to_string())
        } else {
            run()
        };
        if let Err(problem) = result {
            problems.push(format!("{text}: {problem}"));
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
    // Without a swarm, a service is refused with a hint at both alternatives.
    let error = node.ctl(&["service", "create", "nginx"]).unwrap_err().to_string();
    assert!(error.contains("swarmctl init") && error.contains("swarmctl run"), "{error}");
}
