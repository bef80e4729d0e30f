//! Converts between the gRPC messages of builds and the builder's types. In messages, zero and an
//! empty text stand for an absent value.

use std::collections::BTreeMap;

use proto::builds as wire;
use proto::builds::build_response::Response;
use proto::builds::start::{CacheTo, Source};
use types::container_spec::Ulimit;
use types::image::Reference;
use worker_api::builds::{
    BuildRequest, Built, CacheSource, CacheTarget, ContextFile, ContextSource, Error, Event,
    FileKind, NamedContext, ReadPath, Resources, ShellOptions, StepState,
};

/// The bits of the file type in `st_mode` (`S_IFMT`), and their values for three types.
const TYPE_MASK: u32 = 0o170_000;
const DIRECTORY: u32 = 0o040_000;
const FILE: u32 = 0o100_000;
const SYMLINK: u32 = 0o120_000;

pub(super) fn path_to_wire(ReadPath { path, excluded, is_recursive }: ReadPath) -> wire::ReadPath {
    wire::ReadPath { path, excluded, is_recursive }
}

/// Converts the first message of a build. The caller sets the platforms.
pub(super) fn request_from_wire(start: wire::Start) -> Result<BuildRequest, String> {
    let (cache_from, cache_to) = caches(&start)?;
    let names = start.names.iter().map(|name| reference(name));
    let ulimits = start.ulimits.iter().map(|limit| Ulimit {
        name: limit.name.as_str().into(),
        soft: limit.soft,
        hard: limit.hard,
    });
    let credentials = start.credentials.into_iter().map(|(registry, json)| {
        // The error of the parser is dropped, because it could quote a password.
        let malformed = |_| format!("the credentials for {registry} are malformed");
        let parsed = serde_json::from_slice(&json).map_err(malformed)?;
        Ok((registry, parsed))
    });
    let images_and_files = start.contexts.into_iter().map(|(name, image)| {
        // A named context without an image consists of files of the client.
        let context =
            if image.is_empty() { NamedContext::Files } else { NamedContext::Image(image) };
        (name, context)
    });
    let urls = start.context_urls.into_iter().map(|(name, url)| (name, NamedContext::Url(url)));
    let nonzero = |bytes: u64| (bytes > 0).then_some(bytes);
    Ok(BuildRequest {
        dockerfile: start.dockerfile,
        ignore: start.ignore,
        target: start.target,
        names: names.collect::<Result<_, _>>()?,
        args: start.args,
        labels: start.labels,
        platform: None,
        other_platforms: Vec::new(),
        images: BTreeMap::new(),
        contexts: images_and_files.chain(urls).collect(),
        network: start.network.parse()?,
        hosts: start.hosts,
        ignores_cache: start.ignores_cache,
        uncached_stages: start.uncached_stages,
        pulls: start.pulls,
        credentials: credentials.collect::<Result<_, String>>()?,
        only_checks: start.only_checks,
        dockerfile_path: start.dockerfile_path,
        context: match start.source {
            Some(Source::Url(url)) => ContextSource::Url(url),
            Some(Source::IsArchive(_)) => ContextSource::Archive,
            None => ContextSource::Files,
        },
        shm_bytes: nonzero(start.shm_bytes),
        ulimits: ulimits.collect(),
        resources: Resources { memory_bytes: nonzero(start.memory_bytes), ..Resources::default() },
        allows_insecure: start.allows_insecure,
        allows_host_network: start.allows_host_network,
        squashes: start.squashes,
        keyed_secrets: start.keyed_secrets,
        cache_from,
        cache_to,
        omits_other_stages: false,
        scope: None,
        shell: start.shell.map(|shell| ShellOptions { has_terminal: shell.has_terminal }),
    })
}

/// The caches that a build imports (`--cache-from`) and exports (`--cache-to`).
fn caches(start: &wire::Start) -> Result<(Vec<CacheSource>, Option<CacheTarget>), String> {
    let images = start.cache_images.iter().map(|name| reference(name).map(CacheSource::Image));
    let archives = start.cache_archives.iter().cloned().map(CacheSource::Archive);
    let target = match &start.cache_to {
        // The cache is stored in the built image. The other targets use a separate image.
        Some(CacheTo::CacheToImage(_)) => Some(CacheTarget::Inline),
        Some(CacheTo::CacheToRegistry(name)) => Some(CacheTarget::Image(Some(reference(name)?))),
        // A cache image without a name is sent to the client.
        Some(CacheTo::CacheToClient(_)) => Some(CacheTarget::Image(None)),
        None => None,
    };
    let sources = images.chain(archives.map(Ok)).collect::<Result<_, _>>()?;
    Ok((sources, target))
}

fn reference(name: &str) -> Result<Reference, String> {
    name.parse().map_err(|error| format!("{name:?} is not an image name: {error}"))
}

pub(super) fn file_from_wire(file: wire::ContextFile) -> Result<ContextFile, String> {
    let kind = match file.mode & TYPE_MASK {
        DIRECTORY => FileKind::Directory,
        FILE => FileKind::File { size: file.size },
        SYMLINK => FileKind::Symlink { target: file.link_target },
        _ => return Err(format!("{:?} is neither a file, a directory nor a link", file.path)),
    };
    Ok(ContextFile {
        path: file.path,
        kind,
        mode: file.mode & !TYPE_MASK,
        modified_ns: file.modified_at,
        changed_ns: file.changed_at,
        inode: file.inode,
    })
}

/// The messages that report an event: one for each warning, and otherwise exactly one.
pub(super) fn event_to_wire(event: Event) -> Vec<Response> {
    match event {
        Event::Step { number, title, state } => {
            use wire::step_state::State;
            let (wire_state, error) = match state {
                StepState::Started => (State::Started, String::new()),
                StepState::Completed => (State::Completed, String::new()),
                StepState::Cached => (State::Cached, String::new()),
                StepState::Failed(error) => (State::Failed, error),
            };
            vec![Response::Step(wire::StepState {
                number,
                title: title.to_string(),
                state: wire_state.into(),
                error,
            })]
        }
        Event::Output { step, is_error, bytes } => {
            vec![Response::Output(wire::Output { step, is_error, data: bytes })]
        }
        Event::Warnings(warnings) => {
            let warnings = warnings.into_iter().map(|warning| {
                Response::Warning(wire::Warning {
                    rule: warning.rule.name(),
                    url: warning.rule.url(),
                    message: warning.message,
                    first_line: line_number(warning.lines.first),
                    last_line: line_number(warning.lines.last),
                })
            });
            warnings.collect()
        }
    }
}

pub(super) fn built_to_wire(built: &Built) -> wire::Built {
    wire::Built {
        id: built.image.as_ref().map(ToString::to_string).unwrap_or_default(),
        digest: built.digest.clone(),
        bases: built.bases.iter().map(|(name, id)| (name.clone(), id.to_string())).collect(),
        has_known_inputs: !built.has_unpinned_download,
    }
}

pub(super) fn failure_to_wire(error: &Error) -> wire::Failure {
    let lines = error.lines();
    wire::Failure {
        message: failure::chain(error),
        first_line: lines.map_or(0, |lines| line_number(lines.first)),
        last_line: lines.map_or(0, |lines| line_number(lines.last)),
    }
}

fn line_number(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}
