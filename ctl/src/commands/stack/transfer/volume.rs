//! The files of a deployment for one volume.

use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal as _;
use std::path::Path;

use compose::MountedPath;
use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::output::progress::Progress;
use ctl_client::output::{self, human};
use ctl_local::outgoing::{Carrier, Outgoing, Private, PrivateFiles, Verdict, decide, with_target};
use failure::chain;
use project_files::{Change, Comparison, FilePath, IfChanged, Source, Version};
use types::container_spec::clean_path;
use types::{Node, TaskSpec};

use super::FileVerdict;
use super::Tasks;
use super::upload::upload;

/// A larger transfer takes long enough to need a line in the log of a pipeline.
const SILENT_BYTES_MAX: u64 = 10 << 20;

#[derive(Default)]
pub(super) struct VolumeFiles {
    pub(super) name: String,
    pub(super) source: Source,
    /// Each mounted path as the user knows it, such as `./conf`.
    names: BTreeMap<FilePath, String>,
    /// The outermost paths that are, or lead, outside the project, each with its name in a question.
    outside: Vec<(FilePath, String)>,
    private: PrivateFiles,
    /// The private paths that the stack is known to have sent before.
    deployed_private: BTreeSet<FilePath>,
    /// The version that each service has now.
    deployed: BTreeMap<String, Version>,
    /// The services that already mount the volume, without a version.
    without_files: BTreeSet<String>,
    /// The node that has answered with `comparison`.
    node: Option<Node>,
    comparison: Comparison,
}

impl VolumeFiles {
    pub(super) fn new(name: &str, private: PrivateFiles) -> Self {
        let mut volume = Self { name: name.to_owned(), private, ..Self::default() };
        volume.source.wanted = volume.private.ids().collect();
        volume.source.offer.adapts_modes = true;
        volume
    }

    /// Lends the source to another thread, for work that grows with the files. This thread must
    /// answer the pings of a remote manager, which otherwise closes the connection.
    async fn with_source<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&mut Source) -> T + Send + 'static,
    ) -> T {
        let mut lent = std::mem::take(&mut self.source);
        let (result, source) = background::blocking(move || (work(&mut lent), lent)).await;
        self.source = source;
        result
    }

    /// Reads a mounted path. `project` is the directory of the project, without links.
    pub(super) async fn add(
        &mut self,
        mounted: &MountedPath,
        project: &Path,
        tasks: &mut Tasks<'_>,
    ) -> Result<(), Error> {
        let name = mounted.path.to_string();
        let failed = |error: project_files::Error| {
            Error::Failed(format!("cannot send {name}: {}", chain(&error)))
        };
        let written = FilePath::new(mounted.subpath().as_bytes()).map_err(failed)?;
        let local = mounted.local.clone();
        let listed = written.clone();
        let path =
            self.with_source(move |source| source.add(&local, &listed)).await.map_err(failed)?;
        let subpath = str::from_utf8(path.as_bytes()).map_err(|_| {
            Error::Failed(format!("cannot mount {name}: it leads to a name that is not UTF-8"))
        })?;
        for service in &mounted.services {
            let Some(task) = tasks.get_mut(service.as_str()) else { continue };
            for mount in &mut task.container.mounts {
                if mount.source == self.name && mount.volume.subpath == mounted.subpath() {
                    subpath.clone_into(&mut mount.volume.subpath);
                }
            }
            self.source.offer.mounts.entry(service.clone()).or_default().insert(path.clone());
        }
        if let Some(real) = self.source.roots.get(&written)
            && (mounted.is_outside || !real.starts_with(project))
        {
            let shown = if mounted.is_outside { name.clone() } else { with_target(&name, real) };
            self.outside.push((written.clone(), shown));
        }
        self.names.insert(written, name);
        Ok(())
    }

    pub(super) fn note_deployed(&mut self, deployed: &BTreeMap<&str, &TaskSpec>) {
        for service in self.source.offer.mounts.keys() {
            let task = deployed.get(service.as_str());
            let version = task.and_then(|task| Version::of(&task.container.labels, &self.name));
            let mut mounts = task.into_iter().flat_map(|task| &task.container.mounts);
            if version.is_none() && mounts.any(|mount| mount.source == self.name) {
                self.without_files.insert(service.clone());
            }
            self.deployed.extend(version.map(|version| (service.clone(), version)));
        }
    }

    /// Takes the files of secrets out of the offer, unless a service has been deployed with exactly
    /// the listing that contains them. [`Self::compare`] finds the others that were sent before.
    pub(super) async fn omit_secrets(&mut self, tasks: &Tasks<'_>) -> Result<(), Error> {
        if self.source.found.is_empty() {
            return Ok(());
        }
        let digests = self.with_source(|source| source.offer.digests()).await;
        for (service, mounts) in &self.source.offer.mounts {
            let deployed = self.deployed.get(service).map(|version| &version.listing);
            if deployed.is_some() && deployed == digests.get(service) {
                let is_mounted =
                    |path: &&FilePath| path.ancestors().any(|dir| mounts.contains(&dir));
                self.deployed_private.extend(self.source.found.keys().filter(is_mounted).cloned());
            }
        }
        let points = self.mount_points(tasks);
        for path in self.omitted() {
            self.source.omit(&path, |inner| points.contains(inner));
        }
        Ok(())
    }

    /// The paths over which a container mounts something else, such as the secret over its own
    /// file, with their directories. In a read-only mount, the container cannot create them.
    fn mount_points(&self, tasks: &Tasks<'_>) -> BTreeSet<FilePath> {
        let mut points = BTreeSet::new();
        for container in tasks.values().map(|task| &task.container) {
            let files = container.contents().filter_map(|content| Some(content.file()?.0));
            let others = container.mounts.iter().map(|mount| mount.target.to_string());
            let targets: Vec<String> = files.chain(others).map(|path| clean_path(&path)).collect();
            let own = container.mounts.iter().filter(|mount| mount.source == self.name);
            for mount in own.filter(|mount| mount.read_only) {
                let directory = format!("{}/", clean_path(&mount.target.to_string()));
                for inner in targets.iter().filter_map(|target| target.strip_prefix(&directory)) {
                    let path = format!("{}/{inner}", mount.volume.subpath);
                    let point = FilePath::new(path.trim_start_matches('/').as_bytes());
                    points.extend(point.iter().flat_map(FilePath::ancestors));
                }
            }
        }
        points
    }

    /// Offers those omitted paths again that the node has received, because a service may read
    /// them. Returns whether there are any.
    async fn restore_received(
        &mut self,
        connection: &Connection,
        node: &Node,
    ) -> Result<bool, Error> {
        let mut received = self.omitted();
        received.retain(|path| {
            self.private_at(path) != Some(&Private::Repository) && self.comparison.differs_at(path)
        });
        if received.is_empty() {
            return Ok(false);
        }
        // What the node would remove may only be an earlier mount point, which is blank.
        let mut with_blanks = self.source.clone();
        for path in &received {
            with_blanks.omit(path, |_| true);
        }
        let comparison = self.request_comparison(connection, node, &with_blanks).await?;
        received.retain(|path| comparison.differs_at(path));
        for path in &received {
            self.source.restore(path);
        }
        self.deployed_private.extend(received.iter().cloned());
        Ok(!received.is_empty())
    }

    fn omitted(&self) -> Vec<FilePath> {
        let is_omitted = |path: &&FilePath| matches!(self.verdict(path), Verdict::Omit(_));
        self.source.found.keys().filter(is_omitted).cloned().collect()
    }

    fn private_at(&self, path: &FilePath) -> Option<&Private> {
        self.private.get(*self.source.found.get(path)?)
    }

    fn has_variables(&self, path: &FilePath) -> bool {
        self.private_at(path) == Some(&Private::Variables)
    }

    /// The verdict about a private path.
    fn verdict(&self, path: &FilePath) -> Verdict {
        // Without an answer of the node, nothing is sent.
        let is_on_node = matches!(self.comparison.changes.get(path), None | Some(Change::Update));
        let has_consent = self.has_variables(path) && is_on_node;
        let mut mounts = self.source.offer.mounts.values().flatten();
        let is_named = mounts.any(|mount| mount.ancestors().any(|dir| dir == *path));
        decide(Outgoing {
            name: &self.show(path),
            carrier: if is_named { Carrier::Mount } else { Carrier::MountedDirectory },
            private: self.private_at(path),
            is_outside: false,
            is_deployed: has_consent || self.deployed_private.contains(path),
        })
    }

    /// The verdicts about the paths that are private or outside the project.
    pub(super) fn verdicts(&self) -> impl Iterator<Item = FileVerdict> {
        let outside = self.outside.iter().map(|(path, name)| {
            let is_changed = self.source.offer.attaches_from(path);
            let verdict = decide(Outgoing {
                name,
                carrier: Carrier::Mount,
                private: None,
                is_outside: true,
                is_deployed: !is_changed,
            });
            FileVerdict { verdict, is_changed }
        });
        let private = self.source.found.keys().filter_map(|path| {
            let is_changed = self.source.offer.attaches_from(path);
            match self.verdict(path) {
                // A node takes no new files for a directory that containers have filled.
                Verdict::Warn(_) | Verdict::Ask(_) if !self.source.offers(path) => None,
                // The node already has this content of a secret, and a service may read it there.
                Verdict::Ask(text) if !is_changed && self.deployed_private.contains(path) => {
                    Some(FileVerdict { verdict: Verdict::Warn(text), is_changed })
                }
                // The user has agreed to these variables.
                Verdict::Warn(_) if !is_changed && self.has_variables(path) => None,
                verdict => Some(FileVerdict { verdict, is_changed }),
            }
        });
        outside.chain(private)
    }

    /// The version for each service. Paths that go missing, or appear empty, restart no task.
    async fn versions(&mut self) -> Result<BTreeMap<String, Version>, Error> {
        let mut versions = self.deployed.clone();
        let digests = self.with_source(|source| source.offer.digests()).await;
        for (service, listing) in digests {
            if self.without_files.contains(&service) && self.source.offer.is_empty_for(&service) {
                continue;
            }
            let same = self.deployed.get(&service).filter(|version| version.listing == listing);
            // Only a changed label starts the task that applies the listing again.
            let step = u32::from(self.comparison.outdated.contains(&service));
            let repeat = same.map_or(0, |version| version.repeat).wrapping_add(step);
            versions.insert(service, Version { listing, repeat });
        }
        Ok(versions)
    }

    pub(super) async fn differs_from_deployed(&mut self) -> Result<bool, Error> {
        Ok(self.versions().await? != self.deployed)
    }

    /// Writes the versions to the labels of containers. Returns whether one has changed.
    pub(super) async fn label(&mut self, tasks: &mut Tasks<'_>) -> Result<bool, Error> {
        let key = Version::label(&self.name);
        let versions = self.versions().await?;
        let mut has_changed = false;
        for service in self.source.offer.mounts.keys() {
            let Some(task) = tasks.get_mut(service.as_str()) else { continue };
            let value = versions.get(service).map(Version::to_string);
            has_changed |= task.container.labels.remove(&key) != value;
            task.container.labels.extend(value.map(|value| (key.clone(), value)));
        }
        Ok(has_changed)
    }

    pub(super) async fn compare(
        &mut self,
        connection: &Connection,
        node: &Node,
        if_changed: IfChanged,
    ) -> Result<(), Error> {
        self.comparison = self.request_comparison(connection, node, &self.source).await?;
        if self.restore_received(connection, node).await? {
            self.comparison = self.request_comparison(connection, node, &self.source).await?;
        }
        self.source.offer.adapt(&self.comparison);
        // The user only agrees to overwrite files in the volumes that the question names.
        let has_conflict =
            self.comparison.changes.values().any(|change| *change == Change::Conflict);
        self.source.offer.if_changed = if has_conflict { if_changed } else { IfChanged::Refuse };
        self.node = Some(node.clone());
        Ok(())
    }

    async fn request_comparison(
        &self,
        connection: &Connection,
        node: &Node,
        source: &Source,
    ) -> Result<Comparison, Error> {
        let volumes = connection.on_node(node.id.as_str()).volumes()?;
        let call = async |requests| volumes.compare_files(requests).await;
        let response = upload(&self.name, source, |_bytes| (), call).await?;
        Comparison::from_json(&response.comparison).map_err(|error| Error::Failed(chain(&error)))
    }

    pub(super) async fn send(
        &self,
        connection: &Connection,
        progress: &Progress,
    ) -> Result<(), Error> {
        let Some(node) = self.node.as_ref().filter(|_| !self.comparison.is_staged) else {
            return Ok(());
        };
        let volumes = connection.on_node(node.id.as_str()).volumes()?;
        let call = async |requests| volumes.stage_files(requests).await;
        let size = self.source.offer.attached_bytes();
        if size > SILENT_BYTES_MAX && !std::io::stderr().is_terminal() {
            output::note(format!("Sending {} to node {}", human::size(size), node.hostname()));
        }
        let count = |bytes| progress.count("sending files", bytes);
        let staged = upload(&self.name, &self.source, count, call).await;
        staged.map(drop).map_err(|error| self.failed(node, &error))
    }

    /// The files that the tasks have not replaced, because a container has changed them meanwhile.
    pub(super) async fn skipped(&self, connection: &Connection) -> Result<Vec<String>, Error> {
        let planned = &self.comparison.changes;
        let Some(node) = self.node.as_ref().filter(|_| !planned.is_empty()) else {
            return Ok(vec![]);
        };
        // The node has all contents now.
        let mut source = self.source.clone();
        source.offer.adapt(&Comparison::default());
        let mut left = self.request_comparison(connection, node, &source).await?.changes;
        left.retain(|path, now| *now == Change::Conflict && planned.get(path) != Some(now));
        Ok(left.keys().map(|path| self.show(path)).collect())
    }

    pub(super) fn failed(&self, node: &Node, error: &Error) -> Error {
        let name = &self.name;
        let hostname = node.hostname();
        Error::Failed(format!(
            "nothing was deployed, because node {hostname} has not received the files of volume \
             {name}: {error}"
        ))
    }

    /// A path of the volume as the user knows it.
    fn show(&self, path: &FilePath) -> String {
        match path.ancestors().find_map(|dir| self.names.get_key_value(&dir)) {
            Some((mounted, name)) if mounted == path => name.clone(),
            Some((mounted, name)) => format!("{name}/{}", path.relative_to(mounted)),
            None => path.to_string(),
        }
    }

    pub(super) fn changes(&self) -> impl Iterator<Item = (String, Change)> {
        self.comparison.changes.iter().map(|(path, change)| (self.show(path), *change))
    }

    pub(super) fn filled(&self) -> impl Iterator<Item = String> {
        self.comparison.filled.iter().map(|path| self.show(path))
    }

    pub(super) fn kept(&self) -> impl Iterator<Item = String> {
        self.comparison.kept.iter().map(|path| self.show(path))
    }

    /// Whether a subpath is, or is in, a path that was read.
    pub(super) fn is_listed(&self, subpath: &str) -> bool {
        FilePath::new(subpath.as_bytes())
            .is_ok_and(|path| path.ancestors().any(|dir| self.source.roots.contains_key(&dir)))
    }

    pub(super) fn special(&self) -> impl Iterator<Item = String> {
        self.source.special.iter().map(|path| self.show(path))
    }

    pub(super) fn roots(&self) -> impl Iterator<Item = String> {
        self.source.roots.keys().map(|path| self.show(path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn work_on_files_leaves_the_thread_of_the_connection_free() {
        let mut volume = VolumeFiles::new("shop.files", PrivateFiles::default());
        let work = |source: &mut Source| {
            source.special.push(FilePath::default());
            std::thread::current().id()
        };
        assert_ne!(volume.with_source(work).await, std::thread::current().id());
        assert_eq!(volume.source.special.len(), 1);
    }
}
