//! The flags of `build`, and the request that they describe.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::Args;
use ctl_client::error::Error;
use ctl_client::flags::content_trust::ContentTrustFlag;
use proto::builds as wire;
use types::constraint::Constraint;
use types::container_spec::Ulimit;

use super::agents::SshFlag;
use super::caches::{CacheSource, CacheTarget};
use super::context::{BuildFiles, Source};
use super::exports::Output;
use super::options::{NamedContext, Secret};
use super::progress::ProgressMode;
use super::{credentials, node};

// The values of `--allow`.
const INSECURE: &str = "security.insecure";
const HOST_NETWORK: &str = "network.host";

/// Build an image from a Dockerfile
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl build -t shop:1 .
  swarmctl build -f deploy/Dockerfile --target test --build-arg VERSION=2 .
  swarmctl build --secret id=token,src=token.txt -t shop:1 .
  swarmctl build --output rootfs .
  swarmctl build --node big --ssh default -t shop:1 git@example.com:team/shop.git#main
  swarmctl build --push --cache-to type=inline -t registry.example.com/shop:1 .
  swarmctl build --check .")]
pub struct Build {
    /// Directory, archive or URL with the files for the image, or - for standard input
    #[arg(value_name = "PATH|URL")]
    pub(super) path: PathBuf,
    /// Name and optionally a tag (format: "name:tag")
    #[arg(short, long, value_name = "NAME[:TAG]")]
    pub(super) tag: Vec<String>,
    /// Name of the Dockerfile [default: PATH/Dockerfile]
    #[arg(short, long, value_name = "FILE")]
    pub(super) file: Option<PathBuf>,
    /// Set the target build stage to build
    #[arg(long, value_name = "STAGE", default_value = "", hide_default_value = true)]
    pub(super) target: String,
    /// Set build-time variables
    #[arg(long, value_name = "NAME[=VALUE]")]
    pub(super) build_arg: Vec<String>,
    /// Additional build contexts: a directory, a URL or docker-image://IMAGE
    #[arg(long, value_name = "NAME=PATH")]
    pub(super) build_context: Vec<NamedContext>,
    /// Secret to expose to the build: id=ID[,src=FILE|,env=NAME][,cache=true]
    #[arg(long, value_name = "SECRET")]
    pub(super) secret: Vec<Secret>,
    /// Set metadata for an image
    #[arg(long, value_name = "KEY=VALUE", value_parser = ctl_client::flags::parse::key_value)]
    pub(super) label: Vec<(String, String)>,
    /// Set target platforms for build, such as linux/arm64
    #[arg(long, value_name = "PLATFORM", value_delimiter = ',')]
    pub(super) platform: Vec<String>,
    /// Do not use cache when building the image
    #[arg(long)]
    pub(super) no_cache: bool,
    /// Do not cache specified stages
    #[arg(long, value_name = "STAGE", value_delimiter = ',')]
    pub(super) no_cache_filter: Vec<String>,
    /// Always attempt to pull all referenced images
    #[arg(long)]
    pub(super) pull: bool,
    /// Networking mode for the RUN instructions during build: default, none or host
    #[arg(long, value_name = "MODE", default_value = "default", hide_default_value = true)]
    pub(super) network: String,
    /// Add a custom host-to-IP mapping (format: "host:ip")
    #[arg(long, value_name = "HOST:IP")]
    pub(super) add_host: Vec<String>,
    /// Write the image ID to a file
    #[arg(long, value_name = "FILE")]
    pub(super) iidfile: Option<PathBuf>,
    /// Write build result metadata to a file
    #[arg(long, value_name = "FILE")]
    pub(super) metadata_file: Option<PathBuf>,
    /// Also write the result: DIRECTORY, type=local|tar|oci|docker,dest=PATH or type=registry,name=NAME
    #[arg(short, long, value_name = "OUTPUT")]
    pub(super) output: Vec<Output>,
    /// Upload the image to the registries of its names
    #[arg(long)]
    pub(super) push: bool,
    /// Has no effect, because the image is always in the store of the node
    #[arg(long, hide = true)]
    load: bool,
    /// Has no effect, because each node has one builder
    #[arg(long = "builder", value_name = "BUILDER", hide = true)]
    _builder: Option<String>,
    /// Has no effect, as with BuildKit: containers of steps are always removed, and only needed files are sent
    #[arg(long = "rm", aliases = ["compress", "force-rm"], hide = true)]
    _rm: bool,
    /// Has no effect, because this program writes no log
    #[arg(short = 'D', long = "debug", hide = true)]
    _debug: bool,
    /// Has no effect, as with BuildKit
    #[arg(
        short = 'c',
        long = "cpu-shares",
        aliases = ["cpu-period", "cpu-quota", "cpuset-cpus", "cpuset-mems", "memory-swap"],
        value_name = "LIMIT",
        allow_hyphen_values = true,
        hide = true
    )]
    // Limits of Docker's builder before BuildKit. They are only read to print a warning.
    pub(super) classic_limits: Vec<String>,
    /// No effect; accepted for compatibility with Docker
    #[arg(long = "isolation", hide = true, value_parser = ["default"])]
    _isolation: Option<String>,
    #[command(flatten)]
    _trust: ContentTrustFlag,
    /// Only false is possible, because images get no attestations
    #[arg(long = "provenance", alias = "sbom", value_name = "false", hide = true)]
    #[arg(value_parser = parse_only_false)]
    _attestation: Option<String>,
    /// External cache sources: IMAGE, type=local,src=DIRECTORY or type=node,name=NODE
    #[arg(long, value_name = "SOURCE")]
    pub(super) cache_from: Vec<CacheSource>,
    /// Cache export destination: IMAGE, type=inline or type=local,dest=DIRECTORY
    #[arg(long, value_name = "DESTINATION")]
    pub(super) cache_to: Option<CacheTarget>,
    /// SSH agent socket or keys to expose to the build: default or ID[=SOCKET|KEY[,KEY]]
    #[arg(long, value_name = "AGENT")]
    pub(super) ssh: Vec<SshFlag>,
    /// Allow extra privileged entitlement
    #[arg(long, value_name = "ENTITLEMENT", value_delimiter = ',', value_parser = [HOST_NETWORK, INSECURE])]
    allow: Vec<String>,
    /// Shared memory size for build containers
    #[arg(long, value_name = "BYTES", value_parser = types::size::bytes)]
    shm_size: Option<u64>,
    /// Memory limit for each RUN instruction
    #[arg(short, long, value_name = "BYTES", value_parser = types::size::bytes)]
    memory: Option<u64>,
    /// Ulimit options
    #[arg(long, value_name = "NAME=SOFT[:HARD]", value_parser = syntax::ulimit::ulimit)]
    ulimit: Vec<Ulimit>,
    /// Squash newly built layers into a single new layer
    #[arg(long)]
    squash: bool,
    /// Open a shell in a step that fails
    #[arg(long)]
    shell: bool,
    /// Build on this node of the swarm
    #[arg(long, value_name = "NODE")]
    pub(super) node: Option<String>,
    /// Build on a node that fulfills these placement constraints
    #[arg(long, value_name = "CONSTRAINT", conflicts_with = "node", value_parser = node::parse_constraint)]
    pub(super) constraint: Vec<Constraint>,
    /// Set type of progress output
    #[arg(long, value_name = "TYPE", value_enum, default_value = "auto")]
    pub(super) progress: ProgressMode,
    /// Suppress the build output and print image ID on success
    #[arg(short, long)]
    pub(super) quiet: bool,
    /// Only check the Dockerfile
    #[arg(long)]
    pub(super) check: bool,
}

fn parse_only_false(text: &str) -> Result<String, String> {
    if ctl_client::flags::parse::boolean(text) == Ok(false) {
        return Ok(text.to_owned());
    }
    Err("images get no attestations: it must be false".to_owned())
}

impl Build {
    /// Finds the Dockerfile and the context.
    pub(super) fn files(&self) -> Result<BuildFiles, Error> {
        let files = BuildFiles::read(&self.path, self.file.as_deref())?;
        if self.shell && files.uses_stdin {
            return Err(Error::Usage(
                "--shell needs standard input: use files for the build".to_owned(),
            ));
        }
        Ok(files)
    }

    /// The first message of the build's stream. In it, zero and empty texts select the defaults.
    pub(super) fn start_message(&self, files: &BuildFiles) -> wire::Start {
        let ulimits = self.ulimit.iter().map(|limit| wire::Ulimit {
            name: limit.name.to_string(),
            soft: limit.soft,
            hard: limit.hard,
        });
        let secrets_in_cache_key = self.secret.iter().filter(|secret| secret.is_in_cache_key);
        let mut start = wire::Start {
            dockerfile: files.dockerfile.clone(),
            ignore: files.ignore_text.clone(),
            target: self.target.clone(),
            names: self.tag.clone(),
            args: self.build_args(),
            labels: self.label.iter().cloned().collect(),
            platform: self.platform.join(","),
            network: self.network.clone(),
            hosts: self.add_host.clone(),
            ignores_cache: self.no_cache,
            uncached_stages: self.no_cache_filter.clone(),
            pulls: self.pull,
            only_checks: self.check,
            source: match &files.source {
                Source::Url(url) => Some(wire::start::Source::Url(url.clone())),
                Source::Archive(_) => Some(wire::start::Source::IsArchive(true)),
                Source::Empty | Source::Directory(_) => None,
            },
            dockerfile_path: files.dockerfile_name.clone(),
            shm_bytes: self.shm_size.unwrap_or_default(),
            memory_bytes: self.memory.unwrap_or_default(),
            ulimits: ulimits.collect(),
            allows_insecure: self.allow.iter().any(|name| name == INSECURE),
            allows_host_network: self.allow.iter().any(|name| name == HOST_NETWORK),
            squashes: self.squash,
            keyed_secrets: secrets_in_cache_key.map(|secret| secret.id.clone()).collect(),
            agents: self.ssh.iter().map(|agent| agent.id.clone()).collect(),
            cache_to: self.cache_to.as_ref().map(CacheTarget::for_daemon),
            pushes: self.push,
            // previous release: without this flag, its daemon does not name the paths that it reads.
            lists_paths: true,
            shell: self.shell.then(|| wire::ShellOptions { has_terminal: super::has_terminal() }),
            ..wire::Start::default()
        };
        self.build_context.iter().for_each(|context| context.add_to(&mut start));
        self.cache_from.iter().for_each(|cache| cache.add_to(&mut start));
        self.output.iter().for_each(|output| output.add_to(&mut start));
        // This comes last, because the credentials depend on the images that the message names.
        start.credentials = credentials::of_build(&start);
        start
    }

    /// The values of `--build-arg`. A name without a value takes it from the environment.
    pub(super) fn build_args(&self) -> BTreeMap<String, String> {
        let mut args = BTreeMap::new();
        for text in &self.build_arg {
            if let Some((name, value)) = text.split_once('=') {
                args.insert(name.to_owned(), value.to_owned());
            } else if let Ok(value) = std::env::var(text) {
                args.insert(text.clone(), value);
            }
        }
        // As in BuildKit, this variable needs no flag, so that CI can set it for all builds.
        if let Ok(epoch) = std::env::var("SOURCE_DATE_EPOCH") {
            args.entry("SOURCE_DATE_EPOCH".to_owned()).or_insert(epoch);
        }
        args
    }
}
