//! RPCs for secrets and configs.

use control_api::{ControlApi, Error, UpdateContent};
use proto::control as wire;

use crate::convert::{filters, object, parse, version};

pub(crate) async fn get_seal_key(
    api: &ControlApi,
    _: wire::GetSealKeyRequest,
) -> Result<wire::GetSealKeyResponse, Error> {
    let seal_key = api.seal_key().to_bytes();
    Ok(wire::GetSealKeyResponse { seal_key })
}

pub(crate) async fn create_secret(
    api: &ControlApi,
    request: wire::CreateSecretRequest,
) -> Result<wire::CreateSecretResponse, Error> {
    let spec = object("spec", request.spec)?;
    let secret = api.create_secret(spec, request.sealed).await?;
    let secret = Some((&*secret).into());
    Ok(wire::CreateSecretResponse { secret })
}

pub(crate) async fn list_secrets(
    api: &ControlApi,
    request: wire::ListSecretsRequest,
) -> Result<wire::ListSecretsResponse, Error> {
    let secrets = api.list_secrets(&filters(request.filters))?;
    Ok(wire::ListSecretsResponse {
        secrets: secrets.iter().map(|secret| (&**secret).into()).collect(),
    })
}

pub(crate) async fn get_secret(
    api: &ControlApi,
    request: wire::GetSecretRequest,
) -> Result<wire::GetSecretResponse, Error> {
    let secret = Some((&*api.get_secret(&request.key)?).into());
    Ok(wire::GetSecretResponse { secret })
}

pub(crate) async fn update_secret(
    api: &ControlApi,
    request: wire::UpdateSecretRequest,
) -> Result<wire::UpdateSecretResponse, Error> {
    let update = UpdateContent {
        id: parse("id", &request.id)?,
        version: version(request.version),
        spec: object("spec", request.spec)?,
        data: request.sealed,
        services: request.services.map(|selection| selection.keys),
    };
    let changed = api.update_secret(update).await?;
    Ok(wire::UpdateSecretResponse {
        secret: Some((&*changed.content).into()),
        services: changed.services.iter().map(|service| (&**service).into()).collect(),
    })
}

pub(crate) async fn remove_secret(
    api: &ControlApi,
    request: wire::RemoveSecretRequest,
) -> Result<wire::RemoveSecretResponse, Error> {
    let id = api.remove_secret(&request.key).await?;
    Ok(wire::RemoveSecretResponse { id })
}

pub(crate) async fn create_config(
    api: &ControlApi,
    request: wire::CreateConfigRequest,
) -> Result<wire::CreateConfigResponse, Error> {
    let spec = object("spec", request.spec)?;
    let config = api.create_config(spec, request.data).await?;
    let config = Some((&*config).into());
    Ok(wire::CreateConfigResponse { config })
}

pub(crate) async fn list_configs(
    api: &ControlApi,
    request: wire::ListConfigsRequest,
) -> Result<wire::ListConfigsResponse, Error> {
    let configs = api.list_configs(&filters(request.filters))?;
    Ok(wire::ListConfigsResponse {
        configs: configs.iter().map(|config| (&**config).into()).collect(),
    })
}

pub(crate) async fn get_config(
    api: &ControlApi,
    request: wire::GetConfigRequest,
) -> Result<wire::GetConfigResponse, Error> {
    let config = Some((&*api.get_config(&request.key)?).into());
    Ok(wire::GetConfigResponse { config })
}

pub(crate) async fn update_config(
    api: &ControlApi,
    request: wire::UpdateConfigRequest,
) -> Result<wire::UpdateConfigResponse, Error> {
    let update = UpdateContent {
        id: parse("id", &request.id)?,
        version: version(request.version),
        spec: object("spec", request.spec)?,
        data: request.data,
        services: request.services.map(|selection| selection.keys),
    };
    let changed = api.update_config(update).await?;
    Ok(wire::UpdateConfigResponse {
        config: Some((&*changed.content).into()),
        services: changed.services.iter().map(|service| (&**service).into()).collect(),
    })
}

pub(crate) async fn remove_config(
    api: &ControlApi,
    request: wire::RemoveConfigRequest,
) -> Result<wire::RemoveConfigResponse, Error> {
    let id = api.remove_config(&request.key).await?;
    Ok(wire::RemoveConfigResponse { id })
}
