//! Calls about the nodes of the cluster.

use http::StatusCode;

use crate::filters::is_selected;
use crate::request::Request;
use crate::response::{Answer, empty, ok};
use crate::wire::cluster::node;
use crate::wire::node::NodeSpec;

pub(crate) async fn list(request: Request) -> Answer {
    let api = request.cluster().await?;
    let mut filters = request.query.filters()?;
    let membership = filters.take("membership");
    if let Some(other) =
        membership.iter().find(|value| !["accepted", "pending"].contains(&value.as_str()))
    {
        let text = format!("Invalid membership filter: '{other}'");
        return Err(crate::Error::internal(text));
    }
    let cluster = api.cluster()?;
    // No node is ever pending here, so a filter without `accepted` matches nothing.
    let nodes = if is_selected(&membership, |value| value == "accepted") {
        api.list_nodes(filters.as_slice())?.nodes
    } else {
        vec![]
    };
    let nodes = nodes.iter().map(|view| node(view, &cluster));
    ok(&nodes.collect::<Vec<_>>())
}

pub(crate) async fn inspect(request: Request) -> Answer {
    let api = request.cluster().await?;
    if request.key() == "self" {
        // Clients replace `self` with the ID from `GET /info`, so Docker does not know this name.
        return Err(crate::Error::not_found("node self not found"));
    }
    ok(&node(&api.get_node(request.key())?, &api.cluster()?))
}

pub(crate) async fn update(mut request: Request) -> Answer {
    let api = request.cluster().await?;
    let version = request.query.version("node")?;
    let spec: NodeSpec = request.json().await?;
    let id = api.get_node(request.key())?.node.id;
    api.update_node(id, version, spec.try_into()?).await?;
    Ok(empty(StatusCode::OK))
}

pub(crate) async fn remove(request: Request) -> Answer {
    let api = request.cluster().await?;
    api.remove_node(request.key(), request.query.flag("force")).await?;
    Ok(empty(StatusCode::OK))
}
