//! Records: a JSON file for each container with the facts that a restarted daemon needs and that
//! the runtime does not store. They also show which images and generic resources (GPUs) are in use.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use files::failed_to;
use image::ImageId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use types::container_spec::DnsConfig;
use types::docker_names::{NODE_ID_LABEL, SERVICE_ID_LABEL, SERVICE_NAME_LABEL, TASK_NAME_LABEL};
use types::resources::GenericResources;
use types::{Labels, ServiceId, TaskId, Timestamp};

use crate::node_resources::ReservedNames;
use crate::{Error, NodeResources};

const FILE_SUFFIX: &str = ".json";

/// The stored facts about one container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// `None` only in the default value, which stands in for a missing record.
    pub(crate) image: Option<ImageId>,
    /// Other images that it mounts.
    #[serde(default)]
    pub(crate) mounted_images: Vec<ImageId>,
    /// Names of its volumes.
    #[serde(default)]
    pub(crate) volumes: Vec<String>,
    /// The stop signal is stored, because the image that defines it may be removed.
    pub(crate) stop_signal: i32,
    /// For a shutdown without the daemon. `None` in records that were stored without it.
    #[serde(default)]
    pub(crate) stop_grace: Option<Duration>,
    /// The adjustment of the OOM score that the container should have: see [`crate::oom`].
    #[serde(default)]
    pub(crate) oom_score: i32,
    pub(crate) labels: Labels,
    /// Whether the program may have started. If not, a container that vanishes is created again.
    pub(crate) is_started: bool,
    /// Zero in records that were stored without it.
    #[serde(default)]
    pub(crate) created_at: Timestamp,
    /// Zero until the program is started.
    #[serde(default)]
    pub(crate) started_at: Timestamp,
    /// DNS settings, from which a restarted daemon configures the embedded DNS again.
    #[serde(default)]
    pub(crate) dns: DnsConfig,
    /// Names of its generic resources.
    #[serde(default)]
    pub(crate) resources: ReservedNames,
    #[serde(default)]
    pub(crate) log: LogRecord,
    /// The task whose network namespace it has joined.
    #[serde(default)]
    pub(crate) sidecar: Option<TaskId>,
}

/// The settings that readers of a container's logs need.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogRecord {
    /// Name of the log driver, if it keeps no files that can be read.
    #[serde(rename = "unreadable")]
    pub(crate) unreadable_driver: Option<String>,
    /// Labels and environment variables that are part of the logs.
    pub(crate) details: Labels,
}

impl Record {
    /// The grace period for a stop that the container's own controller does not request.
    pub(crate) fn grace(&self) -> Duration {
        self.stop_grace.unwrap_or_else(|| types::ContainerSpec::default().stop_grace())
    }

    /// Name of the task without its ID, such as `web.1`. If the labels lack it, returns the ID.
    pub(crate) fn task_name(&self, task: TaskId) -> String {
        let name = self
            .labels
            .get(TASK_NAME_LABEL)
            .and_then(|name| name.strip_suffix(&format!(".{task}")));
        name.map_or_else(|| task.to_string(), str::to_owned)
    }

    /// All images that the container uses.
    fn images(&self) -> Vec<ImageId> {
        self.image.iter().chain(&self.mounted_images).copied().collect()
    }
}

/// All records, with the images they use.
#[derive(Debug)]
pub(crate) struct Records {
    dir: PathBuf,
    claims: Mutex<BTreeMap<TaskId, Claim>>,
    /// Generic resources of containers that have not exited.
    reserved: Mutex<BTreeMap<TaskId, ReservedNames>>,
}

/// The images that a container protects from removal, its own first, and its slot for statistics.
#[derive(Debug)]
struct Claim {
    images: Vec<ImageId>,
    slot: ServiceSlot,
    oom_score: i32,
    sidecar: Option<TaskId>,
}

/// The position of a replica in a service; 0 in a global service. The default means no service.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ServiceSlot {
    pub(crate) service: String,
    pub(crate) slot: u64,
    pub(crate) service_id: Option<ServiceId>,
}

impl ServiceSlot {
    /// Reads the slot from the labels of a container.
    fn of(labels: &Labels) -> Self {
        let label = |name| labels.get(name).map_or("", String::as_str);
        let service = label(SERVICE_NAME_LABEL);
        let task = label(TASK_NAME_LABEL);
        let node = label(NODE_ID_LABEL);
        // After the service, the name continues with `.SLOT.ID`, or `.NODE.ID` if it is global.
        let slot = task
            .strip_prefix(service)
            .and_then(|rest| rest.split('.').nth(1))
            .filter(|slot| *slot != node);
        Self {
            service: service.to_owned(),
            slot: slot.and_then(|slot| slot.parse().ok()).unwrap_or(0),
            service_id: label(SERVICE_ID_LABEL).parse().ok(),
        }
    }
}

impl Records {
    /// Opens the records in `dir`, which is created if missing. Blocks.
    pub(crate) fn open(dir: &Path) -> Result<Self, Error> {
        let read_failed = || failed_to("read the container records in", dir);
        files::create_private_dir(dir).map_err(failed_to("create", dir))?;
        let records =
            Self { dir: dir.to_owned(), claims: Mutex::default(), reserved: Mutex::default() };
        for entry in std::fs::read_dir(dir).map_err(read_failed())? {
            let name = entry.map_err(read_failed())?.file_name();
            let Some(task) = name.to_str().and_then(task_of) else { continue };
            if let Some(record) = records.get(task) {
                records.claim_recorded(task, &record);
                // If the container has exited meanwhile, its controller frees the resources later.
                records.reserved.lock().insert(task, record.resources);
            }
        }
        Ok(records)
    }

    /// Marks images as used by a container that is about to be created. The image store does not
    /// remove them: see [`crate::ContainerExecutor::image_in_use`].
    pub(crate) fn claim_images(&self, task: TaskId, images: Vec<ImageId>) {
        let slot = ServiceSlot::default();
        self.claims.lock().insert(task, Claim { images, slot, oom_score: 0, sidecar: None });
    }

    /// Tasks with a record, or with claimed images.
    pub(crate) fn tasks(&self) -> Vec<TaskId> {
        self.claims.lock().keys().copied().collect()
    }

    /// The images of all containers, each starting with its own.
    pub(crate) fn images(&self) -> BTreeMap<TaskId, Vec<ImageId>> {
        let claims = self.claims.lock();
        claims.iter().map(|(task, claim)| (*task, claim.images.clone())).collect()
    }

    /// The image from which a container was created.
    pub(crate) fn image_of(&self, task: TaskId) -> Option<ImageId> {
        self.claims.lock().get(&task)?.images.first().copied()
    }

    /// The slots of all containers.
    pub(crate) fn slots(&self) -> BTreeMap<TaskId, ServiceSlot> {
        let claims = self.claims.lock();
        claims.iter().map(|(task, claim)| (*task, claim.slot.clone())).collect()
    }

    /// The OOM scores that the containers should have.
    pub(crate) fn oom_scores(&self) -> Vec<(TaskId, i32)> {
        self.claims.lock().iter().map(|(task, claim)| (*task, claim.oom_score)).collect()
    }

    /// The containers that have joined the network namespace of a task.
    pub(crate) fn guests_of(&self, sidecar: TaskId) -> Vec<TaskId> {
        let claims = self.claims.lock();
        let guests = claims.iter().filter(|(_, claim)| claim.sidecar == Some(sidecar));
        guests.map(|(task, _)| *task).collect()
    }

    fn claim_recorded(&self, task: TaskId, record: &Record) {
        let images = record.images();
        let slot = ServiceSlot::of(&record.labels);
        let claim = Claim { images, slot, oom_score: record.oom_score, sidecar: record.sidecar };
        self.claims.lock().insert(task, claim);
    }

    /// Reserves generic resources for a container that is about to be created.
    pub(crate) fn reserve_resources(
        &self,
        task: TaskId,
        node: &NodeResources,
        requested: &GenericResources,
    ) -> Result<ReservedNames, String> {
        let mut reserved = self.reserved.lock();
        // A repeated attempt may select the resources that the task already has.
        reserved.remove(&task);
        let names = node.select(requested, reserved.values())?;
        reserved.insert(task, names.clone());
        Ok(names)
    }

    /// Releases the generic resources of a container that has exited. Blocks.
    pub(crate) fn release_resources(&self, task: TaskId) -> io::Result<()> {
        self.reserved.lock().remove(&task);
        if let Some(record) = self.get(task).filter(|record| !record.resources.is_empty()) {
            // Otherwise the next daemon would reserve them again.
            let released = Record { resources: ReservedNames::new(), ..record };
            self.put(task, &released)?;
        }
        Ok(())
    }

    /// Saves a record. Blocks.
    ///
    /// Not synced, because a crash of the machine also ends the container.
    pub(crate) fn put(&self, task: TaskId, record: &Record) -> io::Result<()> {
        self.claim_recorded(task, record);
        files::replace_volatile(&self.path(task), &serde_json::to_vec(record)?)
    }

    /// Reads a record. Blocks. An unreadable record is logged and counts as missing, because
    /// callers can continue with defaults.
    pub(crate) fn get(&self, task: TaskId) -> Option<Record> {
        let path = self.path(task);
        let parsed = std::fs::read(&path)
            .and_then(|json| serde_json::from_slice(&json).map_err(io::Error::from));
        match parsed {
            Ok(record) => Some(record),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => {
                let path = path.display();
                tracing::warn!(%path, %error, "ignored unreadable container record");
                None
            }
        }
    }

    /// Removes a record. Blocks.
    pub(crate) fn remove(&self, task: TaskId) -> io::Result<()> {
        files::remove(&self.path(task))?;
        self.claims.lock().remove(&task);
        self.reserved.lock().remove(&task);
        Ok(())
    }

    /// Removes the records of unknown tasks, and incomplete files. Blocks.
    pub(crate) fn retain(&self, is_known: impl Fn(TaskId) -> bool) -> io::Result<()> {
        for entry in std::fs::read_dir(&self.dir)? {
            let entry = entry?;
            match entry.file_name().to_str().and_then(task_of) {
                Some(task) if is_known(task) => {}
                Some(task) => self.remove(task)?,
                None => std::fs::remove_file(entry.path())?,
            }
        }
        Ok(())
    }

    /// Whether a container uses `image`, or is about to.
    pub(crate) fn uses(&self, image: &ImageId) -> bool {
        self.claims.lock().values().any(|claim| claim.images.contains(image))
    }

    fn path(&self, task: TaskId) -> PathBuf {
        self.dir.join(format!("{task}{FILE_SUFFIX}"))
    }
}

fn task_of(name: &str) -> Option<TaskId> {
    name.strip_suffix(FILE_SUFFIX)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn image(content: &[u8]) -> ImageId {
        ImageId(image::Digest::of(content))
    }

    fn record(content: &[u8]) -> Record {
        Record {
            image: Some(image(content)),
            volumes: vec!["db".to_owned()],
            stop_signal: types::container_spec::Signal::TERM.number(),
            labels: Labels::from([("a".to_owned(), "b".to_owned())]),
            ..Record::default()
        }
    }

    #[test]
    fn records_and_images_are_restored() {
        let dir = tempfile::tempdir().unwrap();
        let first_task = TaskId::from_number(1);
        let second_task = TaskId::from_number(2);
        let records = Records::open(dir.path()).unwrap();
        records.put(first_task, &record(b"x")).unwrap();
        records.put(second_task, &record(b"y")).unwrap();
        assert!(records.uses(&image(b"x")));
        drop(records);

        let records = Records::open(dir.path()).unwrap();
        assert_eq!(records.get(first_task), Some(record(b"x")));
        assert!(records.uses(&image(b"x")) && records.uses(&image(b"y")));
        records.remove(first_task).unwrap();
        records.remove(first_task).expect("a missing record is not an error");
        assert_eq!(records.get(first_task), None);
        assert!(!records.uses(&image(b"x")));
        assert!(records.uses(&image(b"y")));
    }

    #[test]
    fn records_of_earlier_versions_are_read() {
        // `stored` provides copies of the files that each earlier release has written.
        for (version, dir) in stored::copies(&["manager/run/records"]) {
            for entry in std::fs::read_dir(dir.path().join("records")).unwrap() {
                let text = std::fs::read(entry.unwrap().path()).unwrap();
                let record: Record = serde_json::from_slice(&text).expect(&version);
                let no_ignored_fields: &[&str] = &[];
                let lost = stored::lost_fields(
                    &serde_json::from_slice(&text).unwrap(),
                    &serde_json::to_value(record).unwrap(),
                    no_ignored_fields,
                );
                assert!(lost.is_empty(), "{version}: {lost:?}");
            }
        }
    }

    #[test]
    fn slots_are_read_from_labels() {
        // A node ID can consist of digits only, and must not be mistaken for a slot.
        let node = types::NodeId::from_number(9).to_string();
        let labels = |service: &str, task: &str| {
            let labels =
                [(SERVICE_NAME_LABEL, service), (TASK_NAME_LABEL, task), (NODE_ID_LABEL, &node)];
            Labels::from(labels.map(|(name, value)| (name.to_owned(), value.to_owned())))
        };
        for (service, task, slot) in [
            ("web", "web.3.id", 3),
            ("web.1", "web.1.20.id", 20),
            ("web", &format!("web.{node}.id"), 0),
            ("", "", 0),
        ] {
            let found = ServiceSlot::of(&labels(service, task));
            assert_eq!((found.service.as_str(), found.slot), (service, slot));
        }
    }

    #[test]
    fn generic_resources_are_reserved_until_exit() {
        let dir = tempfile::tempdir().unwrap();
        let first_task = TaskId::from_number(1);
        let second_task = TaskId::from_number(2);
        let node = NodeResources::parse(&["gpu=a".to_owned()]).unwrap();
        let request = GenericResources([("gpu".to_owned(), 1)].into());
        let records = Records::open(dir.path()).unwrap();
        let resources = records.reserve_resources(first_task, &node, &request).unwrap();
        let record = Record { resources: resources.clone(), ..record(b"x") };
        records.put(first_task, &record).unwrap();
        // Each new `open` simulates a restart of the daemon.
        let records = Records::open(dir.path()).unwrap();
        assert!(records.reserve_resources(second_task, &node, &request).is_err());
        // A task may reserve again what it already has.
        assert_eq!(records.reserve_resources(first_task, &node, &request), Ok(resources));
        records.release_resources(first_task).unwrap();
        let records = Records::open(dir.path()).unwrap();
        assert!(records.reserve_resources(second_task, &node, &request).is_ok());
    }

    #[test]
    fn invalid_records_count_as_missing_and_unknown_files_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let first_task = TaskId::from_number(1);
        let second_task = TaskId::from_number(2);
        let records = Records::open(dir.path()).unwrap();
        records.put(first_task, &record(b"x")).unwrap();
        records.put(second_task, &record(b"y")).unwrap();
        std::fs::write(dir.path().join(".tmp123"), "half").unwrap();
        std::fs::write(records.path(TaskId::from_number(3)), "{").unwrap();
        assert_eq!(Records::open(dir.path()).unwrap().get(TaskId::from_number(3)), None);
        records.retain(|task| task == second_task).unwrap();
        assert!(!records.uses(&image(b"x")) && records.uses(&image(b"y")));
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
