//! The interface to the daemon: this machine's membership in a swarm, and the audit log.

use control_api::ControlApi;
use transport::authorize::Origin;
use types::node::Availability;
use types::{ClusterSpec, EventKind, NodeId};

use crate::Error;

/// State of this machine in a swarm, as in Docker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LocalState {
    #[default]
    Inactive,
    Pending,
    Active,
    Error,
    Locked,
}

impl LocalState {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Inactive => "inactive",
            Self::Pending => "pending",
            Self::Active => "active",
            Self::Error => "error",
            Self::Locked => "locked",
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LocalNode {
    pub state: LocalState,
    /// The reason for a failure; empty without one.
    pub error: String,
    pub id: Option<NodeId>,
    /// Its advertise address, `ip:port`; empty without a swarm.
    pub addr: String,
    pub is_manager: bool,
    /// Whether it is being promoted or demoted. As in Docker, `state` stays `Active` meanwhile.
    pub is_changing_role: bool,
    /// Addresses of the managers.
    pub managers: Vec<String>,
}

/// A new swarm. Empty addresses select the defaults.
#[derive(Clone, Debug, Default)]
pub struct NewSwarm {
    pub listen_addr: String,
    pub advertise_addr: String,
    /// The address for the traffic of containers between nodes.
    pub data_path_addr: String,
    pub availability: Availability,
    pub spec: ClusterSpec,
}

/// A request to join a swarm. The addresses of this node have the meaning of those in [`NewSwarm`].
#[derive(Clone, Debug, Default)]
pub struct Join {
    /// The address of one of the swarm's managers.
    pub remote_addr: String,
    pub token: String,
    pub listen_addr: String,
    pub advertise_addr: String,
    pub data_path_addr: String,
    pub availability: Availability,
}

#[derive(Clone, Debug)]
pub struct AuditObject {
    pub kind: EventKind,
    /// As the user has named it; empty if the request names none.
    pub name: String,
    /// A second name, such as the image of a new container; empty if the request has none.
    pub subject: String,
}

/// A callback that records the end of a request, with the error message if it has failed.
pub type AuditResult = Box<dyn FnOnce(Option<&str>) + Send>;

/// The functions of the daemon that this crate needs.
#[boxed::future]
pub trait Daemon: Send + Sync + 'static {
    fn node(&self) -> LocalNode;

    /// Records an authorized request, and returns the callback that records its end.
    fn audit(&self, origin: &Origin, operation: &str, object: AuditObject) -> AuditResult;

    /// The control API, if this machine is a manager at the moment. Its state can be stale and it
    /// is bound to no caller, so handlers use `Request::cluster` instead.
    fn cluster(&self) -> Option<ControlApi>;

    /// Like [`Self::cluster`], but waits for the control API of a manager that is starting.
    async fn started_cluster(&self) -> Option<ControlApi>;

    async fn init(&self, request: NewSwarm) -> Result<NodeId, Error>;

    async fn join(&self, request: Join) -> Result<(), Error>;

    async fn leave(&self, force: bool) -> Result<(), Error>;

    async fn unlock(&self, key: &str) -> Result<(), Error>;
}
