//! Warns of the files that a single container on another machine cannot mount.

use std::path::{Path, PathBuf};

use ctl_client::connection::connect::Host;
use ctl_client::connection::daemon_address::DaemonAddress;
use ctl_client::error::Error;
use ctl_client::output;
use types::container_spec::{Mount, MountKind};

/// A node looks for the source of a mount among its own files. Those of the user are usually in the
/// current directory.
pub(super) fn warn_of_unsent_mounts(host: &Host, mounts: &[Mount]) -> Result<(), Error> {
    if is_this_machine(host)? {
        return Ok(());
    }
    let own = [std::env::current_dir().ok(), std::env::var_os("HOME").map(PathBuf::from)];
    for source in sources_below(mounts, &own) {
        output::note(format_args!(
            "warning: the container mounts {source:?} from the node, not from this machine: copy \
             it there, or give it to a service as one of its configs (\"swarmctl config create\")"
        ));
    }
    Ok(())
}

pub(crate) fn is_this_machine(host: &Host) -> Result<bool, Error> {
    Ok(matches!(host.daemon()?, Some(DaemonAddress::Socket(_))) && host.selected_node().is_none())
}

/// The sources of the bind mounts in one of these directories. The root directory does not count.
fn sources_below<'a>(mounts: &'a [Mount], directories: &[Option<PathBuf>]) -> Vec<&'a str> {
    let is_below = |source: &&str| {
        let mut directories = directories.iter().flatten();
        directories.any(|dir| dir.parent().is_some() && Path::new(source).starts_with(dir))
    };
    let binds = mounts.iter().filter(|mount| mount.kind == MountKind::Bind);
    binds.map(|mount| mount.source.as_str()).filter(is_below).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_containers_report_only_files_of_the_user() {
        let mounts = ["/shop/app.conf", "/etc/localtime"].map(|source| Mount {
            kind: MountKind::Bind,
            source: source.to_owned(),
            ..Mount::default()
        });
        let directories = [Some("/shop".into()), Some("/".into()), None];
        assert_eq!(sources_below(&mounts, &directories), ["/shop/app.conf"]);
    }
}
