//! Helpers for tests of stored formats: they unpack old state, and compare old and new JSON.
//!
//! Each archive has the state that an earlier release stored, in one version of the format.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tempfile::TempDir;

/// All archives in the directory of this crate.
///
/// # Panics
/// If their directory is unreadable.
#[must_use]
pub fn archives() -> Vec<PathBuf> {
    let entries = std::fs::read_dir(env!("CARGO_MANIFEST_DIR")).expect("the directory exists");
    let paths = entries.map(|entry| entry.expect("the directory is readable").path());
    let mut archives: Vec<_> =
        paths.filter(|path| path.extension().is_some_and(|extension| extension == "xz")).collect();
    archives.sort();
    archives
}

/// Unpacks an archive. Arguments of `tar` can select a part of it.
pub fn unpack(archive: &Path, arguments: &[String], dir: &Path) -> Result<()> {
    let mut tar = Command::new("tar")
        .args(["-x", "--xattrs", "--xattrs-include=*", "-C"])
        .arg(dir)
        .args(arguments)
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .context("failed to run tar")?;
    let mut input = tar.stdin.take().context("its input is a pipe")?;
    let allow_multiple_streams = true;
    let mut content = lzma_rust2::XzReader::new(File::open(archive)?, allow_multiple_streams);
    std::io::copy(&mut content, &mut input)?;
    drop(input);
    let output = tar.wait_with_output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}: {errors}", archive.display());
    Ok(())
}

/// For each archive that contains all of `paths`, its name and a directory with their copies. Each
/// copy is directly in that directory, under the last component of its path.
///
/// # Panics
/// If no archive contains them, or one is damaged.
#[must_use]
pub fn copies(paths: &[&str]) -> Vec<(String, TempDir)> {
    // The work directories of overlayfs are left out, because only root could remove them again.
    let mut arguments = vec!["--exclude=work".to_owned()];
    arguments.extend(paths.iter().map(|path| format!("./{path}")));
    let mut copies = vec![];
    for archive in archives() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        // tar also fails if the archive lacks a path. Such an archive is skipped, with its error.
        let unpacked = unpack(&archive, &arguments, dir.path());
        if !paths.iter().all(|path| dir.path().join(path).exists()) {
            continue;
        }
        unpacked.expect("a complete archive");
        for path in paths {
            let name = Path::new(path).file_name().expect("a file name");
            let moved = std::fs::rename(dir.path().join(path), dir.path().join(name));
            moved.expect("no two paths have the same last component");
        }
        let name = archive.file_name().expect("an archive is a file").to_string_lossy();
        copies.push((name.into_owned(), dir));
    }
    assert!(!copies.is_empty(), "no archive contains {paths:?}");
    copies
}

/// The fields of `old` that `new` lacks, or for which it has another value, except for those with
/// an ignored name. New fields are permitted, also in lists that were empty.
#[must_use]
pub fn lost_fields(old: &Value, new: &Value, ignored: &[&str]) -> Vec<String> {
    let mut lost = vec![];
    collect_lost(&mut lost, "", old, new, ignored);
    lost
}

fn collect_lost(lost: &mut Vec<String>, path: &str, old: &Value, new: &Value, ignored: &[&str]) {
    match (old, new) {
        (Value::Object(old), Value::Object(new)) => {
            let compared = old.iter().filter(|(key, _)| !ignored.contains(&key.as_str()));
            for (key, old) in compared {
                match new.get(key) {
                    Some(new) => collect_lost(lost, &format!("{path}.{key}"), old, new, ignored),
                    None => lost.push(format!("{path}.{key} is missing")),
                }
            }
        }
        (Value::Array(old), Value::Array(new)) if old.len() == new.len() || old.is_empty() => {
            for (index, (old, new)) in old.iter().zip(new).enumerate() {
                collect_lost(lost, &format!("{path}[{index}]"), old, new, ignored);
            }
        }
        _ if old == new => {}
        _ => lost.push(format!("{path}: {old} became {new}")),
    }
}
