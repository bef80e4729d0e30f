//! Everything that a deployer may use. Each struct is taken apart completely, and each enum is
//! matched without a wildcard, so a new field does not compile until it is classified here. A field
//! that is bound to `_` may have any value. `cargo xtask check` forbids both shortcuts.

mod container;
mod service;

use store::{Kind, State};
use types::deployer::Confinement;
use types::network::NetworkDriver;
use types::secret::ContentSpec;
use types::stack::STACK_LABEL;
use types::{Labels, NetworkSpec, StackSpec};

use crate::{Error, ObjectProblem};

/// Placeholders can repeat a label thousands of times in the memory of a daemon.
const LABEL_BYTES_MAX: usize = 8192;

/// The origin of the objects that are checked.
#[derive(Clone, Copy)]
pub(crate) enum Stage<'a> {
    /// They can refer to each other, although they do not exist yet.
    Request(&'a StackSpec),
    /// An operator may have deployed them, so they can lack what deployments add.
    Stored,
    Planned,
    /// The result of a rollback, which may undo the added limit and constraint.
    Restored,
}

/// Collects the problems of the objects of one stack.
pub(super) struct AllowList<'a> {
    deployer: &'a Confinement,
    /// With the objects of all stacks.
    state: &'a State,
    stack: &'a str,
    stage: Stage<'a>,
    /// The object that is being checked.
    object: (Kind, String),
    problems: Vec<ObjectProblem>,
}

impl<'a> AllowList<'a> {
    pub(super) fn new(
        deployer: &'a Confinement,
        state: &'a State,
        stack: &'a str,
        stage: Stage<'a>,
    ) -> Self {
        let object = (Kind::Stack, stack.to_owned());
        Self { deployer, state, stack, stage, object, problems: vec![] }
    }

    pub(super) fn finish(mut self) -> Result<(), Error> {
        self.problems.dedup();
        if self.problems.is_empty() { Ok(()) } else { Err(Error::Objects(self.problems)) }
    }

    /// Refuses `what`. `field` is its path in Docker's JSON, and `value` a text in that field, by
    /// which the client finds the line of the compose file.
    fn refuse(&mut self, field: &str, value: &str, what: &str) {
        self.add_problem(field, value, format!("a deployer cannot use {what}"));
    }

    /// Adds a problem to the object that was checked last.
    pub(super) fn add_problem(&mut self, field: &str, value: &str, problem: String) {
        let (kind, name) = self.object.clone();
        let [field, value] = [field, value].map(str::to_owned);
        self.problems.push(ObjectProblem { kind, name, field, value, problem, advice: None });
    }

    fn require(&mut self, is_allowed: bool, field: &str, what: &str) {
        if !is_allowed {
            self.refuse(field, "", what);
        }
    }

    /// Refuses something that the grant `KIND=value` would allow.
    fn refuse_without_grant(&mut self, field: &str, kind: &str, value: &str) {
        self.refuse(
            field,
            value,
            &format!("{kind} {value}: the grant {kind}={value} would allow it"),
        );
    }

    fn needs_additions(&self) -> bool {
        !matches!(self.stage, Stage::Stored)
    }

    fn needs_limit_and_constraint(&self) -> bool {
        !matches!(self.stage, Stage::Stored | Stage::Restored)
    }

    fn is_own(&self, labels: &Labels) -> bool {
        labels.get(STACK_LABEL).is_some_and(|stack| stack == self.stack)
    }

    /// The rest of a name after `STACK_`.
    fn suffix<'n>(&self, name: &'n str) -> Option<&'n str> {
        name.strip_prefix(self.stack)?.strip_prefix('_')
    }

    /// Begins with an object. `stored` has the labels of the existing one with its name.
    fn begin(&mut self, kind: Kind, name: &str, stored: Option<&Labels>) {
        self.object = (kind, name.to_owned());
        let is_allowed =
            self.suffix(name).is_some() || stored.is_some_and(|labels| self.is_own(labels));
        let what = format!("a name that does not start with {}_", self.stack);
        self.require(is_allowed, "Name", &what);
    }

    /// Other labels need a grant, because programs such as Traefik obey them.
    fn check_labels(&mut self, field: &str, labels: &Labels, known: &[&str]) {
        for (key, value) in labels {
            let what = format!("a label with more than {LABEL_BYTES_MAX} bytes");
            self.require(value.len() <= LABEL_BYTES_MAX, field, &what);
            if key == STACK_LABEL {
                self.require(value == self.stack, field, "the label of another stack");
            } else if !known.contains(&key.as_str()) && !self.deployer.allows_label(key) {
                self.refuse_without_grant(field, "label", key);
            }
        }
    }

    pub(super) fn check_network(&mut self, spec: &NetworkSpec) {
        let NetworkSpec {
            name,
            labels,
            driver,
            options,
            ipv4: _,
            ipv6: _,
            internal: _,
            attachable: _,
            ingress,
            encrypted: _,
            pools,
            config_from,
            config_only,
        } = spec;
        let stored = self.state.network_by_name(name);
        self.begin(Kind::Network, name, stored.map(|network| &network.spec.labels));
        self.check_labels("Labels", labels, &[]);
        let is_overlay = match driver {
            NetworkDriver::Overlay => true,
            NetworkDriver::Bridge
            | NetworkDriver::Macvlan
            | NetworkDriver::Ipvlan
            | NetworkDriver::Host
            | NetworkDriver::None => false,
        };
        self.require(is_overlay, "Driver", "another driver than overlay");
        // An option can select the VXLAN identifier of another network.
        let has_options = options.keys().any(|key| key != "encrypted");
        self.require(!has_options, "Options", "driver_opts other than encrypted");
        self.require(!ingress, "Ingress", "an ingress network");
        self.require(pools.is_empty(), "IPAM", "subnets of its own choice in ipam");
        let is_plain = config_from.is_none() && !config_only;
        self.require(is_plain, "ConfigFrom", "the configuration of a node's network");
    }

    pub(super) fn check_content(&mut self, kind: Kind, spec: &ContentSpec) {
        // A template only reads the secrets and configs of its own task.
        let ContentSpec { name, labels, driver, templated: _ } = spec;
        let stored = if kind == Kind::Secret {
            self.state.secret_by_name(name).map(|secret| &secret.spec.labels)
        } else {
            self.state.config_by_name(name).map(|config| &config.spec.labels)
        };
        self.begin(kind, name, stored);
        self.check_labels("Labels", labels, &[]);
        self.require(driver.is_none(), "Driver", "a driver, which runs on the managers");
    }

    /// Checks the use of a secret or config. `stored` is the object to which the reference leads.
    /// The refusal does not show whether it exists.
    fn check_use(&mut self, field: &str, kind: Kind, name: &str, stored: Option<&ContentSpec>) {
        let is_granted = |name: &str| self.deployer.has(&format!("secret={name}"));
        let is_allowed = match (stored, self.stage) {
            (
                Some(stored),
                Stage::Request(_) | Stage::Stored | Stage::Planned | Stage::Restored,
            ) => self.is_own(&stored.labels) || is_granted(&stored.name),
            (None, Stage::Request(request)) => {
                let new = if kind == Kind::Secret { &request.secrets } else { &request.configs };
                is_granted(name)
                    || new.iter().any(|content| content.spec.name.eq_ignore_ascii_case(name))
            }
            // Only a version that has been replaced can refer to a removed object.
            (None, Stage::Stored | Stage::Planned | Stage::Restored) => true,
        };
        if !is_allowed {
            self.refuse_without_grant(field, "secret", name);
        }
    }
}
