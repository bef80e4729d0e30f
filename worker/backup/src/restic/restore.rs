//! The commands of restic that bring the files of a snapshot back.

use std::path::PathBuf;

use tools::Access;
use types::backup::Repository;

use super::container::{Call, RESTORE_DIR};
use super::output::Patience;
use super::{Directories, Error, Restic, location};

/// The labels of security modules depend on the policy of a machine. A move omits them too.
const LABELS: [&str; 5] = ["selinux", "apparmor", "ima", "evm", "SMACK64*"];
/// restic has had this option since 0.18.
const EXCLUDE_ATTRIBUTE: &str = "--exclude-xattr";

impl Restic {
    /// Fills empty directories from a snapshot, and verifies them. `on_progress` receives the number
    /// of restored bytes.
    pub async fn restore(
        &self,
        repository: &Repository,
        snapshot_id: &str,
        directories: &Directories,
        on_progress: &mut (dyn FnMut(u64) + Send),
    ) -> Result<(), Error> {
        let mut args = vec![snapshot_id.to_owned(), format!("--target={RESTORE_DIR}")];
        args.extend(directories.keys().map(|name| format!("--include={}", location(name))));
        self.run_restore(repository, &args, directories, on_progress).await
    }

    /// Like [`Self::restore`], but creates the last component of an absolute path in `dir`.
    pub async fn restore_path(
        &self,
        repository: &Repository,
        snapshot_id: &str,
        (path, dir): (&str, PathBuf),
        on_progress: &mut (dyn FnMut(u64) + Send),
    ) -> Result<(), Error> {
        const TARGET: &str = "/target";
        let saved = location(path);
        let (parent, name) = saved.rsplit_once('/').unwrap_or_default();
        let args = [
            format!("{snapshot_id}:{parent}"),
            format!("--target={RESTORE_DIR}{}", location(TARGET)),
            format!("--include=/{}", literal_pattern(name)),
        ];
        self.run_restore(repository, &args, &[(TARGET.to_owned(), dir)].into(), on_progress).await
    }

    async fn run_restore(
        &self,
        repository: &Repository,
        selection: &[String],
        directories: &Directories,
        on_progress: &mut (dyn FnMut(u64) + Send),
    ) -> Result<(), Error> {
        let call = |labels: &[&str]| {
            let line = "restore --json --sparse --verify --no-lock";
            let mut args: Vec<String> = line.split(' ').map(str::to_owned).collect();
            args.extend_from_slice(selection);
            args.extend(labels.iter().map(|name| format!("{EXCLUDE_ATTRIBUTE}=security.{name}")));
            Call { args, volumes: Some((Access::Write, directories)), patience: Patience::Long }
        };
        let mut output = self.call(repository, call(&LABELS), on_progress).await?;
        if output.errors.contains(&format!("unknown flag: {EXCLUDE_ATTRIBUTE}")) {
            output = self.call(repository, call(&[]), on_progress).await?;
        }
        output.checked(repository).map(drop)
    }

    /// The least space that the files of a snapshot need: equal parts, such as holes, count once.
    pub async fn distinct_bytes(
        &self,
        repository: &Repository,
        snapshot_id: &str,
    ) -> Result<u64, Error> {
        let line = format!("stats {snapshot_id} --json --no-lock --mode=raw-data");
        let output = self.run(repository, &line, Patience::Silent).await?;
        let sizes: serde_json::Value = serde_json::from_str(&output.last_line).unwrap_or_default();
        let bytes = sizes["total_uncompressed_size"].as_u64().or(sizes["total_size"].as_u64());
        bytes.ok_or_else(|| output.failure("restic has not reported a size", repository))
    }
}

/// A pattern of Go's `filepath.Match`, which restic uses, that only matches this name.
fn literal_pattern(name: &str) -> String {
    ["\\", "*", "?", "["]
        .iter()
        .fold(name.to_owned(), |text, special| text.replace(special, &format!("\\{special}")))
}
