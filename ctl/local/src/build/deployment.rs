//! Decides which images a deployment builds, and builds them. A plan makes the same decisions.
//!
//! A service keeps its image if the managers offer the record of its build, and the inputs in that
//! record are those of the files here. The inputs include the images of the services on which it
//! is based, so the services are handled in that order.

use std::collections::{BTreeMap, BTreeSet};

use background::blocking;
use compose::{Project, Service};
use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use types::image::Reference;
use types::stack::builds::{BaseImage, BuildRecord};

use super::credentials::possible_images;
use super::inputs::Inputs;
use super::private::Consents;
use super::project::{BuiltServices, WarnsOf, build, needs_build_or_warns, prepare};
use crate::outgoing::PrivateFiles;

/// The result for the image of a service with a section `build`.
#[derive(Clone, Debug)]
pub enum Image {
    /// Its sources are unchanged.
    Kept(BuildRecord),
    /// It has no record if its inputs are not known.
    Built { digest: String, record: Option<BuildRecord> },
    /// A plan has not built it.
    Pending(Novelty),
}

/// Whether a build would give another image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Novelty {
    /// An input is known to differ.
    Certain,
    Possible,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cache {
    Used,
    Ignored,
}

impl Image {
    fn digest(&self) -> Option<&str> {
        match self {
            Self::Kept(record) => record.image.split_once('@').map(|(_, digest)| digest),
            Self::Built { digest, .. } => Some(digest),
            Self::Pending(_) => None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Goal {
    Plan,
    Deploy,
}

/// The builds of one deployment.
pub struct Builds<'a> {
    pub connection: &'a Connection,
    pub project: &'a Project,
    /// The image of each service as the files name it, by the key of the service. Deployers build
    /// under other names, and yet share their records with operators.
    pub written_images: &'a BTreeMap<String, String>,
    /// The records that the managers offer, the preferred one first.
    pub reusable: &'a [BuildRecord],
    pub cache: Cache,
}

type Images = BTreeMap<String, Image>;

impl<'a> Builds<'a> {
    /// The image of each service that has sources, by the key of the service. `consents` gets those
    /// that the user gives meanwhile.
    #[boxed::local_future]
    pub async fn run(
        &self,
        goal: Goal,
        warns_of: WarnsOf<'_>,
        consents: &mut Consents,
    ) -> Result<BTreeMap<String, Image>, Error> {
        let flags: &[&str] = match self.cache {
            Cache::Used => &[],
            Cache::Ignored => &["--no-cache"],
        };
        let mut images = Images::new();
        let mut built = BuiltServices::with(consents.clone());
        for service in self.with_bases(self.project.start_order()) {
            if !needs_build_or_warns(self.connection, service, warns_of).await? {
                continue;
            }
            let offered = self.reusable.iter().filter(|record| record.service == service.name);
            let candidates: Vec<BuildRecord> = offered.cloned().collect();
            let comparable = self.inputs(service, &images).filter(|_| !candidates.is_empty());
            let is_compared = comparable.is_some();
            let same = blocking(move || {
                let inputs = comparable?;
                candidates.into_iter().find(|record| inputs.matches(&record.inputs, &record.paths))
            });
            let image = match (same.await, goal) {
                (Some(record), _) if !self.is_forced(service) => Image::Kept(record),
                (same, Goal::Plan) => {
                    let has_new_base = self.bases(service).iter().any(|base| {
                        matches!(images.get(&base.name), Some(Image::Pending(Novelty::Certain)))
                    });
                    let differs = has_new_base || (is_compared && same.is_none());
                    Image::Pending(if differs { Novelty::Certain } else { Novelty::Possible })
                }
                (_, Goal::Deploy) => self.build(service, flags, &images, &mut built).await?,
            };
            images.insert(service.name.clone(), image);
        }
        *consents = built.consents;
        Ok(images)
    }

    async fn build(
        &self,
        service: &'a Service,
        flags: &[&str],
        images: &Images,
        built: &mut BuiltServices,
    ) -> Result<Image, Error> {
        // The node that builds may lack a base that was kept. Its own service keeps its image.
        for base in self.with_bases(vec![service]) {
            if matches!(images.get(&base.name), Some(Image::Kept(_))) && !built.contains(base) {
                build(self.connection, self.project, base, flags, built).await?;
            }
        }
        let inputs = self.inputs(service, images);
        let outcome = build(self.connection, self.project, service, flags, built).await?;
        let outcome = outcome.expect("only services with a section `build` need one");
        let digest = outcome.built.digest;
        let known = inputs.filter(|_| outcome.built.has_known_inputs);
        let measured = blocking(move || known?.after_build(&outcome.sent)).await;
        // The images of the project are part of the inputs.
        let mut bases = outcome.built.bases;
        bases.retain(|name, _| !self.built_services().any(|own| is_same_tag(own.image(), name)));
        let record =
            measured.zip(tag_of(service.image())).map(|((inputs, paths), name)| BuildRecord {
                service: service.name.clone(),
                image: format!("{name}@{digest}"),
                inputs: inputs.to_string(),
                paths,
                bases: Vec::from_iter(bases.into_iter().map(|(name, id)| BaseImage {
                    name,
                    id,
                    swarm_digest: None,
                })),
            });
        Ok(Image::Built { digest, record })
    }

    /// `None` if they are not known. The build reports the errors of its section.
    fn inputs(&self, service: &'a Service, images: &Images) -> Option<Inputs> {
        let (build, files) = prepare(self.project, service, &[], &BTreeMap::new()).ok()?;
        let mut of_bases = BTreeMap::new();
        for base in self.bases(service) {
            // A base without sources has the image of its name.
            let image = images.get(&base.name).map_or(Some(self.written(base)), Image::digest)?;
            of_bases.insert(&base.name, image);
        }
        let other_tags = build.tag.iter().filter(|tag| *tag != service.image());
        let contexts = &service.build.as_ref()?.services;
        let outer = (self.written(service), Vec::from_iter(other_tags), contexts, of_bases);
        Inputs::of(&build, &files, PrivateFiles::of(self.project).with_secrets(&build), &outer)
    }

    fn is_forced(&self, service: &Service) -> bool {
        let mut flags = service.build.iter().flat_map(|section| &section.flags);
        self.cache == Cache::Ignored
            || flags.any(|flag| flag == "--pull" || flag.starts_with("--no-cache"))
    }

    fn written<'s>(&'s self, service: &'s Service) -> &'s str {
        self.written_images.get(&service.name).map_or(service.image(), String::as_str)
    }

    fn built_services(&self) -> impl Iterator<Item = &'a Service> + use<'a> {
        self.project.services.iter().filter(|service| service.build.is_some())
    }

    /// The other services whose images a build uses, as a context or by their names.
    fn bases(&self, service: &Service) -> Vec<&'a Service> {
        let Some(section) = &service.build else { return vec![] };
        let prepared = prepare(self.project, service, &[], &BTreeMap::new()).ok();
        let named = prepared.and_then(|(build, files)| {
            let file = dockerfile::parse(&files.dockerfile).ok()?;
            Some(possible_images(&file, &build.build_args()))
        });
        let is_base = |other: &&Service| {
            let is_named = |name: &String| {
                is_same_tag(name, other.image()) || is_same_tag(name, self.written(other))
            };
            other.name != service.name
                && (section.services.iter().any(|(_context, base)| *base == other.name)
                    || named.iter().flatten().any(is_named))
        };
        self.built_services().filter(is_base).collect()
    }

    /// These services, each after its direct and indirect bases. A cycle ends where it began.
    fn with_bases(&self, services: Vec<&'a Service>) -> Vec<&'a Service> {
        let mut order = vec![];
        let mut seen = BTreeSet::new();
        for first in services {
            let mut trail = Vec::from_iter(seen.insert(&first.name).then_some(first));
            while let Some(current) = trail.last() {
                match self.bases(current).into_iter().find(|base| seen.insert(&base.name)) {
                    Some(base) => trail.push(base),
                    None => order.extend(trail.pop()),
                }
            }
        }
        order
    }
}

fn tag_of(name: &str) -> Option<Reference> {
    Some(name.parse::<Reference>().ok()?.without_digest().with_default_tag())
}

fn is_same_tag(first: &str, second: &str) -> bool {
    tag_of(first).zip(tag_of(second)).is_some_and(|(first, second)| first.is_same_tag(&second))
}
