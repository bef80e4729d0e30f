//! The stored state of a stack, which decides how its files are read.

use clap::ValueEnum;
use compose::Deployed;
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

    /// Whether a `stack` command has made this choice. These commands follow those of Docker.
    pub(super) fn is_of_stack_command(self) -> bool {
        self == Self::StoredOr(Rules::Docker)
    }

    /// Like [`Self::rules`], with a note if these are not what the command would give a new stack.
    pub(super) fn announced_rules(self, stack: &str, stored: Option<Rules>) -> Rules {
        if self == Self::StoredOr(Rules::Compose) && stored == Some(Rules::Docker) {
            ctl_client::output::note(format!(
                "Stack {stack} keeps Docker's rules: `--rules compose` converts it."
            ));
        }
        self.rules(stored)
    }

    pub(super) fn rules(self, stored: Option<Rules>) -> Rules {
        match self {
            Self::StoredOr(default) => stored.unwrap_or(default),
            Self::Explicit(rules) => rules,
        }
    }
}

#[derive(Clone, Default)]
pub(super) struct Stored {
    /// `None` for a new stack.
    pub(super) rules: Option<Rules>,
    pub(super) deployed: Deployed,
    pub(super) reusable_builds: Vec<BuildRecord>,
    pub(super) notes: FileNotes,
}

impl Stored {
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
        let response = answer?;
        stored.rules = response.rules.map(|number| decode(stack, number)).transpose()?;
        stored.deployed.volumes.extend(response.directory_volumes);
        let builds = response.reusable_builds.into_iter().map(BuildRecord::try_from);
        stored.reusable_builds = builds.collect::<Result<_, _>>()?;
        stored.notes = response.notes.unwrap_or_default().try_into()?;
        stored.deployed.variables.clone_from(&stored.notes.variables);
        // An earlier warning may explain the failure.
        if has_failed {
            stored.notes.warnings.clear();
        }
        Ok(stored)
    }
}

fn decode(stack: &str, number: i32) -> Result<Rules, Error> {
    proto::objects::Rules::try_from(number).map(Rules::from).map_err(|_| {
        Error::Failed(format!("stack {stack} has the rules of a later release: upgrade swarmctl"))
    })
}
