//! The card of an update in progress. In a *trial*, which is a canary or blue-green update, the new
//! tasks (candidates) share the traffic with the stable ones.

use maud::{Html, html};
use report::ServiceView;
use report::trials::COMPARED_TIME;
use syntax::human;
use types::ServiceSpec;
use types::trial::{Trial, TrialState};

use super::states;
use crate::action::{Action, Verb};
use crate::parts::{Tone, action_button, badge, button, link, prose, table};
use crate::view::View;

/// The cards of the services of the page; `None` if none is being updated.
pub(super) fn cards(view: &View<'_>) -> Option<Html> {
    let cards: Vec<_> =
        view.services().into_iter().filter_map(|service| card(view, service)).collect();
    (!cards.is_empty()).then(|| html! { @for card in cards { (card) } })
}

fn card(view: &View<'_>, service_view: &ServiceView) -> Option<Html> {
    let state = states::update(service_view)?;
    let name = service_view.name();
    let service = &service_view.service;
    let status = service.update_status.as_ref()?;
    let trial = service.open_trial();
    let verb = if trial.is_some() { Verb::Promote } else { Verb::Restart };
    let retry = Action { verb, name: name.to_owned(), number: None, values: vec![] };
    Some(html! {
        .card.progress {
            .line {
                (link("services", name)) span { (report::services::image(service)) } (state)
                span.note {
                    @if trial.is_some_and(|trial| trial.state == TrialState::Waiting) {
                        "The new version waits for your decision."
                    } @else { (prose(&report::tasks::update_message(status, &view.swarm.tasks))) }
                }
                span.buttons {
                    @if service.is_paused() { (action_button(view.swarm, &retry, "Try again")) }
                    @else if trial.is_some() { (button(view.swarm, Verb::Promote, name)) }
                    @if service.previous_spec.is_some() { (rollback_button(view, &service.spec)) }
                }
            }
            @if let Some(trial) = trial {
                (steps(service_view, trial))
                @if !view.swarm.is_confined { (comparison(view, service_view, trial)) }
            } @else {
                label {
                    (service_view.updated) " of " (service_view.desired) " tasks are updated"
                    progress max=(service_view.desired) value=(service_view.updated) {}
                }
            }
        }
    })
}

/// The service of an application rolls back with its stack.
pub(super) fn rollback_button(view: &View<'_>, spec: &ServiceSpec) -> Html {
    match spec.application() {
        Some(stack) => button(view.swarm, Verb::RollBackStack, stack),
        None => button(view.swarm, Verb::RollBack, &spec.name),
    }
}

fn share(percent: u8) -> String {
    human::percent(f64::from(percent) / 100.0)
}

fn steps(ServiceView { service, .. }: &ServiceView, trial: Trial) -> Html {
    html! {
        p.line {
            "Steps"
            @for (index, step) in service.spec.update_steps().iter().enumerate() {
                @let tone = match index.cmp(&trial.passed_steps.into()) {
                    std::cmp::Ordering::Less => Tone::Good,
                    std::cmp::Ordering::Equal if service.is_paused() => Tone::Bad,
                    std::cmp::Ordering::Equal => Tone::Busy,
                    std::cmp::Ordering::Greater => Tone::Quiet,
                };
                // A step either moves a share of the traffic, or copies a shadow of it.
                @let prefix = if step.shadow > 0 { "shadow " } else { "" };
                @let time = step.duration.map(|time| format!(" for {}", human::duration(time).to_lowercase()));
                (badge(tone, &format!("{prefix}{}{}", share(step.share.max(step.shadow)), time.unwrap_or_default())))
            }
        }
    }
}

/// One row for each version, with the requests that the proxies have counted in the present step.
fn comparison(view: &View<'_>, ServiceView { service, .. }: &ServiceView, trial: Trial) -> Html {
    let traffic = view.meter.trials.traffic(service.id);
    let has_routes = service.spec.has_routes();
    let stable_spec = service.previous_spec.as_ref().unwrap_or(&service.spec);
    let versions = [
        ("Stable", &stable_spec.task, 100_u8.saturating_sub(trial.share)),
        ("Candidate", &service.spec.task, trial.share),
    ];
    let columns =
        ["Version", "Image", "Tasks", "Traffic", "Requests", "Errors (5xx)", "Mean latency"];
    let shown_columns = if has_routes { &columns[..] } else { &columns[..4] };
    let rows =
        table(shown_columns, versions.into_iter().enumerate(), |(side, (title, spec, percent))| {
            let tasks = view.swarm.tasks.iter().filter(|task| {
                task.service_id == service.id
                    && task.is_runnable()
                    && view.swarm.is_running(task)
                    && usize::from(report::tasks::is_candidate(service, task)) == side
            });
            let counts = traffic[side];
            html! { tr data-version=(title) {
                td { b { (title) } }
                td { (report::without_digest(&spec.container.image)) }
                td { (tasks.count()) }
                td { (share(percent)) }
                @if has_routes {
                    td { (counts.requests) }
                td.error[counts.errors > 0] { (counts.error_text()) }
                td { (counts.mean_latency()) }
            }
            } }
        });
    html! {
        (rows.unwrap_or_default())
        p.note {
            @if has_routes {
                "Counted in this step while the dashboard runs, for at most the last "
                (human::duration(COMPARED_TIME)) "."
            } @else {
                "Only the requests of routes are counted, and this service has none."
            }
        }
    }
}
