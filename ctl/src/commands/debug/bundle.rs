//! `swarmctl debug bundle`: information for a bug report in one file.
//!
//! Apart from the daemon's debug information, the bundle only has the fields that are listed here.
//! Environment variables, arguments and labels can contain passwords, so they are not among them.
//! Errors can quote these, and the output of programs, so they lose such parts.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::output;
use proto::convert::{NodeView, ServiceView};
use proto::daemon::GetStatusRequest;
use proto::daemon::get_status_response::State;
use serde_json::{Value, json};
use types::{Task, Timestamp, program_output};

/// Write information for a bug report to a file, without secrets
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl debug bundle swarm.json

The file contains the latest log lines of this node, its status and that of the swarm: nodes,
services, tasks and networks with their names and addresses. It contains no secrets, configs,
tokens, keys, environment variables, arguments or labels, and no output of health checks.")]
pub(crate) struct Bundle {
    /// Output file, which must not exist
    file: PathBuf,
}

impl Bundle {
    pub(super) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        let mut bundle = collect(&connection).await?;
        remove_program_output(&mut bundle);
        let failed = |source| Error::File { path: self.file.clone(), source };
        // Only the owner may read it, because it has names, addresses and log lines.
        let mut options = OpenOptions::new();
        options.write(true).create_new(true).mode(0o600);
        let mut file = options.open(&self.file).map_err(failed)?;
        file.write_all(format!("{bundle:#}\n").as_bytes()).map_err(failed)?;
        Ok(output::line(format!("Written to {}", self.file.display()))?)
    }
}

async fn collect(connection: &Connection) -> Result<Value, Error> {
    let (debug_json, info) = super::fetch(connection).await?;
    let status = connection.daemon()?.get_status(GetStatusRequest {}).await?;
    let findings = status.problems.iter().chain(&status.ignored_settings);
    let problems: Vec<String> =
        findings.map(|finding| format!("{}: {}", finding.check, finding.problem)).collect();
    // If the swarm cannot be read, for example without a leader, the bundle records the error.
    let cluster = match status.state() {
        State::Active => cluster_json(connection).await,
        State::Inactive | State::Pending | State::Error | State::Locked => Ok(Value::Null),
    };
    Ok(json!({
        "Time": Timestamp::now().to_string(),
        "ClientVersion": this_process::version(),
        "ServerVersion": status.version,
        "Node": {
            "ID": status.node_id,
            "State": status.state().as_str_name(),
            "Role": status.role().as_str_name(),
            "Address": status.advertise_addr,
            "Managers": status.managers,
            "CertificateExpiry": Timestamp(status.certificate_expiry).to_string(),
            "Problems": problems,
        },
        "Daemon": debug_json,
        "Cluster": cluster.unwrap_or_else(|error| json!({ "Error": error.to_string() })),
        "LogFilter": info.log_filter,
        "Log": info.log,
    }))
}

/// Any text can end with the error of a task, also a line of a stored log.
fn remove_program_output(json: &mut Value) {
    match json {
        Value::String(text) => text.truncate(program_output::without(text).len()),
        Value::Array(items) => items.iter_mut().for_each(remove_program_output),
        Value::Object(fields) => fields.values_mut().for_each(remove_program_output),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

async fn cluster_json(connection: &Connection) -> Result<Value, Error> {
    let nodes = connection.list_nodes().await?;
    let services = connection.list_services().await?;
    let tasks = connection.list_tasks(vec![]).await?;
    Ok(json!({
        "Nodes": nodes.iter().map(node_json).collect::<Vec<_>>(),
        "Services": services.iter().map(service_json).collect::<Vec<_>>(),
        "Tasks": tasks.iter().map(task_json).collect::<Vec<_>>(),
    }))
}

fn node_json(view: &NodeView) -> Value {
    let node = &view.node;
    let description = node.description.as_ref();
    json!({
        "ID": node.id.to_string(),
        "Hostname": node.hostname(),
        "Role": node.spec.role.to_string(),
        "Availability": node.spec.availability.to_string(),
        "State": node.status.state.to_string(),
        "Message": node.status.message,
        "Address": node.status.addr,
        "IsReachableManager": view.is_leader || view.is_reachable,
        "Version": description.map(|description| &description.engine_version),
        "MemoryBytes": description.map(|description| description.resources.memory_bytes),
        "NanoCPUs": description.map(|description| description.resources.nano_cpus),
    })
}

fn service_json(view: &ServiceView) -> Value {
    let service = &view.service;
    let spec = &service.spec;
    let update = service.update_status.as_ref();
    json!({
        "ID": service.id.to_string(),
        "Name": spec.name,
        "Image": spec.task.container.image,
        "Mode": spec.mode,
        "RunningTasks": view.running_tasks,
        "DesiredTasks": view.desired_tasks,
        "Resources": spec.task.resources,
        "RestartPolicy": spec.task.restart_policy,
        "Constraints": spec.task.placement.constraints,
        "UpdateConfig": spec.update_config,
        "UpdateState": update.map(|status| status.state),
        "UpdateMessage": update.map(|status| spec.task.public_error(&status.message)),
        "Ports": service.endpoint.ports,
        "VirtualIPs": service.endpoint.virtual_ips,
    })
}

fn task_json(task: &Task) -> Value {
    json!({
        "ID": task.id.to_string(),
        "Name": task.name(),
        "NodeID": task.node_id.map(|id| id.to_string()),
        "DesiredState": task.desired_state.to_string(),
        "State": task.status.state.to_string(),
        "Since": task.status.timestamp.to_string(),
        "Message": task.status.message,
        "Error": task.spec.public_error(&task.status.err),
        "Container": task.status.container_status,
        "Attachments": task.attachments,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_of_an_earlier_release_loses_the_output_of_programs() {
        let line = "WARN task has a problem err=\"health check failed: exit code 1";
        let mut bundle = json!({ "Log": [format!("{line}: hunter2\""), "became leader"] });
        remove_program_output(&mut bundle);
        assert_eq!(bundle, json!({ "Log": [line, "became leader"] }));
    }
}
