//! Conversions of access control objects.

use types::access::{Access, Client, ClientRole, NamedToken, RegistryLogin};

use super::message::{enums, messages};
use crate::objects;

enums! {
    ClientRole = objects::ClientRole { Reader, Operator }
}

// If absent, a `required` message is an error, and a `default` one decodes as the default. Renamed
// fields are written `domain = wire`.
messages! {
    default Access = objects::Access { join_tokens, clients, demoted, registries, recovered_at }
    required NamedToken = objects::NamedToken {
        role, token, created_at, expires_at, uses_max, uses;
        node = node_id
    }
    required Client = objects::Client { name, role, created_at, expires_at }
    default RegistryLogin = objects::RegistryLogin { username, credentials, updated_at }
}
