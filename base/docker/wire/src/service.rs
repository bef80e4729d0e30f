//! Services in Docker's API, and the conversions of their specs.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use types::network::{EndpointSpec, PublishedPort};
use types::service::{JobStatus, ServiceMode};
use types::update::{UpdateConfig, UpdateState, UpdateStatus as StoredUpdateStatus};
use types::{Labels, Meta, ServiceId, ServiceSpec as StoredSpec, Timestamp};

use self::spelling::Defaults;
use crate::task_spec::{Network, TaskSpec};
use crate::{Empty, Error, is_default, keep_if_unset};

mod spelling;

/// The body of a request to create or update a service. `omitted` serializes without blank fields.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServiceSpec {
    name: String,
    labels: Labels,
    task_template: TaskSpec,
    mode: Mode,
    #[serde(skip_serializing_if = "is_default", serialize_with = "crate::omitted::update_config")]
    update_config: Option<UpdateConfig>,
    #[serde(skip_serializing_if = "is_default", serialize_with = "crate::omitted::update_config")]
    rollback_config: Option<UpdateConfig>,
    #[serde(skip_serializing_if = "is_default", serialize_with = "crate::omitted::endpoint")]
    endpoint_spec: Option<EndpointSpec>,
    /// Old clients send the networks here instead of in `TaskTemplate.Networks`.
    #[serde(skip_serializing)]
    networks: Vec<Network>,
}

/// The mode of a service. At most one of the fields may be set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Mode {
    #[serde(skip_serializing_if = "is_default")]
    replicated: Option<Replicated>,
    #[serde(skip_serializing_if = "is_default")]
    global: Option<Empty>,
    #[serde(skip_serializing_if = "is_default")]
    replicated_job: Option<ReplicatedJob>,
    #[serde(skip_serializing_if = "is_default")]
    global_job: Option<Empty>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Replicated {
    replicas: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct ReplicatedJob {
    max_concurrent: Option<u64>,
    total_completions: Option<u64>,
}

/// A service in answers. The specs and the endpoint are JSON, in the form that the client has sent.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Service {
    #[serde(rename = "ID")]
    id: ServiceId,
    #[serde(flatten)]
    meta: Meta,
    spec: Value,
    #[serde(skip_serializing_if = "Option::is_none")]
    previous_spec: Option<Value>,
    endpoint: Value,
    #[serde(skip_serializing_if = "Option::is_none")]
    update_status: Option<UpdateStatus>,
    #[serde(skip_serializing_if = "Option::is_none")]
    service_status: Option<ServiceStatus>,
    #[serde(
        skip_serializing_if = "Option::is_none",
        serialize_with = "crate::omitted::job_status"
    )]
    job_status: Option<JobStatus>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct UpdateStatus {
    state: UpdateState,
    #[serde(skip_serializing_if = "is_default")]
    started_at: Timestamp,
    #[serde(skip_serializing_if = "is_default")]
    completed_at: Timestamp,
    #[serde(skip_serializing_if = "is_default")]
    message: String,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct ServiceStatus {
    pub running_tasks: u64,
    pub desired_tasks: u64,
    pub completed_tasks: u64,
}

impl Service {
    /// The service as in Docker's answers.
    pub fn new(service: &types::Service, service_status: Option<ServiceStatus>) -> Self {
        let previous = service.previous_spec.as_ref();
        let spec = spelling::as_written(&service.spec, Defaults::Omitted);
        let mut endpoint = crate::omitted::compact_endpoint(&service.endpoint);
        // As in Docker, the copy in the endpoint is empty if the client has sent no endpoint spec.
        if spec.get("EndpointSpec").is_none() {
            endpoint["Spec"] = json!({});
        }
        Self {
            id: service.id,
            meta: service.meta,
            spec,
            previous_spec: previous.map(|spec| spelling::as_written(spec, Defaults::Omitted)),
            endpoint,
            update_status: service.update_status.as_ref().map(Into::into),
            service_status,
            job_status: service.job_status,
        }
    }

    /// The answer with the query `insertDefaults`: omitted settings are shown with their defaults.
    pub fn with_defaults(service: &types::Service) -> Self {
        Self {
            spec: spelling::as_written(&service.spec, Defaults::Inserted),
            ..Self::new(service, None)
        }
    }
}

impl From<&StoredUpdateStatus> for UpdateStatus {
    fn from(status: &StoredUpdateStatus) -> Self {
        Self {
            state: status.state,
            started_at: status.started_at,
            completed_at: status.completed_at,
            message: status.message.clone(),
        }
    }
}

impl ServiceSpec {
    /// Replaces the settings of `spec` with these, and keeps those that Docker does not have.
    pub fn apply(mut self, spec: &mut StoredSpec) -> Result<(), Error> {
        if self.task_template.networks.is_empty() {
            self.task_template.networks = self.networks;
        }
        self.task_template.apply(&mut spec.task)?;
        spec.name = self.name;
        spec.labels = self.labels;
        spec.mode = self.mode.try_into()?;
        spec.update_config = self.update_config.unwrap_or_default();
        spec.rollback_config = self.rollback_config.unwrap_or_default();
        let old_endpoint = std::mem::take(&mut spec.endpoint);
        spec.endpoint = self.endpoint_spec.unwrap_or_default();
        // Docker's API lacks the affinity and three settings of ports, so an update keeps them.
        keep_if_unset(&mut spec.endpoint.affinity, old_endpoint.affinity);
        for port in &mut spec.endpoint.ports {
            let is_same = |old: &&PublishedPort| {
                old.target_port == port.target_port && old.protocol == port.protocol
            };
            if let Some(old) = old_endpoint.ports.iter().find(is_same) {
                keep_if_unset(&mut port.host_ip, old.host_ip);
                keep_if_unset(&mut port.interface, old.interface.clone());
                keep_if_unset(&mut port.prefer_local, old.prefer_local);
            }
        }
        Ok(())
    }
}

impl From<&StoredSpec> for ServiceSpec {
    fn from(spec: &StoredSpec) -> Self {
        Self {
            name: spec.name.clone(),
            labels: spec.labels.clone(),
            task_template: (&*spec.task).into(),
            mode: spec.mode.into(),
            update_config: Some(spec.update_config.clone()),
            rollback_config: Some(spec.rollback_config.clone()),
            endpoint_spec: Some(spec.endpoint.clone()),
            networks: vec![],
        }
    }
}

impl TryFrom<Mode> for ServiceMode {
    type Error = Error;

    fn try_from(mode: Mode) -> Result<Self, Error> {
        let Mode { replicated, global, replicated_job, global_job } = mode;
        Ok(match (replicated, global, replicated_job, global_job) {
            (None, None, None, None) => Self::default(),
            // The counts default to 1, as in Docker.
            (Some(Replicated { replicas }), None, None, None) => {
                Self::Replicated { replicas: replicas.unwrap_or(1) }
            }
            (None, Some(_), None, None) => Self::Global {},
            (None, None, Some(job), None) => {
                let max_concurrent = job.max_concurrent.unwrap_or(1);
                let total_completions = job.total_completions.unwrap_or(max_concurrent);
                Self::ReplicatedJob { max_concurrent, total_completions }
            }
            (None, None, None, Some(_)) => Self::GlobalJob {},
            _ => return Err(Error::invalid("must specify only one service mode")),
        })
    }
}

impl From<ServiceMode> for Mode {
    fn from(mode: ServiceMode) -> Self {
        let mut wire = Self::default();
        match mode {
            ServiceMode::Replicated { replicas } => {
                wire.replicated = Some(Replicated { replicas: Some(replicas) });
            }
            ServiceMode::Global {} => wire.global = Some(Empty {}),
            ServiceMode::ReplicatedJob { max_concurrent, total_completions } => {
                wire.replicated_job = Some(ReplicatedJob {
                    max_concurrent: Some(max_concurrent),
                    total_completions: Some(total_completions),
                });
            }
            ServiceMode::GlobalJob {} => wire.global_job = Some(Empty {}),
        }
        wire
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use types::network::Affinity;

    use super::*;

    fn decode(value: Value) -> Result<ServiceSpec, Error> {
        crate::json::convert(value).map_err(|error| Error::invalid(error.to_string()))
    }

    #[test]
    fn answers_are_accepted_as_updates() {
        let mut stored = StoredSpec { name: "web".to_owned(), ..StoredSpec::default() };
        // Docker lacks the affinity, the stop delay and CPU shares, which must survive the update.
        stored.endpoint.affinity = Affinity::SourceIp;
        let task = Arc::make_mut(&mut stored.task);
        task.container.image = "web:1".into();
        task.container.stop_delay = Some(Duration::from_secs(2));
        task.container.capability_add = ["CAP_NET_ADMIN".into()].into();
        task.resources.cpu.shares = 5;
        task.placement.constraints = vec!["node.role==worker".into()];
        let answer = serde_json::to_value(ServiceSpec::from(&stored)).unwrap();
        let mut updated = stored.clone();
        decode(answer).unwrap().apply(&mut updated).unwrap();
        assert_eq!(updated, stored);
    }

    #[test]
    fn specs_of_old_and_new_clients_are_read() {
        let mut stored = StoredSpec::default();
        let request = json!({
            "name": "web",
            "Mode": {"Replicated": {}},
            "TaskTemplate": {
                "ContainerSpec": {"Image": "web:1", "Hosts": ["10.0.0.1 a b"], "Command": null},
                "RestartPolicy": {"Condition": "", "MaxAttempts": 3},
                "Placement": {"Preferences": [{"Spread": {"SpreadDescriptor": "node.labels.zone"}}]},
            },
            "Networks": [{"Target": "front"}],
            "EndpointSpec": {"Ports": [{"TargetPort": 80, "PublishedPort": 8080}]},
        });
        decode(request).unwrap().apply(&mut stored).unwrap();
        assert_eq!(stored.mode, ServiceMode::Replicated { replicas: 1 });
        assert_eq!(stored.task.container.hosts.len(), 2, "each name has its own entry");
        assert_eq!(stored.task.restart_policy.max_attempts, 3);
        assert_eq!(stored.task.networks[0].target.to_string(), "front");
        assert_eq!(stored.endpoint.ports[0].published_port, 8080);
    }

    #[test]
    fn invalid_specs_are_refused() {
        let mut stored = StoredSpec::default();
        let modes = json!({"Global": {}, "Replicated": {}});
        let two_modes = json!({"Mode": modes, "TaskTemplate": {"ContainerSpec": {}}});
        for (request, expected) in [
            (two_modes, "must specify only one service mode"),
            (json!({"TaskTemplate": {"Runtime": "plugin"}}), "unsupported runtime"),
        ] {
            let error = decode(request).unwrap().apply(&mut stored).unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
        let error = decode(json!({"TaskTemplate": {"ContainerSpec": {"Image": 5}}})).unwrap_err();
        assert!(error.to_string().contains("TaskTemplate.ContainerSpec.Image"), "{error}");
    }
}
