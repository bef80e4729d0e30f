//! The histories of services and stacks in snapshots.

use proto::objects::DeploymentOutcome;
use proto::store as wire;
use types::deployment::Deployment;

use crate::earlier::Earlier;
use crate::{Kind, ObjectId, State};

pub(super) fn encode_histories(state: &State) -> Vec<wire::History> {
    let histories = state.histories.iter().map(|(id, history)| wire::History {
        id: id.text().to_owned(),
        is_stack: matches!(id, ObjectId::Stack(_)),
        deployments: history.iter().map(encode_deployment).collect(),
    });
    histories.collect()
}

fn encode_deployment(earlier: &Earlier) -> wire::EarlierDeployment {
    wire::EarlierDeployment {
        deployment: Some((&earlier.deployment).into()),
        outcome: DeploymentOutcome::from(earlier.outcome).into(),
        settings: earlier.settings.bytes().to_vec(),
    }
}

/// Adds a history to the state. Returns `None` if it is invalid.
pub(super) fn decode_history(state: &mut State, message: wire::History) -> Option<()> {
    let kind = if message.is_stack { Kind::Stack } else { Kind::Service };
    let id = ObjectId::parse(kind, &message.id).ok()?;
    let history: Option<Vec<Earlier>> =
        message.deployments.into_iter().map(|entry| decode_deployment(entry, kind)).collect();
    state.histories.insert(id, history?.into());
    Some(())
}

fn decode_deployment(message: wire::EarlierDeployment, owner_kind: Kind) -> Option<Earlier> {
    let outcome = message.outcome().into();
    let deployment = Deployment::try_from(message.deployment?).ok()?;
    let earlier = Earlier::new(deployment, outcome).with_settings(message.settings);
    // The references to images and contents are not stored, but derived from the settings.
    let specs = if owner_kind == Kind::Stack {
        earlier.objects().unwrap_or_default().services
    } else {
        Vec::from_iter(earlier.spec())
    };
    Some(earlier.with_references_of(&specs))
}
