//! Tests of the packages and of the files in `deploy`, with the tools that read them.

use std::process::Command;

use super::*;
use crate::temp_dir::TempDir;

mod host;
mod installer;
mod lima;
mod slow;
mod systemd;

/// The part of a script from `first` up to and including the next `last`.
fn excerpt<'a>(script: &'a str, first: &str, last: &str) -> &'a str {
    let rest = &script[script.find(first).unwrap()..];
    &rest[..rest.find(last).unwrap() + last.len()]
}

/// Whether the user is root. Otherwise prints why the test is skipped.
fn has_root() -> bool {
    let is_root = packages::is_root();
    if !is_root {
        println!("skipped: needs root");
    }
    is_root
}

/// A release with a fixed version and time, and the fastest compression.
fn release() -> Release {
    let native = Release::new(std::env::consts::ARCH).unwrap();
    Release { version: "1.2.3", time: 1_700_000_000, compression: 1, ..native }
}

/// Whether a tool exists. Otherwise prints why the test is skipped.
fn has_tool(tool: &str) -> bool {
    let found = Command::new(tool).arg("--version").output().is_ok();
    if !found {
        println!("missing: needs {tool}");
    }
    found
}

#[test]
fn packages_are_reproducible() {
    let directory = TempDir::new("reproducible");
    let pack_files = |name: &str, files: [&str; 3]| {
        let root = directory.join(name).join("files");
        for file in files {
            tree::create(&root.join(file), b"content", 0o644).unwrap();
        }
        // Each path in `conffiles` must exist, with any content.
        tree::copy("LICENSE", &root.join("etc/needrestart/conf.d/swarmd.conf"), 0o644).unwrap();
        let archive = compress(&root, &release()).unwrap();
        let package = deb::pack(&root, root.parent().unwrap(), "1.2.3", &release()).unwrap();
        [archive, package].map(|file| std::fs::read(file).unwrap())
    };
    // The order of creation and the time of files must not matter.
    let first = pack_files("1", ["usr/a", "etc/default/swarmd", "etc/apparmor.d/swarmd-container"]);
    let second =
        pack_files("2", ["etc/apparmor.d/swarmd-container", "etc/default/swarmd", "usr/a"]);
    assert!(first == second, "the packages differ");
}

#[test]
fn package_versions_follow_the_order_of_commits() {
    // `reported` is the output of `swarmd --version`, which can end with a commit.
    let version = |time, reported| Release { time, ..release() }.package_version(reported).unwrap();
    let versions = [
        version(1_700_000_000, "swarmd 1.2.3+ffffffff\n"),
        version(1_700_000_001, "swarmd 1.2.3+00000000\n"),
        version(1_700_000_001, "swarmd 1.2.3\n"),
    ];
    assert_eq!(versions[0], "1.2.3~20231114221320.ffffffff");
    assert_eq!(versions[2], "1.2.3");
    for pair in versions.windows(2) {
        let mut dpkg = Command::new("dpkg");
        output(dpkg.args(["--compare-versions", &pair[0], "lt", &pair[1]])).unwrap();
    }
}

#[test]
fn results_for_other_architectures_stay() {
    let directory = TempDir::new("previous");
    let arm_files = ["swarmd-0.1.0-aarch64.tar.gz", "swarmd_0.1.0_arm64.deb"];
    let x86_files = ["swarmd-0.0.9-x86_64.tar.gz", "swarmd_0.0.9_amd64.deb"];
    for name in arm_files.iter().chain(&x86_files) {
        std::fs::write(directory.join(name), "").unwrap();
    }
    // An interrupted build leaves this directory.
    std::fs::create_dir(directory.join("swarmd-0.1.0-x86_64-temporary")).unwrap();
    let release = Release { architecture: "x86_64".to_owned(), ..release() };
    remove_previous(&directory.path, &release).unwrap();
    let entries = std::fs::read_dir(&directory.path).unwrap();
    let mut remaining: Vec<_> = entries.map(|entry| entry.unwrap().file_name()).collect();
    remaining.sort();
    assert_eq!(remaining, arm_files);
}

#[test]
fn client_of_the_archive_replaces_the_one_beside_it() {
    let directory = TempDir::new("client");
    let files = directory.join(release().archive_name());
    tree::create(&files.join("root/usr/local/bin/swarmctl"), b"new", 0o755).unwrap();
    compress(&files, &release()).unwrap();
    std::fs::write(directory.join("swarmctl"), "old").unwrap();
    let client = unpack_client(&directory.path, &release()).unwrap();
    assert_eq!(std::fs::read(client).unwrap(), b"new");
}

#[test]
fn shell_scripts_pass_shellcheck() {
    if !has_tool("shellcheck") {
        return;
    }
    let mut grep = Command::new("git");
    grep.args([
        "grep",
        "--untracked",
        "-lE",
        "^#!/bin/sh",
        "--",
        "deploy",
        "xtask/*.sh",
        "ctl/fleet",
        "tests/harness/src/fleet",
    ]);
    let files = output(grep.current_dir(build::root())).unwrap();
    assert!(files.contains("deploy/install.sh"));
    let mut check = Command::new("shellcheck");
    build::run(check.current_dir(build::root()).args(files.lines())).unwrap();
}
