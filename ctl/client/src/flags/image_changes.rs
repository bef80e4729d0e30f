//! Flags for changes to the configuration of a new image.

use clap::Args;

/// Changes that `commit` and `image import` share.
#[derive(Args, Clone, Debug, Default)]
pub struct ChangeFlags {
    /// Apply a Dockerfile instruction to the image, such as CMD or ENV
    #[arg(short, long, value_name = "INSTRUCTION")]
    pub change: Vec<String>,
    /// Set a comment for the history of the image
    #[arg(short, long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    pub message: String,
}
