//! The commands that run around the start and the stop of local containers.

use crate::container;
use crate::fields::{Fields, Item, join_pair};

/// The hooks of a service, each list in the order of the files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hooks {
    pub pre_start: Vec<InitContainer>,
    pub post_start: Vec<Hook>,
    pub pre_stop: Vec<Hook>,
}

/// A command for the containers of a service. An empty `user` or `directory` is that of the service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hook {
    pub command: Vec<String>,
    pub user: String,
    pub directory: String,
    pub environment: Vec<String>,
    pub is_privileged: bool,
}

/// An entry of `pre_start`: a container that must succeed before a new one of the service starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitContainer {
    /// An empty command is that of the image.
    pub hook: Hook,
    /// `None` for the image of the service.
    pub image: Option<String>,
    /// Whether it runs for each container of the service, and not once for all of them.
    pub is_per_replica: bool,
}

pub(crate) fn read(service: &mut Fields) -> Hooks {
    let mut commands = |key: &'static str| -> Vec<Hook> {
        service.list(key).iter().filter_map(Item::fields).map(read_hook).collect()
    };
    Hooks {
        post_start: commands("post_start"),
        pre_stop: commands("pre_stop"),
        pre_start: service.list("pre_start").iter().filter_map(read_init_container).collect(),
    }
}

fn read_init_container(item: &Item) -> Option<InitContainer> {
    let mut fields = item.fields()?;
    let image = fields.optional_text("image");
    if image.is_none() {
        fields.report_if_missing("command");
    }
    let is_per_replica = fields.flag("per_replica").unwrap_or_default();
    Some(InitContainer { hook: read_process(fields), image, is_per_replica })
}

pub(crate) fn read_hook(mut fields: Fields) -> Hook {
    fields.report_if_missing("command");
    read_process(fields)
}

fn read_process(mut fields: Fields) -> Hook {
    let context = fields.item.context;
    let variables = fields.pairs("environment").into_iter().map(|(name, value)| {
        let resolved = value.or_else(|| context.variable(&name));
        join_pair(name, resolved)
    });
    let hook = Hook {
        environment: variables.collect(),
        command: container::words(&mut fields, "command").unwrap_or_default(),
        user: fields.text("user"),
        directory: fields.text("working_dir"),
        is_privileged: fields.flag("privileged").unwrap_or_default(),
    };
    fields.report_unknown_keys();
    hook
}
