//! Certificates for users on other hosts, and the certificate with which they verify this manager.

use std::time::Duration;

use identity::{ClientSubject, NODE_VALIDITY_DEFAULT, RootCa};
use types::access::{Client, ClientRole};
use types::deployer::Confinement;
use types::{ClientId, Cluster, ClusterId, Timestamp};

use crate::{ControlApi, Error, Invalid, validate};

/// Maximum number of clients. They are in the cluster object, which must fit into a Raft entry.
const CLIENTS_MAX: usize = 256;
/// Minimum validity of a client certificate.
const VALIDITY_MIN: Duration = Duration::from_secs(60);

/// The word for a client in error messages.
const KIND: &str = "client";

/// Request for a client certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewClient {
    pub name: String,
    pub role: ClientRole,
    /// Validity of the certificate. Zero means the default validity of node certificates.
    pub expires_in: Duration,
    /// Certificate signing request in PEM format.
    pub csr_pem: String,
    /// Required for the role deployer, and refused for others.
    pub confinement: Option<Confinement>,
}

/// A client with its ID, as it is shown to users.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientView {
    /// ID of the client, which is the CN of its certificate.
    pub id: ClientId,
    pub client: Client,
}

/// A new client with its certificate.
#[derive(Clone, Debug)]
pub struct IssuedClient {
    pub view: ClientView,
    /// Client certificate in PEM format.
    pub certificate_pem: String,
    /// PEM bundle of the trusted root CA certificates.
    pub root_cert_pem: String,
    pub cluster_id: ClusterId,
    /// Addresses of the managers. The leader is first.
    pub managers: Vec<String>,
}

impl ControlApi {
    /// Issues a certificate for a new client. It is valid until it expires or the client is
    /// removed.
    ///
    /// # Errors
    /// Fails if the name is in use, a value is out of range, the managers have no signing key, or
    /// the change cannot be committed.
    pub async fn create_client(&self, new: NewClient) -> Result<IssuedClient, Error> {
        let now = self.system.now();
        validate::name("Name", &new.name)?;
        let validity = validity(new.expires_in)?;
        let problem = match (new.role, &new.confinement) {
            (ClientRole::Deployer, given) => given.clone().unwrap_or_default().check().err(),
            (_, Some(_)) => Some("only the role deployer has stacks and grants".to_owned()),
            (_, None) => None,
        };
        if let Some(problem) = problem {
            return Err(Invalid::new("Role", problem).into());
        }
        let client = Client {
            name: new.name,
            role: new.role,
            created_at: now,
            expires_at: now.plus(validity),
            confinement: new.confinement,
            is_locked_out: false,
        };
        let id = ClientId::generate(&mut self.system.random());
        self.issue(ClientView { id, client }, &new.csr_pem, validity, now, add_client).await
    }

    /// Issues another certificate for a client. Each one is valid until its own expiry, and the
    /// removal of the client revokes all. Zero means the default validity.
    pub async fn renew_client(
        &self,
        key: &str,
        expires_in: Duration,
        csr_pem: &str,
    ) -> Result<IssuedClient, Error> {
        let now = self.system.now();
        let validity = validity(expires_in)?;
        let cluster = self.stored_cluster()?;
        let id = find_client(&cluster, key)?;
        let client = Client {
            expires_at: now.plus(validity),
            is_locked_out: false,
            ..cluster.access.clients[&id].clone()
        };
        self.issue(ClientView { id, client }, csr_pem, validity, now, extend_client).await
    }

    /// Signs a certificate, and lets `store` write its client to the cluster.
    async fn issue(
        &self,
        view: ClientView,
        csr_pem: &str,
        validity: Duration,
        now: Timestamp,
        store: fn(&mut Cluster, ClientId, &Client, Timestamp) -> Result<(), Error>,
    ) -> Result<IssuedClient, Error> {
        let ClientView { id, client } = view;
        let (certificate_pem, cluster) = self
            .change_cluster(|cluster| {
                store(cluster, id, &client, now)?;
                let subject =
                    ClientSubject { cluster_id: cluster.id, role: client.role, client_id: id };
                let signed = signer(cluster)?
                    .issue_client(csr_pem, &subject, validity, now)
                    .map_err(|error| Invalid::new("CSR", error))?;
                Ok((signed, cluster.clone()))
            })
            .await?;
        tracing::info!(client = %id, name = client.name, role = %client.role, "client certificate issued");
        Ok(IssuedClient {
            view: ClientView { id, client },
            certificate_pem,
            root_cert_pem: cluster.root_ca.cert_pem,
            cluster_id: cluster.id,
            managers: self.cluster()?.managers,
        })
    }

    /// Issues a certificate with which clients verify this manager by one of these names.
    ///
    /// # Errors
    /// Fails if the managers have no signing key, or a name is not ASCII.
    pub fn issue_server(&self, names: &[String]) -> Result<identity::ServerCredential, Error> {
        let cluster = self.stored_cluster()?;
        let issued = signer(&cluster)?.issue_server(names, self.system.now());
        issued.map_err(|error| Invalid::new("Names", error).into())
    }

    /// Lists all clients, sorted by name.
    pub fn list_clients(&self) -> Result<Vec<ClientView>, Error> {
        let cluster = self.stored_cluster()?;
        let clients = cluster.access.clients.iter();
        let mut views: Vec<_> =
            clients.map(|(id, client)| ClientView { id: *id, client: client.clone() }).collect();
        views.sort_by_cached_key(|view| view.client.name.clone());
        Ok(views)
    }

    /// Revokes a client by name, ID or unique ID prefix, and closes its connections.
    pub async fn remove_client(&self, key: &str) -> Result<ClientId, Error> {
        self.change_cluster(|cluster| {
            let id = find_client(cluster, key)?;
            cluster.access.clients.remove(&id);
            Ok(id)
        })
        .await
    }
}

fn validity(expires_in: Duration) -> Result<Duration, Error> {
    match expires_in {
        Duration::ZERO => Ok(NODE_VALIDITY_DEFAULT),
        short if short < VALIDITY_MIN => {
            let problem = format!("{short:?} is too short: it must be {VALIDITY_MIN:?} or more");
            Err(Invalid::new("Expires", problem).into())
        }
        requested => Ok(requested),
    }
}

/// Keeps a client until its last certificate expires. One that was just revoked stays revoked.
fn extend_client(
    cluster: &mut Cluster,
    id: ClientId,
    client: &Client,
    now: Timestamp,
) -> Result<(), Error> {
    let revoked = || Error::Unknown { what: KIND, key: client.name.clone() };
    let stored = cluster.access.clients.get_mut(&id).ok_or_else(revoked)?;
    let valid_until = if stored.is_locked_out { now } else { stored.expires_at };
    let mut renewed = Client { expires_at: valid_until.max(client.expires_at), ..client.clone() };
    // The grants may have changed since the client was read.
    if let (Some(new), Some(present)) = (&mut renewed.confinement, &stored.confinement) {
        new.grants.clone_from(&present.grants);
    }
    *stored = renewed;
    Ok(())
}

/// Adds a client and removes expired ones.
fn add_client(
    cluster: &mut Cluster,
    id: ClientId,
    client: &Client,
    now: Timestamp,
) -> Result<(), Error> {
    let clients = &mut cluster.access.clients;
    clients.retain(|_, existing| existing.expires_at > now);
    if clients.values().any(|existing| existing.name == client.name) {
        return Err(Error::Exists { what: KIND, name: client.name.clone() });
    }
    if clients.len() >= CLIENTS_MAX {
        return Err(Error::Precondition(format!(
            "the limit of {CLIENTS_MAX} clients is reached: remove one first"
        )));
    }
    clients.insert(id, client.clone());
    Ok(())
}

/// The root CA with its private key. Fails if only an external CA has it: then `key_pem` is empty.
fn signer(cluster: &Cluster) -> Result<RootCa, Error> {
    if cluster.root_ca.key_pem.is_empty() {
        return Err(Error::Precondition(
            "cannot issue client certificates: an external CA has the signing key of this \
             cluster"
                .to_owned(),
        ));
    }
    RootCa::from_pem(&cluster.root_ca.cert_pem, &cluster.root_ca.key_pem)
        .map_err(|error| Error::Token(error.to_string()))
}

pub(crate) fn find_client(cluster: &Cluster, key: &str) -> Result<ClientId, Error> {
    let clients = &cluster.access.clients;
    let by_id = clients.iter().find(|(id, _)| id.as_str() == key);
    let by_name = || clients.iter().find(|(_, client)| client.name == key);
    if let Some((id, _)) = by_id.or_else(by_name) {
        return Ok(*id);
    }
    let has_prefix = |id: &ClientId| !key.is_empty() && id.as_str().starts_with(key);
    let matching: Vec<ClientId> = clients.keys().copied().filter(has_prefix).collect();
    match matching[..] {
        [] => Err(Error::Unknown { what: KIND, key: key.to_owned() }),
        [id] => Ok(id),
        _ => {
            let problem = format!("{key} is ambiguous: use more characters of the ID");
            Err(Invalid::new("Client", problem).into())
        }
    }
}

#[cfg(test)]
mod tests {
    use identity::PrivateKey;
    use types::id::SHORT_ID_LEN;

    use super::*;
    use crate::testing::Fixture;

    fn request(name: &str) -> NewClient {
        NewClient {
            name: name.to_owned(),
            role: ClientRole::Reader,
            confinement: None,
            expires_in: Duration::from_secs(3600),
            csr_pem: PrivateKey::generate().unwrap().csr_pem().unwrap(),
        }
    }

    #[tokio::test]
    async fn removal_selects_a_client_by_id_then_name_then_prefix() {
        let fixture = Fixture::single_manager().await;
        let create =
            async |name: &str| fixture.api.create_client(request(name)).await.unwrap().view;
        let first = create("ci").await;
        let id = first.id.as_str();
        let prefix = &id[..SHORT_ID_LEN];
        // Two more clients are named like the full ID and the ID prefix of the first one.
        let named_like_id = create(id).await;
        let named_like_prefix = create(prefix).await;
        assert_eq!(fixture.api.remove_client(prefix).await, Ok(named_like_prefix.id));
        assert_eq!(fixture.api.remove_client(id).await, Ok(first.id));
        assert_eq!(fixture.api.list_clients().unwrap(), [named_like_id]);
    }

    #[tokio::test]
    async fn clients_are_created_listed_and_revoked() {
        let fixture = Fixture::single_manager().await;
        let created = fixture.api.create_client(request("ci")).await.unwrap();
        assert!(created.certificate_pem.contains("BEGIN CERTIFICATE"));
        let listed = fixture.api.list_clients().unwrap();
        assert_eq!(listed, std::slice::from_ref(&created.view));
        let again = fixture.api.create_client(request("ci")).await.unwrap_err();
        assert_eq!(again.to_string(), "client ci already exists");
        let prefix = &created.view.id.as_str()[..SHORT_ID_LEN];
        assert_eq!(fixture.api.remove_client(prefix).await.unwrap(), created.view.id);
        let missing = fixture.api.remove_client("ci").await.unwrap_err();
        assert_eq!(missing.to_string(), "client ci not found");
        // An empty key matches nothing.
        fixture.api.create_client(request("ci")).await.unwrap();
        assert!(fixture.api.remove_client("").await.is_err());
    }

    #[tokio::test]
    async fn invalid_requests_get_no_certificate() {
        let fixture = Fixture::single_manager().await;
        for (client, expected) in [
            (NewClient { csr_pem: "no".to_owned(), ..request("a") }, "CSR: "),
            (request("a b"), "Name: "),
            (
                NewClient { expires_in: Duration::from_secs(1), ..request("a") },
                "Expires: 1s is too short",
            ),
        ] {
            let error = fixture.api.create_client(client).await.unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
        assert!(fixture.api.list_clients().unwrap().is_empty());
    }

    #[tokio::test]
    async fn renewal_keeps_the_client_until_its_last_certificate_expires() {
        let fixture = Fixture::single_manager().await;
        let first = fixture.api.create_client(request("ci")).await.unwrap().view;
        let csr = request("ci").csr_pem;
        let renew =
            async |secs| fixture.api.renew_client("ci", Duration::from_secs(secs), &csr).await;
        renew(60).await.unwrap();
        assert_eq!(fixture.api.list_clients().unwrap(), std::slice::from_ref(&first));
        let longer = renew(7200).await.unwrap().view;
        assert!(longer.id == first.id && longer.client.expires_at > first.client.expires_at);
        assert_eq!(fixture.api.list_clients().unwrap(), [longer]);

        let mut cluster = Cluster::clone(&fixture.api.stored_cluster().unwrap());
        cluster.access.clients.get_mut(&first.id).unwrap().is_locked_out = true;
        fixture.commit(store::Action::Update(cluster.into())).await;
        let only_valid = renew(60).await.unwrap().view;
        assert_eq!(fixture.api.list_clients().unwrap(), [only_valid]);
        fixture.api.remove_client("ci").await.unwrap();
        assert!(renew(60).await.is_err());
    }
}
