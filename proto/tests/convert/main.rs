//! Round trips of services and tasks, whose specs the submodules share. The values are arbitrary. A
//! lost field fails the comparison, except for the few fields that are empty or have their default.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod causes;
mod cluster;
mod errors;
mod messages;

use std::sync::Arc;
use std::time::Duration;

use types::container_spec::{
    AppArmorMode, AppArmorOptions, BindOptions, BindRecursive, Device, DnsConfig, Healthcheck,
    HostAlias, Mount, MountKind, Privileges, Propagation, Relabel, SeccompMode, SeccompOptions,
    SelinuxContext, Ulimit,
};
use types::dependency::{Dependency, DependencyCondition};
use types::deployment::{Deployment, Outcome, Rollout, Working};
use types::network::{Endpoint, EndpointSpec, NetworkAttachmentSpec, PublishMode, PublishedPort};
use types::resources::{
    BlockIo, BlockIoKind, BlockIoLimit, CpuOptions, GenericResources, Limits, ResourceRequirements,
    Resources,
};
use types::service::{JobIteration, JobStatus, ServiceMode};
use types::task::{ContainerStatus, Placement, RestartCondition, RestartPolicy};
use types::update::{FailureAction, UpdateConfig, UpdateOrder, UpdateState, UpdateStatus};
use types::volume::{DriverConfig, ImageOptions, VolumeOptions};
use types::{
    ContainerSpec, LogDriver, Meta, NodeId, Platform, Schedule, SecretBytes, Service, ServiceId,
    ServiceSpec, Task, TaskId, TaskSpec, TaskState, TaskStatus, Timestamp, Version,
};

use swarm_proto::objects;

fn meta() -> Meta {
    Meta {
        version: Version { index: 7 },
        created_at: Timestamp(1),
        updated_at: Timestamp(2),
        created_version: Version { index: 5 },
    }
}

fn labels() -> types::Labels {
    [("a".to_owned(), "b".to_owned())].into()
}

#[expect(clippy::too_many_lines, reason = "every field of a spec")]
fn task_spec() -> TaskSpec {
    TaskSpec {
        container: ContainerSpec {
            image: "web:1".into(),
            labels: labels(),
            command: vec!["sh".into()],
            args: vec!["-c".into()],
            hostname: "h".into(),
            env: vec!["A=1".into()],
            dir: "/d".into(),
            user: "1:2".into(),
            groups: vec!["g".into()],
            dns: DnsConfig {
                nameservers: vec!["fd00::53".parse().unwrap()],
                search: vec!["a.example".into()],
                options: vec!["ndots:2".into()],
            },
            hosts: vec![HostAlias { address: "10.0.0.1".parse().unwrap(), name: "db".into() }],
            stop_signal: "SIGINT".into(),
            stop_grace_period: Some(Duration::from_millis(5)),
            stop_delay: Some(Duration::from_secs(11)),
            mounts: vec![Mount {
                kind: MountKind::Tmpfs,
                source: "/s".into(),
                target: "/t".into(),
                read_only: true,
                tmpfs_size_bytes: 9,
                tmpfs_mode: 0o700,
                volume: VolumeOptions {
                    no_copy: true,
                    labels: labels(),
                    driver_config: DriverConfig { name: "nfs".into(), options: labels() },
                    subpath: "a/b".into(),
                },
                image: ImageOptions { subpath: "c".into() },
                tmpfs_exec: true,
                tmpfs_options: vec!["uid=5".into()],
                bind: BindOptions {
                    propagation: Propagation::Rslave,
                    recursive: BindRecursive::Writable,
                    create_mountpoint: true,
                    relabel: Relabel::Private,
                },
            }],
            read_only: true,
            capability_add: ["CAP_A".into()].into(),
            capability_drop: ["CAP_B".into()].into(),
            privileges: Privileges {
                no_new_privileges: true,
                writable_cgroups: true,
                seccomp: SeccompOptions { mode: SeccompMode::Custom, profile: "{}".into() },
                apparmor: AppArmorOptions {
                    mode: AppArmorMode::Disabled,
                    profile: "own".to_owned(),
                },
                selinux: SelinuxContext {
                    disable: true,
                    user: "u".into(),
                    role: "r".into(),
                    kind: "t".into(),
                    level: "s0".into(),
                },
            },
            init: true,
            tty: true,
            open_stdin: true,
            sysctls: [("net.a".into(), "1".into())].into(),
            oom_score_adj: -7,
            shm_size_bytes: 8,
            devices: vec![Device {
                path_on_host: "/dev/a".into(),
                path_in_container: "/dev/b".into(),
                cgroup_permissions: "r".into(),
            }],
            device_cgroup_rules: vec!["c 1:3 r".into()],
            ulimits: vec![Ulimit { name: "nofile".into(), soft: 1, hard: -1 }],
            healthcheck: Some(Healthcheck {
                test: vec!["CMD".into(), "true".into()],
                interval: Duration::from_secs(1),
                timeout: Duration::from_secs(2),
                start_period: Duration::from_secs(3),
                start_interval: Duration::from_secs(4),
                retries: 5,
            }),
            configs: vec![],
            secrets: vec![],
        },
        resources: ResourceRequirements {
            limits: Limits { nano_cpus: 1, memory_bytes: 2, pids: 3 },
            reservations: Resources {
                nano_cpus: 4,
                memory_bytes: 5,
                generic: GenericResources([("gpu".into(), 6)].into()),
            },
            swap_bytes: Some(-1),
            memory_swappiness: Some(60),
            cpu: CpuOptions { shares: 1, cpuset_cpus: "0".into(), cpuset_mems: "1".into() },
            block_io: BlockIo {
                weight: 10,
                limits: vec![BlockIoLimit {
                    path: "/dev/a".into(),
                    kind: BlockIoKind::WriteOperations,
                    rate: 2,
                }],
            },
        },
        restart_policy: RestartPolicy {
            condition: RestartCondition::OnFailure,
            delay: Duration::from_secs(1),
            max_attempts: 2,
            window: Duration::from_secs(3),
        },
        placement: Placement {
            constraints: vec!["node.role==worker".into()],
            preferences: vec!["node.labels.zone".into()],
            max_replicas: 4,
            platforms: vec![Platform::new("linux", "x86_64")],
        },
        networks: vec![NetworkAttachmentSpec {
            target: "host".into(),
            aliases: vec!["www".into()],
            driver_options: labels(),
            addresses: vec!["10.0.0.9".parse().unwrap()],
        }],
        force_update: 3,
        compose: Some(types::stack::ComposeOptions {
            privileged: true,
            host_pid: true,
            network_of: Some("shop_vpn".into()),
            is_sidecar: true,
        }),
        log_driver: Some(LogDriver { name: "syslog".into(), options: labels() }),
    }
}

fn service_spec() -> ServiceSpec {
    ServiceSpec {
        name: "web".into(),
        labels: labels(),
        task: Arc::new(task_spec()),
        mode: ServiceMode::Replicated { replicas: 5 },
        update_config: UpdateConfig {
            parallelism: 2,
            delay: Duration::from_secs(1),
            failure_action: FailureAction::Rollback,
            monitor: Duration::from_secs(2),
            max_failure_ratio: 0.5,
            order: UpdateOrder::StartFirst,
        },
        rollback_config: UpdateConfig::default(),
        endpoint: EndpointSpec::default(),
        depends_on: vec![Dependency {
            service: "db".into(),
            condition: DependencyCondition::Healthy,
            restart: true,
            required: false,
        }],
        schedule: Some(Schedule {
            expression: "0 3 * * *".into(),
            timezone: "Europe/Berlin".into(),
            overlap: types::schedule::Overlap::Allow,
            window: Duration::from_secs(7),
        }),
        spelling: types::service::Spelling("{}".to_owned()),
    }
}

#[test]
fn service_roundtrips() {
    for mode in [
        ServiceMode::Replicated { replicas: 0 },
        ServiceMode::Global {},
        ServiceMode::ReplicatedJob { max_concurrent: 2, total_completions: 5 },
        ServiceMode::GlobalJob {},
    ] {
        let service = Service {
            id: ServiceId::from_number(3),
            meta: meta(),
            spec: ServiceSpec { mode, ..service_spec() },
            spec_version: Version { index: 6 },
            previous_spec: Some(service_spec()),
            logins: types::login::ServiceLogins::from_stored(
                [("a.test".to_owned(), SecretBytes::new(vec![8]))].into(),
            ),
            update_status: Some(UpdateStatus {
                state: UpdateState::RollbackPaused,
                started_at: Timestamp(1),
                completed_at: Timestamp(2),
                message: "m".into(),
                cause: Some(types::update::UpdateCause::TaskFailed(TaskId::from_number(4))),
            }),
            job_status: Some(JobStatus {
                job_iteration: JobIteration { index: 3 },
                last_execution: Timestamp::from_secs(9),
                scheduled_at: Timestamp::from_secs(8),
                earlier_runs: 2,
                scheduled_since: Timestamp::from_secs(7),
                other_series: types::schedule::Series { first: Timestamp(3), last: Timestamp(4) },
            }),
            endpoint: Endpoint::default(),
            trace: Some(types::TraceContext { trace_id: [1; 16], span_id: [2; 8] }),
            trial: Some(types::trial::Trial { share: 5, ..Default::default() }),
            rollout: Some(Rollout {
                has_passed_monitor: true,
                recovered_at: Timestamp(12),
                stops_anyway_until: 13,
                returns_with_release: true,
                may_return: true,
                outcome: Outcome::Failed,
                working: Working::Previous,
                previous_number: 3,
                has_taken_over: true,
                has_touched_data: true,
                stage: types::deployment::Stage::Blocked,
                queued_at: Timestamp(5),
                queued_index: 6,
                is_migration: true,
            }),
            scaling: Some(Default::default()),
            rebalancing: types::rebalance::Rebalancing::default().requested(),
            deployment: Some(complete_deployment()),
            is_stopped: true,
            is_turned_off: true,
        };
        assert_eq!(Service::try_from(objects::Service::from(&service)), Ok(service));
    }
}

#[test]
fn task_roundtrips() {
    for node_id in [None, Some(NodeId::from_number(8))] {
        let task = Task {
            id: TaskId::from_number(1),
            meta: meta(),
            service_id: ServiceId::from_number(3),
            service_name: "web".into(),
            slot: 4,
            routes: service_spec().routes(),
            listen_timeout: Some(Duration::from_secs(7)),
            may_be_unhealthy: true,
            start_period_min: Duration::from_secs(8),
            has_service_names: true,
            ignores_exposed_ports: true,
            quick_failures: 11,
            is_stand_in: true,
            node_id,
            spec: Arc::new(task_spec()),
            spec_version: Version { index: 6 },
            job_iteration: Some(JobIteration { index: 3 }),
            status: TaskStatus {
                state: TaskState::Failed,
                timestamp: Timestamp(1),
                message: "m".into(),
                err: "e".into(),
                cause: Some(types::task::TaskCause::Exited(3)),
                container_status: Some(ContainerStatus {
                    container_id: "c".into(),
                    pid: 2,
                    exit_code: Some(0),
                    oom_killed: true,
                    is_unhealthy: true,
                    regular_check_after: Duration::from_secs(9),
                    healthy_after: Duration::from_secs(10),
                    has_kept_data: true,
                    ports: vec![PublishedPort {
                        target_port: 80,
                        published_port: 32_768,
                        mode: PublishMode::Host,
                        ..PublishedPort::default()
                    }],
                }),
                applied_at: Timestamp(3),
            },
            desired_state: TaskState::Shutdown,
            attachments: vec![],
            host_ports: vec![],
            service_labels: labels(),
        };
        assert_eq!(Task::try_from(objects::Task::from(&task)), Ok(task));
    }
}

fn complete_deployment() -> Deployment {
    Deployment {
        source: Some("shop".to_owned()),
        created_index: 7,
        number: 4,
        created_at: Timestamp(3),
        user: "client ci".into(),
        restores: Some(2),
        is_automatic: true,
        rejects: true,
        replaced: Outcome::Failed,
        changes: SecretBytes::new(vec![7]),
        commit: Some(types::deployment::Commit { hash: "5a".into(), has_changes: true }),
        data: Some(types::deployment::DataReturn { target: 2, volumes: vec![] }),
        saving: Some(types::deployment::Saving { is_release: true, copies: vec![] }),
    }
}
