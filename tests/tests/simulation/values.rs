//! Checks that nodes can run every value of a service spec that the managers accept.

use std::sync::Arc;

use swarm_tests::simulation::Simulation;
use types::container_spec::{
    Capability, Mount, MountKind, SeccompMode, Signal, Sysctl, Ulimit, UlimitName,
};
use types::network::NetworkAttachmentSpec;
use types::service::ServiceMode;
use types::{ServiceSpec, Task, TaskId, TaskSpec};

/// Task specs that each test one value or a few simple ones, with a name for failure messages.
fn specs() -> Vec<(String, TaskSpec)> {
    let mut specs = vec![];
    let mut add = |name: &str, change: &dyn Fn(&mut TaskSpec)| {
        let mut spec = TaskSpec::default();
        spec.container.image = "web:1".into();
        change(&mut spec);
        specs.push((name.to_owned(), spec));
    };
    let numbers = (1..=Signal::MAX).map(|number| number.to_string());
    for signal in Signal::names().chain(numbers) {
        add(&signal, &|spec| spec.container.stop_signal = signal.as_str().into());
    }
    for name in Capability::names().chain(["ALL".to_owned()]) {
        add(&name, &|spec| {
            spec.container.capability_add = [name.as_str().into()].into();
            spec.container.capability_drop = [name.as_str().into()].into();
        });
    }
    for (name, _resource) in UlimitName::ALL {
        let unlimited = -1;
        add(name, &|spec| {
            spec.container.ulimits = vec![Ulimit { name: name.into(), soft: 1, hard: unlimited }];
        });
    }
    for name in Sysctl::names() {
        for network in ["none", "host"] {
            add(&format!("{name} on {network}"), &|spec| {
                spec.container.sysctls = [(name.into(), "1".to_owned())].into();
                spec.networks = vec![NetworkAttachmentSpec {
                    target: network.into(),
                    ..NetworkAttachmentSpec::default()
                }];
            });
        }
    }
    for (kind, source) in [
        (MountKind::Bind, "/"),
        (MountKind::Tmpfs, ""),
        (MountKind::Volume, "data"),
        (MountKind::Image, "web:1"),
    ] {
        add(&kind.to_string(), &|spec| {
            spec.container.mounts = vec![Mount {
                kind,
                source: source.to_owned(),
                target: "/a/./b/".into(), // Accepted, although it is not normalized.
                ..Mount::default()
            }];
        });
    }
    for mode in [SeccompMode::Unconfined, SeccompMode::Custom] {
        add(&format!("seccomp {mode:?}"), &|spec| {
            let seccomp = &mut spec.container.privileges.seccomp;
            seccomp.mode = mode;
            if mode == SeccompMode::Custom {
                r#"{"defaultAction": "SCMP_ACT_ALLOW"}"#.clone_into(&mut seccomp.profile);
            }
        });
    }
    add("env, dir and device rules", &|spec| {
        let container = &mut spec.container;
        container.env = vec!["A=1".to_owned(), "HOME".to_owned()];
        container.dir = "/srv".into();
        container.device_cgroup_rules = vec!["a *:* rwm".into(), "c 1:3 r".into()];
    });
    specs
}

#[tokio::test(start_paused = true)]
async fn every_accepted_value_can_run() {
    let workers = 0;
    let cluster = Simulation::start(1, workers).await;
    let api = cluster.managers[0].manager().unwrap().api();
    let mut refused = vec![];
    for (number, (name, task_spec)) in specs().into_iter().enumerate() {
        let spec = ServiceSpec {
            name: format!("s{number}"),
            mode: ServiceMode::Replicated { replicas: 0 }, // The test creates the task itself.
            task: Arc::new(task_spec),
            ..ServiceSpec::default()
        };
        match api.create_service(spec).await {
            Ok(created) => {
                let slot = 1;
                let task = Task::new(TaskId::from_number(1), &created.service, slot);
                // Derives the container as a node would, without starting it.
                assert_eq!(containers::try_plan(&task), Ok(()), "{name}");
            }
            Err(error) => refused.push((name, error.to_string())),
        }
    }
    // Only one spec is refused: a network sysctl would change the host's own network.
    let [(name, error)] = &refused[..] else {
        panic!("{refused:?}");
    };
    assert_eq!(name, "net.core.somaxconn on host");
    assert!(error.contains("use another network"), "{error}");
}
