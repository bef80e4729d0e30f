//! Warns of the files that containers on another machine cannot mount.

use std::path::{Path, PathBuf};

use compose::Service;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output;
use types::container_spec::MountKind;

use super::application::Application;
use crate::container::unsent::is_this_machine;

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
            let mounts = container.spec.task.container.mounts.iter();
            let unsent: Vec<String> = mounts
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
