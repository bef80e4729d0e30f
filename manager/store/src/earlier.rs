//! A deployment that a later one has replaced, and the stored form of the changes of a deployment.

use std::collections::BTreeSet;

use prost::Message as _;
use proto::objects;
use types::change_plan::ChangePlan;
use types::deployment::{Deployment, Outcome};
use types::image::{ImageName, Reference};
use types::secret::ContentId;
use types::service::Spelling;
use types::stack::StackObjects;
use types::{SecretBytes, ServiceSpec, Text};

/// An entry in the history of a service or stack. Its settings stay encoded until a user needs
/// them, because encoded settings take a fraction of the memory.
#[derive(Clone, Debug, PartialEq)]
pub struct Earlier {
    pub deployment: Deployment,
    pub outcome: Outcome,
    /// The spec of a service or the objects of a stack; empty if they were too large to keep.
    pub(crate) settings: SecretBytes,
    /// The images that the settings use, each with whether it exists only on nodes, in no registry.
    images: Box<[(Text<ImageName>, bool)]>,
    /// The secrets and configs that the settings use, each with the number of the version.
    pub(crate) contents: Box<[(ContentId, u64)]>,
}

impl Earlier {
    /// An entry without settings.
    pub(crate) fn new(deployment: Deployment, outcome: Outcome) -> Self {
        Self {
            deployment,
            outcome,
            settings: SecretBytes::default(),
            images: Box::default(),
            contents: Box::default(),
        }
    }

    /// The spec of a service at the end of this deployment. `None` if too large or not decodable.
    pub fn spec(&self) -> Option<ServiceSpec> {
        let message = objects::ServiceSpec::decode(self.kept_settings()?).ok()?;
        ServiceSpec::try_from(message).ok()
    }

    /// The objects of a stack at the end of this deployment. `None` if too large or not decodable.
    pub fn objects(&self) -> Option<StackObjects> {
        let message = objects::StackObjects::decode(self.kept_settings()?).ok()?;
        StackObjects::try_from(message).ok()
    }

    pub(crate) fn images(&self) -> impl Iterator<Item = &Text<ImageName>> {
        self.images.iter().map(|(image, _)| image)
    }

    pub(crate) fn images_without_registry(&self) -> impl Iterator<Item = &Reference> {
        self.images.iter().filter_map(|(image, lacks_registry)| match image.value() {
            Ok(ImageName::Reference(name)) if *lacks_registry => Some(name),
            Ok(_) | Err(_) => None,
        })
    }

    fn kept_settings(&self) -> Option<&[u8]> {
        (!self.settings.is_empty()).then(|| self.settings.bytes())
    }

    /// The encoded size of the settings and the changes, which are the only large parts.
    pub(crate) fn size_bytes(&self) -> usize {
        self.settings.len() + self.deployment.changes.len()
    }

    pub(crate) fn with_spec(self, spec: &ServiceSpec) -> Self {
        // The spelling, which records how a client wrote the spec, has no effect and can be large.
        let without_spelling = ServiceSpec { spelling: Spelling::default(), ..spec.clone() };
        let settings = objects::ServiceSpec::from(&without_spelling).encode_to_vec();
        self.with_settings(settings).with_references_of(&[without_spelling])
    }

    pub(crate) fn with_objects(self, stack_objects: &StackObjects) -> Self {
        let settings = objects::StackObjects::from(stack_objects).encode_to_vec();
        self.with_settings(settings).with_references_of(&stack_objects.services)
    }

    /// Records no references; [`Self::with_references_of`] must follow.
    pub(crate) fn with_settings(self, settings: Vec<u8>) -> Self {
        Self { settings: SecretBytes::new(settings), ..self }
    }

    /// Records the images, secrets and configs that these specs use, so that they are known without
    /// decoding the settings.
    pub(crate) fn with_references_of(self, specs: &[ServiceSpec]) -> Self {
        let mut images = BTreeSet::new();
        let mut contents = BTreeSet::new();
        for spec in specs {
            let container = &spec.task.container;
            let lacks_registry = spec.task.image_without_registry().is_some();
            images.insert((container.image.clone(), lacks_registry));
            contents.extend(container.contents().map(|used| (used.id, used.version)));
        }
        Self {
            images: images.into_iter().collect(),
            contents: contents.into_iter().collect(),
            ..self
        }
    }
}

/// The form in which a deployment stores its changes.
pub fn encode_changes(changes: &ChangePlan) -> SecretBytes {
    SecretBytes::new(proto::control::ChangePlan::from(changes).encode_to_vec())
}

/// The changes that a deployment has stored. They are only shown, so unreadable ones count as none.
pub fn decode_changes(deployment: &Deployment) -> ChangePlan {
    let message = proto::control::ChangePlan::decode(deployment.changes.bytes());
    ChangePlan::try_from(message.unwrap_or_default()).unwrap_or_default()
}
