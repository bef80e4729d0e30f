//! Runs the commands of `docker_commands.txt` through `swarmctl`, on a machine without a swarm.

use std::io::{Read as _, Write as _};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};

use harness::cgroup::{Cgroup, Controller, has_controllers};
use harness::registry::{LabRegistry, Settings};
use harness::{Node, busybox, has_containers};

use super::terminal::{has_terminals, shell_line};

const COMMANDS: &str = include_str!("docker_commands.txt");

/// A fake server that prints its arguments, and runs until SIGTERM or SIGINT.
const SERVE: &str = "#!/bin/sh
trap 'exit 0' TERM INT
echo \"$@\"
while :; do sleep 1000 & wait $!; done
";
/// A fake PostgreSQL, which requires a password as the official image does.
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
    ("busybox", r#"["sh"]"#),
    ("alpine", r#"["sh"]"#),
    ("ubuntu", r#"["bash"]"#),
    (
        "nginx",
        r#"["sh","-c","busybox httpd -p 80 -h /usr/share/nginx/html && exec serve started"]"#,
    ),
    ("redis", r#"["serve", "Ready to accept connections"]"#),
    ("redis:6.2", r#"["serve", "6.2"]"#),
    ("postgres:13.10", r#"["postgres"]"#),
    ("postgres:14.7", r#"["postgres"]"#),
    ("web", r#"["serve"]"#),
];

/// A line of [`COMMANDS`]: `[TYPED <<< ][until ]COMMAND => CODE[ PART OF THE OUTPUT]`.
struct Case<'a> {
    /// Text to type in a terminal.
    typed: Option<&'a str>,
    command: &'a str,
    /// Whether the command is repeated until it has the expected result (`until`).
    is_awaited: bool,
    expected_code: i32,
    expected_output: &'a str,
}

impl<'a> Case<'a> {
    fn parse(line: &'a str) -> Self {
        let (action, expected) = line.rsplit_once(" => ").unwrap();
        let (code, expected_output) = expected.split_once(' ').unwrap_or((expected, ""));
        let (typed, command) = match action.split_once(" <<< ") {
            Some((typed, command)) => (Some(typed), command),
            None => (None, action),
        };
        let awaited = command.strip_prefix("until ");
        Self {
            typed,
            command: awaited.unwrap_or(command),
            is_awaited: awaited.is_some(),
            expected_code: code.parse().unwrap(),
            expected_output,
        }
    }

    /// Runs the command on the node. Returns the difference from the expected result.
    fn run(&self, node: &Node, dir: &Path, registry: &str) -> Result<(), String> {
        let mut command = Command::new("timeout");
        command.args(["-s", "KILL", "60s"]);
        match self.typed {
            // The program `script` provides the terminal.
            Some(_) => command.args(["script", "-qec", self.command, "/dev/null"]),
            None => command.args(["sh", "-c", &format!("{{ {}; }} 2>&1", self.command)]),
        };
        let path = format!("{}:{}", dir.display(), std::env::var("PATH").unwrap());
        command.env("PATH", path).env("REGISTRY", registry).current_dir(dir);
        let (code, text) = node.inside(|| self.type_and_read(&mut command)).unwrap();
        let is_expected = code == Some(self.expected_code) && text.contains(self.expected_output);
        if is_expected { Ok(()) } else { Err(format!("exit code {code:?}, output {text:?}")) }
    }

    /// Starts the command, and types into it if required. Returns its exit code and its output.
    fn type_and_read(&self, command: &mut Command) -> anyhow::Result<(Option<i32>, String)> {
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        // A terminal keeps its input open, because `script` passes a closed one on as Ctrl-D.
        let mut stdin = child.stdin.take().filter(|_| self.typed.is_some());
        let mut stdout = child.stdout.take().unwrap();
        let mut text = vec![];
        if let (Some(typed), Some(stdin)) = (self.typed, &mut stdin) {
            // The shell is ready when it shows its prompt.
            let mut byte = [0];
            while !text.ends_with(b"# ") && stdout.read(&mut byte)? == 1 {
                text.push(byte[0]);
            }
            stdin.write_all(format!("{typed}\nexit\n").as_bytes())?;
        }
        stdout.read_to_end(&mut text)?;
        Ok((child.wait()?.code(), String::from_utf8_lossy(&text).into_owned()))
    }
}

/// Imports [`IMAGES`], and fills `dir` with a script `docker` that runs `swarmctl`, and other files
/// that the commands use.
fn prepare(node: &Node, dir: &Path) {
    let script = format!("#!/bin/sh\nexec {} \"$@\"\n", shell_line(&node.ctl_command(&[])));
    let docker = dir.join("docker");
    std::fs::write(&docker, script).unwrap();
    std::fs::set_permissions(&docker, PermissionsExt::from_mode(0o755)).unwrap();
    std::os::unix::fs::symlink("/bin/busybox", dir.join("wget")).unwrap(); // For published ports.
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
fn docker_commands_have_the_same_effect_as_in_docker() {
    if !has_controllers(&[Controller::Memory]) {
        return;
    }
    if !has_containers() || !has_terminals() {
        return;
    }
    let Some(mut lab) = harness::lab() else { return };
    let index = lab.add_node().unwrap();
    let node = lab.node(index);
    node.start_daemon().unwrap();
    let dir = tempfile::tempdir().unwrap();
    prepare(node, dir.path());
    let registry = LabRegistry::start(&lab, Settings::default()).unwrap();
    let mut problems = vec![];
    for text in COMMANDS.lines().filter(|text| !text.is_empty() && !text.starts_with('#')) {
        let case = Case::parse(text);
        let run = || case.run(node, dir.path(), &registry.host());
        let result = if case.is_awaited {
            harness::wait_for(text, || Ok(run())).map_err(|error| error.to_string())
        } else {
            run()
        };
        if let Err(problem) = result {
            problems.push(format!("{text}: {problem}"));
        }
    }
    // One command names this parent, which the daemon leaves.
    Cgroup::new("docker-commands.slice").remove().unwrap();
    assert!(problems.is_empty(), "{}", problems.join("\n"));
    // Without a swarm, a service is refused with a hint at both alternatives.
    let error = node.ctl(&["service", "create", "nginx"]).unwrap_err().to_string();
    assert!(error.contains("swarmctl init") && error.contains("swarmctl run"), "{error}");
}
