//! RPCs for join tokens, remote clients and registry credentials. Times are in nanoseconds.

use std::time::Duration;

use control_api::{
    ClientView, ControlApi, Error, IssuedClient, JoinTokenView, NewClient, NewJoinToken,
};
use proto::control as wire;
use proto::objects;

use crate::convert::{enum_value, object};

pub(crate) async fn rotate_join_token(
    api: &ControlApi,
    request: wire::RotateJoinTokenRequest,
) -> Result<wire::RotateJoinTokenResponse, Error> {
    let role = enum_value::<objects::NodeRole, _>("role", request.role)?;
    let token = api.rotate_join_token(role).await?;
    Ok(wire::RotateJoinTokenResponse { token })
}

pub(crate) async fn create_join_token(
    api: &ControlApi,
    request: wire::CreateJoinTokenRequest,
) -> Result<wire::CreateJoinTokenResponse, Error> {
    let new_token = NewJoinToken {
        name: request.name,
        role: enum_value::<objects::NodeRole, _>("role", request.role)?,
        expires_in: request.expires_in.map(Duration::from_nanos),
        uses_max: request.uses_max,
        node: Some(request.node).filter(|node| !node.is_empty()),
    };
    let token = Some(join_token_to_wire(&api.create_join_token(new_token).await?));
    Ok(wire::CreateJoinTokenResponse { token })
}

pub(crate) async fn list_join_tokens(
    api: &ControlApi,
    _: wire::ListJoinTokensRequest,
) -> Result<wire::ListJoinTokensResponse, Error> {
    let tokens = api.list_join_tokens()?.iter().map(join_token_to_wire).collect();
    Ok(wire::ListJoinTokensResponse { tokens })
}

pub(crate) async fn remove_join_token(
    api: &ControlApi,
    request: wire::RemoveJoinTokenRequest,
) -> Result<wire::RemoveJoinTokenResponse, Error> {
    api.remove_join_token(&request.name).await?;
    Ok(wire::RemoveJoinTokenResponse {})
}

pub(crate) async fn create_client(
    api: &ControlApi,
    request: wire::CreateClientRequest,
) -> Result<wire::CreateClientResponse, Error> {
    let new_client = NewClient {
        name: request.name,
        role: enum_value::<objects::ClientRole, _>("role", request.role)?,
        expires_in: Duration::from_nanos(request.expires_in),
        csr_pem: request.csr_pem,
        confinement: request
            .confinement
            .map(|given| object("confinement", Some(given)))
            .transpose()?,
    };
    api.create_client(new_client).await.map(|issued| issued_to_wire(api, issued))
}

pub(crate) async fn renew_client(
    api: &ControlApi,
    request: wire::RenewClientRequest,
) -> Result<wire::CreateClientResponse, Error> {
    let expires_in = Duration::from_nanos(request.expires_in);
    api.renew_client(&request.key, expires_in, &request.csr_pem)
        .await
        .map(|issued| issued_to_wire(api, issued))
}

fn issued_to_wire(api: &ControlApi, issued: IssuedClient) -> wire::CreateClientResponse {
    wire::CreateClientResponse {
        client: Some(client_to_wire(&issued.view)),
        certificate_pem: issued.certificate_pem,
        root_cert_pem: issued.root_cert_pem,
        cluster_id: issued.cluster_id.to_string(),
        managers: issued.managers,
        warnings: issued
            .view
            .client
            .confinement
            .iter()
            .flat_map(|deployer| api.takeover_warnings(deployer))
            .collect(),
    }
}

pub(crate) async fn list_clients(
    api: &ControlApi,
    _: wire::ListClientsRequest,
) -> Result<wire::ListClientsResponse, Error> {
    let clients = api.list_clients()?.iter().map(client_to_wire).collect();
    Ok(wire::ListClientsResponse { clients })
}

pub(crate) async fn update_client(
    api: &ControlApi,
    request: wire::UpdateClientRequest,
) -> Result<wire::UpdateClientResponse, Error> {
    let (released_services, warnings) =
        api.change_grants(&request.key, &request.added_grants, &request.removed_grants).await?;
    Ok(wire::UpdateClientResponse { released_services, warnings })
}

pub(crate) async fn remove_client(
    api: &ControlApi,
    request: wire::RemoveClientRequest,
) -> Result<wire::RemoveClientResponse, Error> {
    let id = api.remove_client(&request.key).await?.to_string();
    Ok(wire::RemoveClientResponse { id })
}

pub(crate) async fn login_registry(
    api: &ControlApi,
    request: wire::LoginRegistryRequest,
) -> Result<wire::LoginRegistryResponse, Error> {
    api.login_registry(&request.registry, &request.credentials).await?;
    Ok(wire::LoginRegistryResponse {})
}

pub(crate) async fn logout_registry(
    api: &ControlApi,
    request: wire::LogoutRegistryRequest,
) -> Result<wire::LogoutRegistryResponse, Error> {
    api.logout_registry(&request.registry).await?;
    Ok(wire::LogoutRegistryResponse {})
}

pub(crate) async fn list_registries(
    api: &ControlApi,
    request: wire::ListRegistriesRequest,
) -> Result<wire::ListRegistriesResponse, Error> {
    let registries = api.list_registries()?.into_iter().map(|view| async move {
        let refusal = if request.check { api.registry_refusal(&view.registry).await } else { None };
        wire::Registry {
            registry: view.registry,
            username: view.username,
            updated_at: view.updated_at.0,
            refusal: refusal.unwrap_or_default(),
        }
    });
    Ok(wire::ListRegistriesResponse { registries: futures::future::join_all(registries).await })
}

fn join_token_to_wire(view: &JoinTokenView) -> wire::JoinTokenView {
    wire::JoinTokenView {
        name: view.name.clone(),
        role: objects::NodeRole::from(view.token.role).into(),
        token: view.token.token.clone(),
        created_at: view.token.created_at.0,
        expires_at: view.token.expires_at.map(|at| at.0),
        uses_max: view.token.uses_max,
        uses: view.token.uses,
        invalid_reason: view.ended.unwrap_or_default().to_owned(),
        node_id: view.token.node.map_or_else(String::new, |id| id.to_string()),
    }
}

fn client_to_wire(view: &ClientView) -> wire::ClientView {
    wire::ClientView { id: view.id.to_string(), client: Some((&view.client).into()) }
}
