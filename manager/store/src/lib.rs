//! In-memory store of the cluster's objects, with transactions and change notifications.
//!
//! A single writer, the Raft apply loop, changes the [`State`] by transactions. Readers take
//! snapshots in O(1) and never block it. A transaction contains the versions that its proposer
//! read, and they are checked when it is applied. Therefore no lock is held during consensus.
//! Applying a transaction is deterministic: it does not depend on time, randomness or options, so
//! all managers have the same state at the same index.

mod address_range;
mod allocations;
mod apply;
pub mod backups;
pub mod codec;
mod conflict;
mod cores;
mod dependencies;
mod deployers;
mod earlier;
mod exposure;
mod history;
mod image_tags;
mod logins;
pub mod masking;
mod move_images;
mod named;
mod object;
mod planner;
mod progress;
mod propose;
mod record;
mod replay;
mod route_certificates;
mod routes;
mod sequence;
mod service_index;
mod sets;
mod state;
mod store;
pub mod subnets;
pub mod testing;
mod transaction;
mod user_attachments;
mod volume_index;

pub use address_range::AddressRange;
pub use allocations::{AddressOwner, Allocations, allocated_port};
pub use conflict::PREDEFINED;
pub use cores::{TASKS_PER_PLAN, without_delaying_raft};
pub use dependencies::{MIGRATION_FAILURES_MAX, is_first_start};
pub use earlier::{Earlier, decode_changes, encode_changes};
pub use exposure::Exposure;
pub use object::{Kind, Object, ObjectId};
pub use planner::{Plan, PlanContext, Planner};
pub use progress::{LoopMonitor, Progress};
pub use propose::{Propose, ProposeError};
pub use record::EventRecord;
pub use route_certificates::SealedChain;
pub use sequence::Obstacle;
pub use service_index::volume_mounts;
pub use state::State;
pub use store::{Commit, Event, RestoreError, Store, Watch};
pub use transaction::{
    Action, Change, Refusal, RefusalReason, TRANSACTION_ACTIONS_MAX, TRANSACTION_BYTES_MAX,
    Transaction,
};
pub use volume_index::VolumeKey;
