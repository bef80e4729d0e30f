//! Conversions of access control objects.

use types::access::{Access, Client, ClientRole, NamedToken, RegistryLogin};
use types::deployer::Confinement;

use super::message::{enums, messages};
use crate::objects;

enums! {
    ClientRole = objects::ClientRole { Reader, Operator, Deployer }
}

// `Domain = Message { fields }` converts both ways. If the message is absent, `required` fails, and
// `default` gives the default. After `;`, fields are `domain = wire`.
messages! {
    default Access = objects::Access { join_tokens, clients, demoted, registries, recovered_at }
    required NamedToken = objects::NamedToken {
        role, token, created_at, expires_at, uses_max, uses;
        node = node_id
    }
    required Client = objects::Client {
        name, role, created_at, expires_at, confinement, is_locked_out
    }
    // previous release: without this flag, a rollback would open the firewall of each deployer.
    default Confinement = objects::Confinement { stacks, grants } ! is_firewalled(is_firewalled)
    default RegistryLogin = objects::RegistryLogin { username, credentials, updated_at }
}

const fn is_firewalled(_: &Confinement) -> bool {
    true
}
