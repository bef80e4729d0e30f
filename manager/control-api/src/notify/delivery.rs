//! Requests the URLs in the secrets for notifications and for the heartbeat.

use std::sync::Arc;

use acme::Internet;
use notifier::{ThroughProxies, Webhook};
use store::Kind;
use types::cluster::Notifications;
use types::id::short_id;
use types::secret::ContentKey;
use types::stack::STACK_LABEL;

use crate::{ControlApi, Error, key};

impl ControlApi {
    /// Sends the first message to a new receiver, so that a wrong URL fails the user's request.
    /// `name` is the one that the same request gives the swarm.
    pub(crate) async fn greet_receiver(
        &self,
        secret: &str,
        name: Option<&str>,
    ) -> Result<Notifications, Error> {
        let text = format!("{} Problems and releases are announced here.", self.heading(name)?);
        self.send_notification(secret, &text).await?;
        Ok(Notifications { sent_at: vec![self.system.now()], ..Notifications::default() })
    }

    /// Several swarms can share a receiver. One without a name is known by its oldest node, and by
    /// its ID, because hostnames such as `debian` repeat.
    pub(super) fn heading(&self, name: Option<&str>) -> Result<String, Error> {
        if let Some(name) = name {
            return Ok(format!("Swarm {name}:"));
        }
        let state = self.store.state();
        let oldest =
            state.nodes().min_by_key(|node| node.meta.creation()).ok_or(Error::NotReady)?;
        let cluster = self.stored_cluster()?;
        Ok(format!("Swarm of {} ({}):", oldest.hostname(), short_id(cluster.id.as_str())))
    }

    pub(super) async fn send_notification(&self, secret: &str, text: &str) -> Result<(), Error> {
        let refused = |problem: &str| {
            Error::Precondition(format!("cannot notify through secret {secret}: {problem}"))
        };
        let webhook = self.webhook(secret).await?.map_err(refused)?;
        webhook.send(&*self.outside(), text).await.map_err(|problem| refused(&problem))
    }

    pub(crate) async fn send_heartbeat(&self, secret: &str) -> Result<(), Error> {
        let refused = |problem: &str| {
            Error::Precondition(format!(
                "cannot send a heartbeat through secret {secret}: {problem}"
            ))
        };
        let webhook = self.webhook(secret).await?.map_err(refused)?;
        webhook.beat(&*self.outside()).await.map_err(|problem| refused(&problem))
    }

    /// The URL in a secret, or the reason why the secret is unfit.
    async fn webhook(&self, name: &str) -> Result<Result<Webhook, &'static str>, Error> {
        let state = self.store.state();
        let secret =
            state.secret_by_name(name).ok_or_else(|| key::not_found(Kind::Secret, name))?;
        // Otherwise, a deployer could let the managers send requests to any address.
        if secret.spec.labels.contains_key(STACK_LABEL) {
            return Ok(Err("it belongs to a stack: use `swarmctl secret create`"));
        }
        let Some(newest) = secret.versions.last() else { return Ok(Err("it has a driver")) };
        let key = ContentKey { id: secret.id.into(), version: newest.number, task: None };
        let url = self.store_key().await?.open(&key.context(), newest.data.bytes());
        Ok(Webhook::parse(&url.map_err(Error::Seal)?))
    }

    /// A manager whose nodes run no containers, as in a simulation, has no client for registries.
    fn outside(&self) -> Arc<dyn Internet> {
        match &self.registry {
            Some(client) => Arc::new(ThroughProxies(client.clone())),
            None => self.internet.clone(),
        }
    }
}
