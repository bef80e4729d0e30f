//! A client that reaches the first node through its socket, or through a distant SSH server.

use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result};
use harness::fleet::configure_ssh;
use harness::server::Server;
use harness::{Lab, eventually, run, words};

use crate::delay;

const SSH_PORT: u16 = 2222;

pub(super) struct Laptop<'a> {
    lab: &'a Lab,
    home: PathBuf,
    _sshd: Server,
}

impl<'a> Laptop<'a> {
    /// The server runs in the hub, from where the daemon's socket has the same path.
    pub(super) fn new(lab: &'a Lab) -> Result<Self> {
        let home = lab.dir().join("laptop");
        std::fs::create_dir_all(home.join("app0"))?;
        std::fs::create_dir_all("/run/sshd")?;
        for key in ["host", "user"] {
            let arguments = ["-q", "-t", "ed25519", "-N", "", "-f"];
            run(Command::new("ssh-keygen").args(arguments).arg(home.join(key)))?;
        }
        let dir = home.display();
        let programs = lab.programs().swarmctl.parent().context("no directory")?.display();
        let settings = format!(
            "ListenAddress 127.0.0.1:{SSH_PORT}\nHostKey {dir}/host\nAuthorizedKeysFile {dir}/user.pub\n\
             StrictModes no\nPidFile none\nSetEnv HOME={dir} PATH={programs}:/usr/bin:/bin\n"
        );
        std::fs::write(home.join("sshd_config"), settings)?;
        let command = format!("/usr/sbin/sshd -D -e -f {dir}/sshd_config");
        let sshd = lab.outside(|| Server::start(&home, "sshd", &command))?;
        let server = (Ipv4Addr::LOCALHOST, SSH_PORT).into();
        eventually("sshd", || lab.outside(|| Ok(TcpStream::connect(server).is_ok())))?;
        let listener = lab.outside(|| Ok(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?))?;
        let port = listener.local_addr()?.port();
        configure_ssh(
            &home,
            &format!("IdentityFile {dir}/user\nHostName 127.0.0.1\nPort {port}\n"),
        )?;
        delay::relay(lab, listener, server);
        let laptop = Self { lab, home: home.clone(), _sshd: sshd };
        let socket = lab.node(0).socket();
        run(&mut laptop
            .local(&format!("context create far --host ssh://root@far{}", socket.display())))?;
        Ok(laptop)
    }

    /// The directory of a project. Commands run in that of the first.
    pub(super) fn dir(&self, stack: usize) -> PathBuf {
        self.home.join(format!("app{stack}"))
    }

    pub(super) fn local(&self, line: &str) -> Command {
        let mut command = self.command(&self.lab.programs().swarmctl.display().to_string());
        let host = format!("unix://{}", self.lab.node(0).socket().display());
        command.env("SWARM_HOST", host).args(words(line));
        command
    }

    pub(super) fn remote(&self, line: &str) -> Command {
        let mut command = self.command(&self.lab.programs().swarmctl.display().to_string());
        command.env("SWARM_CONTEXT", "far").args(words(line));
        command
    }

    /// The floor of a remote command: a session in a connection that is open already.
    pub(super) fn ssh_true(&self) -> Result<String> {
        let shared =
            format!("-o ControlMaster=auto -o ControlPersist=5 -S {}/floor", self.home.display());
        run(self.command("ssh").args(words(&shared)).args(["root@far", "true"]))
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", self.lab.hub().path())).arg(program).env_clear();
        command.env("PATH", format!("{}:/usr/bin:/bin", self.home.display()));
        command.env("HOME", &self.home).current_dir(self.dir(0));
        command
    }
}
