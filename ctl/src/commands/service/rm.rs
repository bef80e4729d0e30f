//! `swarmctl service rm`

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::output;
use ctl_local::volume::all_nodes::of_managers;
use ctl_local::volume::note_released;
use proto::control::{GetServiceRequest, RemoveServiceRequest};
use types::ServiceSpec;
use types::risk::{Risk, RiskKind};

/// Remove one or more services
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl service rm web
  swarmctl service rm web api")]
pub(crate) struct Rm {
    /// Name, ID or unique ID prefix
    #[arg(required = true, value_name = "SERVICE")]
    services: Vec<String>,
}

impl Rm {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        let control = connection.control();
        // The risks only provide warnings, so a failure must not prevent the removal.
        let known = of_managers(&connection).await;
        output::each(self.services, async |key| {
            let warnings = match &known {
                Ok(Some(swarm)) if !swarm.risks.is_empty() => {
                    match read_spec(&connection, key.clone()).await {
                        Ok(spec) => lost_files(&spec, &swarm.risks),
                        Err(error) => vec![unchecked(&error)],
                    }
                }
                Ok(_) => vec![],
                Err(error) => vec![unchecked(error)],
            };
            let removal = control.remove_service(RemoveServiceRequest { key }).await;
            removal.inspect(|response| {
                for warning in &warnings {
                    output::note(format!("warning: {warning}"));
                }
                note_released(&response.released_volumes);
            })
        })
        .await
    }
}

async fn read_spec(connection: &Connection, key: String) -> Result<ServiceSpec, Error> {
    let response = connection.control().get_service(GetServiceRequest { key }).await?;
    Ok(response.into_view()?.service.spec)
}

fn unchecked(error: &Error) -> String {
    format!("failed to check whether files end with the service: {error}")
}

/// A warning for each path whose files end with the tasks, by the lasting risks of the swarm.
fn lost_files(spec: &ServiceSpec, risks: &[Risk]) -> Vec<String> {
    let container = &spec.task.container;
    let lost = risks.iter().filter(|risk| {
        // The files of a bind mount or a named volume stay, even if the next task would lack them.
        risk.kind == RiskKind::UnkeptData
            && risk.service == spec.name
            && container.mounts.iter().all(|mount| mount.source != risk.subject)
            && container.mount_at(&risk.subject).is_none_or(|mount| mount.source.is_empty())
    });
    let warnings = lost.map(|Risk { service, subject, .. }| {
        format!(
            "service {service} loses its files in {subject}, because they are in no named volume"
        )
    });
    warnings.collect()
}

#[cfg(test)]
mod tests {
    use types::container_spec::Mount;

    use super::*;

    #[test]
    fn only_files_without_a_source_are_lost() {
        for (source, subject, count) in
            [("", "/d", 1), ("db", "/image", 1), ("/srv", "/srv", 0), ("db{{.Task.ID}}", "/d", 0)]
        {
            let mut spec = types::testing::service(1).spec;
            let mount = Mount { source: source.into(), target: "/d".into(), ..Mount::default() };
            std::sync::Arc::make_mut(&mut spec.task).container.mounts = vec![mount];
            let risks = [spec.name.as_str(), "other"].map(|service| Risk {
                kind: RiskKind::UnkeptData,
                service: service.to_owned(),
                subject: subject.to_owned(),
                problem: String::new(),
                remedy: String::new(),
            });
            assert_eq!(lost_files(&spec, &risks).len(), count, "{source} {subject}");
        }
    }
}
