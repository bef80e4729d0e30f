//! The inputs of the builds of a stack, by which a deployment recognizes unchanged sources.

use crate::image::Reference;

/// The image that a build has produced for a service, and what it was built from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BuildRecord {
    /// The key of the service in the compose files.
    pub service: String,
    /// The name of the image, with its digest.
    pub image: String,
    /// One digest of the Dockerfile, the arguments, the platforms and the files at `paths`.
    pub inputs: String,
    /// The paths that the build has read, as JSON that only the client interprets.
    pub paths: String,
    pub bases: Vec<BaseImage>,
}

/// An image that a build has started from, or copied from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BaseImage {
    pub name: String,
    /// The ID of the image that the build has used.
    pub id: String,
    /// The digest that the name has meant in the swarm at the last deployment, if it was known. The
    /// node that builds can have another image under this name.
    pub swarm_digest: Option<String>,
}

impl BuildRecord {
    /// Whether a service with this image runs the result of the build.
    #[must_use]
    pub fn has_built(&self, image: &Reference) -> bool {
        self.image.parse::<Reference>().is_ok_and(|own| {
            own.digest().is_some() && own.digest() == image.digest() && own.is_same_tag(image)
        })
    }
}
