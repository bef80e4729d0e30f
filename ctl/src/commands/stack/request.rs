//! The request of a deployment or its plan, and its errors.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use clap::{Args, ValueEnum};
use compose::{Object, Project};
use ctl_client::connection::connect::Connection;
use ctl_client::credentials::{
    credentials as credentials_or_warn, json as credentials_json, read_credentials,
};
use ctl_client::error::Error;
use prost::Message as _;
use proto::control::{DeployStackRequest, DeployStackResponse, ObjectProblem, ResolveImages};
use registry::Credentials;
use seal::CREDENTIALS_CONTEXT;
use types::deployer::built_image;
use types::image::{ImageName, Reference};
use types::stack::STACK_IMAGE_LABEL;
use types::{ChangePlan, ServiceSpec, StackSpec};

use super::files::{FileFlags, Files};
use super::stored::Choice;
use super::transfer::IfChanged;
use crate::commands::secret::{seal_key, seal_with};

/// Maximum size of a request that managers accept, in bytes.
const REQUEST_BYTES_MAX: usize = 3 << 20;

#[derive(Args, Debug)]
pub(super) struct DeployFlags {
    /// Stack name [default: that in the files or of this directory]
    #[arg(value_name = "STACK")]
    name: Option<String>,
    #[command(flatten)]
    files: FileFlags,
    /// Remove objects of the stack that the files no longer contain
    #[arg(long)]
    pub(super) prune: bool,
    /// Query the registry to resolve image digest and supported platforms
    #[arg(long, value_enum, default_value = "always")]
    resolve_image: ResolveImage,
    /// Send registry authentication details to the nodes that run the services
    #[arg(long)]
    with_registry_auth: bool,
    /// Use existing images instead of building those of services with a section "build"
    #[arg(long)]
    pub(super) no_build: bool,
    /// Build the images again without the cache, also if their sources are unchanged
    #[arg(long, conflicts_with = "no_build")]
    pub(super) no_cache: bool,
    /// Replace mounted files that have changed both here and on their node
    #[arg(long)]
    overwrite_files: bool,
}

// The variants have `//` comments, because clap would show doc comments in the help.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum ResolveImage {
    Always,
    // Only if the image in the files differs from that of the service
    Changed,
    Never,
}

impl DeployFlags {
    pub(super) fn files(&self, choice: Choice) -> Result<Files, Error> {
        self.files.files(self.name.clone(), choice)
    }

    /// Gives built images the names that a deployer may use. With `--no-build`, services keep the
    /// images that the files name.
    pub(super) fn rename_for_deployer(&self, project: &mut Project) {
        let stack = project.name.clone();
        project.rename_built_images(|service| {
            let mut name = built_image(&stack, &service.name);
            // The tag stays, so that lists and histories show which version runs.
            let requested = service.image().parse::<Reference>().ok();
            if let Some(tag) = requested.as_ref().and_then(Reference::tag) {
                name = format!("{name}:{tag}");
            }
            (!self.no_build || !service.names_image).then_some(name)
        });
    }

    pub(super) fn if_changed(&self) -> IfChanged {
        if self.overwrite_files { IfChanged::Overwrite } else { IfChanged::Refuse }
    }

    /// The request with these options, to which [`set_spec`] adds the spec. Its registry credentials
    /// and the secrets in `spec` are sealed: encrypted with the public key of the connected manager.
    pub(super) async fn request(
        &self,
        connection: &Connection,
        spec: &mut StackSpec,
    ) -> Result<DeployStackRequest, Error> {
        // Unreadable credentials are an error if the nodes need them, and otherwise a warning.
        let credentials = registry_credentials(&spec.services, |registry| {
            if self.with_registry_auth {
                read_credentials(registry)
            } else {
                Ok(credentials_or_warn(registry))
            }
        })?;
        let mut sealed_credentials = BTreeMap::new();
        if !spec.secrets.is_empty() || !credentials.is_empty() {
            let key = seal_key(connection).await?;
            for secret in &mut spec.secrets {
                if let Some(data) = secret.data.take() {
                    let sealed = seal_with(key, &secret.spec.name, data.bytes().to_vec())?;
                    secret.data = Some(types::SecretBytes::new(sealed));
                }
            }
            for (registry, json) in credentials {
                sealed_credentials.insert(registry, seal_with(key, CREDENTIALS_CONTEXT, json)?);
            }
        }
        let resolve_images = match self.resolve_image {
            ResolveImage::Always => ResolveImages::Always,
            ResolveImage::Changed => ResolveImages::Changed,
            ResolveImage::Never => ResolveImages::Never,
        };
        Ok(DeployStackRequest {
            prune: self.prune,
            resolve_images: resolve_images.into(),
            credentials: sealed_credentials,
            store_credentials: self.with_registry_auth,
            ..DeployStackRequest::default()
        })
    }

    /// Pins the image of a service to the digest that was just built, so that the managers do not
    /// resolve its tag to another image in a registry.
    pub(super) fn pin_image(&self, service: &mut ServiceSpec, digest: &str) {
        let image = &mut Arc::make_mut(&mut service.task).container.image;
        let Ok(ImageName::Reference(name)) = image.value() else { return };
        let pinned = format!("{}@{digest}", name.clone().without_digest().with_default_tag());
        *image = pinned.as_str().into();
        if !matches!(self.resolve_image, ResolveImage::Always) {
            // Managers compare this label with the stored one to detect a changed image.
            service.labels.insert(STACK_IMAGE_LABEL.to_owned(), pinned);
        }
    }
}

/// The user's credentials for the registries of the images, as JSON by registry.
pub(super) fn registry_credentials(
    services: &[ServiceSpec],
    read: impl Fn(&str) -> Result<Option<Credentials>, Error>,
) -> Result<BTreeMap<String, Vec<u8>>, Error> {
    let images = services.iter().filter_map(|service| service.task.container.image.reference());
    let mut found = BTreeMap::new();
    for registry in BTreeSet::from_iter(images.map(Reference::domain)) {
        if let Some(credentials) = read(registry)? {
            found.insert(registry.to_owned(), credentials_json(&credentials));
        }
    }
    Ok(found)
}

/// Fails if the request becomes too large for the managers.
pub(super) fn set_spec(request: &mut DeployStackRequest, spec: &StackSpec) -> Result<(), Error> {
    request.spec = Some(spec.into());
    let size = request.encoded_len();
    if size <= REQUEST_BYTES_MAX {
        return Ok(());
    }
    Err(Error::Failed(format!(
        "the stack has {} KiB, but at most {} KiB are allowed: create large configs with \
         `swarmctl config create`, and declare them as external",
        size / 1024,
        REQUEST_BYTES_MAX / 1024
    )))
}

/// The plan of a response, or its problems with their positions in the files.
pub(super) fn plan_or_problems(
    project: &Project,
    response: DeployStackResponse,
) -> Result<ChangePlan, Error> {
    if !response.problems.is_empty() {
        let to_error = |problem: &ObjectProblem| Error::Failed(with_position(project, problem));
        let errors = response.problems.iter().map(to_error);
        let advice = response.problems.iter().filter_map(|problem| advice_for(project, problem));
        return Err(Error::Several(errors.chain(advice.map(Error::Advice)).collect()));
    }
    Ok(response.into_plan()?)
}

/// The managers take the key in lines for a Compose file from the name of the service. For a key such
/// as `web.v2`, that name has a hash.
fn advice_for(project: &Project, problem: &ObjectProblem) -> Option<String> {
    let advice = problem.advice.as_ref()?;
    let key =
        project.keys("services").into_iter().find(|key| project.service_name(key) == problem.name);
    let assumed = problem.name.strip_prefix(&format!("{}_", project.name));
    let Some((key, assumed)) = key.zip(assumed) else { return Some(advice.clone()) };
    Some(advice.replace(&format!("\n  {assumed}:\n"), &format!("\n  {key}:\n")))
}

fn with_position(project: &Project, reported: &ObjectProblem) -> String {
    let ObjectProblem { kind, name, field, value, problem, advice: _ } = reported;
    let problem = report::changes::with_key(problem);
    match Object::named(kind).and_then(|object| project.origin(object, name, field, value)) {
        Some(origin) => format!("{origin}: {problem}"),
        None => format!("{kind} {name}: {problem}"),
    }
}
