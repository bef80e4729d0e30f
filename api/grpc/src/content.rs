//! RPCs for secrets and configs.

use control_api::{ControlApi, Error, UpdateContent};
use proto::control as wire;

use crate::convert::{filters, object, parse, texts, version};

/// The public key with which clients encrypt the data of secrets.
pub(crate) async fn get_seal_key(
    api: &ControlApi,
    _: wire::GetSealKeyRequest,
) -> Result<wire::GetSealKeyResponse, Error> {
    let seal_key = api.seal_key().to_bytes();
    Ok(wire::GetSealKeyResponse { seal_key })
}

/// Defines the RPCs of secrets or configs. Each calls the [`ControlApi`] method of the same name.
/// `fields` names the fields of the messages for one object, for a list, and for the data.
macro_rules! content_rpcs {
    (
        fields: $object_field:ident, $list_field:ident, $data_field:ident;
        $create:ident($create_request:ident) -> $create_response:ident;
        $list:ident($list_request:ident) -> $list_response:ident;
        $get:ident($get_request:ident) -> $get_response:ident;
        $update:ident($update_request:ident) -> $update_response:ident;
        $remove:ident($remove_request:ident) -> $remove_response:ident;
    ) => {
        pub(crate) async fn $create(
            api: &ControlApi,
            request: wire::$create_request,
        ) -> Result<wire::$create_response, Error> {
            let content = api.$create(object("spec", request.spec)?, request.$data_field).await?;
            Ok(wire::$create_response { $object_field: Some((&*content).into()) })
        }

        pub(crate) async fn $list(
            api: &ControlApi,
            request: wire::$list_request,
        ) -> Result<wire::$list_response, Error> {
            let contents = api.$list(&filters(request.filters))?;
            let $list_field = contents.iter().map(|content| (&**content).into()).collect();
            Ok(wire::$list_response { $list_field })
        }

        pub(crate) async fn $get(
            api: &ControlApi,
            request: wire::$get_request,
        ) -> Result<wire::$get_response, Error> {
            Ok(wire::$get_response { $object_field: Some((&*api.$get(&request.key)?).into()) })
        }

        pub(crate) async fn $update(
            api: &ControlApi,
            request: wire::$update_request,
        ) -> Result<wire::$update_response, Error> {
            let update = UpdateContent {
                id: parse("id", &request.id)?,
                version: version(request.version),
                spec: object("spec", request.spec)?,
                data: request.$data_field,
                services: request.services.map(|selection| selection.keys),
            };
            let changed = api.$update(update).await?;
            Ok(wire::$update_response {
                $object_field: Some((&*changed.content).into()),
                services: changed.services.iter().map(|service| (&**service).into()).collect(),
                warnings: [changed.warnings, texts(&changed.risks)].concat(),
            })
        }

        pub(crate) async fn $remove(
            api: &ControlApi,
            request: wire::$remove_request,
        ) -> Result<wire::$remove_response, Error> {
            Ok(wire::$remove_response { id: api.$remove(&request.key).await? })
        }
    };
}

content_rpcs! {
    fields: secret, secrets, sealed;
    create_secret(CreateSecretRequest) -> CreateSecretResponse;
    list_secrets(ListSecretsRequest) -> ListSecretsResponse;
    get_secret(GetSecretRequest) -> GetSecretResponse;
    update_secret(UpdateSecretRequest) -> UpdateSecretResponse;
    remove_secret(RemoveSecretRequest) -> RemoveSecretResponse;
}

content_rpcs! {
    fields: config, configs, data;
    create_config(CreateConfigRequest) -> CreateConfigResponse;
    list_configs(ListConfigsRequest) -> ListConfigsResponse;
    get_config(GetConfigRequest) -> GetConfigResponse;
    update_config(UpdateConfigRequest) -> UpdateConfigResponse;
    remove_config(RemoveConfigRequest) -> RemoveConfigResponse;
}
