//! Shows what a command would do: the changes of objects and tasks.

use clap::Args;
use types::ChangePlan;
use types::change_plan::{ObjectEffect, ObjectPlan, Objection, TaskEffect, TaskPlan};

use crate::error::Error;
use crate::output::format::{Format, json, print_objects};
use crate::output::table::table;
use crate::output::{self, push_line};

const TASKS_SHOWN_MAX: usize = 50;

#[derive(Args, Clone, Debug, Default)]
pub struct PlanFlags {
    /// Show what would change, stop and start, without doing it
    #[arg(long)]
    pub plan: bool,
    /// Format of the plan: json or a template, such as '{{len .Tasks}}'
    #[arg(long, value_name = "FORMAT", requires = "plan")]
    pub format: Option<Format>,
    /// Show the values of variables, commands and labels in the plan, which can be passwords
    #[arg(long, requires = "plan")]
    pub show_values: bool,
}

impl PlanFlags {
    /// The plan with the values that the user may see.
    #[must_use]
    pub fn visible(&self, mut plan: ChangePlan) -> ChangePlan {
        if !self.show_values {
            types::hidden::hide_values(&mut plan);
        }
        plan
    }

    pub fn print(&self, plan: &ChangePlan) -> Result<(), Error> {
        let visible = self.visible(plan.clone());
        if self.format.is_some() {
            print_objects(&[json(&visible)], self.format.as_ref())
        } else {
            Ok(output::write(&text(&visible, table))?)
        }
    }
}

/// The warnings, and the objects with their fields.
pub fn objects_text(plan: &ChangePlan) -> String {
    let mut page = String::new();
    if let Some(target) = &plan.target {
        push_line(&mut page, target);
    }
    for warning in plan.warnings_and_risks() {
        push_line(&mut page, format!("warning: {warning}"));
    }
    for Objection { service, reason, .. } in &plan.objections {
        if plan.is_of_node() {
            push_line(&mut page, format!("warning: {reason}"));
        } else {
            push_line(&mut page, format!("{service} waits while {reason}"));
        }
    }
    for object in &plan.objects {
        push_object(&mut page, object);
    }
    for sentence in plan.placement.iter().chain(&plan.new_sets) {
        push_line(&mut page, sentence);
    }
    page
}

fn text(plan: &ChangePlan, write_table: fn(&[Vec<String>]) -> String) -> String {
    let mut page = objects_text(plan);
    if !plan.tasks.is_empty() {
        push_tasks(&mut page, &plan.tasks, write_table);
    }
    let count = |effect| plan.tasks.iter().filter(|task| task.effect == effect).count();
    let stops = count(TaskEffect::Stop);
    let starts = count(TaskEffect::Start);
    let waits = count(TaskEffect::Wait);
    let kept = plan.kept_tasks;
    let summary = format!("{starts} start, {stops} stop, {waits} wait, {kept} continue");
    format!("{page}\nTasks: {summary}. Nothing was changed.\n")
}

fn push_tasks(page: &mut String, tasks: &[TaskPlan], write_table: fn(&[Vec<String>]) -> String) {
    let mut rows = vec![["TASK", "EFFECT", "NODE", "REASON"].map(str::to_owned).to_vec()];
    for task in tasks.iter().take(TASKS_SHOWN_MAX) {
        let effect = match task.effect {
            TaskEffect::Stop => "stop",
            TaskEffect::Start => "start",
            TaskEffect::Wait => "wait",
        };
        let cells = [&task.name, effect, &task.node, &task.reason];
        rows.push(cells.map(|cell| types::escape::value(cell).into_owned()).to_vec());
    }
    page.push('\n');
    page.push_str(&write_table(&rows));
    if tasks.len() > TASKS_SHOWN_MAX {
        let more = tasks.len() - TASKS_SHOWN_MAX;
        push_line(page, format!("... and {more} more: use --format json"));
    }
}

fn push_object(page: &mut String, object: &ObjectPlan) {
    let effect = match object.effect {
        ObjectEffect::Keep => "unchanged",
        ObjectEffect::Create => "created",
        ObjectEffect::Update => "updated",
        ObjectEffect::Remove => "removed",
    };
    push_line(page, format!("{} {}: {effect}", object.kind, object.name));
    page.push_str(&fields_text(object));
}

/// An indented line for each changed key.
pub fn fields_text(object: &ObjectPlan) -> String {
    let mut page = String::new();
    for change in report::changes::of_object(object) {
        let sign = match (&change.old, &change.new) {
            (Some(_), Some(_)) => '~',
            (Some(_), None) => '-',
            (None, _) => '+',
        };
        push_line(&mut page, format!("  {sign} {}", change.text()));
    }
    page
}

#[cfg(test)]
mod tests {
    use types::change_plan::FieldChange;

    use super::*;

    #[test]
    fn text_names_changes_and_reasons() {
        let task = |name: &str, effect, node: &str, reason: &str| TaskPlan {
            name: name.to_owned(),
            effect,
            node: node.to_owned(),
            reason: reason.to_owned(),
        };
        let change = |field: &str, old: Option<&str>, new: Option<&str>| FieldChange {
            field: field.to_owned(),
            old: old.map(str::to_owned),
            new: new.map(str::to_owned),
        };
        let plan = ChangePlan {
            objects: vec![ObjectPlan {
                kind: "service".to_owned(),
                name: "web".to_owned(),
                effect: ObjectEffect::Update,
                fields: vec![
                    // The sequence would clear the screen, so it must be escaped.
                    change("ContainerSpec.Image", Some("web:1"), Some("web:2\x1b[2J")),
                    change("ContainerSpec.Env", None, Some("A=1")),
                    change("ContainerSpec.Env", Some("B=1"), None),
                ],
            }],
            tasks: vec![
                task("web.1", TaskEffect::Stop, "n1", ""),
                task("web.1", TaskEffect::Wait, "", "no suitable node"),
            ],
            kept_tasks: 2,
            ..ChangePlan::default()
        };
        assert_eq!(
            text(&plan, output::table::plain),
            "service web: updated\n\
             \x20 ~ image: web:1 → web:2\\u001b[2J\n\
             \x20 + environment.A: 1\n\
             \x20 - environment.B: 1\n\
             \n\
             TASK      EFFECT    NODE      REASON\n\
             web.1     stop      n1\n\
             web.1     wait                no suitable node\n\
             \n\
             Tasks: 0 start, 1 stop, 1 wait, 2 continue. Nothing was changed.\n"
        );
    }
}
