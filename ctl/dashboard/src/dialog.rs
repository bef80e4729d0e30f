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
    let plan = planned.as_ref().ok().map(|(plan, _)| plan);
    // Enter in a number confirms such a plan as soon as it arrives.
    let is_harmless = plan.is_some_and(|plan| plan.risks.is_empty() && plan.objections.is_empty());
    let has_input = verb.inputs().iter().all(|(flag, _)| !parameter(query, flag).is_empty());
    // `basis` is a fingerprint of the swarm, by which the server detects an outdated plan.
    let confirmation_query = planned
        .as_ref()
        .ok()
        .map(|(_, action)| format!("{}&basis={}", action.query(), action.basis(swarm)));
    let risks = types::risk::RiskKinds::unaccepted(plan.iter().flat_map(|plan| &plan.risks));
    html! {
        form autocomplete="off" {
            h2 #action { (title(verb, &name, plan)) }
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
                    data-harmless[is_harmless] value=[confirmation_query] {
                    @if risks.0.is_empty() { "Confirm" } @else { "Accept " (risks) }
                }
            }
        }
    }
}

/// For a node or an entry of the trash, `name` is an ID, and the plan has the name that users know.
fn title(verb: Verb, name: &str, plan: Option<&ChangePlan>) -> String {
    let label = verb.label();
    let object = plan.and_then(|plan| plan.objects.first()).map(|object| object.name.as_str());
    match verb {
        Verb::CreateSecret | Verb::CreateConfig => label.to_owned(),
        Verb::Drain | Verb::Activate => format!("{label} {}", object.unwrap_or("node")),
        Verb::RestoreVolume | Verb::ReplaceVolume => {
            format!("{label} {}", object.unwrap_or("volume"))
        }
        Verb::RollBackData => format!("Roll back {name} with its data"),
        Verb::BackUp => format!("Back up {name} now"),
        _ if verb.inputs().is_empty() => format!("{label} {name}"),
        _ => format!("{label} of {name}"),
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
        let details = html! { (task.node) " " (prose(&task.reason)) };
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
