//! `swarmctl stack rm`, and the flags with which all stack commands choose whether to wait.

use std::collections::BTreeSet;
use std::io::IsTerminal;

use clap::{ArgAction, Args};
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::flags::wait_timeout::WaitTimeout;
use ctl_client::output;
use ctl_local::volume::all_nodes::of_managers;
use proto::control::RemoveStackRequest;
use types::volume_view::VolumeView;

use super::report;

/// Remove one or more stacks
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl stack rm shop
  swarmctl stack rm --wait shop monitoring")]
pub(crate) struct Rm {
    /// Stack name
    #[arg(required = true, value_name = "STACK")]
    names: Vec<String>,
    #[command(flatten)]
    detach: DetachFlags,
}

/// Whether a command returns before its effect is complete.
#[derive(Args, Clone, Copy, Debug)]
pub(super) struct DetachFlags {
    // As in Docker, the flag is `--detach[=false]`, and true by default.
    /// Do not wait until the operation is complete
    #[arg(short, long, action = ArgAction::Set, num_args = 0..=1, require_equals = true)]
    #[arg(value_name = "BOOL", default_value = "true", default_missing_value = "true")]
    #[arg(overrides_with = "wait")]
    detach: bool,
    /// Wait until the operation is complete, the same as --detach=false
    #[arg(long, overrides_with = "detach")]
    wait: bool,
    #[command(flatten)]
    pub(super) timeout: WaitTimeout,
}

impl DetachFlags {
    pub(super) fn waiting(timeout: WaitTimeout) -> Self {
        Self { detach: false, wait: true, timeout }
    }

    pub(super) fn waits(self) -> bool {
        self.wait || !self.detach || self.timeout.is_set()
    }
}

impl Rm {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        let control = connection.control();
        let mut errors = vec![];
        let mut volumes = vec![];
        if std::io::stderr().is_terminal() {
            volumes = of_managers(&connection).await?.unwrap_or_default().volumes;
        }
        for name in self.names {
            let request = RemoveStackRequest { name: name.clone(), wait: self.detach.waits() };
            let removal = async { Ok(control.remove_stack(request).await?) };
            let progress_command = format!("stack ps {name}");
            let result = tokio::select! {
                result = self.detach.timeout.limit(removal, &progress_command) => result,
                _ = tokio::signal::ctrl_c() => {
                    let text = "\nOperation continuing in background.".to_owned();
                    return Err(Error::Interrupted(text));
                }
            };
            let plan = match result {
                Ok(response) => response.into_plan()?,
                Err(error) => {
                    errors.push(error);
                    continue;
                }
            };
            if plan.objects.is_empty() {
                output::note(format!("Nothing found in stack: {name}"));
            } else {
                report::print_changes(&connection, &name, &plan).await?;
            }
            for volume in release(&mut volumes, &name) {
                output::note(format!(
                    "Volume {volume} stays, but is no longer protected from prunes."
                ));
            }
        }
        Error::join(errors)
    }
}

/// Removes a stack from the owners, and returns the local volumes that thereby lose their last one.
fn release(volumes: &mut [VolumeView], stack: &str) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for volume in volumes.iter_mut().filter(|volume| !volume.owners.is_empty()) {
        volume.owners.retain(|owner| owner.stack.as_deref() != Some(stack));
        if volume.owners.is_empty() && volume.state.has_data() && !volume.is_shared {
            names.insert(volume.name.clone());
        }
    }
    names
}

#[cfg(test)]
mod tests {
    use types::volume_view::Owner;
    use types::volume_view::VolumeState::{New, Present};

    use super::*;

    #[test]
    fn only_local_data_that_loses_its_last_owner_is_named() {
        for (stacks, state, is_shared, expected) in [
            ("s s", Present, false, true),
            ("s t", Present, false, false),
            ("", Present, false, false),
            ("s", New, false, false),
            ("s", Present, true, false),
        ] {
            let owners = stacks.split_whitespace().map(|stack| Owner {
                service: types::ServiceId::MIN,
                service_name: "db".into(),
                stack: Some(stack.into()),
                slots: BTreeSet::new(),
            });
            let volume = VolumeView {
                name: "data".into(),
                node: None,
                hostname: None,
                state,
                is_shared,
                imported_at: None,
                saved_at: None,
                owners: owners.collect(),
            };
            assert_eq!(
                release(&mut [volume], "s").contains("data"),
                expected,
                "{stacks} {state:?}"
            );
        }
    }
}
