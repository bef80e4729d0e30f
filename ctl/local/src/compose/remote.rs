//! Warns of the files that containers on another machine cannot mount.

use std::path::{Path, PathBuf};

use compose::Service;
use ctl_client::connection::connect::Host;
use ctl_client::connection::daemon_address::DaemonAddress;
use ctl_client::error::Error;
use ctl_client::output;
use types::container_spec::{Mount, MountKind};

use super::application::Application;

impl Application {
    /// A node looks for the source of a mount among its own files, and creates a missing one as an
    /// empty directory. The user may have copied the files there, so this is no error.
    pub(super) fn warn_of_unsent_files(
        &self,
        host: &Host,
        services: &[&Service],
    ) -> Result<(), Error> {
        if is_this_machine(host)? {
            return Ok(());
        }
        let home = std::env::var_os("HOME").map(PathBuf::from);
        let is_own =
            |path: &str| is_of_user(Path::new(path), &self.project.directory, home.as_deref());
        for service in services {
            let container = self.project.container(service, 1);
            let unsent: Vec<String> = container
                .spec
                .task
                .container
                .mounts
                .iter()
                .filter(|mount| mount.kind == MountKind::Bind && is_own(&mount.source))
                .map(|mount| format!("{:?}", mount.source))
                .chain(container.files.iter().map(|file| format!("the content of {:?}", file.path)))
                .collect();
            if !unsent.is_empty() {
                output::note(format_args!(
                    "warning: service {} mounts {} from the node, not from this machine: \
                     \"swarmctl deploy\" sends files, secrets and configs, but \"compose\" does not",
                    service.name,
                    unsent.join(", ")
                ));
            }
        }
        Ok(())
    }
}

/// The same warning for a container without a project. Its files are usually in the current
/// directory.
pub(crate) fn warn_of_unsent_mounts(host: &Host, mounts: &[Mount]) -> Result<(), Error> {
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

fn is_this_machine(host: &Host) -> Result<bool, Error> {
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

/// Whether a path is in the project, beside it or in the home. Other paths, such as
/// `/etc/localtime`, are meant to be those of the node.
fn is_of_user(path: &Path, project: &Path, home: Option<&Path>) -> bool {
    let contains_path =
        |directory: &Path| directory.parent().is_some() && path.starts_with(directory);
    path.starts_with(project) || project.parent().into_iter().chain(home).any(contains_path)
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

    #[test]
    fn paths_of_the_system_are_not_reported() {
        for (path, project, expected) in [
            ("/shop/app.conf", "/shop", true),
            ("/srv/common/app.conf", "/srv/shop", true),
            ("/home/ada/.ssh", "/shop", true),
            ("/etc/localtime", "/shop", false),
            ("/var/run/docker.sock", "/home/ada/shop", false),
        ] {
            let home = Some(Path::new("/home/ada"));
            assert_eq!(is_of_user(Path::new(path), Path::new(project), home), expected, "{path}");
        }
    }
}
