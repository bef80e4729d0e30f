//! The stored state of a stack, which decides how its files are read.

use clap::ValueEnum;
use compose::{Deployed, Project};
use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use proto::control::GetStackRulesRequest;
use types::deployment::Outcome;
use types::stack::builds::BuildRecord;
use types::stack::{FileNotes, Rules};

use super::all_services;

/// A value of `--rules`.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum RulesName {
    Compose,
    Docker,
}

impl From<RulesName> for Rules {
    fn from(name: RulesName) -> Self {
        match name {
            RulesName::Compose => Self::Compose,
            RulesName::Docker => Self::Docker,
        }
    }
}

/// How a command selects the rules of a stack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Choice {
    /// The stored rules, or these for a new stack.
    StoredOr(Rules),
    /// These rules, to which the user converts a stack that has others.
    Explicit(Rules),
}

impl Choice {
    pub(super) fn new(flag: Option<RulesName>, default: Rules) -> Self {
        flag.map_or(Self::StoredOr(default), |name| Self::Explicit(name.into()))
    }

    pub(super) fn rules(self, stored: Option<Rules>) -> Rules {
        match self {
            Self::StoredOr(default) => stored.unwrap_or(default),
            Self::Explicit(rules) => rules,
        }
    }
}

#[derive(Default)]
pub(super) struct Stored {
    /// `None` for a new stack.
    pub(super) rules: Option<Rules>,
    pub(super) deployed: Deployed,
    pub(super) reusable_builds: Vec<BuildRecord>,
    pub(super) notes: FileNotes,
    /// Whether the manager predates Compose's rules, and would drop them from a request.
    pub(super) has_old_manager: bool,
    /// False if the manager would drop fixed addresses from a request.
    pub(super) knows_fixed_addresses: bool,
    /// Whether the manager tells which data a deployment saves.
    pub(super) plans_saving: bool,
    /// Whether the manager selects the node of a stack.
    pub(super) selects_node: bool,
}

impl Stored {
    /// Fails if the manager does not know these rules.
    pub(super) fn check_rules(&self, rules: Rules) -> Result<(), Error> {
        if rules == Rules::Compose && self.has_old_manager {
            let problem = "the manager is too old for Compose's rules: run `swarmctl upgrade`, or \
                           use `swarmctl stack deploy`";
            return Err(Error::Failed(problem.to_owned()));
        }
        Ok(())
    }

    pub(super) async fn read(connection: &Connection, stack: &str) -> Result<Self, Error> {
        let control = connection.control();
        let request = GetStackRulesRequest { name: stack.to_owned() };
        let (answer, views) =
            tokio::join!(control.get_stack_rules(request), all_services(connection, stack));
        let mut stored = Self::default();
        let mut has_failed = false;
        for view in views? {
            has_failed |= view.service.rollout().outcome == Outcome::Failed;
            stored.deployed.services.push(view.service.spec);
        }
        match answer {
            Ok(response) => {
                stored.rules = response.rules.map(|number| decode(stack, number)).transpose()?;
                stored.knows_fixed_addresses = response.knows_fixed_addresses;
                stored.plans_saving = response.plans_saving;
                stored.selects_node = response.selects_node;
                stored.deployed.volumes.extend(response.directory_volumes);
                let builds = response.reusable_builds.into_iter().map(BuildRecord::try_from);
                stored.reusable_builds = builds.collect::<Result<_, _>>()?;
                stored.notes = response.notes.unwrap_or_default().try_into()?;
                // An earlier warning may explain the failure.
                if has_failed {
                    stored.notes.warnings.clear();
                }
            }
            Err(status) if proto::legacy::is_unknown_to_manager(&status) => {
                stored.rules = (!stored.deployed.services.is_empty()).then_some(Rules::Docker);
                stored.has_old_manager = true;
            }
            Err(status) => return Err(status.into()),
        }
        Ok(stored)
    }
}

/// Fails if a service has a fixed address or a sidecar, which a manager of an earlier release would ignore.
pub(super) fn check_network_settings(project: &Project, manager_knows: bool) -> Result<(), Error> {
    if manager_knows {
        return Ok(());
    }
    for service in project.stack().services {
        let setting = match service.task.sidecar() {
            Some(_) => "sidecar",
            None if service.task.has_fixed_address() => "fixed address",
            None => continue,
        };
        return Err(Error::Failed(format!(
            "the manager is too old for the {setting} of service {}: run `swarmctl upgrade`",
            service.name
        )));
    }
    Ok(())
}

fn decode(stack: &str, number: i32) -> Result<Rules, Error> {
    proto::objects::Rules::try_from(number).map(Rules::from).map_err(|_| {
        Error::Failed(format!("stack {stack} has the rules of a later release: upgrade swarmctl"))
    })
}
