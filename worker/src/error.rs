//! Errors of starting a worker's components.

/// Errors of opening an [`crate::Engine`], [`crate::Images`] or a [`crate::VolumeStore`].
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("failed to open the node's network")]
    Network(#[source] Box<network_services::Error>),
    #[error("failed to initialize the container runtime")]
    Containers(#[from] containers::Error),
    #[error("cannot open the images of this node")]
    Images(#[from] image::Error),
    #[error("cannot open the local containers of this node")]
    Local(#[from] local::Error),
    #[error("cannot open the directory for image builds")]
    Builds(#[from] builder::Error),
    #[error("cannot open the plugins of this node")]
    Plugins(#[from] plugin::Error),
    #[error("cannot open the volumes of this node")]
    Volumes(#[from] volume::Error),
}
