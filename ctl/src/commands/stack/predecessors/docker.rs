//! The commands that bring the data of a project from dockerd to a new stack.
//!
//! A container of dockerd and a service of the stack correspond by their key in the Compose file,
//! and their mounts by the path in the container. Named volumes also correspond by their names,
//! because they outlast `docker compose down`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use compose::{MountedPath, Project};
use ctl_client::connection::daemon_address::SshHost;
use proto::daemon::docker_mount::Kind;
use proto::daemon::{
    DockerContainer, DockerMount, FindDockerProjectRequest, FindDockerProjectResponse,
};
use report::quote;
use types::container_spec::{Mount, MountKind, clean_path};
use types::stack::volumes::{is_member_volume, unnamed_volume};
use types::{ServiceSpec, StackSpec};

const SLOT: &str = "{{.Task.Slot}}";

/// The mounts of a new stack.
#[derive(Clone)]
pub(super) struct Mounts {
    stack: String,
    /// By their keys in the files.
    services: BTreeMap<String, ServiceSpec>,
    paths: Vec<MountedPath>,
}

/// A node, and how the user reaches it.
pub(super) struct Machine {
    pub(super) hostname: String,
    /// The name for `--node`.
    pub(super) key: String,
    /// `None` if the user is on it.
    pub(super) login: Option<SshHost>,
    /// The program with the flag that selects the swarm.
    pub(super) swarmctl: String,
}

/// The user's steps on one node.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Handover {
    /// The warning and the commands. Empty if the stack can start.
    pub(super) lines: Vec<String>,
    /// Whether the stack would lack data, or share it with running containers.
    pub(super) endangers_data: bool,
    /// The volumes for the directories that dockerd mounts, and that the deployment itself sends.
    pub(super) sent: BTreeSet<String>,
}

/// The data that the stack needs from a node.
#[derive(Default)]
struct Needs<'a> {
    /// The source for each volume of the stack.
    imports: BTreeMap<String, &'a Path>,
    /// The latest start of a container that writes to the source of a volume.
    written: BTreeMap<String, u64>,
    /// The path on the node for each file that the user lacks.
    files: BTreeMap<&'a Path, &'a Path>,
    sent: BTreeSet<String>,
}

impl Mounts {
    pub(super) fn of(project: &Project, spec: &StackSpec) -> Self {
        let keys = project.services.iter().map(|service| service.name.clone());
        Self {
            stack: spec.name.clone(),
            services: keys.zip(spec.services.iter().cloned()).collect(),
            paths: project.mounted_paths().to_vec(),
        }
    }

    fn all(&self) -> impl Iterator<Item = &Mount> {
        self.services.values().flat_map(|service| &service.task.container.mounts)
    }

    fn path_of(&self, mount: &Mount) -> Option<&MountedPath> {
        let mut paths = self.paths.iter();
        paths.find(|path| path.volume == mount.source && path.subpath() == mount.volume.subpath)
    }

    /// For a stack that has services already, it only concerns the added volumes, if there are any.
    pub(super) fn request(
        &self,
        directory: &Path,
        deployed: &[ServiceSpec],
    ) -> Option<FindDockerProjectRequest> {
        let mut volumes = BTreeSet::new();
        let mut targets = BTreeSet::new();
        for mount in self.all().filter(|mount| is_plain_volume(mount)) {
            if self.path_of(mount).is_some() {
                targets.insert(clean_path(&mount.target));
            } else if !mount.source.is_empty() {
                volumes.insert(mount.source.clone());
            }
        }
        for mount in deployed.iter().flat_map(|service| &service.task.container.mounts) {
            volumes.remove(&mount.source);
        }
        let mut request = FindDockerProjectRequest {
            volumes: volumes.into_iter().collect(),
            ..FindDockerProjectRequest::default()
        };
        if deployed.is_empty() {
            request.project.clone_from(&self.stack);
            request.directory = directory.file_name().unwrap_or_default().display().to_string();
            request.bind_targets.extend(targets);
        }
        (deployed.is_empty() || !request.volumes.is_empty()).then_some(request)
    }

    /// `elsewhere` has the volumes of the other nodes. Reads the user's files, and so blocks.
    pub(super) fn handover(
        &self,
        machine: &Machine,
        found: &FindDockerProjectResponse,
        elsewhere: &BTreeSet<String>,
    ) -> Handover {
        // A project with another name only counts if it has a service of these files.
        let mut containers = found.containers.clone();
        containers.retain(|container| {
            let mut siblings =
                found.containers.iter().filter(|other| other.project == container.project);
            container.project.eq_ignore_ascii_case(&self.stack)
                || siblings.any(|other| self.services.contains_key(&other.service))
        });
        let mut needs = Needs::default();
        needs.imports.extend(found.volumes.iter().map(|name| (name.clone(), Path::new(name))));
        for container in &containers {
            for mount in &container.mounts {
                self.add_need(&mut needs, machine, container, mount);
            }
        }
        let mut copies = vec![];
        for (volume, source) in &needs.imports {
            let replace = match found.own_volumes.get(volume) {
                None if !elsewhere.contains(volume) => "",
                // The user has gone back to Docker since the import.
                Some(time) if *time > 0 && needs.written.get(volume) > Some(time) => " --replace",
                None | Some(_) => continue,
            };
            let [node, volume, source] =
                [machine.key.as_str(), volume.as_str(), &*source.to_string_lossy()].map(quote);
            let program = &machine.swarmctl;
            copies.push(format!(
                "{program} volume import --node {node}{replace} --from-docker {volume} {source}"
            ));
        }
        copies.extend(needs.files.iter().filter_map(|(local, path)| machine.fetch(path, local)));
        let is_running = containers.iter().any(|container| container.is_running);
        let has_data = self.all().any(|mount| !mount.read_only && mount.kind != MountKind::Tmpfs);
        Handover {
            endangers_data: !copies.is_empty() || (is_running && has_data),
            lines: self.lines(machine, &containers, &found.podman_volumes, copies),
            sent: needs.sent,
        }
    }

    fn add_need<'a>(
        &'a self,
        needs: &mut Needs<'a>,
        machine: &Machine,
        container: &DockerContainer,
        theirs: &'a DockerMount,
    ) {
        let Some(service) = self.services.get(&container.service) else { return };
        let ours = service.task.container.mount_at(&theirs.target);
        if ours.is_some_and(|mount| !is_plain_volume(mount)) {
            return;
        }
        let mut source = Path::new(&theirs.source);
        let named = ours.map(|mount| &mount.source).filter(|source| !source.is_empty());
        let volume = match (theirs.kind(), ours.and_then(|mount| self.path_of(mount)), named) {
            (Kind::NamedVolume | Kind::UnnamedVolume, None, Some(name)) => name.clone(),
            // If the files have no mount there, the image has a `VOLUME`.
            (Kind::UnnamedVolume, None, None) => {
                unnamed_volume(&self.stack, &service.name, &theirs.target)
            }
            (Kind::Directory, Some(path), _) if !is_member_volume(&path.volume) => {
                if machine.login.is_none() && is_same_directory(source, &path.local) {
                    needs.sent.insert(path.volume.clone());
                    return;
                }
                // The volume holds the outermost directory that a service mounts.
                let depth = Path::new(path.subpath()).components().count();
                match source.ancestors().nth(depth) {
                    Some(top) if source.ends_with(path.subpath()) && differs(theirs, path) => {
                        source = top;
                    }
                    Some(_) | None => return,
                }
                path.volume.clone()
            }
            (Kind::File, Some(path), _) => {
                if !path.local.metadata().is_ok_and(|metadata| metadata.len() > 0) {
                    needs.files.insert(&path.local, source);
                }
                return;
            }
            _ => return,
        };
        let volume = volume.replace(SLOT, &container.number.to_string());
        if theirs.is_writable {
            let written = needs.written.entry(volume.clone()).or_default();
            *written = container.started_at.max(*written);
        }
        needs.imports.insert(volume, source);
    }

    fn lines(
        &self,
        machine: &Machine,
        containers: &[DockerContainer],
        podman_volumes: &[String],
        copies: Vec<String>,
    ) -> Vec<String> {
        let docker = |command: &str, is_selected: fn(&DockerContainer) -> bool| {
            let selected = containers.iter().filter(|container| is_selected(container));
            let names = Vec::from_iter(selected.map(|container| container.name.as_str()));
            (!names.is_empty()).then(|| machine.command(command, &names))
        };
        let stop = docker("docker stop", |container| container.is_running);
        let named =
            containers.iter().map(|container| &container.project).find(|name| !name.is_empty());
        let stack = named.unwrap_or(&self.stack);
        let engine =
            if containers.is_empty() && !podman_volumes.is_empty() { "Podman" } else { "Docker" };
        let problem = match (&stop, copies.as_slice()) {
            (None, []) => return vec![],
            (Some(_), []) => format!("still runs the Compose project {stack}"),
            (_, [_, ..]) => format!(
                "has data of the Compose project {stack}, and the stack would start without it"
            ),
        };
        let warning = format!(
            "warning: {engine} on node {} {problem}: run these commands first, which leave {engine}'s \
             containers and data in place",
            machine.hostname
        );
        // After the next reboot, these containers would take the ports and paths of the stack.
        let update =
            docker("docker update --restart unless-stopped", |container| container.restarts_always);
        let commands = update.into_iter().chain(stop).chain(copies);
        std::iter::once(warning).chain(commands.map(|command| format!("  {command}"))).collect()
    }
}

impl Machine {
    /// A line that runs a command on this machine.
    fn command(&self, command: &str, arguments: &[&str]) -> String {
        let quoted = arguments.iter().map(|word| quote(word));
        let Some(SshHost { user, host, port, .. }) = &self.login else {
            return format!("{command} {}", Vec::from_iter(quoted).join(" "));
        };
        let port = port.map_or_else(String::new, |port| format!("-p {port} "));
        let login = quote(&user.as_ref().map_or(host.clone(), |user| format!("{user}@{host}")));
        // The shell of the other machine reads the arguments again.
        let arguments = Vec::from_iter(quoted.map(|word| quote(&word))).join(" ");
        format!("ssh {port}{login} {command} {arguments}")
    }

    /// A line that copies a file of this machine to the project.
    fn fetch(&self, path: &Path, local: &Path) -> Option<String> {
        let name = path.file_name().filter(|name| local.file_name() == Some(name))?.to_str()?;
        let pack = self.command("tar -cf - -C", &[path.parent()?.to_str()?, &format!("./{name}")]);
        let dir = quote(local.parent()?.to_str()?);
        Some(format!("mkdir -p {dir} && {pack} | tar -xpf - -C {dir}"))
    }
}

fn is_plain_volume(mount: &Mount) -> bool {
    mount.kind == MountKind::Volume && mount.volume.driver_config.is_directory()
}

fn is_same_directory(first: &Path, second: &Path) -> bool {
    first.canonicalize().is_ok_and(|first| second.canonicalize().is_ok_and(|other| other == first))
}

/// Whether a directory of the node may have something that the user's copy lacks. If containers
/// only read it, the user's files are the newer ones.
fn differs(theirs: &DockerMount, ours: &MountedPath) -> bool {
    if !theirs.is_writable {
        let mut entries = ours.local.read_dir().into_iter().flatten().flatten();
        return entries.all(|entry| entry.file_name().to_string_lossy().starts_with(".git"));
    }
    let own = project_files::fingerprint(&ours.local).ok().flatten();
    own.is_none_or(|digest| theirs.fingerprint != Some(digest.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_survive_the_shells_of_both_machines() {
        for (login, expected) in [
            (None, "docker stop a 'b c'"),
            (Some("ssh://n1"), r"ssh n1 docker stop a ''\''b c'\'''"),
            (Some("ssh://me@n1:23/run/s"), r"ssh -p 23 me@n1 docker stop a ''\''b c'\'''"),
        ] {
            let machine = Machine {
                hostname: "n1".to_owned(),
                key: "n1".to_owned(),
                login: login.map(|url| url.parse().unwrap()),
                swarmctl: "swarmctl".to_owned(),
            };
            assert_eq!(machine.command("docker stop", &["a", "b c"]), expected);
        }
    }
}
