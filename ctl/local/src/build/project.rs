//! Builds the images of the services in a compose file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::Parser;
use compose::{Project, Service};
use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::output;
use types::stack::Rules;

use super::context::{BuildFiles, default_dockerfile};
use super::options::Secret;
use super::private::Consents;
use super::{Build, Outcome};
use crate::container::new::{Image, PullPolicy};
use crate::outgoing::{PrivateFiles, Verdict, decide_about_context, decide_about_secret};

// Parses the section `build` of a service as the command line of `swarmctl build`.
#[derive(Parser)]
#[command(no_binary_name = true)]
pub(super) struct Flags {
    #[command(flatten)]
    pub(super) build: Build,
}

/// The image digest of each service that a command has handled; `None` if no build was needed. The
/// digest is empty after `--check`, which builds no image.
#[derive(Default)]
pub struct BuiltServices {
    digests: BTreeMap<String, Option<String>>,
    /// The private files that their builds may read.
    pub(super) consents: Consents,
}

impl BuiltServices {
    pub(super) fn with(consents: Consents) -> Self {
        Self { digests: BTreeMap::new(), consents }
    }

    pub(super) fn contains(&self, service: &Service) -> bool {
        self.digests.contains_key(&service.name)
    }
}

/// Builds the image of a service if it has a section `build`. Its bases, the services whose images
/// it uses as contexts, come first. `flags` extend those of the file.
#[boxed::local_future]
pub async fn build(
    connection: &Connection,
    project: &Project,
    service: &Service,
    flags: &[&str],
    BuiltServices { digests: built, consents }: &mut BuiltServices,
) -> Result<Option<Outcome>, Error> {
    let mut base_images = BTreeMap::new();
    // Bases are neither pushed nor only checked: even `--check` of the service needs their images.
    let mut base_flags = flags.to_vec();
    base_flags.retain(|flag| !matches!(*flag, "--push" | "--check"));
    for base in project.build_bases(service).map_err(Error::Failed)? {
        if !built.contains_key(&base.name) {
            let outcome = if needs_build(connection, base).await? {
                build_one(connection, project, base, &base_flags, &base_images, consents).await?
            } else {
                None
            };
            built.insert(base.name.clone(), outcome.map(|outcome| outcome.built.digest));
        }
        // A base image that is named with its digest is not searched in a registry by `--pull`.
        let image = match built[&base.name].as_ref().filter(|digest| !digest.is_empty()) {
            Some(digest) => format!("{}@{digest}", base.image()),
            None => base.image().to_owned(),
        };
        base_images.insert(base.name.clone(), image);
    }
    let mut flags = flags.to_vec();
    if built.get(&service.name).is_some_and(Option::is_some) {
        // The image was already built as the base of another service, so reuse the cached result.
        flags.retain(|flag| !matches!(*flag, "--no-cache" | "--pull"));
    }
    let outcome = build_one(connection, project, service, &flags, &base_images, consents).await?;
    // A service that was only checked must still be built if a later one needs it as its base.
    if !flags.contains(&"--check") {
        let digest = outcome.as_ref().map(|outcome| outcome.built.digest.clone());
        built.insert(service.name.clone(), digest);
    }
    Ok(outcome)
}

/// Builds the image of one service. `base_images` has the images of the services that it builds on.
async fn build_one(
    connection: &Connection,
    project: &Project,
    service: &Service,
    flags: &[&str],
    base_images: &BTreeMap<String, String>,
    consents: &mut Consents,
) -> Result<Option<Outcome>, Error> {
    let Some(section) = &service.build else { return Ok(None) };
    let (build, files) = prepare(project, service, flags, base_images)?;
    // `compose up` is for the user's own machine, where mounts from outside need no consent either.
    if project.is_stack() {
        let of_secrets = section.secret_keys().map(|key| decide_about_secret(project, key));
        let questions = build
            .local_contexts()
            .map(|context| decide_about_context(&context, &project.directory))
            .chain(of_secrets)
            .filter_map(|verdict| if let Verdict::Ask(text) = verdict { Some(text) } else { None });
        consents.obtain(connection, questions.collect()).await?;
    }
    output::note(format_args!("Building {}", service.image()));
    let private = PrivateFiles::of(project).with_secrets(&build);
    Box::pin(build.build(connection, &files, private, consents)).await.map(Some)
}

/// Turns the section `build` of a service into a command, and reads its Dockerfile.
pub(super) fn prepare(
    project: &Project,
    service: &Service,
    flags: &[&str],
    base_images: &BTreeMap<String, String>,
) -> Result<(Build, BuildFiles), Error> {
    let failed =
        |problem: &str| Error::Failed(format!("services.{}.build: {problem}", service.name));
    let section = service.build.as_ref().ok_or_else(|| failed("it is missing"))?;
    let tag = format!("--tag={}", service.image());
    let contexts = Vec::from_iter(section.services.iter().filter_map(|(name, base)| {
        Some(format!("--build-context={name}=docker-image://{}", base_images.get(base)?))
    }));
    // Clap rejects a repeated switch, so those of the file that `flags` also has are dropped.
    let file_flags = section.flags.iter().map(String::as_str).filter(|flag| !flags.contains(flag));
    let arguments = file_flags
        .chain(flags.iter().copied())
        .chain(contexts.iter().map(String::as_str))
        .chain([&*tag, "--", &section.context]);
    let Flags { mut build } = Flags::try_parse_from(arguments).map_err(|error| {
        let text = error.to_string();
        let first_line = text.lines().next().unwrap_or_default();
        failed(first_line.trim_start_matches("error: "))
    })?;
    for (id, value) in project.build_secrets(section) {
        build.secret.push(Secret::with_value(&id, value));
    }
    // `section.dockerfile` is the text of an inline Dockerfile, which replaces the file.
    let read_result = match section.dockerfile.clone().map(String::into_bytes) {
        Some(dockerfile) if build.path.is_dir() => {
            BuildFiles::in_directory(&build.path, None, Some(dockerfile))
        }
        Some(dockerfile) => build.files().map(|files| BuildFiles { dockerfile, ..files }),
        None => build.files(),
    };
    let files = read_result.map_err(|error| {
        failed(&format!(
            "{}; --no-build of up and deploy uses an existing image",
            failure::chain(&error)
        ))
    })?;
    Ok((build, files))
}

/// Whether a command that runs a service builds its image first. If the sources are missing, as is
/// common on a server, an existing image is used with a warning.
#[boxed::local_future]
pub async fn needs_build(connection: &Connection, service: &Service) -> Result<bool, Error> {
    needs_build_or_warns(connection, service, &mut |_| true).await
}

/// Tells whether the missing sources of a service deserve a warning.
pub type WarnsOf<'a> = &'a mut dyn FnMut(&Service) -> bool;

pub(super) async fn needs_build_or_warns(
    connection: &Connection,
    service: &Service,
    warns_of: WarnsOf<'_>,
) -> Result<bool, Error> {
    let Some(section) = &service.build else { return Ok(false) };
    let Some(missing) = missing_source(section, service.stack_rules()) else { return Ok(true) };
    // Without `image` in the compose file, no registry has the image, so the node must have it. If
    // that cannot be checked (a remote client), the build runs and reports the missing sources.
    if !service.names_image {
        let is_quiet = true;
        let Ok(image) = Image::new(connection, service.image(), PullPolicy::Never, is_quiet) else {
            return Ok(true);
        };
        if image.inspect().await?.is_none() {
            return Ok(true);
        }
    }
    if warns_of(service) {
        output::note(format_args!(
            "warning: services.{}.build: {} does not exist: using the image {} without a build",
            service.name,
            missing.display(),
            service.image()
        ));
    }
    Ok(false)
}

/// The directory of the context or its Dockerfile, if it does not exist.
fn missing_source(section: &compose::Build, rules: Rules) -> Option<PathBuf> {
    // A context is an absolute path or a URL, and a URL never counts as missing.
    let is_missing = |path: &Path| path.is_absolute() && !path.try_exists().unwrap_or(true);
    let context = Path::new(&section.context);
    if is_missing(context) {
        return Some(context.to_owned());
    }
    let default = default_dockerfile(context);
    // Beside a default Dockerfile, the name of a missing one is probably misspelled.
    if section.dockerfile.is_some() || !is_missing(&default) {
        return None;
    }
    match section.flags.iter().find_map(|flag| flag.strip_prefix("--file=")).map(Path::new) {
        // Users download a published Compose file without the sources of its images.
        Some(named) => (rules == Rules::Compose && is_missing(named)).then(|| named.to_owned()),
        None => Some(default),
    }
}
