//! Service for the plugins of this node.

use proto::daemon::plugins_server::Plugins as Rpc;
use proto::daemon::{
    DisablePluginRequest, DisablePluginResponse, EnablePluginRequest, EnablePluginResponse,
    GetPluginPrivilegesRequest, GetPluginPrivilegesResponse, InspectPluginRequest,
    InspectPluginResponse, InstallPluginRequest, InstallPluginResponse, ListPluginsRequest,
    ListPluginsResponse, PluginPrivilege, RemovePluginRequest, RemovePluginResponse,
    SetPluginRequest, SetPluginResponse,
};
use tonic::{Request, Response, Status};
use worker_api::plugins::{NewPlugin, Plugin, Plugins, Privilege};

use crate::images::credentials_of;
use crate::status;

/// Serves the plugins of this node.
pub struct PluginsService(pub Plugins);

#[boxed::future]
impl Rpc for PluginsService {
    async fn get_privileges(
        &self,
        request: Request<GetPluginPrivilegesRequest>,
    ) -> Result<Response<GetPluginPrivilegesResponse>, Status> {
        let request = request.into_inner();
        let credentials = credentials_of(&request.credentials)?;
        let found = self.0.privileges(&request.remote, credentials.as_ref());
        let message = |privilege: Privilege| PluginPrivilege {
            name: privilege.name,
            values: privilege.value,
        };
        let found = found.await.map_err(status::of)?;
        let privileges = found.into_iter().map(message).collect();
        Ok(Response::new(GetPluginPrivilegesResponse { privileges }))
    }

    async fn install(
        &self,
        request: Request<InstallPluginRequest>,
    ) -> Result<Response<InstallPluginResponse>, Status> {
        let request = request.into_inner();
        let privilege = |message: PluginPrivilege| Privilege {
            name: message.name,
            value: message.values,
            ..Privilege::default()
        };
        let new = NewPlugin {
            remote: request.remote,
            alias: request.alias,
            credentials: credentials_of(&request.credentials)?,
            granted: request.granted.into_iter().map(privilege).collect(),
            settings: request.settings,
        };
        let name = self.0.install(new).await.map_err(status::of)?.name;
        Ok(Response::new(InstallPluginResponse { name }))
    }

    async fn list(
        &self,
        _: Request<ListPluginsRequest>,
    ) -> Result<Response<ListPluginsResponse>, Status> {
        let plugins = self.0.list().iter().map(json).collect();
        Ok(Response::new(ListPluginsResponse { plugins }))
    }

    async fn inspect(
        &self,
        request: Request<InspectPluginRequest>,
    ) -> Result<Response<InspectPluginResponse>, Status> {
        let plugin = json(&self.0.get(&request.get_ref().name).map_err(status::of)?);
        Ok(Response::new(InspectPluginResponse { plugin }))
    }

    async fn enable(
        &self,
        request: Request<EnablePluginRequest>,
    ) -> Result<Response<EnablePluginResponse>, Status> {
        let request = request.into_inner();
        let enabled = self.0.enable(&request.name, request.timeout_seconds);
        enabled.await.map_err(status::of)?;
        Ok(Response::new(EnablePluginResponse {}))
    }

    async fn disable(
        &self,
        request: Request<DisablePluginRequest>,
    ) -> Result<Response<DisablePluginResponse>, Status> {
        let DisablePluginRequest { name, force } = request.into_inner();
        self.0.disable(&name, force).await.map_err(status::of)?;
        Ok(Response::new(DisablePluginResponse {}))
    }

    async fn set(
        &self,
        request: Request<SetPluginRequest>,
    ) -> Result<Response<SetPluginResponse>, Status> {
        let SetPluginRequest { name, settings } = request.into_inner();
        self.0.set(&name, settings).await.map_err(status::of)?;
        Ok(Response::new(SetPluginResponse {}))
    }

    async fn remove(
        &self,
        request: Request<RemovePluginRequest>,
    ) -> Result<Response<RemovePluginResponse>, Status> {
        let RemovePluginRequest { name, force } = request.into_inner();
        self.0.remove(&name, force).await.map_err(status::of)?;
        Ok(Response::new(RemovePluginResponse {}))
    }
}

fn json(plugin: &Plugin) -> String {
    serde_json::to_string(plugin).expect("all keys are texts")
}
