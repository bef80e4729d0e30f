//! The changes that users can make in the dashboard, and the equivalent `swarmctl` commands.

use report::{Snapshot, quote};

use crate::address::parameter;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    Scale,
    Restart,
    ChangeImage,
    SetVariable,
    RemoveVariable,
    ChangeLimits,
    Promote,
    RollBack,
    RollBackStack,
    RollBackData,
    RestoreVolume,
    ReplaceVolume,
    Drain,
    Activate,
    RunJob,
    BackUp,
    CreateSecret,
    UpdateSecret,
    CreateConfig,
    UpdateConfig,
}

/// Rows of (verb, key in requests, button label, subcommand of `swarmctl`). A verb is the index of
/// its row, so the order must be that of the enum.
const VERBS: [(Verb, &str, &str, &str); 20] = [
    (Verb::Scale, "scale", "Scale", "service scale"),
    (Verb::Restart, "restart", "Restart", "service update --force"),
    (Verb::ChangeImage, "image", "Change image", "service update"),
    (Verb::SetVariable, "variable", "Set variable", "service update"),
    (Verb::RemoveVariable, "variable-rm", "Remove variable", "service update"),
    (Verb::ChangeLimits, "limits", "Change limits", "service update"),
    (Verb::Promote, "promote", "Promote", "service promote"),
    (Verb::RollBack, "rollback", "Roll back", "service rollback"),
    (Verb::RollBackStack, "stack-rollback", "Roll back", "rollback"),
    (Verb::RollBackData, "data-rollback", "Roll back with data", "rollback --data"),
    (Verb::RestoreVolume, "volume-restore", "Restore", "volume restore"),
    (Verb::ReplaceVolume, "volume-replace", "Restore", "volume restore --replace"),
    (Verb::Drain, "drain", "Drain", "node update --availability drain"),
    (Verb::Activate, "activate", "Activate", "node update --availability active"),
    (Verb::RunJob, "run", "Run", "job run"),
    (Verb::BackUp, "backup", "Back up now", "backup run"),
    (Verb::CreateSecret, "secret-create", "New secret", "secret create"),
    (Verb::UpdateSecret, "secret-update", "Update", "secret update"),
    (Verb::CreateConfig, "config-create", "New config", "config create"),
    (Verb::UpdateConfig, "config-update", "Update", "config update"),
];

impl Verb {
    pub(crate) fn from_query(query: &str) -> Result<Self, String> {
        let key = parameter(query, "verb");
        let found = VERBS.iter().find(|(_, verb_key, ..)| *verb_key == key).map(|(verb, ..)| *verb);
        found.ok_or_else(|| {
            format!("invalid verb {key:?}: use one of {}", VERBS.map(|(_, key, ..)| key).join(", "))
        })
    }

    pub(crate) fn key(self) -> &'static str {
        let (_, key, ..) = VERBS[self as usize];
        key
    }

    pub(crate) fn label(self) -> &'static str {
        let (_, _, label, _) = VERBS[self as usize];
        label
    }

    /// The flags of `service update` whose values the user enters, each with its label.
    pub(crate) fn inputs(self) -> &'static [(&'static str, &'static str)] {
        match self {
            Self::ChangeImage => &[("image", "Image")],
            Self::SetVariable => &[("env-add", "Variable, as NAME=value")],
            Self::RemoveVariable => &[("env-rm", "Name")],
            Self::ChangeLimits => &[
                ("limit-cpu", "CPUs of each task, such as 0.5, or 0 for no limit"),
                ("limit-memory", "Memory of each task, such as 256M, or 0 for no limit"),
            ],
            _ => &[],
        }
    }

    pub(crate) fn creates(self) -> bool {
        matches!(self, Self::CreateSecret | Self::CreateConfig)
    }

    pub(crate) fn has_content(self) -> bool {
        self.creates() || matches!(self, Self::UpdateSecret | Self::UpdateConfig)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Action {
    pub verb: Verb,
    /// The name of the service, stack, secret or config, or the ID of the node or the trash entry.
    pub name: String,
    /// The replica count for scaling, or the number of the deployment to which a rollback returns.
    pub number: Option<u64>,
    /// One value for each of the verb's inputs.
    pub(crate) values: Vec<String>,
}

impl Action {
    pub(crate) fn parse(query: &str) -> Result<Self, String> {
        let verb = Verb::from_query(query)?;
        let name = parameter(query, "name").trim().to_owned();
        let number = match parameter(query, "number").trim() {
            "" if verb != Verb::Scale => None,
            text => Some(
                syntax::count(text)
                    .map_err(|problem| format!("invalid number {text:?}: {problem}"))?,
            ),
        };
        if name.is_empty() {
            return Err("a name is required".to_owned());
        }
        let read = |(flag, _): &(&str, &str)| parameter(query, flag).trim().to_owned();
        let values: Vec<String> = verb.inputs().iter().map(read).collect();
        // Without a value, the command would take that of the dashboard's own environment.
        if verb == Verb::SetVariable && values[0].find('=').is_none_or(|index| index == 0) {
            return Err("enter a variable such as LEVEL=debug".to_owned());
        }
        if values.iter().any(String::is_empty) {
            return Err("fill in each field".to_owned());
        }
        Ok(Self { verb, name, number, values })
    }

    pub(crate) fn query(&self) -> String {
        let number = self.number.map(|number| number.to_string()).unwrap_or_default();
        let pairs = [("verb", self.verb.key()), ("name", &self.name), ("number", &number)];
        let inputs = self.verb.inputs().iter().map(|(flag, _)| flag).zip(&self.values);
        form_urlencoded::Serializer::new(String::new())
            .extend_pairs(pairs)
            .extend_pairs(inputs)
            .finish()
    }

    /// The entered values as flags of `service update`, such as `--image=web:2`.
    #[must_use]
    pub fn flags(&self) -> Vec<String> {
        let inputs = self.verb.inputs().iter().zip(&self.values);
        inputs.map(|((flag, _), value)| format!("--{flag}={value}")).collect()
    }

    /// The arguments of `swarmctl` that do the same.
    pub(crate) fn command(&self) -> String {
        let (.., subcommand) = VERBS[self.verb as usize];
        let name = quote(&self.name);
        match (self.verb, self.number) {
            (Verb::Scale, Some(number)) => format!("{subcommand} {name}={number}"),
            (Verb::RollBack | Verb::RollBackStack | Verb::RollBackData, Some(number)) => {
                format!("{subcommand} --to {number} {name}")
            }
            (verb, _) if verb.has_content() => format!("{subcommand} {name} FILE"),
            _ => {
                let flags: String = self.flags().iter().map(|flag| quote(flag) + " ").collect();
                format!("{subcommand} {flags}{name}")
            }
        }
    }

    /// A fingerprint of the state on which the action is based: the number of each service's
    /// deployment, and for a promotion the canary steps that it has passed. The server refuses the
    /// action if this has changed since the preview: a second rollback has another target.
    pub(crate) fn basis(&self, swarm: &Snapshot) -> String {
        let services = swarm.services.iter().filter(|service| match self.verb {
            Verb::RollBack | Verb::Promote => service.name() == self.name,
            Verb::RollBackStack | Verb::RollBackData => service.stack() == Some(&self.name),
            _ => false,
        });
        let positions = services.map(|service| {
            let step = match service.service.trial {
                Some(trial) if self.verb == Verb::Promote => trial.passed_steps,
                _ => 0,
            };
            format!("{}.{step}", service.service.present_deployment().number)
        });
        positions.collect::<Vec<_>>().join("-")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_action_survives_its_query() {
        for (verb, ..) in VERBS {
            let values = vec!["A=&".to_owned(); verb.inputs().len()];
            let action = Action { verb, name: "a&b=ü".to_owned(), number: Some(2), values };
            assert_eq!(Action::parse(&action.query()), Ok(action));
        }
    }

    #[test]
    fn queries_become_commands_or_errors() {
        for (query, expected) in [
            ("verb=scale&name=web&number=0", "service scale web=0"),
            ("verb=rollback&name=web&number=2", "service rollback --to 2 web"),
            ("verb=stack-rollback&name=shop", "rollback shop"),
            ("verb=data-rollback&name=shop&number=3", "rollback --data --to 3 shop"),
            ("verb=volume-replace&name=3f9a", "volume restore --replace 3f9a"),
            ("verb=secret-create&name=a';b", r"secret create 'a'\'';b' FILE"),
            ("verb=scale&name=web", "invalid number \"\""),
            ("verb=scale&name=web&number=-1", "invalid number \"-1\""),
            ("verb=variable&name=web&env-add=A=b c", "service update '--env-add=A=b c' web"),
            ("verb=variable&name=web&env-add=HOME", "enter a variable"),
            ("verb=image&name=web", "fill in each field"),
            ("verb=drain", "a name is required"),
            ("", "invalid verb"),
        ] {
            let text = Action::parse(query).map_or_else(|error| error, |action| action.command());
            assert!(text.starts_with(expected), "{query}: {text}");
        }
    }
}
