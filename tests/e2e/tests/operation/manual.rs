//! The commands in the tutorial and the guides run as written, and print what the pages show.

mod slow;

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use harness::pages::{self, Mode, Page, Step, run_page};
use harness::playground::Playground;
use harness::{Lab, LabOptions, Programs};

fn guides() -> Vec<PathBuf> {
    let files = std::fs::read_dir(pages::directory().join("howto")).unwrap();
    let mut paths: Vec<PathBuf> = files.map(|file| file.unwrap().path()).collect();
    paths.sort();
    paths
}

fn follow(path: &Path, mode: Mode) -> anyhow::Result<()> {
    let Some(lab) = Playground::is_testable().then(harness::lab).flatten() else { return Ok(()) };
    run_page(&mut Playground::start(lab)?, path, mode)
}

#[test]
fn nine_of_ten_console_blocks_are_tested() {
    let pages: Vec<Page> = guides().iter().map(|path| Page::read(path).unwrap()).collect();
    let tested: usize = pages.iter().map(|page| page.tested_blocks).sum();
    let untested: usize = pages.iter().map(|page| page.untested_blocks).sum();
    println!("{tested} blocks are tested, and {untested} are not");
    assert!(tested >= 9 * untested);
}

/// The programs are relative links, as they are for the `demo` of a release archive.
#[test]
fn tutorial_works_as_written() {
    let Some(built) = Playground::is_testable().then(harness::lab).flatten() else { return };
    let archive = tempfile::tempdir().unwrap();
    symlink(built.programs().swarmd.parent().unwrap(), archive.path().join("bin")).unwrap();
    let links = archive.path().join("demo-programs");
    std::fs::create_dir(&links).unwrap();
    for name in ["swarmd", "swarmctl", "swarm-shim", "web", "node-init"] {
        symlink(format!("../bin/{name}"), links.join(name)).unwrap();
    }
    drop(built);
    let lab = Lab::new(LabOptions::new(Programs::in_dir(&links).unwrap())).unwrap();
    let tutorial = pages::directory().join("tutorial.md");
    run_page(&mut Playground::start(lab).unwrap(), &tutorial, Mode::Check).unwrap();
}

/// The test's own page has the commands of the guides. It restores the swarm in three ways, once with
/// image and volume after the loss of all machines.
#[test]
fn guide_to_backup_files_works_as_written() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/operation/manual/backup-files.md");
    let text = std::fs::read_to_string(&path).unwrap();
    for section in ["backup.md#Back up to files", "restore.md#Restore from files"] {
        for Step { command, .. } in pages::steps(section) {
            assert!(text.contains(&format!("# {command}\n")), "the test does not run {command}");
        }
    }
    follow(&path, Mode::Check).unwrap();
}
