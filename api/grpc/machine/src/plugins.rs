//! Service for the plugins of this node.

use proto::daemon as wire;
use proto::daemon::plugins_server::Plugins as Rpc;
use worker_api::plugins::{NewPlugin, Plugin, Plugins, Privilege};

use crate::images::parse_credentials;
use crate::service::{Reply, service};
use crate::status;

/// Serves the plugins of this node.
pub struct PluginsService(pub Plugins);

service! {
    impl Rpc for PluginsService;
    messages {
        get_privileges(wire::GetPluginPrivilegesRequest) -> wire::GetPluginPrivilegesResponse;
        install(wire::InstallPluginRequest) -> wire::InstallPluginResponse;
        list(wire::ListPluginsRequest) -> wire::ListPluginsResponse;
        inspect(wire::InspectPluginRequest) -> wire::InspectPluginResponse;
        enable(wire::EnablePluginRequest) -> wire::EnablePluginResponse;
        disable(wire::DisablePluginRequest) -> wire::DisablePluginResponse;
        set(wire::SetPluginRequest) -> wire::SetPluginResponse;
        remove(wire::RemovePluginRequest) -> wire::RemovePluginResponse;
    }
}

/// The privileges that a plugin needs. `remote` is its name in the registry.
async fn get_privileges(
    api: &Plugins,
    request: wire::GetPluginPrivilegesRequest,
) -> Reply<wire::GetPluginPrivilegesResponse> {
    let credentials = parse_credentials(&request.credentials)?;
    let privileges = api
        .privileges(&request.remote, credentials.as_ref())
        .await
        .map_err(status::of)?
        .into_iter()
        .map(|privilege| wire::PluginPrivilege { name: privilege.name, values: privilege.value })
        .collect();
    Ok(wire::GetPluginPrivilegesResponse { privileges })
}

async fn install(
    api: &Plugins,
    request: wire::InstallPluginRequest,
) -> Reply<wire::InstallPluginResponse> {
    let privilege = |message: wire::PluginPrivilege| Privilege {
        name: message.name,
        value: message.values,
        ..Privilege::default()
    };
    let plugin = NewPlugin {
        remote: request.remote,
        alias: request.alias,
        credentials: parse_credentials(&request.credentials)?,
        granted: request.granted.into_iter().map(privilege).collect(),
        settings: request.settings,
    };
    let name = api.install(plugin).await.map_err(status::of)?.name;
    Ok(wire::InstallPluginResponse { name })
}

async fn list(api: &Plugins, _: wire::ListPluginsRequest) -> Reply<wire::ListPluginsResponse> {
    let plugins = api.list().iter().map(to_json).collect();
    Ok(wire::ListPluginsResponse { plugins })
}

async fn inspect(
    api: &Plugins,
    request: wire::InspectPluginRequest,
) -> Reply<wire::InspectPluginResponse> {
    let plugin = to_json(&api.get(&request.name).map_err(status::of)?);
    Ok(wire::InspectPluginResponse { plugin })
}

async fn enable(
    api: &Plugins,
    request: wire::EnablePluginRequest,
) -> Reply<wire::EnablePluginResponse> {
    api.enable(&request.name, request.timeout_seconds).await.map_err(status::of)?;
    Ok(wire::EnablePluginResponse {})
}

async fn disable(
    api: &Plugins,
    request: wire::DisablePluginRequest,
) -> Reply<wire::DisablePluginResponse> {
    api.disable(&request.name, request.force).await.map_err(status::of)?;
    Ok(wire::DisablePluginResponse {})
}

async fn set(api: &Plugins, request: wire::SetPluginRequest) -> Reply<wire::SetPluginResponse> {
    api.set(&request.name, request.settings).await.map_err(status::of)?;
    Ok(wire::SetPluginResponse {})
}

async fn remove(
    api: &Plugins,
    request: wire::RemovePluginRequest,
) -> Reply<wire::RemovePluginResponse> {
    api.remove(&request.name, request.force).await.map_err(status::of)?;
    Ok(wire::RemovePluginResponse {})
}

fn to_json(plugin: &Plugin) -> String {
    serde_json::to_string(plugin).expect("the maps of a plugin only have string keys")
}
