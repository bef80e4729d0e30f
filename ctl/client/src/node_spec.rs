//! Updates node specs. Retries if the node changes concurrently.

use proto::control::{GetNodeRequest, PlanNodeRequest, UpdateNodeRequest};
use types::service::labels::STOP_ANYWAY;
use types::{ChangePlan, Node, NodeRole, NodeSpec};

use crate::connection::connect::Connection;
use crate::error::{Error, retry_if_stale};
use crate::output;
use crate::output::change_plan::PlanFlags;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpdateOutcome {
    Updated,
    Unchanged,
}

/// Applies `edit` to the spec of the node with this name or ID.
pub async fn change(
    connection: &Connection,
    key: &str,
    edit: impl Fn(&mut NodeSpec) -> Result<(), Error>,
) -> Result<UpdateOutcome, Error> {
    change_stopping(connection, key, false, edit).await
}

/// Like [`change`], but can overrule the objections to the stops that follow.
pub async fn change_stopping(
    connection: &Connection,
    key: &str,
    stops_anyway: bool,
    edit: impl Fn(&mut NodeSpec) -> Result<(), Error>,
) -> Result<UpdateOutcome, Error> {
    retry_if_stale(async || {
        let node = read(connection, key).await?;
        let mut spec = node.spec.clone();
        edit(&mut spec)?;
        if spec == node.spec {
            crate::connection::stale::check_confirmed()?;
            return Ok(UpdateOutcome::Unchanged);
        }
        if stops_anyway {
            spec.labels.insert(STOP_ANYWAY.to_owned(), String::new());
        }
        write(connection, &node, &spec).await?;
        Ok(UpdateOutcome::Updated)
    })
    .await
}

/// Cancels a drain that has not changed the availability yet, with an update that changes nothing.
pub async fn cancel_drain(connection: &Connection, key: &str) -> Result<(), Error> {
    retry_if_stale(async || {
        let node = read(connection, key).await?;
        if node.is_about_to_drain() {
            write(connection, &node, &node.spec).await?;
        }
        Ok(())
    })
    .await
}

/// Returns the effects that [`change`] would have.
pub async fn plan(
    connection: &Connection,
    key: &str,
    edit: impl Fn(&mut NodeSpec) -> Result<(), Error>,
) -> Result<ChangePlan, Error> {
    plan_moving(connection, key, false, edit).await
}

/// Like [`plan`], but the volumes of services can move away first.
pub async fn plan_moving(
    connection: &Connection,
    key: &str,
    move_volumes: bool,
    edit: impl Fn(&mut NodeSpec) -> Result<(), Error>,
) -> Result<ChangePlan, Error> {
    let mut node = read(connection, key).await?;
    edit(&mut node.spec)?;
    let spec = Some((&node.spec).into());
    let request = PlanNodeRequest { key: node.id.to_string(), spec, move_volumes };
    Ok(connection.control().plan_node(request).await?.into_plan()?)
}

pub async fn read(connection: &Connection, key: &str) -> Result<Node, Error> {
    let request = GetNodeRequest { key: key.to_owned() };
    Ok(connection.control().get_node(request).await?.into_view()?.node)
}

async fn write(connection: &Connection, node: &Node, spec: &NodeSpec) -> Result<(), Error> {
    let version = node.meta.version.index;
    let request = UpdateNodeRequest { id: node.id.to_string(), version, spec: Some(spec.into()) };
    connection.control().update_node(request).await?;
    Ok(())
}

/// Prints the plan of [`set_role`] for each node.
pub async fn print_role_plans(
    connection: &Connection,
    keys: &[String],
    role: NodeRole,
    flags: &PlanFlags,
) -> Result<(), Error> {
    for key in keys {
        let planned = plan(connection, key, |spec| {
            spec.role = role;
            Ok(())
        });
        flags.print(&planned.await?)?;
    }
    Ok(())
}

/// Sets the role of nodes and prints the result for each. A failure does not stop the others.
pub async fn set_role(
    connection: &Connection,
    keys: &[String],
    role: NodeRole,
    stops_anyway: bool,
) -> Result<(), Error> {
    let mut errors = vec![];
    for key in keys {
        let assign_role = |spec: &mut NodeSpec| {
            spec.role = role;
            Ok(())
        };
        // A constraint on the role can end tasks. If the plan fails, the change reports the error.
        if let Ok(planned) = plan(connection, key, assign_role).await {
            output::warnings(&planned.risks);
        }
        match change_stopping(connection, key, stops_anyway, assign_role).await {
            Ok(UpdateOutcome::Updated) => output::line(match role {
                NodeRole::Manager => format!("Node {key} promoted to a manager in the swarm."),
                NodeRole::Worker => format!("Manager {key} demoted in the swarm."),
            })?,
            Ok(UpdateOutcome::Unchanged) => {
                output::line(format!("Node {key} is already a {role}."))?
            }
            Err(error) if keys.len() > 1 => errors.push(error.about(key)),
            Err(error) => errors.push(error),
        }
    }
    Error::join(errors)
}
