//! Builds images from Dockerfiles.
//!
//! [`Builder::build`] is independent of any protocol: a front end implements [`Client`], which
//! provides the files and secrets of a user and receives the progress. A *context* is a directory
//! of files that a build reads, and a *program* the process of a `RUN` step. The parts of a build:
//!
//! | module | content |
//! |---|---|
//! | `plan` | from the stages of a Dockerfile to steps; no I/O |
//! | `solve` | runs steps as soon as those that they need are complete |
//! | `context` | copies of the users' files, of which only changed ones are transferred |
//! | `remote`, `fetch` | downloads and git repositories, for `ADD` and as contexts |
//! | `selection`, `copy`, `layer` | `COPY`, `ADD` and `WORKDIR` |
//! | `program` | `RUN`, in containers of a separate runtime instance |
//! | `cache`, `exchange` | results of earlier steps by cache key; their import and export |
//! | `assemble`, `squash` | the new image |
//! | `resources` | what all builds share, and its disk space |
//!
//! The result of a step is a layer of the image store, so that a complete image needs no export.
//! Files in the directory of [`Builder::open`]:
//!
//! ```text
//! steps.json      results of steps
//! salt            random bytes for cache keys that depend on secrets
//! contexts/       copies of the files that builds have read, for a day
//! caches/         contents of cache mounts, by the hash of their ID
//! work/           layers in progress; emptied at the start
//! containers/     programs in progress; emptied by the first build
//! ```

mod assemble;
mod base_image;
mod builder;
mod cache;
mod client;
mod context;
mod copy;
mod error;
mod exchange;
mod fetch;
mod job;
mod layer;
mod migrate;
mod mode;
mod plan;
mod platform;
mod program;
mod remote;
mod request;
mod resources;
mod selection;
mod solve;
mod squash;
mod step;
mod sync;
mod view;
mod walk;

pub use builder::Builder;
pub use client::{
    Client, ContextFile, Event, FileChunk, FileChunks, FileKind, Listing, Position, StepState,
    Title,
};
pub use dockerfile::{Network, ReadPath};
pub use error::{Error, ProgramFailure};
pub use platform::parse_platform;
pub use program::ProgramOptions;
pub use request::{
    BuildRequest, Built, CacheSource, CacheTarget, ContextSource, PinnedImage, Scope, ShellOptions,
};
pub use resources::{CacheUsage, KeptCache};
pub use runtime::spec::CpuQuota;
pub use step::NamedContext;
pub use sync::FILES_MAX;
