//! The files of a deployment for one volume.

use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal as _;
use std::path::Path;

use compose::MountedPath;
use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::output::progress::Progress;
use ctl_client::output::{self, human};
use failure::chain;
use project_files::{Change, Comparison, FilePath, IfChanged, Source, Version};
use types::{Node, NodeId, TaskSpec};

use super::Tasks;
use super::upload::upload;
use crate::commands::stack::off_thread;

/// A larger transfer takes long enough to need a line in the log of a pipeline.
const SILENT_BYTES_MAX: u64 = 10 << 20;

#[derive(Default)]
pub(super) struct VolumeFiles {
    pub(super) name: String,
    pub(super) source: Source,
    /// Each mounted path as the user knows it, such as `./conf`.
    names: BTreeMap<FilePath, String>,
    /// The outermost paths that are, or lead, outside the project.
    outside: Vec<FilePath>,
    /// The version that each service has now.
    deployed: BTreeMap<String, Version>,
    /// The services that already mount the volume, without a version.
    without_files: BTreeSet<String>,
    /// The ID and the hostname of the node that has answered with `comparison`.
    node: Option<(NodeId, String)>,
    comparison: Comparison,
}

impl VolumeFiles {
    pub(super) fn new(name: &str) -> Self {
        Self { name: name.to_owned(), ..Self::default() }
    }

    /// Lends the source to another thread, for work that grows with the files.
    async fn with_source<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&mut Source) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let mut lent = std::mem::take(&mut self.source);
        let (result, source) = off_thread(move || (work(&mut lent), lent)).await?;
        self.source = source;
        Ok(result)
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
        let written = FilePath::new(mounted.subpath.as_bytes()).map_err(failed)?;
        let local = mounted.local.clone();
        let listed = written.clone();
        let path =
            self.with_source(move |source| source.add(&local, &listed)).await?.map_err(failed)?;
        let subpath = str::from_utf8(path.as_bytes()).map_err(|_| {
            Error::Failed(format!("cannot mount {name}: it leads to a name that is not UTF-8"))
        })?;
        for service in &mounted.services {
            let Some(task) = tasks.get_mut(service.as_str()) else { continue };
            for mount in &mut task.container.mounts {
                if mount.source == self.name && mount.volume.subpath == mounted.subpath {
                    subpath.clone_into(&mut mount.volume.subpath);
                }
            }
            self.source.offer.mounts.entry(service.clone()).or_default().insert(path.clone());
        }
        if let Some(real) = self.source.roots.get(&written)
            && (mounted.is_outside || !real.starts_with(project))
        {
            self.outside.push(written.clone());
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

    /// The version for each service. Paths that go missing, or appear empty, restart no task.
    async fn versions(&mut self) -> Result<BTreeMap<String, Version>, Error> {
        let mut versions = self.deployed.clone();
        let digests = self.with_source(|source| source.offer.digests()).await?;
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
        let hostname = node.hostname().to_owned();
        let volumes = connection.on_node(node.id.as_str()).volumes()?;
        let call = async |requests| volumes.compare_files(requests).await;
        let response = upload(&self.name, &self.source, |_bytes| (), call)
            .await
            .map_err(|error| self.failed(&hostname, &error))?;
        self.comparison = Comparison::from_json(&response.comparison)
            .map_err(|error| Error::Failed(chain(&error)))?;
        self.source.offer.adapt(&self.comparison);
        // The user only agrees to overwrite files in the volumes that the question names.
        let has_conflict =
            self.comparison.changes.values().any(|change| *change == Change::Conflict);
        self.source.offer.if_changed = if has_conflict { if_changed } else { IfChanged::Refuse };
        self.node = Some((node.id, hostname));
        Ok(())
    }

    pub(super) async fn send(
        &self,
        connection: &Connection,
        progress: &Progress,
    ) -> Result<(), Error> {
        let Some((id, hostname)) = self.node.as_ref().filter(|_| !self.comparison.is_staged) else {
            return Ok(());
        };
        let volumes = connection.on_node(id.as_str()).volumes()?;
        let call = async |requests| volumes.stage_files(requests).await;
        let size = self.source.offer.attached_bytes();
        if size > SILENT_BYTES_MAX && !std::io::stderr().is_terminal() {
            output::note(format!("Sending {} to node {hostname}", human::size(size)));
        }
        let count = |bytes| progress.count("sending files", bytes);
        let staged = upload(&self.name, &self.source, count, call).await;
        staged.map(drop).map_err(|error| self.failed(hostname, &error))
    }

    fn failed(&self, hostname: &str, error: &Error) -> Error {
        let name = &self.name;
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

    /// The paths outside the project from which contents would leave this machine.
    pub(super) fn sent_from_outside(&self) -> impl Iterator<Item = String> {
        let sent = self.outside.iter().filter(|path| self.source.offer.attaches_from(path));
        sent.map(|path| self.show(path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn work_on_files_leaves_the_thread_of_the_connection_free() {
        let mut volume = VolumeFiles::new("shop.files");
        let work = |source: &mut Source| {
            source.special.push(FilePath::default());
            std::thread::current().id()
        };
        assert_ne!(volume.with_source(work).await.unwrap(), std::thread::current().id());
        assert_eq!(volume.source.special.len(), 1);
    }
}
