//! `swarmctl service scale`

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::flags::parse;
use ctl_client::output;
use types::service::ServiceMode;
use types::{Service, ServiceSpec};

use super::update_spec::{self, SpecUpdate};
use super::wait::{Operation, WaitFlags};
use crate::commands::registry::ImageFlags;

/// Scale one or more replicated services
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl service scale web=10
  swarmctl service scale --detach web=10 api=3")]
pub(crate) struct Scale {
    /// Services and their number of replicas
    #[arg(required = true, value_name = "SERVICE=REPLICAS", value_parser = parse_target)]
    targets: Vec<(String, u64)>,
    #[command(flatten)]
    wait: WaitFlags,
}

fn parse_target(text: &str) -> Result<(String, u64), String> {
    match text.split_once('=') {
        Some((service, replicas)) if !service.is_empty() => {
            Ok((service.to_owned(), parse::count(replicas)?))
        }
        Some(_) | None => Err("it must be SERVICE=REPLICAS".to_owned()),
    }
}

impl Scale {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        let mut errors = vec![];
        let mut scaled = vec![];
        for (key, replicas) in self.targets {
            match scale(&connection, &key, replicas).await {
                Ok(service) => {
                    output::line(format!("{key} scaled to {replicas}"))?;
                    scaled.push(service);
                }
                Err(error) => errors.push(error),
            }
        }
        // All services are scaled before the first wait, so that they converge at the same time.
        for service in scaled {
            if let Err(error) = self.wait.wait(&connection, &service, Operation::Scale).await {
                errors.push(error);
            }
        }
        Error::join(errors)
    }
}

async fn scale(connection: &Connection, key: &str, replicas: u64) -> Result<Service, Error> {
    let service = update_spec::read(connection, key).await?;
    // Writing an unchanged spec would resume a paused update, so the write is skipped. An
    // autoscaled service is still refused, as `set_replicas` would do.
    if service.is_paused() && service.spec.mode.replicas() == Some(replicas) {
        ctl_client::connection::stale::check_confirmed()?;
        super::settings::check_scalable(&service.spec)?;
        return Ok(service);
    }
    // `write` reads the service again for each attempt. The image stays, so it needs no flags.
    let change = |spec: &mut ServiceSpec| set_replicas(spec, replicas);
    update_spec::write(connection, key, &SpecUpdate::Change(&change), ImageFlags::default()).await
}

/// Fails for a global service, and for one that the autoscaler scales.
pub(crate) fn set_replicas(spec: &mut ServiceSpec, replicas: u64) -> Result<(), Error> {
    super::settings::check_scalable(spec)?;
    match &mut spec.mode {
        ServiceMode::Replicated { replicas: stored } => {
            *stored = replicas;
            Ok(())
        }
        // A job that runs all its tasks at once continues to do so.
        ServiceMode::ReplicatedJob { max_concurrent, total_completions } => {
            if max_concurrent == total_completions {
                *max_concurrent = replicas;
            }
            *total_completions = replicas;
            Ok(())
        }
        ServiceMode::Global {} | ServiceMode::GlobalJob {} => Err(Error::Failed(format!(
            "{}: scale can only be used with replicated or replicated-job mode",
            spec.name
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_have_service_and_replicas() {
        assert_eq!(parse_target("web=3"), Ok(("web".into(), 3)));
        for text in ["web", "=3", "web=", "web=-1", "web=x"] {
            assert!(parse_target(text).is_err(), "{text}");
        }
    }

    #[test]
    fn global_services_do_not_scale() {
        let mut spec = ServiceSpec::default();
        set_replicas(&mut spec, 7).unwrap();
        assert_eq!(spec.mode, ServiceMode::Replicated { replicas: 7 });
        spec.mode = ServiceMode::Global {};
        assert!(set_replicas(&mut spec, 7).is_err());
    }
}
