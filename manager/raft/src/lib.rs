//! Raft consensus between managers: a replicated log of opaque bytes, its storage and its
//! membership.
//!
//! The crate does not interpret the bytes. A [`StateMachine`] receives committed bytes in order; a
//! [`Raft`] handle proposes bytes, reports the leader and changes the membership. Managers connect
//! through a [`Dialer`] and the gRPC service of [`Raft::grpc_service`], so TLS and authorization
//! belong to the daemon.
//!
//! Tasks and threads, all ended by [`Raft::shutdown`]:
//!
//! | what | module | channel |
//! |---|---|---|
//! | consensus (openraft's tasks) | `core` | bounded queues |
//! | `raft-log`, the only thread that writes the log | `log::wal` | [`mpsc`](tokio::sync::mpsc), 1,024 commands |
//! | heartbeats, and publishing [`Status`] | `handle::observer` | `watch` |
//! | starting a snapshot when the log has grown | `handle` | `Notify` |
//!
//! Files in a directory with mode 0700: `lock`, `log/` (a sled database), `tail` (the end of the
//! log, to detect lost entries) and `snapshot`. Log and snapshot are encrypted with a [`DataKey`].
//! In simulations, a [`MemoryDisk`] replaces the directory, and a task replaces `raft-log`.
//!
//! # Disk errors
//!
//! An I/O error at runtime (a full or failing disk) stops the member permanently:
//! [`MemberState::Failed`] contains the reason, every call returns an error, and the process should
//! exit. A record that cannot be decrypted at startup is an [`Error::Corrupt`] with the name of the
//! record, and nothing on disk is changed. Writes are atomic, so this is corruption and not the
//! result of a crash. To recover, restore the directory, or remove it and join again as a new
//! member, because every other member has the same state.
//!
//! If a quorum of the members is lost, [`force_new_group`] makes a remaining one the only member.

mod core;
mod error;
#[doc(hidden)]
pub mod fuzz;
mod handle;
mod log;
mod membership;
mod options;
mod propose;
mod recovery;
mod snapshot;
mod state_machine;
mod status;
mod transport;

pub use crate::core::LOG_DIRECTIVE;
pub use error::{BoxError, Error};
pub use handle::Raft;
pub use log::encryption::DataKey;
pub use log::memory::MemoryDisk;
pub use options::Options;
pub use propose::Committed;
pub use recovery::{FirstProposal, Seed, create_group, force_new_group};
pub use state_machine::StateMachine;
pub use status::{LogProgress, Member, MemberState, Status};
pub use transport::server::GrpcService;
pub use transport::{Admission, Dialer};
