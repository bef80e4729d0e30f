//! `swarmctl compose pull` and `push`

use std::collections::BTreeSet;

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output;

use super::project::{ProjectFlags, selected_services};
use crate::container::new::{Image, PullPolicy};
use crate::image;

/// Download the images of services
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl compose pull
  swarmctl compose pull --include-deps web

Containers keep their images until the next \"up\".")]
pub(super) struct Pull {
    /// Services [default: all]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    /// Skip images that can be built
    #[arg(long)]
    ignore_buildable: bool,
    /// Only warn of images that cannot be downloaded
    #[arg(long)]
    ignore_pull_failures: bool,
    /// Include the services that these depend on
    #[arg(long)]
    include_deps: bool,
    /// When to download an image [default: always, except with "pull_policy: never"]
    #[arg(long, value_enum, value_name = "WHEN")]
    policy: Option<PullPolicy>,
    /// Suppress the progress
    #[arg(short, long)]
    quiet: bool,
}

/// Upload the images that services build
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl compose push
  swarmctl compose push web")]
pub(super) struct Push {
    /// Services with "build" and "image" [default: all]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    /// Only warn of images that cannot be uploaded
    #[arg(long)]
    ignore_push_failures: bool,
    /// Include the services that these depend on
    #[arg(long)]
    include_deps: bool,
    /// Only display the digests
    #[arg(short, long)]
    quiet: bool,
}

impl Pull {
    pub(super) async fn run(self, host: &Host, flags: &ProjectFlags) -> Result<(), Error> {
        let application = flags.open_without_secrets(host, &self.services).await?;
        let services = selected_services(&application.project, &self.services, self.include_deps);
        // This goes by image, because another service can build the image that a selected one uses.
        let building_services =
            application.project.services.iter().filter(|service| service.build.is_some());
        let buildable: BTreeSet<&str> = building_services.map(compose::Service::image).collect();
        let mut seen = BTreeSet::new();
        let mut errors = vec![];
        for service in services {
            let image_name = service.image();
            let is_buildable = buildable.contains(image_name);
            let never_pulls = match self.policy {
                Some(policy) => policy == PullPolicy::Never,
                None => service.pull == compose::Pull::Never,
            };
            // Without the key `image` (`names_image`), the name is generated, and in no registry.
            let is_skipped =
                never_pulls || !service.names_image || (is_buildable && self.ignore_buildable);
            if is_skipped || !seen.insert(image_name) {
                continue;
            }
            let policy = self.policy.unwrap_or(PullPolicy::Always);
            let image = Image::new(&application.connection, image_name, policy, self.quiet)?;
            match image.pull_by_policy().await {
                Ok(()) if self.quiet => {}
                Ok(()) => output::note(format_args!("Image {image_name} is up to date")),
                // A buildable image need not be in a registry, so its failure is only a warning.
                Err(error) if is_buildable || self.ignore_pull_failures => warn(image_name, &error),
                Err(error) => errors.push(Error::Failed(format!("image {image_name}: {error}"))),
            }
        }
        Error::join(errors)
    }
}

impl Push {
    pub(super) async fn run(self, host: &Host, flags: &ProjectFlags) -> Result<(), Error> {
        let application = flags.open_without_secrets(host, &self.services).await?;
        let mut seen = BTreeSet::new();
        let mut errors = vec![];
        for service in selected_services(&application.project, &self.services, self.include_deps) {
            let Some(build) = service.build.as_ref().filter(|_| service.names_image) else {
                let name = &service.name;
                output::note(format_args!(
                    "Service {name} skipped: it needs \"build\" and \"image\""
                ));
                continue;
            };
            // The section `build` is stored as flags of `swarmctl build`, also its key `tags`.
            let tags = build.flags.iter().filter_map(|flag| flag.strip_prefix("--tag="));
            for image_name in std::iter::once(service.image()).chain(tags) {
                if !seen.insert(image_name) {
                    continue;
                }
                match Box::pin(image::Push::for_image(image_name, self.quiet).run(host)).await {
                    Ok(()) => {}
                    Err(error) if self.ignore_push_failures => warn(image_name, &error),
                    Err(error) => {
                        errors.push(Error::Failed(format!("image {image_name}: {error}")));
                    }
                }
            }
        }
        Error::join(errors)
    }
}

fn warn(image: &str, error: &Error) {
    output::note(format_args!("warning: image {image}: {error}"));
}
