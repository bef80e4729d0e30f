//! The commands of restic that bring the files of a snapshot back.

use tools::Access;
use types::backup::Repository;

use super::container::{Call, RESTORE_DIR};
use super::output::Patience;
use super::{Directories, Error, Restic, VOLUMES_DIR};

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
        let call = |labels: &[&str]| {
            let line = format!(
                "restore {snapshot_id} --json --sparse --verify --no-lock --target {RESTORE_DIR}"
            );
            let mut args: Vec<String> = line.split(' ').map(str::to_owned).collect();
            args.extend(directories.keys().map(|name| format!("--include={VOLUMES_DIR}/{name}")));
            args.extend(labels.iter().map(|name| format!("{EXCLUDE_ATTRIBUTE}=security.{name}")));
            Call { args, volumes: Some((Access::Write, directories)), patience: Patience::Long }
        };
        let mut output = self.containers.run(repository, call(&LABELS), on_progress).await?;
        if output.errors.contains(&format!("unknown flag: {EXCLUDE_ATTRIBUTE}")) {
            output = self.containers.run(repository, call(&[]), on_progress).await?;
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
