//! Conversions of change plans, which show a user the effects of a change on objects and tasks.

use std::collections::BTreeMap;

use types::change_plan::{
    ChangePlan, FieldChange, ObjectEffect, ObjectPlan, Objection, ObjectionKind, TaskEffect,
    TaskPlan,
};
use types::risk::{Risk, RiskKind};

use super::Field;
use super::message::{enums, messages};
use crate::{ConvertError, control};

enums! {
    ObjectEffect = control::ObjectEffect { Keep, Create, Update, Remove }
    TaskEffect = control::TaskEffect { Stop, Start, Wait }
    ObjectionKind = control::ObjectionKind { MemberDown, Migration, NoNode, Majority }
}

crate::same_variants! {
    RiskKind = control::RiskKind {
        SecondWriter, LeftData, UnkeptData, SplitVolume, Ended, Undone, UnknownLabel, NoNode,
        AddedLimit, Unprotected, Leftover, PrivateFile, OtherVersion, OtherProject, Unsaved, Unmasked,
        OtherCommit, SameAddress, Other
    }
}

/// Later releases add kinds, and their risks must still reach the user.
impl Field<i32> for RiskKind {
    fn encode(&self) -> i32 {
        control::RiskKind::from(*self).into()
    }

    fn decode(number: i32) -> Result<Self, ConvertError> {
        Ok(control::RiskKind::try_from(number).map_or(Self::Other, Into::into))
    }
}

// Absent messages decode as their `default` value. `volume_nodes` is sent beside the plan.
messages! {
    default ChangePlan = control::ChangePlan {
        objects, tasks, kept_tasks, risks, objections, new_sets, placement, target, saving;
        warnings = other_warnings
    } + volume_nodes: BTreeMap {} ! warnings(all_texts)
    required Objection = control::Objection { kind, service, reason }
    required Risk = control::Risk { kind, service, subject, nodes, problem, remedy, is_accepted }
    default ObjectPlan = control::ObjectPlan { kind, name, effect, fields }
    default FieldChange = control::FieldChange { field, old, new }
    default TaskPlan = control::TaskPlan { name, effect, node, reason }
}

// previous release: its client only shows the risks, and the objections to a drain, as warnings.
fn all_texts(plan: &ChangePlan) -> Vec<String> {
    let objections = plan.objections.iter().filter(|_| plan.is_of_node());
    objections.map(|objection| objection.reason.clone()).chain(plan.warnings_and_risks()).collect()
}
