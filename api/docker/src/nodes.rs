//! Calls about the nodes of the cluster.

use http::StatusCode;

use crate::filters::is_selected;
use crate::request::Request;
use crate::response::{Answer, empty, ok};
use crate::wire::cluster::node as to_wire_node;
use crate::wire::node::NodeSpec;

pub(crate) async fn list(request: Request) -> Answer {
    let api = request.cluster().await?;
    let mut filters = request.query.filters()?;
    let membership = filters.take("membership");
    if let Some(other) =
        membership.iter().find(|value| !["accepted", "pending"].contains(&value.as_str()))
    {
        let text = format!("Invalid membership filter: '{other}'");
        return Err(crate::Error::internal(text)); // Docker answers with status 500.
    }
    let cluster = api.cluster()?; // The cluster object has the root CAs that nodes are shown with.
    // No node is ever pending here, so a filter without `accepted` matches nothing.
    let views = if is_selected(&membership, |value| value == "accepted") {
        api.list_nodes(filters.as_slice())?.nodes
    } else {
        vec![]
    };
    ok(&views.iter().map(|view| to_wire_node(view, &cluster)).collect::<Vec<_>>())
}

pub(crate) async fn inspect(request: Request) -> Answer {
    let api = request.cluster().await?;
    if request.key() == "self" {
        // Clients replace `self` with the ID from `GET /info`, so Docker does not know this name.
        return Err(crate::Error::not_found("node self not found"));
    }
    let view = api.get_node(request.key())?;
    ok(&to_wire_node(&view, &api.cluster()?))
}

pub(crate) async fn update(mut request: Request) -> Answer {
    let api = request.cluster().await?;
    let version = request.query.object_version("node")?;
    let spec: NodeSpec = request.json().await?;
    let id = api.get_node(request.key())?.node.id;
    api.update_node(id, version, spec.try_into()?).await?;
    Ok(empty(StatusCode::OK))
}

pub(crate) async fn remove(request: Request) -> Answer {
    let api = request.cluster().await?;
    let force = request.query.flag("force");
    api.remove_node(request.key(), force).await?;
    Ok(empty(StatusCode::OK))
}
