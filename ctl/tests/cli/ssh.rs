//! Connections over SSH, with a real client and server. The server runs on the standard input and
//! output of a process, so that the test needs no port.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Output};

use crate::access::command_with_home;
use crate::daemon::Daemon;
use crate::{FAILURE, ok, stderr_of, stdout_of};

const SERVER: &str = "/usr/sbin/sshd";

/// A directory with keys and configurations, with which `ssh` reaches this machine under any name.
struct Ssh {
    dir: tempfile::TempDir,
}

impl Ssh {
    /// Returns `None`, and prints why the test is skipped, without root or without an SSH server.
    fn new() -> Option<Self> {
        if !rustix::process::geteuid().is_root() {
            println!("skipped: needs root");
            return None;
        }
        if !Path::new(SERVER).exists() {
            test_machine::missing(&format!("needs {SERVER} (package openssh-server)"));
            return None;
        }
        // sshd refuses to start without its privilege separation directory.
        std::fs::create_dir_all("/run/sshd").unwrap();
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, text: String| std::fs::write(dir.path().join(name), text).unwrap();
        let dir_path = dir.path().display();
        for key in ["host", "user"] {
            let mut generate = Command::new("ssh-keygen");
            generate.args(["-q", "-t", "ed25519", "-N", "", "-f"]);
            assert!(generate.arg(dir.path().join(key)).status().unwrap().success());
        }
        // The client runs swarmctl on the server, so the server needs it in `PATH`.
        let programs_dir = Path::new(env!("CARGO_BIN_EXE_swarmctl")).parent().unwrap();
        write(
            "sshd_config",
            format!(
                "HostKey {dir_path}/host\nAuthorizedKeysFile {dir_path}/user.pub\nStrictModes no\n\
                 PermitRootLogin yes\nSetEnv PATH={}:/usr/bin:/bin\n",
                programs_dir.display()
            ),
        );
        write(
            "config",
            format!(
                "ProxyCommand {SERVER} -i -f {dir_path}/sshd_config\nIdentityFile {dir_path}/user\n\
                 StrictHostKeyChecking no\nUserKnownHostsFile /dev/null\nLogLevel ERROR\n"
            ),
        );
        // This wrapper comes first in `PATH`, so that `ssh` ignores the configuration of the user.
        write("ssh", format!("#!/bin/sh\nexec /usr/bin/ssh -F {dir_path}/config \"$@\"\n"));
        std::fs::set_permissions(dir.path().join("ssh"), PermissionsExt::from_mode(0o755)).unwrap();
        Some(Self { dir })
    }

    /// Ends the shared connections of this home directory.
    fn close_connections(&self) {
        for entry in std::fs::read_dir(self.dir.path().join(".swarm/ssh")).into_iter().flatten() {
            let mut ssh = Command::new(self.dir.path().join("ssh"));
            ssh.arg("-S").arg(entry.unwrap().path()).args(["-O", "exit", "manager"]);
            ssh.output().unwrap();
        }
    }

    /// Runs swarmctl, which uses the `ssh` wrapper of this directory.
    fn run(&self, arguments: &[&str]) -> Output {
        let path = format!("{}:/usr/bin:/bin", self.dir.path().display());
        command_with_home(self.dir.path()).args(arguments).env("PATH", path).output().unwrap()
    }
}

impl Drop for Ssh {
    fn drop(&mut self) {
        self.close_connections();
    }
}

#[test]
fn cluster_is_managed_over_ssh() {
    let Some(ssh) = Ssh::new() else { return };
    let daemon = Daemon::start();
    // `unix:///tmp/x/s` becomes `ssh://root@manager/tmp/x/s`, whose path is the remote socket.
    let host = daemon.host().replace("unix://", "ssh://root@manager");
    let format = "{{.Hostname}} {{.Status}}";
    let remote = ssh.run(&["-H", &host, "node", "ls", "--format", format]);
    assert!(remote.status.success(), "{}", stderr_of(&remote));
    let local = ok(&daemon, "node ls --format {{.Hostname}}");
    assert_eq!(stdout_of(&remote).lines().count(), local.lines().count());

    let context = ssh.run(&["context", "create", "lab", "--host", &host]);
    assert!(context.status.success(), "{}", stderr_of(&context));
    let service =
        ssh.run(&["--context", "lab", "service", "create", "-d", "--name", "web", "web:1"]);
    assert!(service.status.success(), "{}", stderr_of(&service));
    assert_eq!(ok(&daemon, "service ls --format {{.Name}}"), "web\n");
}

#[test]
fn unreachable_daemons_are_explained() {
    let Some(ssh) = Ssh::new() else { return };
    let missing = ssh.run(&["-H", "ssh://root@manager/run/no.sock", "node", "ls"]);
    assert_eq!(missing.status.code(), Some(FAILURE));
    let text = stderr_of(&missing);
    assert!(text.contains("socket /run/no.sock does not exist"), "{text}");
    assert!(text.contains("cannot connect to the daemon on manager"), "{text}");

    // Without the private key of the user, the login to another machine fails.
    std::fs::remove_file(ssh.dir.path().join("user")).unwrap();
    let refused = ssh.run(&["-H", "ssh://root@other", "node", "ls"]);
    assert!(stderr_of(&refused).contains("try `ssh other`"), "{}", stderr_of(&refused));
}
