//! `swarmctl compose build`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output;

use super::application::Application;
use super::project::{ProjectFlags, selected_services};
use crate::build::project::{BuiltServices, build};

/// Build the images of services
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl compose build
  swarmctl compose build --no-cache web")]
pub(super) struct Build {
    /// Services to build [default: all]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    /// Set a build-time variable
    #[arg(long, value_name = "NAME[=VALUE]")]
    build_arg: Vec<String>,
    /// No effect, because the node has a single builder
    #[arg(long, value_name = "NAME")]
    builder: Option<String>,
    /// Only check the Dockerfiles
    #[arg(long)]
    check: bool,
    /// Memory limit of each step
    #[arg(short, long, value_name = "BYTES")]
    memory: Option<String>,
    /// Do not use cache when building the image
    #[arg(long)]
    no_cache: bool,
    /// Always attempt to pull a newer version of the image
    #[arg(long)]
    pull: bool,
    /// Push service images
    #[arg(long)]
    push: bool,
    /// No effect, because builds create no attestations
    #[arg(long, value_name = "OPTIONS")]
    provenance: Option<String>,
    /// Suppress the build output
    #[arg(short, long)]
    quiet: bool,
    /// No effect, because builds create no attestations
    #[arg(long, value_name = "OPTIONS")]
    sbom: Option<String>,
    /// SSH agent socket or keys to expose to the build
    #[arg(long, value_name = "default|ID[=PATH]")]
    ssh: Vec<String>,
    /// Also build the services that these depend on
    #[arg(long)]
    with_dependencies: bool,
}

impl Build {
    pub(super) async fn run(self, host: &Host, project_flags: &ProjectFlags) -> Result<(), Error> {
        let Application { connection, project } = project_flags.open(host, &self.services).await?;
        for (flag, value) in [("provenance", &self.provenance), ("sbom", &self.sbom)] {
            // The value `false` disables attestations, which needs no warning.
            if value.as_ref().is_some_and(|value| value != "false") {
                output::note(format_args!(
                    "warning: --{flag} has no effect: builds create no attestations"
                ));
            }
        }
        let owned_flags = self.build_flags();
        let flags: Vec<&str> = owned_flags.iter().map(String::as_str).collect();
        // The services that are already built, whose images later builds can use as their bases.
        let mut built = BuiltServices::default();
        for service in selected_services(&project, &self.services, self.with_dependencies) {
            build(&connection, &project, service, &flags, &mut built).await?;
        }
        Ok(())
    }

    /// The flags of `swarmctl build` that are added to those of the compose files.
    fn build_flags(&self) -> Vec<String> {
        let switches = [
            (self.check, "--check"),
            (self.no_cache, "--no-cache"),
            (self.pull, "--pull"),
            (self.push, "--push"),
            (self.quiet, "--quiet"),
        ];
        let set_switches = switches.into_iter().filter(|(is_set, _)| *is_set);
        let mut flags: Vec<String> = set_switches.map(|(_, flag)| flag.to_owned()).collect();
        for (flag, values) in [
            ("--build-arg", self.build_arg.as_slice()),
            ("--memory", self.memory.as_slice()),
            ("--ssh", self.ssh.as_slice()),
        ] {
            flags.extend(values.iter().map(|value| format!("{flag}={value}")));
        }
        flags
    }
}
