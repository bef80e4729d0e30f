//! Conversions of change plans, which show a user the effects of a change on objects and tasks.

use types::change_plan::{ChangePlan, FieldChange, ObjectEffect, ObjectPlan, TaskEffect, TaskPlan};

use super::message::{enums, messages};
use crate::control;

enums! {
    ObjectEffect = control::ObjectEffect { Keep, Create, Update, Remove }
    TaskEffect = control::TaskEffect { Stop, Start, Wait }
}

// Absent messages decode as their `default` value.
messages! {
    default ChangePlan = control::ChangePlan { objects, tasks, kept_tasks, warnings }
    default ObjectPlan = control::ObjectPlan { kind, name, effect, fields }
    default FieldChange = control::FieldChange { field, old, new }
    default TaskPlan = control::TaskPlan { name, effect, node, reason }
}
