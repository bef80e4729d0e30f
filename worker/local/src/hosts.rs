//! Changes of `/etc/hosts` while a container runs.

use std::io::{self, Read as _, Write as _};
use std::path::Path;

use background::blocking;
use parking_lot::Mutex;
use runtime::spec::HostEntry;

use crate::LocalContainers;
use crate::container::LocalContainer;

/// A larger `/etc/hosts` is not read or changed: the container's programs control its size.
const HOSTS_BYTES_MAX: u64 = 1 << 20;

impl LocalContainers {
    /// Edits the container's `/etc/hosts`, if it can be opened and runs. A failed edit is logged.
    pub(crate) async fn change_hosts(
        &self,
        container: &LocalContainer,
        change: impl FnOnce(&str) -> String + Send + 'static,
    ) {
        let Ok(Some(running)) = self.running_container(container).await else { return };
        let path = running.etc_dir().join("hosts");
        if let Err(error) = blocking(move || rewrite(&path, change)).await {
            let name = &container.name;
            tracing::warn!(container = name, %error, "failed to update /etc/hosts of a container");
        }
    }
}

/// Changes the text of a file in place. Blocks.
fn rewrite(path: &Path, change: impl FnOnce(&str) -> String) -> io::Result<()> {
    // Concurrent starts of `--link` targets would overwrite each other's changes of one file.
    static REWRITING: Mutex<()> = Mutex::new(());
    let _rewriting = REWRITING.lock();
    let mut text = String::new();
    let mut limited = std::fs::File::open(path)?.take(HOSTS_BYTES_MAX);
    limited.read_to_string(&mut text)?;
    let has_reached_limit = limited.limit() == 0;
    if has_reached_limit {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    let changed = change(&text);
    if changed == text {
        return Ok(());
    }
    // The file is bind-mounted into the container, so a rename would not reach it. It is truncated
    // last, so that programs never find it empty.
    let mut file = std::fs::File::options().write(true).open(path)?;
    file.write_all(changed.as_bytes())?;
    file.set_len(changed.len() as u64)
}

pub(crate) fn format_line(entry: &HostEntry) -> String {
    format!("{}\t{}", entry.address, entry.names.join(" "))
}

/// Replaces the lines of the `old` entries with those of `new`, and keeps all other lines.
pub(crate) fn replace_entries(hosts: &str, old: &[HostEntry], new: &[HostEntry]) -> String {
    let managed_lines: Vec<String> = old.iter().chain(new).map(format_line).collect();
    let kept = hosts.lines().map(str::to_owned).filter(|line| !managed_lines.contains(line));
    kept.chain(new.iter().map(format_line)).map(|line| line + "\n").collect()
}
