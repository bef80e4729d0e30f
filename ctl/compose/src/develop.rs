//! The section `develop` of a service, which `compose watch` follows.

use std::path::PathBuf;

use crate::fields::{Fields, Item};
use crate::hooks::{Hook, read_hook};

/// An entry of `develop.watch`: files, and the reaction to their changes.
#[derive(Clone, Debug)]
pub struct WatchRule {
    /// The absolute path of a file or directory.
    pub path: PathBuf,
    /// Patterns as in `.dockerignore`, relative to `path`. An empty `include` selects all files.
    pub include: Vec<String>,
    pub ignore: Vec<String>,
    /// The path in the containers to which changed files are copied, if they are.
    pub target: Option<String>,
    /// Whether all files are also copied when the watch starts.
    pub syncs_initially: bool,
    /// The step after the copy.
    pub reaction: Option<Reaction>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reaction {
    Rebuild,
    Restart,
    Exec(Hook),
}

pub(crate) fn read(service: &mut Fields) -> Vec<WatchRule> {
    let Some(mut develop) = service.section("develop") else { return vec![] };
    let rules = develop.list("watch").iter().filter_map(read_rule).collect();
    develop.report_unknown_keys();
    rules
}

fn read_rule(item: &Item) -> Option<WatchRule> {
    let mut fields = item.fields()?;
    let path = fields.required("path").and_then(|path| Some(path.resolve_path(path.text()?)));
    fields.report_if_missing("action");
    let action =
        fields.choice("action", &["sync", "rebuild", "restart", "sync+restart", "sync+exec"]);
    let syncs = action.is_some_and(|action| action.starts_with("sync"));
    if syncs {
        fields.report_if_missing("target");
    }
    if action == Some("sync+exec") {
        fields.report_if_missing("exec");
    }
    let hook = fields.section("exec").map(read_hook);
    let rule = WatchRule {
        path: path.clone().unwrap_or_default(),
        include: fields.texts("include"),
        ignore: fields.texts("ignore"),
        target: fields.optional_text("target").filter(|_| syncs),
        syncs_initially: fields.flag("initial_sync").unwrap_or_default(),
        reaction: match action {
            Some("rebuild") => Some(Reaction::Rebuild),
            Some("restart" | "sync+restart") => Some(Reaction::Restart),
            Some("sync+exec") => hook.map(Reaction::Exec),
            _ => None,
        },
    };
    fields.report_unknown_keys();
    path.and(Some(rule))
}
