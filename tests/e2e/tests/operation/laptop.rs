//! A user outside of the swarm, with a certificate context and a directory for a project.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use harness::{Finished, Lab, words};

pub(super) struct Laptop {
    /// The directory of the project. It has the name of the user.
    pub(super) dir: PathBuf,
    pub(super) context: PathBuf,
    /// The path of the network namespace.
    network: String,
    swarmctl: PathBuf,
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
        command.env("PATH", format!("{programs}:/usr/bin:/bin"));
        command.env("HOME", self.dir.with_extension("home")).current_dir(&self.dir);
        command
    }

    pub(super) fn finish(&self, line: &str) -> Finished {
        Finished::run(self.command(&self.swarmctl).args(words(line)), "")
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
