//! The agent: resumes its tasks and keeps a session with the leader.

use std::collections::BTreeSet;
use std::sync::Arc;

use executor::{Executor, NodeNetworks};
use files::{FileError, failed_to};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use types::Timestamp;

use crate::assignments::ApplyMode;
use crate::endpoint_store::EndpointStore;
use crate::managers::Managers;
use crate::session::{self, Context, Ended};
use crate::task_records::TaskRecords;
use crate::tasks::Tasks;
use crate::{ManagerDialer, Options, copy, images, leader_discovery};

/// The part of a node that receives its tasks from the leader, and runs them.
pub struct Agent {
    options: Options,
    leaving: CancellationToken,
}

impl Agent {
    #[must_use]
    pub fn new(options: Options) -> Self {
        Self { options, leaving: CancellationToken::new() }
    }

    /// Returns a token that the caller cancels before shutdown if the node leaves the swarm
    /// permanently. The agent then notifies the managers that they need not wait for its return.
    pub fn leaving(&self) -> CancellationToken {
        self.leaving.clone()
    }

    /// Runs the node's tasks until `shutdown`, with or without managers. Containers keep running
    /// afterwards.
    #[boxed::future]
    pub async fn run(self, shutdown: CancellationToken) -> Result<(), FileError> {
        let Self { options, leaving } = self;
        let Options { node_id, state: state_dir, executor, networks, notices, system, .. } =
            options;
        state_dir.create_dir().map_err(failed_to("create the directory", state_dir.path()))?;
        let (records, recorded) = TaskRecords::open(options.records)?;
        // The endpoints are restored before any task resumes, because tasks need their networks.
        let endpoints = EndpointStore::open(state_dir, networks.clone());
        let recorded_ids: BTreeSet<_> = recorded.keys().copied().collect();
        // Containers without a record are removed, because no runner would ever stop them.
        if let Err(error) = executor.retain(&recorded_ids).await {
            tracing::error!(%error, "failed to remove unknown containers");
        }
        tracing::info!(tasks = recorded_ids.len(), node = %node_id, "agent started");
        let description = first_description(&*executor, &*networks).await;
        let table_watch = endpoints.watch();
        let tasks = Tasks::resume(executor.clone(), records, recorded, table_watch, system.clone());
        let (sources, requests) =
            images::channel(tasks.shared.contents.clone(), notices.subscribe());
        executor.set_image_sources(Arc::new(sources));
        let (failing, failing_receiver) = watch::channel(vec![]);
        let find_failing =
            crate::failing_routes::find(endpoints.watch(), networks.clone(), failing);
        let mut context = Context {
            node_id,
            boot_id: options.boot_id,
            refused_as_copy: options.refused_as_copy,
            tasks,
            images: requests,
            dead_peers: networks.dead_peers(),
            executor,
            announcements: options.announcements,
            networks,
            managers: Managers::new(options.managers),
            endpoints,
            notices,
            permissions: options.permissions,
            event_outbox: options.events.lock_outbox().await,
            leaving,
            activity: options.activity,
            description,
            describing: JoinSet::new(),
            failing_routes: failing_receiver,
            tls: options.tls,
            system,
        };
        tokio::select! {
            biased;
            () = keep_session(&mut context, &options.dialer, &options.connected, &shutdown) => {}
            never = find_failing => match never {},
        }
        context.tasks.stop().await;
        context.endpoints.close().await;
        tracing::info!(node = %node_id, "agent stopped, containers keep running");
        Ok(())
    }
}

/// A failure does not keep the tasks from running: sessions describe the node periodically.
async fn first_description(
    executor: &dyn Executor,
    networks: &dyn NodeNetworks,
) -> proto::objects::NodeDescription {
    match session::describe(executor, networks).await {
        Ok(description) => (&description).into(),
        Err(error) => {
            tracing::error!(%error, "failed to collect node description");
            proto::objects::NodeDescription::default()
        }
    }
}

/// Opens one session after another until `shutdown`.
async fn keep_session(
    context: &mut Context,
    dialer: &Arc<dyn ManagerDialer>,
    connected: &watch::Sender<bool>,
    shutdown: &CancellationToken,
) {
    let mut announcements = context.announcements.subscribe();
    loop {
        // In a recovery, one manager replaces all others after a loss of quorum. The node remembers
        // the time of the last one, so that its search can refuse the replaced managers.
        let recovered_at = {
            let announcement = announcements.borrow_and_update();
            context.managers.prefer(announcement.managers.values());
            announcement.recovered_at
        };
        context.description.tls = Some((&*context.tls.borrow_and_update()).into());
        // A search can take hours, so each attempt lists the tasks that run at its time.
        let register = || proto::dispatcher::Register {
            description: Some(context.description.clone()),
            // Managers encrypt the secrets of this node's tasks for this public key.
            seal_key: context.tasks.shared.contents.seal_key().to_bytes(),
            own_addresses: dialer.own_addresses().iter().map(ToString::to_string).collect(),
            boot_id: context.boot_id.as_ref().map(ToString::to_string).unwrap_or_default(),
            running_task_ids: context.tasks.running().iter().map(ToString::to_string).collect(),
        };
        let addrs = context.managers.addrs();
        let search =
            leader_discovery::search(dialer, addrs, &register, recovered_at, &context.system);
        let found = tokio::select! {
            biased;
            () = shutdown.cancelled() => return,
            found = search => found,
            // Managers have announced themselves, so the search restarts with their addresses too.
            Ok(()) = announcements.changed() => continue,
        };
        let Ok(connection) = found else {
            context.tasks.unassign_all();
            context.refused_as_copy.cancel();
            // With its saved peers, this machine would keep gossiping in the name of the node.
            context.endpoints.apply(vec![], ApplyMode::Replace).await;
            let reporting =
                copy::report(dialer, context.managers.addrs(), &context.description.hostname);
            shutdown.run_until_cancelled(reporting).await;
            return;
        };
        let manager_recovered_at = Timestamp(connection.started.recovered_at);
        context.announcements.send_if_modified(|known| known.record_recovery(manager_recovered_at));
        let addr = connection.addr.clone();
        tracing::info!(manager = addr, session = connection.started.session_id, "session opened");
        connected.send_replace(true);
        let ended = session::run(context, connection, shutdown).await;
        connected.send_replace(false);
        match ended {
            Ended::Stopped => return,
            ended @ (Ended::Closed(_) | Ended::Silent | Ended::Obsolete | Ended::Mismatch(_)) => {
                tracing::warn!(manager = addr, reason = %ended, "session lost");
                context.managers.try_last(&addr);
            }
        }
    }
}
