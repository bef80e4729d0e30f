//! Sends the mounted paths of a project to the nodes of their volumes.
//!
//! A deployment lists the files, learns the nodes from a dry run, compares the files with theirs,
//! asks the user, and sends what is missing. The crate `project_files` describes the protocol, and
//! `ctl_local::outgoing` decides about files that are private or outside the project.

mod missing;
pub(super) mod specs;
mod upload;
mod volume;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use compose::{MountedPath, Project};
use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::flags::node;
use ctl_client::output::human;
use ctl_client::output::progress::Progress;
use ctl_local::outgoing::{PrivateFiles, Verdict};
use derive_more::Display;
use project_files::Change;
pub(super) use project_files::IfChanged;
use serde::Serialize;
use types::node::NodeState;
use types::{ServiceSpec, StackSpec, TaskSpec};

use self::missing::Missing;
use self::volume::VolumeFiles;
use super::notes::Notes;

/// A larger transfer is probably a mistake, such as the data of a local trial.
const UNASKED_BYTES_MAX: u64 = 100 << 20;
/// Maximum number of paths that a message names.
const NAMED_MAX: usize = 10;

/// The files of one deployment.
#[derive(Default)]
pub(super) struct Transfer {
    /// By the name of the volume. This includes the volumes that receive no files.
    places: BTreeMap<String, KeptPaths>,
    volumes: Vec<VolumeFiles>,
    /// The missing paths that the user should know about.
    missing: Vec<(String, Missing)>,
    /// The verdicts of [`specs::verdicts`].
    pub(super) in_specs: Vec<FileVerdict>,
    /// The volumes that take over the data of dockerd, so that their size is no sign of a mistake.
    pub(super) of_docker: BTreeSet<String>,
}

#[derive(Clone)]
pub(super) struct FileVerdict {
    verdict: Verdict,
    /// Whether the swarm does not have this content of the file yet.
    is_changed: bool,
}

/// The mounted paths of one volume, and the node that keeps them.
struct KeptPaths {
    /// The directory that the volume holds, or else its single files.
    paths: String,
    hostname: Option<String>,
}

impl KeptPaths {
    /// `mounted` has the paths of one volume, with the outermost one first.
    fn of(mounted: &[&MountedPath]) -> Option<Self> {
        let count = if mounted.first()?.inner_path.is_none() { 1 } else { mounted.len() };
        let names = mounted.iter().take(count).map(|mounted| mounted.path.to_string());
        Some(Self { paths: enumeration(names)?, hostname: None })
    }
}

/// Harm that sending the files can do.
#[derive(Display)]
pub(super) enum FileRisk {
    /// A file is private, or outside of the project. The text is that of [`Verdict::Ask`].
    Leak(String),
    /// A missing path becomes a directory where a service has a file now.
    #[display("{}", Missing::ReplacesFile.describe(path))]
    ReplacedFile { path: String },
    /// Containers have written to these files too.
    #[display(
        "--overwrite-files replaces what containers have written to {paths}: if that is data, move \
         its directory out of the project, and the node keeps its own"
    )]
    Overwritten { paths: String },
    #[display(
        "the files to send have {}, which is more than {} MiB; most are in {largest_paths}",
        human::size(*bytes),
        UNASKED_BYTES_MAX >> 20
    )]
    Large { bytes: u64, largest_paths: String },
}

/// A line of a plan.
#[derive(Debug, Display, Serialize)]
#[display("file {path}: {action}")]
#[serde(rename_all = "PascalCase")]
pub(super) struct FileChange {
    pub(super) path: String,
    pub(super) action: &'static str,
}

impl Transfer {
    /// Reads the mounted paths, and labels the services in `spec` with their digests. `services`
    /// are those that the stack has now.
    pub(super) async fn list(
        project: &Project,
        services: &[ServiceSpec],
        spec: &mut StackSpec,
    ) -> Result<Self, Error> {
        let mut by_volume = BTreeMap::<&str, Vec<_>>::new();
        for mounted in project.mounted_paths() {
            by_volume.entry(mounted.volume.as_str()).or_default().push(mounted);
        }
        if by_volume.is_empty() {
            return Ok(Self::default());
        }
        let deployed: BTreeMap<&str, &TaskSpec> =
            services.iter().map(|service| (service.name.as_str(), &*service.task)).collect();
        let directory = project.directory.canonicalize().map_err(Error::at(&project.directory))?;
        let mut tasks = tasks_of(spec);
        let private = PrivateFiles::of(project);
        let mut places = BTreeMap::new();
        let mut volumes = vec![];
        let mut missing = vec![];
        for (name, mut paths) in by_volume {
            // A directory must come first, even if it is written as `..` and its child as `./a`.
            paths.sort_by_key(|mounted| mounted.subpath().len());
            places.extend(KeptPaths::of(&paths).map(|place| (name.to_owned(), place)));
            let mut volume = VolumeFiles::new(name, private.clone());
            for mounted in paths {
                volume.add(mounted, &directory, &mut tasks).await?;
                // `add` fails for a path that it cannot read, so an unlisted one does not exist. A
                // missing path inside a sent directory is among the changes of that directory.
                if !volume.is_listed(mounted.subpath()) {
                    let effects =
                        mounted.services.iter().map(String::as_str).filter_map(|service| {
                            Missing::of(
                                mounted,
                                tasks.get(service)?,
                                deployed.get(service).copied(),
                            )
                        });
                    missing.extend(effects.max().map(|effect| (mounted.path.to_string(), effect)));
                }
            }
            volume.note_deployed(&deployed);
            volume.omit_secrets(&tasks).await?;
            volume.label(&mut tasks).await?;
            // The node creates missing paths by itself.
            if !volume.source.roots.is_empty() {
                volumes.push(volume);
            }
        }
        Ok(Self { places, volumes, missing, ..Self::default() })
    }

    /// Asks the nodes, whose IDs `volume_nodes` has, what would change. Returns whether their
    /// answers have changed labels in `spec`.
    pub(super) async fn compare(
        &mut self,
        connection: &Connection,
        volume_nodes: &BTreeMap<String, String>,
        if_changed: IfChanged,
        spec: &mut StackSpec,
    ) -> Result<bool, Error> {
        if self.places.is_empty() {
            return Ok(false);
        }
        let nodes = node::nodes(connection).await?;
        let node_of = |volume: &str| {
            let id = volume_nodes.get(volume)?;
            nodes.iter().find(|node| node.id.as_str() == id.as_str())
        };
        for (volume, place) in &mut self.places {
            place.hostname = node_of(volume).map(types::Node::hostname);
        }
        let mut tasks = tasks_of(spec);
        let mut has_new_labels = false;
        for volume in &mut self.volumes {
            let obstacle = match node_of(&volume.name) {
                Some(node) if node.status.state != NodeState::Down => {
                    let compared = volume.compare(connection, node, if_changed).await;
                    compared.map_err(|error| volume.failed(node, &error))?;
                    has_new_labels |= volume.label(&mut tasks).await?;
                    continue;
                }
                Some(node) => format!("node {}, which has that volume, is down", node.hostname()),
                None => "no available node has that volume, or suits its services".to_owned(),
            };
            if volume.differs_from_deployed().await? {
                let name = &volume.name;
                return Err(Error::Failed(format!(
                    "cannot send the changed files of volume {name}: {obstacle} (see `swarmctl \
                     doctor`); nothing was deployed"
                )));
            }
        }
        self.refuse(
            Change::Blocked,
            "the node has files of its own in the place of",
            "they may be data of the application, so rename or remove these paths in the project, \
             and the node keeps its own",
        )?;
        if if_changed == IfChanged::Refuse {
            self.refuse(
                Change::Conflict,
                "these files have changed both here and on the node:",
                "move a directory with data out of the project, and the node keeps its own; \
                 otherwise save them with `swarmctl cp` and use --overwrite-files, which \
                 destroys what the application has written to them",
            )?;
        }
        Ok(has_new_labels)
    }

    /// The paths with a change, and the volume of each. Every volume is named, however many there are.
    fn paths_with(&self, selected: Change) -> Option<String> {
        let of_volume = |volume: &VolumeFiles| {
            let changes = volume.changes().filter(|(_, change)| *change == selected);
            let paths = enumeration(changes.map(|(path, _)| path))?;
            Some(format!("{paths} (volume {})", volume.name))
        };
        let lists: Vec<String> = self.volumes.iter().filter_map(of_volume).collect();
        (!lists.is_empty()).then(|| lists.join(", "))
    }

    fn refuse(&self, refused: Change, problem: &str, remedy: &str) -> Result<(), Error> {
        self.paths_with(refused).map_or(Ok(()), |paths| {
            Err(Error::Failed(format!("{problem} {paths}; nothing was deployed: {remedy}")))
        })
    }

    /// Whether it replaces files that containers have changed.
    pub(super) fn overwrites_data(&self) -> bool {
        self.paths_with(Change::Conflict).is_some()
    }

    pub(super) fn changes(&self) -> Vec<FileChange> {
        let to_line = |(path, change)| {
            let action = match change {
                Change::Add => "added",
                Change::Update => "replaced",
                Change::Remove => "removed",
                Change::Conflict | Change::Blocked => "overwritten",
            };
            FileChange { path, action }
        };
        self.volumes.iter().flat_map(VolumeFiles::changes).map(to_line).collect()
    }

    /// The lines that tell where the mounted paths are, and which files have changed.
    pub(super) fn summary(&self) -> Vec<String> {
        let places =
            self.places.iter().map(|(volume, KeptPaths { paths, hostname })| match hostname {
                Some(hostname) => format!("Keeping {paths} in volume {volume} on node {hostname}"),
                None => format!("Keeping {paths} in volume {volume}"),
            });
        let changes: Vec<_> = self.volumes.iter().flat_map(VolumeFiles::changes).collect();
        let added = changes.iter().filter(|(_, change)| *change == Change::Add);
        let added: BTreeSet<&str> = added.map(|(path, _)| path.as_str()).collect();
        // A new directory stands for all of its files.
        let changed = changes
            .iter()
            .map(|(path, _)| path.clone())
            .filter(|path| path.rsplit_once('/').is_none_or(|(parent, _)| !added.contains(parent)));
        let sent = enumeration(changed).map(|paths| format!("Deploying files {paths}"));
        places.chain(sent).chain(self.omitted()).collect()
    }

    /// A line for each private file that stays on this machine.
    pub(super) fn omitted(&self) -> impl Iterator<Item = String> {
        self.verdicts().filter_map(|file| match file.verdict {
            Verdict::Omit(line) => Some(line),
            Verdict::Send | Verdict::Warn(_) | Verdict::Ask(_) => None,
        })
    }

    fn verdicts(&self) -> impl Iterator<Item = FileVerdict> {
        self.volumes.iter().flat_map(VolumeFiles::verdicts).chain(self.in_specs.iter().cloned())
    }

    /// The warnings that are new, or about a private file that has changed.
    pub(super) fn warnings(&self, notes: &mut Notes) -> Vec<String> {
        let filled = enumeration(self.volumes.iter().flat_map(VolumeFiles::filled)).map(|paths| {
            format!("the files in {paths} are not sent, because the node has its own data there")
        });
        let special = enumeration(self.volumes.iter().flat_map(VolumeFiles::special))
            .map(|paths| format!("sockets, pipes and devices are not sent: {paths}"));
        let kept = enumeration(self.volumes.iter().flat_map(VolumeFiles::kept)).map(|paths| {
            format!(
                "the project no longer has {paths}, but the node removes nothing there, because \
                 containers have written to that directory"
            )
        });
        let missing = [Missing::Stays, Missing::Empty]
            .into_iter()
            .flat_map(|effect| self.missing_with(effect).map(move |path| effect.describe(&path)));
        let all = [filled, special, kept].into_iter().flatten().chain(missing);
        let mut warnings = Vec::from_iter(all.filter(|warning| notes.add(warning)));
        for FileVerdict { verdict, is_changed } in self.verdicts() {
            if let Verdict::Warn(warning) = verdict
                && (notes.add(&warning) || is_changed)
            {
                warnings.push(warning);
            }
        }
        warnings
    }

    fn missing_with(&self, effect: Missing) -> impl Iterator<Item = String> {
        let paths = self.missing.iter().filter(move |(_, other)| *other == effect);
        paths.map(|(path, _)| path.clone())
    }

    /// The risks that the user has to confirm, also in a first deployment.
    pub(super) fn risks(&self) -> Vec<FileRisk> {
        let questions = self.verdicts().filter_map(|file| match file.verdict {
            Verdict::Ask(text) => Some(FileRisk::Leak(text)),
            Verdict::Send | Verdict::Warn(_) | Verdict::Omit(_) => None,
        });
        let replaced =
            self.missing_with(Missing::ReplacesFile).map(|path| FileRisk::ReplacedFile { path });
        let overwritten =
            self.paths_with(Change::Conflict).map(|paths| FileRisk::Overwritten { paths });
        let mut risks = Vec::from_iter(questions.chain(replaced).chain(overwritten));
        let bytes_of = |volume: &VolumeFiles| {
            let is_expected = self.of_docker.contains(&volume.name);
            if is_expected { 0 } else { volume.source.offer.attached_bytes() }
        };
        let bytes: u64 = self.volumes.iter().map(bytes_of).sum();
        if bytes > UNASKED_BYTES_MAX
            && let Some(largest) = self.volumes.iter().max_by_key(|volume| bytes_of(volume))
            && let Some(largest_paths) = enumeration(largest.roots())
        {
            risks.push(FileRisk::Large { bytes, largest_paths });
        }
        risks
    }

    /// Stages the files on their nodes. Containers only see them after the deployment.
    #[boxed::local_future]
    pub(super) async fn send(&self, connection: &Connection) -> Result<(), Error> {
        let progress = Progress::default();
        for volume in &self.volumes {
            volume.send(connection, &progress).await?;
        }
        Ok(())
    }

    /// Fails if the new tasks run without a file that was sent for them.
    pub(super) async fn check_applied(&self, connection: &Connection) -> Result<(), Error> {
        let mut skipped = vec![];
        for volume in &self.volumes {
            skipped.extend(volume.skipped(connection).await.map_err(|error| {
                Error::Failed(format!("cannot check the files of the new tasks: {error}"))
            })?);
        }
        let Some(paths) = enumeration(skipped.into_iter()) else { return Ok(()) };
        Err(Error::Failed(format!(
            "the new tasks run with the node's version of {paths}, which a container has changed \
             during the deployment: save what you need of it with `swarmctl cp`, and deploy \
             again with --overwrite-files"
        )))
    }
}

/// The specs of tasks by the names of their services.
type Tasks<'a> = BTreeMap<&'a str, &'a mut TaskSpec>;

fn tasks_of(spec: &mut StackSpec) -> Tasks<'_> {
    let services = spec.services.iter_mut();
    services.map(|service| (service.name.as_str(), Arc::make_mut(&mut service.task))).collect()
}

/// The first paths and the number of the others; `None` if there are none.
fn enumeration(mut paths: impl Iterator<Item = String>) -> Option<String> {
    let named: Vec<String> = paths.by_ref().take(NAMED_MAX).collect();
    match paths.count() {
        0 => (!named.is_empty()).then(|| named.join(", ")),
        others => Some(format!("{} and {others} more", named.join(", "))),
    }
}
