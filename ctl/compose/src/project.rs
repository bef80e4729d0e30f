//! A project: the compose files of one application, merged and checked.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use types::SecretBytes;
use types::stack::Rules;
use yaml::Node;

use crate::attachments::ContentUse;
use crate::build::Build;
use crate::objects::{Content, Network, Object, Volume};
use crate::problem::Problem;
use crate::service::Service;
use crate::source::Target;
use crate::used_files::UsedFile;
use crate::user_path::MountedPath;

#[derive(Clone, Debug)]
pub struct Project {
    /// Set by the user or in the files; otherwise derived from the name of the directory.
    pub name: String,
    /// Directory at which relative paths start.
    pub directory: PathBuf,
    /// The files that the user has selected, without included ones.
    pub files: Vec<PathBuf>,
    /// Services in the order of the files, without those whose profiles are not enabled.
    pub services: Vec<Service>,
    /// Warnings about values that the user probably did not intend.
    pub warnings: Vec<Problem>,
    /// The files of secrets, configs, variables and labels.
    pub used_files: Vec<UsedFile>,
    /// The [fingerprints](types::stack::fingerprint) of the names of the variables with a value.
    pub variables: BTreeSet<u32>,
    pub(crate) networks: Vec<Object<Network>>,
    pub(crate) volumes: Vec<Object<Volume>>,
    pub(crate) secrets: Vec<Object<Content>>,
    pub(crate) configs: Vec<Object<Content>>,
    pub(crate) paths: Vec<MountedPath>,
    pub(crate) target: Target,
    /// The merged files.
    pub(crate) tree: Node,
    /// Whether `tree` still has its `$VARIABLE` references, because the caller has requested that.
    pub(crate) keeps_variables: bool,
}

impl Project {
    pub fn is_stack(&self) -> bool {
        matches!(self.target, Target::Stack(_))
    }

    pub(crate) fn is_compose_stack(&self) -> bool {
        self.target == Target::Stack(Rules::Compose)
    }

    /// The index of each service in `services`, by its key.
    pub(crate) fn service_indexes(&self) -> BTreeMap<String, usize> {
        self.services.iter().map(|service| service.name.clone()).zip(0..).collect()
    }

    /// The secrets of a build, by the ID that its Dockerfile uses, which is the name of the target
    /// file. Omits secrets without data, such as external ones.
    pub fn build_secrets(&self, build: &Build) -> BTreeMap<String, SecretBytes> {
        let secrets = build.secrets.iter().filter_map(|usage| {
            let secret = self.secrets.iter().find(|secret| secret.key == usage.source)?;
            Some((usage.file.name.clone(), secret.spec.as_ref()?.data.clone()?))
        });
        secrets.collect()
    }

    /// Whether only builds use a secret, so that the cluster does not need it.
    pub(crate) fn is_build_secret(&self, key: &str) -> bool {
        let uses_key = |secrets: &[ContentUse]| secrets.iter().any(|secret| secret.source == key);
        let mut builds = self.services.iter().filter_map(|service| service.build.as_ref());
        builds.any(|build| uses_key(&build.secrets))
            && !self.services.iter().any(|service| uses_key(&service.secrets))
    }

    /// The keys of a section such as `volumes`.
    pub fn keys(&self, section: &str) -> Vec<&str> {
        let map = self.tree.get(section).and_then(Node::map);
        map.into_iter().flat_map(|map| map.keys()).map(String::as_str).collect()
    }

    /// The keys of the services whose profiles are not enabled.
    pub(crate) fn disabled_services(&self) -> Vec<&str> {
        let mut keys = self.keys("services");
        keys.retain(|key| self.services.iter().all(|service| service.name != *key));
        keys
    }

    /// Whether the files have a service, also if its profiles are not enabled.
    pub fn has_service(&self, name: &str) -> bool {
        self.tree.get("services").is_some_and(|services| services.get(name).is_some())
    }

    /// Removes the builds, and leaves the services that use their results without an image.
    pub fn forget_builds(&mut self) {
        self.rename_built_images(|_| Some(String::new()));
        self.services.iter_mut().for_each(|service| service.build = None);
    }

    /// Gives the image of each service with a `build` the name that `rename` returns, if any. Services
    /// without a `build` that use this image follow.
    pub fn rename_built_images(&mut self, rename: impl Fn(&Service) -> Option<String>) {
        let built = self.services.iter().filter(|service| service.build.is_some());
        let new_names: BTreeMap<String, String> = built
            .filter_map(|service| Some((service.image().to_owned(), rename(service)?)))
            .collect();
        for service in &mut self.services {
            let new_name = match service.build {
                Some(_) => rename(service),
                None => new_names.get(service.image()).cloned(),
            };
            if let Some(name) = new_name {
                std::sync::Arc::make_mut(&mut service.spec.task).container.image = name.into();
            }
        }
    }
}
