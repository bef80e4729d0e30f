//! The handle for all requests of users.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use event_log::EventLog;
use parking_lot::Mutex;
use seal::OpenKey;
use store::{Action, EventRecord, Object, Propose, State, Store};
use tokio::time::Instant;
use trace::Span;
use transport::Tls;
use transport::authorize::Caller;
use types::deployer::Confinement;
use types::image::Reference;
use types::one_off::owning_stack;
use types::risk::RiskKinds;
use types::{Author, System, TraceContext, Version};

use crate::current::Confirmations;
use crate::image::DeclaredVolumes;
use crate::{Error, LeaderRequests, MembershipStatus};

/// Returns the ID of the image with this name in the image store of this machine.
pub type OwnImages = Arc<dyn Fn(&Reference) -> Option<String> + Send + Sync>;

/// Maximum number of retries after concurrent changes to the objects that a request reads.
pub(crate) const STALE_RETRIES_MAX: usize = 8;

/// Implements the requests of users. Clones share all data.
#[derive(Clone, derive_more::Debug)]
#[debug("ControlApi {{ version: {:?} }}", self.state_version())]
pub struct ControlApi {
    /// The kind of sender of the request, which decides what the results may contain.
    pub(crate) caller: Caller,
    /// Set if the caller is a deployer, see [`crate::deployer`].
    pub(crate) deployer: Option<Arc<Confinement>>,
    /// Whether the request only reads, so that a deployer also sees the stacks that it may read.
    pub(crate) only_reads: bool,
    /// The user for the audit log, see [`Self::on_behalf_of`].
    pub(crate) author: Option<Arc<Author>>,
    /// The commit for the deployments that the request begins.
    pub(crate) commit: Option<types::deployment::Commit>,
    /// The other stack from which these deployments take their images or their data.
    pub(crate) source: Option<String>,
    /// The risks that the request may add.
    pub(crate) accepted: RiskKinds,
    /// Whether the client may have dropped the addresses of published ports, as Docker's does.
    pub(crate) may_lack_port_addresses: bool,
    pub(crate) events: EventLog,
    pub(crate) store: Store,
    pub(crate) proposer: Arc<dyn Propose>,
    /// Lets concurrent requests share the check that the store of this manager is up to date.
    pub(crate) confirmations: Arc<Confirmations>,
    /// The state of the Raft group, as this manager sees it.
    pub(crate) membership: Arc<dyn MembershipStatus>,
    /// Sends the requests that only the leader can answer.
    pub(crate) leader: Arc<dyn LeaderRequests>,
    /// The client for registries; `None` if the nodes run no containers, so that images are unused.
    pub(crate) registry: Option<registry::Client>,
    /// Looks up images in the image store of this machine, if it has one.
    pub(crate) own_images: Option<OwnImages>,
    /// The names that clients have failed to pin, and when: see [`Self::digest_on_nodes`].
    pub(crate) failed_lookups: Arc<Mutex<BTreeMap<Reference, Instant>>>,
    /// The local images whose registry was silent, and when: see [`Self::query_unless_silent`].
    pub(crate) silent_lookups: Arc<Mutex<BTreeMap<Reference, Instant>>>,
    pub(crate) declared_volumes: Arc<Mutex<DeclaredVolumes>>,
    /// Reaches the ACME authorities that issue the certificates of routes, and resolves hosts.
    pub(crate) internet: Arc<dyn acme::Internet>,
    /// The minimum validity that users can set for node certificates.
    pub(crate) cert_expiry_min: Duration,
    /// The identity of this manager for requests to external CAs.
    pub(crate) tls: Option<Tls>,
    /// Time and random numbers.
    pub(crate) system: System,
    /// The private half of [`Self::seal_key`]. It decrypts the secrets that users send.
    pub(crate) open_key: Arc<OpenKey>,
}

impl ControlApi {
    /// Creates an API for the store of this manager. Its caller is unknown, so that results contain
    /// no secrets: see [`Self::as_caller`].
    #[must_use]
    pub fn new(
        store: Store,
        proposer: Arc<dyn Propose>,
        membership: Arc<dyn MembershipStatus>,
        leader: Arc<dyn LeaderRequests>,
    ) -> Self {
        Self {
            caller: Caller::Anyone,
            deployer: None,
            only_reads: false,
            author: None,
            commit: None,
            source: None,
            accepted: RiskKinds::default(),
            may_lack_port_addresses: false,
            events: EventLog::default(),
            store,
            proposer,
            confirmations: Arc::default(),
            membership,
            leader,
            registry: None,
            own_images: None,
            failed_lookups: Arc::default(),
            silent_lookups: Arc::default(),
            declared_volumes: Arc::default(),
            internet: Arc::new(acme::Offline),
            cert_expiry_min: identity::NODE_VALIDITY_MIN,
            tls: None,
            system: System::host(),
            open_key: Arc::new(OpenKey::generate().expect("the system has randomness")),
        }
    }

    /// The API whose results contain only what this caller may see. It must already be authorized.
    pub fn as_caller(&self, caller: Caller) -> Self {
        // A deployer has no stack until `on_behalf_of` has found its client.
        let deployer = (caller == Caller::Deployer).then(Arc::default);
        Self { caller, deployer, only_reads: false, ..self.clone() }
    }

    /// Sets the identity of this manager, which external CAs require, and the minimum validity of
    /// node certificates. Tests use a lower minimum.
    #[must_use]
    pub fn with_identity(self, tls: Tls, cert_expiry_min: Duration) -> Self {
        Self { tls: Some(tls), cert_expiry_min, ..self }
    }

    /// The API whose writes may add risks of these kinds.
    #[must_use]
    pub fn accepting(self, accepted: RiskKinds) -> Self {
        Self { accepted, ..self }
    }

    /// The API for a spec from Docker's clients.
    #[must_use]
    pub fn for_docker_spec(self) -> Self {
        Self { may_lack_port_addresses: true, ..self }
    }

    #[must_use]
    pub fn with_events(self, events: EventLog) -> Self {
        Self { events, ..self }
    }

    /// Sets the client that resolves the images of services.
    #[must_use]
    pub fn with_registry(self, registry: Option<registry::Client>) -> Self {
        Self { registry: registry.map(registry::Client::remembering), ..self }
    }

    #[must_use]
    pub fn with_internet(self, internet: Arc<dyn acme::Internet>) -> Self {
        Self { internet, ..self }
    }

    /// Sets the lookup in this machine's image store, which has a new image before it is reported.
    #[must_use]
    pub fn with_own_images(self, own_images: Option<OwnImages>) -> Self {
        Self { own_images, ..self }
    }

    /// Sets the clock and the random source, for simulations.
    #[must_use]
    pub fn with_system(self, system: System) -> Self {
        Self { system, ..self }
    }

    /// Returns the join token, or an empty text if the caller may not see it.
    pub(crate) fn redact_token(&self, token: &str) -> String {
        match self.caller {
            Caller::Local | Caller::Operator => token.to_owned(),
            Caller::Anyone
            | Caller::Worker
            | Caller::Manager
            | Caller::Reader
            | Caller::Deployer => String::new(),
        }
    }

    /// The version of the last change of any object.
    pub fn state_version(&self) -> Version {
        self.state().version()
    }

    /// The state as the caller may see it. For a deployer, it lacks the services of others,
    /// unless it may read them and the request only reads.
    pub(crate) fn state(&self) -> Arc<State> {
        let state = self.store.state();
        let Some(deployer) = &self.deployer else { return state };
        Arc::new(state.with_only_services(|service| match owning_stack(&service.spec.labels) {
            Some(stack) if self.check_masked(stack).is_err() => false,
            Some(stack) if self.only_reads => deployer.may_read(stack),
            _ => deployer.owns(&service.spec.labels),
        }))
    }

    /// Commits a transaction. Each service in it is first marked with the OpenTelemetry trace of
    /// the request and, if it begins a deployment, with the user and the time.
    pub(crate) async fn propose(&self, mut actions: Vec<Action>) -> Result<Version, Error> {
        let state = self.store.state();
        self.record_deployments(&state, &mut actions, self.system.now());
        self.add_level(&state, &mut actions)?;
        attach_trace(&mut actions, trace::current());
        let proposal = self.proposer.propose_recorded(actions, self.audit_record());
        Span::child("Raft write").run(proposal).await.map_err(Error::from_propose)
    }

    /// Proposes the actions that `prepare` derives from the current state. Its second value is the
    /// result for the caller. If an object has changed in the meantime, `prepare` is called again,
    /// at most [`STALE_RETRIES_MAX`] times. Its errors are final, and no actions mean no write.
    pub(crate) async fn propose_with_retries<T>(
        &self,
        prepare: impl Fn() -> Result<(Vec<Action>, T), Error>,
    ) -> Result<T, Error> {
        let mut retries = 0;
        loop {
            let (actions, value) = prepare()?;
            if actions.is_empty() {
                return Ok(value);
            }
            match self.propose(actions).await {
                Ok(_) => return Ok(value),
                Err(Error::Stale { .. }) if retries < STALE_RETRIES_MAX => retries += 1,
                Err(error) => return Err(error),
            }
        }
    }

    /// The user of a change, for the audit log. The field `events` is only for events of nodes.
    pub(crate) fn audit_record(&self) -> EventRecord {
        EventRecord { author: self.author.as_deref().cloned(), events: vec![] }
    }
}

/// Stores the trace in each service that the actions write. A shared service is only copied if its
/// trace differs.
fn attach_trace(actions: &mut [Action], trace: Option<TraceContext>) {
    for action in actions {
        if let Action::Create(Object::Service(service)) | Action::Update(Object::Service(service)) =
            action
            && service.trace != trace
        {
            Arc::make_mut(service).trace = trace;
        }
    }
}

#[cfg(test)]
mod tests {
    use types::{ConfigSpec, SecretBytes, Service, ServiceId};

    use super::*;
    use crate::testing::{Fixture, service_named};
    use crate::{NewJoinToken, UpdateService};

    const CONFIDENTIAL: &[u8] = b"hunter2";

    #[tokio::test]
    async fn only_operators_and_local_users_see_join_tokens() {
        let fixture = Fixture::single_manager().await;
        let request = NewJoinToken {
            name: "batch".to_owned(),
            role: types::NodeRole::Worker,
            expires_in: None,
            uses_max: None,
            node: None,
        };
        fixture.api.create_join_token(request).await.unwrap();
        for caller in Caller::ALL {
            let api = fixture.api.as_caller(caller);
            let cluster = api.cluster().unwrap();
            let named = api.list_join_tokens().unwrap().remove(0).token;
            let sees_tokens = matches!(caller, Caller::Local | Caller::Operator);
            for token in [cluster.worker_token, cluster.manager_token, named.token] {
                assert_eq!(!token.is_empty(), sees_tokens, "{caller}");
            }
        }
    }

    #[tokio::test]
    async fn services_are_returned_without_their_credentials() {
        let fixture = Fixture::single_manager().await;
        let id = ServiceId::from_number(9);
        let mut service = Service::new(id, service_named("web"));
        let image = service.spec.task.container.image.reference().unwrap();
        service.logins.set(image, SecretBytes::new(CONFIDENTIAL.to_vec()));
        fixture.insert(service.clone()).await;
        let api = &fixture.api;
        let progress = api.watch_service("web").unwrap().next().await.unwrap();
        let read = api.get_service("web").unwrap().service;
        let update = UpdateService::to(id, read.meta.version, service_named("web"));
        let views = [
            api.update_service(update).await.unwrap().service,
            api.list_services(&[]).unwrap().remove(0).service,
            progress.service.unwrap().service,
            read,
        ];
        assert!(views.iter().all(|service| service.logins.is_empty()));
        let stored = fixture.store.state().service(id).cloned().unwrap();
        assert_eq!(stored.logins, service.logins, "updates keep the credentials");
    }

    #[tokio::test]
    async fn only_the_request_for_a_single_config_returns_data() {
        let api = Fixture::single_manager().await.api;
        let sealed = api.seal_key().seal(b"db", seal::Plain::new(CONFIDENTIAL.to_vec()));
        let secret = types::SecretSpec { name: "db".to_owned(), ..Default::default() };
        let created = api.create_secret(secret, Some(sealed.unwrap())).await;
        let secrets = [created.unwrap(), api.get_secret("db").unwrap()];
        let listed = api.list_secrets(&[]).unwrap();
        let mut versions = secrets.iter().chain(&listed).flat_map(|secret| &secret.versions);
        assert_eq!(versions.clone().count(), 3, "one each from create, get and list");
        assert!(versions.all(|version| version.data.is_empty()));

        let config = ConfigSpec { name: "app".to_owned(), ..Default::default() };
        api.create_config(config, CONFIDENTIAL.to_vec()).await.unwrap();
        assert!(api.list_configs(&[]).unwrap()[0].versions[0].data.is_empty());
        assert_eq!(api.get_config("app").unwrap().versions[0].data.bytes(), CONFIDENTIAL);
    }
}
