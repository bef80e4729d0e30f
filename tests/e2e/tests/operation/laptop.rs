//! A user outside of the swarm, with a certificate context and a directory for a project.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use harness::{Finished, Lab, words};

/// An `ssh` that skips the options and the host, and runs the command on this machine.
const SSH: &str = r#"#!/bin/sh
while [ "$1" != -- ]; do shift; done
shift 2
exec /bin/sh -c "$*"
"#;

pub(super) struct Laptop {
    /// The directory of the project. It has the name of the user.
    pub(super) dir: PathBuf,
    pub(super) context: PathBuf,
    /// The path of the network namespace.
    network: String,
    pub(super) swarmctl: PathBuf,
}

impl Laptop {
    pub(super) fn of_deployer(lab: &Lab, name: &str, flags: &str) -> Self {
        Self::create(lab, name, &format!("--role deployer {flags}"))
    }

    pub(super) fn of_operator(lab: &Lab, name: &str) -> Self {
        Self::create(lab, name, "--role operator")
    }

    fn create(lab: &Lab, name: &str, flags: &str) -> Self {
        let dir = lab.dir().join(name);
        fs::create_dir(&dir).unwrap();
        let context = dir.with_extension("context");
        lab.node(0).run(&format!("client create {flags} --output {} {name}", context.display()));
        let swarmctl = lab.programs().swarmctl.clone();
        let laptop = Self { dir, context, network: lab.hub().path(), swarmctl };
        laptop.run(&format!("context import {name} {}", laptop.context.display()));
        laptop.run(&format!("context use {name}"));
        laptop
    }

    /// Changes to an SSH context, which has the rights of an operator.
    pub(super) fn use_ssh(&self, lab: &Lab) {
        let ssh = self.dir.with_extension("bin").join("ssh");
        fs::create_dir(ssh.parent().unwrap()).unwrap();
        fs::write(&ssh, SSH).unwrap();
        fs::set_permissions(&ssh, fs::Permissions::from_mode(0o755)).unwrap();
        let socket = lab.node(0).socket();
        self.run(&format!("context create ssh --host ssh://n1.invalid{}", socket.display()));
        self.run("context use ssh");
    }

    pub(super) fn write(&self, name: &str, text: &str) {
        let path = self.dir.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    /// A program that runs in the directory of the project.
    pub(super) fn command(&self, program: &Path) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", self.network)).arg(program).env_clear();
        let programs = self.swarmctl.parent().unwrap().display();
        let own = self.dir.with_extension("bin");
        command.env("PATH", format!("{}:{programs}:/usr/bin:/bin", own.display()));
        command.env("HOME", self.dir.with_extension("home")).current_dir(&self.dir);
        command
    }

    pub(super) fn finish(&self, line: &str) -> Finished {
        Finished::run(self.command(&self.swarmctl).args(words(line)), "")
    }

    pub(super) fn try_run(&self, line: &str) -> anyhow::Result<String> {
        let finished = self.finish(line);
        anyhow::ensure!(finished.code == 0, "{line}: {}", finished.text());
        Ok(finished.output)
    }

    #[track_caller]
    pub(super) fn run(&self, line: &str) -> String {
        let finished = self.finish(line);
        assert_eq!(finished.code, 0, "{line}: {}", finished.text());
        finished.output
    }

    #[track_caller]
    pub(super) fn refuses(&self, line: &str, expected: &str) {
        let finished = self.finish(line);
        assert!(
            finished.code != 0 && finished.text().contains(expected),
            "{line}: {}",
            finished.text()
        );
    }
}
