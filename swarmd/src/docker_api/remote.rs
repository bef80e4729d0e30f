//! Docker's API on TCP, for clients with certificates. Only managers can verify these clients, so
//! every connection is closed while this node is not a manager.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use api_docker::Parts;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use transport::Tls;
use transport::authorize::Policy;
use transport::tls::{AcceptPolicy, NamedTls, Registry};

use crate::Error;
use crate::access::audit;
use crate::address::advertise;
use crate::environment::{Environment, ManagerAccess};

/// Delay after a failed `accept`, which avoids a busy loop while file descriptors are exhausted.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// Time limit for the headers of a request, also between requests.
const IDLE_MAX: Duration = Duration::from_secs(30);

/// The authorization of Docker's calls, with denials recorded in the audit log. `lookup` returns
/// whether a certificate is still valid.
pub(super) fn policy(environment: &Environment, tls: Tls, lookup: Registry) -> Policy {
    let policy = Policy::new(api_docker::rules(), tls, lookup)
        .expect("a test checks that no call exists twice");
    policy.with_observer(environment.events.audit.observer())
}

/// The TCP port, which stays open whether or not this node is a manager.
pub(crate) struct Listener {
    socket: TcpListener,
    /// Names in the server certificate, in addition to the address of the connection.
    names: Vec<String>,
}

impl Listener {
    pub(crate) async fn bind(addr: SocketAddr, mut names: Vec<String>) -> Result<Self, Error> {
        names.push("localhost".to_owned());
        // A certificate can only contain ASCII names.
        let hostname = audit::hostname();
        names.extend(hostname.is_ascii().then_some(hostname));
        let socket = advertise::bind_listener(&addr.to_string())?;
        Ok(Self { socket, names })
    }

    /// Serves clients whenever this node is a manager, until `stop`.
    pub(super) fn serve(
        self,
        environment: &Arc<Environment>,
        parts: Arc<Parts>,
        stop: CancellationToken,
    ) {
        let shared = environment.clone();
        let serving = async move {
            loop {
                let manager = self.wait_for_manager(&shared).await;
                self.serve_with(manager, &shared, parts.clone())
                    .await
                    .map_err(|error| failure::chain(&error))?;
            }
        };
        environment.tasks.spawn("Docker's API on TCP", async move {
            stop.run_until_cancelled(serving).await.unwrap_or(Ok(()))
        });
    }

    /// Waits until this node is a manager. Until then, it accepts connections and closes them.
    async fn wait_for_manager(&self, environment: &Environment) -> ManagerAccess {
        let mut current = environment.manager_access.subscribe();
        loop {
            let manager = current.borrow_and_update().clone();
            if let Some(manager) = manager.filter(|manager| !manager.stopping.is_cancelled()) {
                return manager;
            }
            tokio::select! {
                // This cannot fail, because the environment owns the sender.
                _ = current.changed() => {}
                accepted = self.socket.accept() => if accepted.is_err() {
                    tokio::time::sleep(ACCEPT_RETRY).await;
                },
            }
        }
    }

    /// Serves clients until this manager stops.
    async fn serve_with(
        &self,
        manager: ManagerAccess,
        environment: &Environment,
        parts: Arc<Parts>,
    ) -> std::io::Result<()> {
        // `incoming` consumes a listener, so it gets a duplicate, and the port stays open.
        let duplicate = rustix::io::fcntl_dupfd_cloexec(&self.socket, 0)?;
        let socket = TcpListener::from_std(duplicate.into())?;
        let api = manager.api;
        let names = self.names.clone();
        let issue_certificate = move |local_ip: IpAddr| {
            let all_names = [&names[..], &[local_ip.to_string()]].concat();
            api.issue_server(&all_names)
                .inspect_err(|error| tracing::debug!(%error, "no certificate"))
                .ok()
        };
        let tls = NamedTls { node: manager.tls.clone(), issue: Arc::new(issue_certificate) };
        let admission = AcceptPolicy {
            is_bulk: false,
            connections: manager.connections.clone(),
            // No address has priority, because managers do not use this port.
            is_manager: Arc::new(|_| false),
        };
        let incoming = transport::tls::incoming(socket, tls, admission, manager.stopping.clone());
        let authorization = policy(environment, manager.tls, manager.certificate_lookup);
        api_docker::serve(parts, authorization, incoming, Some(IDLE_MAX), manager.stopping).await;
        // Sessions in containers outlive their requests. A stopped manager cannot close them when
        // their client is revoked, so they are closed now.
        manager.connections.close_all();
        Ok(())
    }
}
