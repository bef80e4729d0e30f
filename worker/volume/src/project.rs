//! The volumes for the paths beside a Compose file. The crate `project_files` works on their files;
//! this module decides who may do so, and when.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::path::PathBuf;

use files::failed_to;
use project_files::{Comparison, Delivery, FilePath, FileStore, Mounter, Offer, Owner, Version};
use runtime::volume::{VolumeData, VolumeMount};
use types::container_spec::{Capability, ContainerSpec};
use types::deployer::Confinement;
use types::stack::STACK_LABEL;
use types::stack::volumes::Derived;
use types::volume::is_valid_volume_name;
use types::{Task, TaskId};

use crate::reservation::Purpose;
use crate::store::{Activity, VolumeStore};
use crate::{Error, VolumeRequest};

const MIB: u64 = 1 << 20;
/// The most that a deployer sends to a volume at once.
const DEPLOYER_BYTES_MAX: u64 = 1024 * MIB;
/// Space that must stay free after the files were stored and applied.
const SPARE_BYTES: u64 = 16 * MIB;

/// The stack of a volume whose name is that of a mounted path.
fn stack_of(name: &str) -> Option<&str> {
    let (stack, kind) = Derived::of(name)?;
    (kind != Derived::Unnamed && is_valid_volume_name(name)).then_some(stack)
}

/// Whether root can use the private files of other users, by itself or by becoming their owner.
fn reaches_files_of_others(container: &ContainerSpec) -> bool {
    const DAC_OVERRIDE: Capability = Capability::Number(1);
    const SETUID: Capability = Capability::Number(7);
    [DAC_OVERRIDE, SETUID].iter().any(|wanted| {
        let [is_added, is_dropped] =
            [&container.capability_add, &container.capability_drop].map(|listed| {
                let mut values = listed.iter().filter_map(|text| text.value().ok());
                values.any(|value| [wanted, &Capability::All].contains(&value))
            });
        is_added || !is_dropped
    })
}

fn invalid(problem: String) -> Error {
    project_files::Error::Invalid(problem).into()
}

impl VolumeStore {
    /// Tells what the offer in `input` would change in a volume, which need not exist. Blocks.
    pub fn compare_files(
        &self,
        name: &str,
        deployer: Option<&Confinement>,
        input: &mut dyn Read,
    ) -> Result<Comparison, Error> {
        self.check_receiver(name, deployer)?;
        let offer = Offer::read(input)?;
        let _receiving = self.shared.receiving.lock();
        self.check_receiver(name, deployer)?;
        Ok(self.shared.directory.file_store(name).compare(offer)?)
    }

    /// Stores the offer and the contents in `input` for later tasks, all or nothing. Blocks.
    pub fn stage_files(
        &self,
        name: &str,
        deployer: Option<&Confinement>,
        input: &mut dyn Read,
    ) -> Result<(), Error> {
        self.check_receiver(name, deployer)?;
        let directory = &self.shared.directory;
        let offer = Offer::read(input)?;
        // Many files can have the same content, so they can be larger than what is sent.
        let file_bytes = offer.new_file_bytes();
        if deployer.is_some() && file_bytes.max(offer.attached_bytes()) > DEPLOYER_BYTES_MAX {
            let limit = DEPLOYER_BYTES_MAX / MIB;
            return Err(invalid(format!("a deployer sends at most {limit} MiB to volume {name}")));
        }
        let needed = file_bytes.saturating_add(offer.attached_bytes()).saturating_add(SPARE_BYTES);
        self.make_room(needed)?;
        let delivery = Delivery::receive(offer, input, directory.new_delivery())?;
        let _receiving = self.shared.receiving.lock();
        self.check_receiver(name, deployer)?;
        directory.discard_expired_files()?;
        Ok(directory.file_store(name).stage(&delivery)?)
    }

    /// Fails unless the caller may send files to this volume now.
    fn check_receiver(&self, name: &str, deployer: Option<&Confinement>) -> Result<(), Error> {
        let stack = stack_of(name)
            .ok_or_else(|| invalid(format!("{name:?} is not the volume of a mounted path")))?;
        if deployer.is_some_and(|deployer| !deployer.has_stack(stack)) {
            return Err(invalid(format!("this deployer cannot send files to stack {stack}")));
        }
        let state = self.shared.lock();
        // The short pause of a scheduled backup must not fail a deployment.
        if state.reserved.get(name) != Some(&Purpose::PausedExport) {
            state.check_usable(name)?;
        }
        let Some(volume) = state.volumes.get(name) else { return Ok(()) };
        // A volume that an operator has imported has no labels.
        let is_own = volume.labels.get(STACK_LABEL).map_or(deployer.is_none(), |own| own == stack);
        if is_own && volume.has_directory() {
            return Ok(());
        }
        Err(Error::OfOtherStack { volume: name.to_owned(), stack: stack.to_owned() })
    }

    /// Gives a task the files that its spec names, and creates its missing paths. `mounts` is the
    /// result of [`Self::attach`] for `requests`, and is directed to those files. Blocks.
    ///
    /// # Errors
    /// A temporary error until a deployment has sent the files.
    pub fn apply_files(
        &self,
        task: &Task,
        requests: &[VolumeRequest],
        mounts: &mut [VolumeMount],
        owner: Owner,
    ) -> Result<(), Error> {
        let mut by_volume = BTreeMap::<&str, Vec<&mut VolumeMount>>::new();
        for (request, mount) in requests.iter().zip(mounts) {
            // An external volume can have such a name by chance, but its mount has no stack.
            let own_stack = request.options.labels.get(STACK_LABEL).map(String::as_str);
            if task.spec.rules().sends_paths()
                && stack_of(&request.name).is_some_and(|stack| own_stack == Some(stack))
            {
                by_volume.entry(request.name.as_str()).or_default().push(mount);
            }
        }
        for (name, mounts) in by_volume {
            self.shared.lock().find(name)?.check_directory()?;
            let paths = mounts
                .iter()
                .map(|mount| FilePath::new(mount.subpath.as_bytes()))
                .collect::<Result<Vec<_>, _>>()?;
            let mounter = Mounter {
                task: task.id,
                service: task.service_id,
                service_name: task.service_name.clone(),
                version: Version::of(&task.spec.container.labels, name),
                owner,
                keeps_owners: owner.uid == 0 && reaches_files_of_others(&task.spec.container),
                is_read_only: mounts.iter().all(|mount| mount.readonly),
            };
            let _receiving = self.shared.receiving.lock();
            let store = self.shared.directory.file_store(name);
            let dir = store.start(&mounter, &paths, &|other| self.may_run(other))?;
            for mount in mounts {
                mount.data = VolumeData::Directory(dir.clone());
            }
        }
        Ok(())
    }

    /// Notes that a task no longer needs its version of the files. Call this before
    /// [`Self::unmount`], after which a move expects that nothing changes. Blocks.
    pub fn leave_files(&self, task: TaskId) {
        let state = self.shared.lock();
        let user = state.users.get(&task).filter(|user| user.activity != Activity::Idle);
        let names = user.map_or_else(BTreeSet::new, |user| user.volumes.clone());
        drop(state);
        for name in names.iter().filter(|name| stack_of(name).is_some()) {
            let _receiving = self.shared.receiving.lock();
            let store = self.shared.directory.file_store(name);
            if let Err(error) = store.end(task, &|other| self.may_run(other)) {
                tracing::warn!(volume = name, ?error, "failed to record the end of a task");
            }
        }
    }

    fn may_run(&self, task: TaskId) -> bool {
        self.shared.lock().users.get(&task).is_some_and(|user| user.activity != Activity::Idle)
    }
}

/// The directory that containers mount, if the volume `name` holds a path of a project. `data` has
/// the content of that volume, or a copy of it.
pub async fn project_dir(name: &str, data: PathBuf) -> Result<Option<PathBuf>, Error> {
    if stack_of(name).is_none() {
        return Ok(None);
    }
    let find = move || FileStore::mounted(&data).map_err(failed_to("open", &data));
    Ok(background::blocking(find).await?)
}
