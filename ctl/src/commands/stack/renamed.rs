//! Finds the stack that a directory has deployed under its earlier name.
//!
//! After `mv shop store`, the same files describe the stack `store`. It would start with empty volumes,
//! while `shop` keeps running with the data. A new key `name` has the same effect. Only the user knows
//! whether that is meant to be a copy.

use std::collections::BTreeSet;

use compose::Input;
use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use tonic::Code;
use types::container_spec::MountKind;
use types::risk::{Risk, RiskKind};
use types::stack::FileNotes;
use types::{ServiceSpec, StackSpec};

use super::files::Files;
use super::notes::program;
use super::stored::Stored;

/// The origin of a stack's name.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum NameSource {
    Directory,
    File,
    /// A name, files or variables in the command select a second stack on purpose.
    Command,
}

impl NameSource {
    pub(super) fn of(files: &Files) -> Self {
        let Input { name, files: paths, env_files, .. } = &files.input;
        if files.is_named_by_directory() {
            Self::Directory
        } else if name.is_none() && paths.is_empty() && env_files.is_empty() {
            Self::File
        } else {
            Self::Command
        }
    }
}

/// The risk of a new stack whose files seem to run already, under another name.
pub(super) async fn find(
    connection: &Connection,
    new: &StackSpec,
    source: NameSource,
    notes: &FileNotes,
) -> Result<Option<Risk>, Error> {
    let has_data = new.services.iter().any(|service| !volumes(&new.name, service).is_empty());
    if source == NameSource::Command || !has_data {
        return Ok(None);
    }
    let stacks = super::specs_by_stack(connection).await?;
    for (old, services) in stacks.iter().filter(|(old, services)| shares_data(new, old, services)) {
        let earlier = match Stored::read(connection, old).await {
            // A deployer that only reads the other stack cannot continue it.
            Err(error) if error.has_code(Code::FailedPrecondition) => continue,
            stored => stored?.notes,
        };
        // Another computer has another directory. There, only the repository or the services can tell.
        let is_elsewhere = match earlier.repository.zip(notes.repository) {
            Some((earlier, present)) => earlier == present,
            None => programs(old, services) == programs(&new.name, &new.services),
        };
        let is_here = match earlier.inode {
            Some(inode) => Some(inode) == notes.inode,
            // Docker's client leaves no notes.
            None => new.services.iter().any(|own| services.iter().any(|other| is_twin(own, other))),
        };
        if is_here || (is_elsewhere && source == NameSource::Directory) {
            let name = &new.name;
            let problem = format!(
                "stack {name} starts empty, although stack {old} seems to run the same files"
            );
            let remedy = format!(
                "if {name} is meant to be separate, name it in the command, as in `swarmctl deploy \
                 {name}`; to continue with the data of {old}, write \"name: {old}\" in the file"
            );
            return Ok(Some(Risk::new(RiskKind::LeftData, "", old, problem, &remedy)));
        }
    }
    Ok(None)
}

/// Whether both run one program with the same variables on mounts with the same targets.
fn is_twin(first: &ServiceSpec, second: &ServiceSpec) -> bool {
    let [first, second] = [first, second].map(|service| {
        let container = &service.task.container;
        let targets = BTreeSet::from_iter(container.mounts.iter().map(|mount| &mount.target));
        (program(&container.image), BTreeSet::from_iter(&container.env), targets)
    });
    first == second && !first.2.is_empty()
}

/// Whether `new` has a volume with the same name and target as the stack `old`.
fn shares_data(new: &StackSpec, old: &str, services: &[ServiceSpec]) -> bool {
    let own = BTreeSet::from_iter(new.services.iter().flat_map(|next| volumes(&new.name, next)));
    services.iter().any(|service| !volumes(old, service).is_disjoint(&own))
}

/// The names and targets of the volumes that a service writes, without the name of their stack.
fn volumes<'s>(stack: &str, service: &'s ServiceSpec) -> BTreeSet<(&'s str, &'s str)> {
    let mounts = service.task.container.mounts.iter();
    let written = mounts.filter(|mount| mount.kind == MountKind::Volume && !mount.read_only);
    written.filter_map(|mount| Some((mount.source.strip_prefix(stack)?, &*mount.target))).collect()
}

/// The names of services and their images. That of a built image begins with the name of its stack.
fn programs<'s>(stack: &str, services: &'s [ServiceSpec]) -> BTreeSet<[&'s str; 2]> {
    let names = services
        .iter()
        .map(|service| [&service.name, program(&service.task.container.image).unwrap_or_default()]);
    let own_part = |name: &'s str| {
        name.strip_prefix(stack).and_then(|rest| rest.strip_prefix(['_', '-'])).unwrap_or(name)
    };
    names.map(|pair| pair.map(own_part)).collect()
}
