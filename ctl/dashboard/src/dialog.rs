//! The form that shows the plan and the command of an action, before the user confirms it.

use maud::{Html, html};
use report::Snapshot;
use types::ChangePlan;
use types::change_plan::TaskEffect;

use crate::action::{Action, Verb};
use crate::address::parameter;
use crate::parts::{Tone, Variables, badge, command, differences, prose, table};

const SHOWN_TASKS_MAX: usize = 50;

/// Renders the dialog. `script.js` requests it again with all named inputs whenever one changes.
/// Those for the content of a secret or config have no `name`: only the confirmation sends it.
/// The script also writes the error of a failed confirmation into `#failure`.
pub(crate) fn form(
    swarm: &Snapshot,
    verb: Verb,
    query: &str,
    planned: &Result<(ChangePlan, Action), String>,
) -> Html {
    let name = parameter(query, "name");
    let number = parameter(query, "number");
    // An action on a node has its ID as `name`, and the heading shows the hostname instead.
    let node_view = name.parse().ok().and_then(|id| swarm.nodes.get(&id));
    let subject = node_view.map_or_else(|| name.clone(), |view| view.name.clone());
    let shows_subject = node_view.is_some() || !verb.creates();
    let has_input = verb.inputs().iter().all(|(flag, _)| !parameter(query, flag).is_empty());
    // `basis` is a fingerprint of the swarm, by which the server detects an outdated plan.
    let confirmation_query = planned
        .as_ref()
        .ok()
        .map(|(_, action)| format!("{}&basis={}", action.query(), action.basis(swarm)));
    let risks =
        types::risk::RiskKinds::unaccepted(planned.iter().flat_map(|(plan, _)| &plan.risks));
    html! {
        form autocomplete="off" {
            h2 #action { (verb.label()) @if verb.inputs().is_empty() { " " } @else { " of " } @if shows_subject { (subject) } }
            input type="hidden" name="verb" value=(verb.key());
            @if verb.creates() {
                label { "Name" input name="name" required autofocus; }
            } @else {
                input type="hidden" name="name" value=(name);
            }
            @if verb == Verb::Scale {
                label {
                    "Replicas"
                    input type="number" name="number" min="0" value=(number) required autofocus;
                }
            } @else {
                input type="hidden" name="number" value=(number);
            }
            @for (index, (flag, label)) in verb.inputs().iter().enumerate() {
                label {
                    (label)
                    input name=(flag) value=(parameter(query, flag)) required autofocus[index == 0]
                        spellcheck="false" autocapitalize="off";
                }
            }
            @if verb.has_content() {
                @let is_secret = matches!(verb, Verb::CreateSecret | Verb::UpdateSecret);
                label { "Content" textarea.masked[is_secret] rows="4" spellcheck="false" {} }
                label { "or a file" input type="file"; }
            }
            #plan {
                @match planned {
                    Ok((plan, action)) => {
                        h3 { "Plan" } (render_plan(plan))
                        h3 { "Command" } (command(swarm, &action.command()))
                    }
                    // Before the user has typed a name, an error would only distract.
                    Err(problem) => { @if !name.is_empty() { p.error[has_input] .sentence { (prose(problem)) } } }
                }
            }
            p.error #failure role="alert" {}
            footer {
                button type="button" data-close autofocus[!verb.has_content()] { "Cancel" }
                button.primary #confirm disabled[confirmation_query.is_none()]
                    value=[confirmation_query] {
                    @if risks.0.is_empty() { "Confirm" } @else { "Accept " (risks) }
                }
            }
        }
    }
}

fn render_plan(plan: &ChangePlan) -> Html {
    let count = |effect| plan.tasks.iter().filter(|task| task.effect == effect).count();
    let shown_tasks = plan.tasks.iter().take(SHOWN_TASKS_MAX);
    let task_table = table(&["Task", "Effect", "Node"], shown_tasks, |task| {
        let effect = match task.effect {
            TaskEffect::Start => badge(Tone::Good, "starts"),
            TaskEffect::Stop => badge(Tone::Quiet, "stops"),
            TaskEffect::Wait => badge(Tone::Warning, "waits"),
        };
        let details = html! { (task.node) " " (task.reason) };
        html! { tr { td { (task.name) } td { (effect) } td.wide { (details) } } }
    });
    html! {
        (differences(&plan.objects, Variables::Shown))
        @if let Some(target) = &plan.target { p { (target) } }
        @for warning in &plan.warnings { p { (prose(warning)) } }
        @for objection in &plan.objections { p { (prose(&objection.reason)) } }
        @for risk in &plan.risks {
            p { (badge(Tone::Warning, "risk")) " " (prose(&risk.to_string())) }
        }
        @if let Some(task_table) = task_table {
            p {
                "Tasks: " (count(TaskEffect::Start)) " start, " (count(TaskEffect::Stop)) " stop, "
                (count(TaskEffect::Wait)) " wait, " (plan.kept_tasks) " continue."
            }
            (task_table)
        }
    }
}
