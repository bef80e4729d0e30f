//! The settings of a service, with the keys of compose files.

use maud::{Html, html};
use report::ServiceView;
use report::changes::Change;

use crate::action::{Action, Verb};
use crate::parts::{MASK, action_button, table};
use crate::view::View;

pub(super) fn page(view: &View<'_>, service: &ServiceView) -> Html {
    let spec = &service.service.spec;
    let button = |verb: Verb, values: Vec<String>, label: &str| {
        let action = Action { verb, name: spec.name.clone(), number: None, values };
        action_button(view.swarm, &action, label)
    };
    let (variables, others): (Vec<Change>, _) =
        report::changes::settings(spec, &view.swarm.networks)
            .into_iter()
            .partition(|setting| setting.variable().is_some());
    let limits = &spec.task.resources.limits;
    // A rounded size would change the limit if the user only edits the other field.
    let memory = match limits.memory_bytes {
        bytes if bytes > 0 && bytes.is_multiple_of(1 << 20) => format!("{}M", bytes >> 20),
        bytes => bytes.to_string(),
    };
    let limit_values = vec![types::cpus::decimal(limits.nano_cpus), memory];
    let variable_table = table(&["Name", "Value", ""], &variables, |setting| {
        let name = setting.variable().unwrap_or_default();
        html! { tr {
            td { code { (name) } }
            td.wide.main { details #{ "variable-" (name) } {
                summary aria-label={ "Show the value of " (name) } { (MASK) }
                code { (setting.new.as_deref().unwrap_or_default()) }
            } }
            td.end {
                (button(Verb::SetVariable, vec![format!("{name}=")], "Change")) " "
                (button(Verb::RemoveVariable, vec![name.to_owned()], "Remove"))
            }
        } }
    });
    let other_table = table(&["Key", "Value"], &others, |setting| {
        html! { tr { td { code { (setting.key) } } td.wide.main { code { (setting.new.as_deref().unwrap_or_default()) } } } }
    });
    html! {
        .heading { h2 { "Environment" } (button(Verb::SetVariable, vec![], Verb::SetVariable.label())) }
        div { (variable_table.unwrap_or_else(|| html! { p.note { "The service sets no variables." } })) }
        .heading { h2 { "Other settings" } (button(Verb::ChangeLimits, limit_values, Verb::ChangeLimits.label())) }
        (other_table.unwrap_or_default())
        p.note { "Settings with their default value are not listed." }
    }
}
