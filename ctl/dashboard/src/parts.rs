//! Reusable HTML components of the pages, such as badges, links, buttons and tables.

use maud::{Html, Output, ToHtml, html};
use report::changes::Change;
use report::{NodeView, Snapshot};
use syntax::human;
use types::change_plan::{ObjectEffect, ObjectPlan};
use types::route::Route;
use types::{Labels, Timestamp};

use crate::action::{Action, Verb};
use crate::address::object_url;

const SHOWN_ROWS_MAX: usize = 200;
/// Stands for the value of a variable, and does not show its length.
pub(crate) const MASK: &str = "••••••••";

/// How a state is judged: `Busy` is still in progress, and `Quiet` needs no attention, like an
/// ended task. The style sheet gives each a symbol and a color.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tone {
    Good,
    Busy,
    Warning,
    Bad,
    Quiet,
}

impl ToHtml for Tone {
    fn append_html_to(&self, class: &mut Output) {
        class.push(match self {
            Self::Good => "good",
            Self::Busy => "busy",
            Self::Warning => "warning",
            Self::Bad => "bad",
            Self::Quiet => "quiet",
        });
    }
}

pub(crate) fn badge(tone: Tone, text: &str) -> Html {
    html! { span.badge.(tone) { (text) } }
}

/// A link to the page of an object. `kind` is the first segment of its path, such as `services`.
pub(crate) fn link(kind: &str, name: &str) -> Html {
    html! { a href=(object_url(kind, name)) { (name) } }
}

pub(crate) fn node_link(node: Option<&NodeView>) -> Html {
    let Some(NodeView { node, name, .. }) = node else { return Html::default() };
    html! { a href={ "nodes/" (node.id) } { (name) } }
}

pub(crate) fn ago(now: Timestamp, then: Timestamp) -> Html {
    html! { @if then.is_set() { time title=(then) { (human::ago(now, then)) } } }
}

/// An empty element, which `script.js` fills with the time in the user's time zone, and with the
/// date unless that is today.
pub(crate) fn clock(at: Timestamp) -> Html {
    html! { time datetime=(at) {} }
}

/// The name of an image without its digest, with the full reference as tooltip.
pub(crate) fn image(reference: &str) -> Html {
    html! { span title=(reference) { (report::without_digest(reference)) } }
}

/// Renders a message, with the commands between its backticks as code.
pub(crate) fn prose(text: &str) -> Html {
    prose_with(text, str::to_owned)
}

/// Like [`prose`], but passes each command through `rewrite_command`.
pub(crate) fn prose_with(text: &str, rewrite_command: impl Fn(&str) -> String) -> Html {
    html! {
        @for (index, part) in text.split('`').enumerate() {
            @let is_in_backticks = index % 2 == 1;
            @if is_in_backticks { code { (rewrite_command(part)) } } @else { (part) }
        }
    }
}

/// A button for which `script.js` opens the dialog of an [`Action`]. Readers see no buttons.
pub(crate) fn button(swarm: &Snapshot, verb: Verb, name: &str) -> Html {
    button_with_number(swarm, verb, name, None)
}

/// Like [`button`], with the initial replica count, or the deployment to which a rollback returns.
pub(crate) fn button_with_number(
    swarm: &Snapshot,
    verb: Verb,
    name: &str,
    number: Option<u64>,
) -> Html {
    action_button(
        swarm,
        &Action { verb, name: name.to_owned(), number, values: vec![] },
        verb.label(),
    )
}

/// A button whose dialog starts with the values of `action`.
pub(crate) fn action_button(swarm: &Snapshot, action: &Action, label: &str) -> Html {
    html! {
        @if !swarm.is_reader {
            button.primary[action.verb == Verb::Promote] data-plan=(action.query()) { (label) }
        }
    }
}

/// A command of `swarmctl` with these arguments, and a button that copies it.
pub(crate) fn command(swarm: &Snapshot, arguments: &str) -> Html {
    let line = format!("{} {arguments}", swarm.program);
    html! {
        .command {
            code { (line) }
            @if !swarm.is_reader { button.small type="button" data-copy=(line) { "Copy" } }
        }
    }
}

/// A link to a terminal in a container. Readers see none.
pub(crate) fn terminal_link(swarm: &Snapshot, container: &str) -> Html {
    html! { @if !swarm.is_reader { a.button href=(object_url("terminal", container)) { "Terminal" } } }
}

/// A link that opens the site of a route. No site has the name of a wildcard.
pub(crate) fn site_link(swarm: &Snapshot, route: &Route) -> Html {
    html! {
        @if route.host.starts_with('*') { span { (route.name()) } }
        @else { a.site href=(swarm.url(route)) target="_blank" rel="noreferrer" { (route.name()) } }
    }
}

/// A table with a row for each of the first [`SHOWN_ROWS_MAX`] items. `None` without items.
pub(crate) fn table<T>(
    columns: &[&str],
    items: impl IntoIterator<Item = T>,
    row: impl Fn(T) -> Html,
) -> Option<Html> {
    // `count` below may poll the iterator again after its end.
    let mut items = items.into_iter().fuse();
    let rows: Vec<_> = items.by_ref().take(SHOWN_ROWS_MAX).map(row).collect();
    (!rows.is_empty()).then(|| table_markup(columns, &rows, items.count()))
}

fn table_markup(columns: &[&str], rows: &[Html], omitted_rows: usize) -> Html {
    html! {
        .table tabindex="0" {
            table {
                thead { tr { @for column in columns {
                    @if column.is_empty() { td {} } @else { th scope="col" { (column) } }
                } } }
                tbody { @for row in rows { (row) } }
            }
        }
        @if omitted_rows > 0 {
            p.note { (omitted_rows) " more are not shown. The search finds them." }
        }
    }
}

/// The section exists even without content, because `script.js` merges elements by position.
pub(crate) fn section(title: &str, content: Option<Html>) -> Html {
    html! { section { @if let Some(content) = content { h2 { (title) } (content) } } }
}

/// A list of names and values, without the empty values.
pub(crate) fn facts(facts: &[(&str, Html)]) -> Html {
    let shown = facts.iter().filter(|(_, value)| !value.clone().into_string().is_empty());
    html! { dl.facts { @for (name, value) in shown { div { dt { (name) } dd { (value) } } } } }
}

pub(crate) fn labels(labels: &Labels) -> Html {
    let own = labels.iter().filter(|(key, _)| !key.starts_with("com.docker.stack."));
    html! { @for (key, value) in own { code.label { (key) "=" (value) } " " } }
}

/// How the values of environment variables appear, which may be passwords.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Variables {
    /// For a change that the user is about to confirm.
    Shown,
    /// Until the user opens them.
    Masked,
}

/// The old and new values of the fields that a change sets, for each object.
pub(crate) fn differences(objects: &[ObjectPlan], variables: Variables) -> Html {
    html! {
        @for object in objects {
            .diff {
                p {
                    (object.kind) " " b { (object.name) } ": "
                    @match object.effect {
                        ObjectEffect::Keep => "unchanged",
                        ObjectEffect::Create => "created",
                        ObjectEffect::Update => "updated",
                        ObjectEffect::Remove => "removed",
                    }
                }
                @for change in report::changes::of_object(object) {
                    @if variables == Variables::Masked && change.is_of_environment() {
                        details.variable {
                            summary { (difference(&change, &format!("{}: {MASK}", change.key))) }
                            (difference(&change, &change.text()))
                        }
                    } @else {
                        (difference(&change, &change.text()))
                    }
                }
            }
        }
    }
}

fn difference(change: &Change, text: &str) -> Html {
    html! {
        @match (&change.old, &change.new) {
            (Some(_), Some(_)) => span.changed { "~ " (text) },
            (Some(_), None) => del { "− " (text) },
            (None, _) => ins { "+ " (text) },
        }
    }
}

#[cfg(test)]
mod tests {
    use types::change_plan::differences as changed_fields;

    use super::*;

    #[test]
    fn masked_variables_are_only_visible_once_they_are_opened() {
        let spec = |variables: &[&str]| serde_json::json!({ "TaskTemplate": { "ContainerSpec": { "Env": variables } } });
        let fields =
            changed_fields(&spec(&["A=hunter1", "B=hunter2"]), &spec(&["A=hunter3", "C=hunter4"]));
        let objects = [ObjectPlan { kind: "service".to_owned(), fields, ..ObjectPlan::default() }];
        let masked = differences(&objects, Variables::Masked).into_string();
        let visible: String = masked
            .split("</details>")
            .map(|part| part.split("</summary>").next().unwrap_or_default())
            .collect();
        assert!(visible.contains("environment.A: ••") && !visible.contains("hunter"), "{visible}");
        assert!(masked.contains("hunter1 → hunter3"), "{masked}");
        assert!(!differences(&objects, Variables::Shown).into_string().contains(MASK));
    }
}
