//! The steps of a build, and the settings that determine them.

use std::collections::BTreeMap;

use dockerfile::{Ignore, Lines, MountKind, Network, Sharing};
use serde::{Serialize, Serializer};
use types::Platform;

use crate::client::Title;
use crate::remote::Remote;

/// Label that lists the layers of an image as results of steps, so that it can serve as a cache.
pub(crate) const CACHE_LABEL: &str = "swarm.build.cache";

/// Settings of the user that determine the steps.
#[derive(Clone, Debug)]
pub(crate) struct PlanOptions {
    /// Name of the stage to build; empty for the last stage of the file.
    pub(crate) target: String,
    pub(crate) args: BTreeMap<String, String>,
    pub(crate) labels: BTreeMap<String, String>,
    /// Platform of the image.
    pub(crate) platform: Platform,
    pub(crate) own_platform: Platform,
    /// Contexts with a name, which replace stages and images.
    pub(crate) contexts: BTreeMap<String, NamedContext>,
    /// Network of `RUN` instructions without `--network`.
    pub(crate) network: Network,
    /// Additional entries of `/etc/hosts`: `NAME:IP` or `NAME:host-gateway`.
    pub(crate) hosts: Vec<String>,
    /// The patterns of `.dockerignore`.
    pub(crate) ignore: Ignore,
    /// Whether stages that the target does not need are checked, too.
    pub(crate) checks_all_stages: bool,
    /// Whether `RUN --security=insecure` is permitted.
    pub(crate) allows_insecure: bool,
    pub(crate) allows_host_network: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NamedContext {
    /// Files of the client.
    Files,
    Image(String),
    /// A git repository, or the download of an archive.
    Url(String),
}

/// An image that a stage or a copy needs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) struct ImageRequest {
    pub(crate) name: String,
    /// For example `linux/amd64`.
    pub(crate) platform: String,
}

/// The origin of files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Source {
    #[default]
    Scratch,
    /// Files of the client, by the name of their context. The main context has an empty name.
    Context(String),
    Image(ImageRequest),
    /// The files after the step with this index in the plan.
    Step(usize),
}

/// A step that changes files. It has a layer in the image, also if it changes nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Step {
    pub(crate) title: Title,
    pub(crate) lines: Lines,
    /// The files before the step.
    pub(crate) base: Source,
    pub(crate) operation: Operation,
    /// Index of the stage in the Dockerfile.
    pub(crate) stage: usize,
    /// Name of the stage, or `stage-N` if it has none. Empty for [`Operation::Fetch`].
    pub(crate) stage_name: String,
    /// Advice that the user sees if the step runs, but not if it is cached.
    pub(crate) note: Option<&'static str>,
}

/// The work of a step. Its serialized form, including empty texts for absent values, is part of
/// stored cache keys. Each [`Source`] is skipped, because the key contains its content instead.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) enum Operation {
    Run(Box<RunStep>),
    /// One copy for the paths and here-documents, and another one for each URL.
    Copy(Vec<CopyStep>),
    /// Downloads files to a layer of their own, which other steps read.
    Fetch(Box<Remote>),
    /// Creates the directory of `WORKDIR`, owned by the current `USER`.
    WorkDir {
        path: String,
        user: String,
    },
}

impl Operation {
    /// The files that it reads, besides those that it changes.
    pub(crate) fn sources(&self) -> Vec<&Source> {
        match self {
            Self::Copy(copies) => copies.iter().map(|copy| &copy.from).collect(),
            Self::Run(run) => run.mounts.iter().filter_map(|mount| mount.from.as_ref()).collect(),
            Self::Fetch(_) | Self::WorkDir { .. } => Vec::new(),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct RunStep {
    pub(crate) args: Vec<String>,
    /// The path and the text of a script from a here-document.
    pub(crate) script: Option<(String, String)>,
    pub(crate) env: Vec<String>,
    /// Proxy variables. They are not part of the cache key, so changing them repeats no step.
    #[serde(skip)]
    pub(crate) proxies: Vec<String>,
    pub(crate) cwd: String,
    pub(crate) user: String,
    pub(crate) mounts: Vec<StepMount>,
    #[serde(serialize_with = "network_in_key")]
    pub(crate) network: Network,
    pub(crate) hosts: Vec<String>,
    pub(crate) platform: Platform,
    pub(crate) is_insecure: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct StepMount {
    #[serde(serialize_with = "kind_in_key")]
    pub(crate) kind: MountKind,
    pub(crate) target: String,
    /// The file or directory of the source that is mounted.
    pub(crate) path: String,
    /// `None` unless it is a bind mount, or a cache that starts with files.
    #[serde(skip)]
    pub(crate) from: Option<Source>,
    /// Identifies a secret, an SSH agent or a cache mount.
    pub(crate) id: String,
    /// The variable that receives a secret; empty for none.
    pub(crate) env: String,
    pub(crate) is_read_only: bool,
    pub(crate) is_required: bool,
    #[serde(serialize_with = "sharing_in_key")]
    pub(crate) sharing: Option<Sharing>,
    pub(crate) size_bytes: Option<u64>,
    pub(crate) mode: Option<u32>,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct CopyStep {
    #[serde(skip)]
    pub(crate) from: Source,
    pub(crate) sources: Vec<String>,
    /// The name and content of each here-document.
    pub(crate) documents: Vec<(String, String)>,
    /// Absolute. Ends with a slash if it is a directory.
    pub(crate) destination: String,
    /// The value of `--chown`, or empty.
    pub(crate) owner: String,
    /// The value of `--chmod`, or empty.
    pub(crate) mode: String,
    pub(crate) excluded: Vec<String>,
    /// The flag `--parents`.
    pub(crate) keeps_parents: bool,
    /// Whether archives are unpacked.
    pub(crate) unpacks: bool,
}

impl CopyStep {
    /// Copies the content of a directory to the root.
    pub(crate) fn content_of(directory: &str) -> Self {
        Self { sources: vec![directory.to_owned()], destination: "/".to_owned(), ..Self::default() }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HistoryEntry {
    pub(crate) created_by: String,
    /// Index of the step that creates its layer; `None` for an entry without a layer.
    pub(crate) step: Option<usize>,
}

// The following texts are part of stored cache keys, so changing them invalidates the cache.

fn network_in_key<S: Serializer>(network: &Network, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_str(match network {
        Network::Default => "",
        Network::None => "none",
        Network::Host => "host",
    })
}

fn kind_in_key<S: Serializer>(kind: &MountKind, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_str(kind.name())
}

fn sharing_in_key<S: Serializer>(sharing: &Option<Sharing>, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_str(sharing.map_or("", Sharing::name))
}
