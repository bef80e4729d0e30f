//! Stacks with Compose's rules, on a manager and two workers.

use types::container_spec::{Mount, MountKind};
use types::node::{NodeDescription, NodeImage, NodeVolume, SlotName};
use types::service::ServiceMode;
use types::stack::Rules::{self, Compose, Docker};
use types::stack::{ComposeOptions, FileNotes};
use types::task::ContainerStatus;
use types::{Node, TaskStatus};

use super::*;
use crate::UpdateService;
use crate::testing::node_id;

/// The image `db:1` declares the volume `/var/db`, and `web:1` none.
pub(super) async fn swarm() -> Fixture {
    let fixture = Fixture::manager_with_workers(2).await;
    let image = |name: &str, volumes| NodeImage {
        names: vec![format!("docker.io/library/{name}:1")],
        volumes,
        ..NodeImage::default()
    };
    for name in ["n1", "n2", "n3"] {
        describe(&fixture, name, |node| {
            node.images = vec![image("web", vec![]), image("db", vec!["/var/db/".to_owned()])];
        })
        .await;
    }
    fixture
}

pub(super) async fn describe(
    fixture: &Fixture,
    name: &str,
    edit: impl FnOnce(&mut NodeDescription),
) {
    let mut node = Node::clone(fixture.store.state().node(node_id(name)).unwrap());
    edit(node.description.as_mut().unwrap());
    fixture.commit(Action::Update(node.into())).await;
}

pub(super) async fn add_volume(fixture: &Fixture, node: &str, name: &str) {
    let slots = vec![SlotName { slot: 1, service: "s_1".to_owned() }];
    let volume = NodeVolume { name: name.to_owned(), slots, ..NodeVolume::default() };
    describe(fixture, node, |node| node.volumes.push(volume)).await;
}

/// The stack `s` with the services `s_1`, `s_2` and so on. The words of a service are mounts as
/// `SOURCE=TARGET`, `@NODE` for a constraint, `global`, `twice`, `job`, `ro`, `apart`, `many`, `typo` or an image.
pub(super) fn request(rules: Rules, services: &[&str]) -> DeployStack {
    let specs = (1..).zip(services).map(|(number, words)| {
        let mut spec = service_named(&format!("s_{number}"));
        Arc::make_mut(&mut spec.task).compose = (rules == Compose).then(ComposeOptions::default);
        words.split_whitespace().for_each(|word| add_setting(&mut spec, word));
        spec
    });
    let spec = StackSpec { name: "s".into(), services: specs.collect(), ..StackSpec::default() };
    DeployStack { spec, ..DeployStack::default() }
}

fn add_setting(spec: &mut ServiceSpec, word: &str) {
    let task = Arc::make_mut(&mut spec.task);
    if let Some(node) = word.strip_prefix('@') {
        task.placement.constraints.push(format!("node.hostname=={node}").as_str().into());
    } else if let Some((source, target)) = word.split_once('=') {
        let mut mount = Mount { source: source.into(), target: target.into(), ..Mount::default() };
        if !source.starts_with('/') {
            mount.kind = MountKind::Volume;
            mount.volume.labels.insert(STACK_LABEL.to_owned(), "s".to_owned());
        }
        task.container.mounts.push(mount);
    } else {
        match word {
            "global" => spec.mode = ServiceMode::Global {},
            "twice" => spec.mode = ServiceMode::Replicated { replicas: 2 },
            "job" => {
                spec.mode = ServiceMode::ReplicatedJob { max_concurrent: 1, total_completions: 1 }
            }
            "start-first" => spec.update_config.order = types::update::UpdateOrder::StartFirst,
            "ro" => task.container.mounts[0].read_only = true,
            "apart" => task.placement.max_replicas = 1,
            "typo" => task.placement.constraints.push("node.name!=a".into()),
            "many" => {
                let labels = &mut task.container.mounts[0].volume.labels;
                labels.insert(types::volume::WRITERS_LABEL.to_owned(), word.to_owned());
            }
            image => task.container.image = image.into(),
        }
    }
}

pub(super) async fn accept(fixture: &Fixture, request: DeployStack) -> ChangePlan {
    Box::pin(fixture.api.deploy_stack(request)).await.unwrap()
}

pub(super) async fn refuse(fixture: &Fixture, request: DeployStack, expected: &str) {
    let version = fixture.api.state_version();
    let error = Box::pin(fixture.api.deploy_stack(request)).await.unwrap_err().to_string();
    assert!(error.contains(expected), "{expected}: {error}");
    assert_eq!(fixture.api.state_version(), version, "{expected}");
}

/// Gives `s_1` a task with a container on n2.
pub(super) async fn run_task(fixture: &Fixture) {
    let task =
        fixture.add_task(1, &stored_service(fixture, "s_1"), "n2", TaskState::Starting).await;
    let container_status = Some(ContainerStatus::default());
    let status =
        TaskStatus { state: TaskState::Running, container_status, ..TaskStatus::default() };
    fixture.commit(Action::TaskStatus { task, status }).await;
}

#[tokio::test]
async fn stack_keeps_its_rules_as_long_as_its_volumes() {
    for (first, other) in [(Compose, Docker), (Docker, Compose)] {
        let fixture = swarm().await;
        let stored = || fixture.api.stack_rules("s").unwrap().rules;
        assert_eq!(stored(), None);
        accept(&fixture, request(first, &["s_db=/d"])).await;
        add_volume(&fixture, "n2", "s_db").await;
        refuse(&fixture, request(other, &["s_db=/d"]), "swarmctl deploy --rules").await;
        fixture.api.remove_stack("s", NO_WAIT).await.unwrap();
        assert_eq!(stored(), Some(first));
        refuse(&fixture, request(other, &["s_db=/d"]), "swarmctl deploy --rules").await;
        describe(&fixture, "n2", |node| node.volumes.clear()).await;
        assert_eq!(stored(), None);
        accept(&fixture, request(other, &["s_db=/d"])).await;
    }
}

#[tokio::test]
async fn conversion_replaces_no_data_and_can_be_rolled_back() {
    let unnamed = types::stack::volumes::unnamed_volume("s", "s_1", "/var/db");
    let first_slot = unnamed.replace("{{.Task.Slot}}", "1");
    for (old, new, volume) in [
        ("/home/me/data=/d", "s.dir.data=/d", "s.dir.data"),
        // With start-first, Docker's rules give a volume no name.
        ("=/var/db start-first", "=/var/db", first_slot.as_str()),
        ("db:1 start-first", "db:1", first_slot.as_str()),
    ] {
        let fixture = swarm().await;
        let convert =
            |rules, words| DeployStack { changes_rules: true, ..request(rules, &[words]) };
        accept(&fixture, request(Docker, &[old])).await;
        run_task(&fixture).await;
        refuse(&fixture, convert(Compose, new), &format!("import --node n2 {volume} FILE")).await;
        add_volume(&fixture, "n2", volume).await;
        accept(&fixture, convert(Compose, new)).await;
        refuse(&fixture, convert(Docker, old), "would lack the data").await;
        fixture.api.roll_back_stack("s", Some(1), NO_DRY_RUN).await.unwrap();
        assert_eq!(fixture.api.stack_rules("s").unwrap().rules, Some(Docker));
    }
}

#[tokio::test]
async fn commands_for_one_service_neither_select_nor_lose_the_rules() {
    let fixture = swarm().await;
    let mut first = request(Compose, &["db:1 s.dir.data=/d"]);
    let options = ComposeOptions { privileged: true, ..ComposeOptions::default() };
    Arc::make_mut(&mut first.spec.services[0].task).compose = Some(options);
    let error = fixture.api.create_service(first.spec.services[0].clone()).await.unwrap_err();
    assert!(error.to_string().contains("only a stack"), "{error}");
    accept(&fixture, first).await;
    let stored = stored_service(&fixture, "s_1");
    let update = |words| {
        let task = request(Docker, &[words]).spec.services.remove(0).task;
        let spec = ServiceSpec { task, ..stored.spec.clone() };
        fixture.api.update_service(UpdateService::to(stored.id, stored.meta.version, spec))
    };
    let error = update("db:1 /home/me/data=/d").await.unwrap_err();
    assert!(error.to_string().contains("would replace its volume s.dir.data"), "{error}");
    assert_eq!(update("db:1 s.dir.data=/d").await.unwrap().service.spec.task, stored.spec.task);
}

#[tokio::test]
async fn ordinary_application_has_no_risks_and_keeps_its_volumes() {
    let fixture = swarm().await;
    let services = ["db:1 =/cache", "/srv/photos=/p", "s.dir.app=/b", "s.dir.app=/a"];
    assert_eq!(accept(&fixture, request(Compose, &services)).await.risks, []);
    let mounts = || stored_service(&fixture, "s_1").spec.task.container.mounts.clone();
    let before = mounts();
    assert_eq!(before.iter().filter(|mount| mount.source.starts_with("s.own.1.")).count(), 2);
    let version = fixture.api.state_version();
    accept(&fixture, request(Compose, &services)).await;
    assert_eq!(fixture.api.state_version(), version);

    run_task(&fixture).await;
    let mut update = request(Compose, &services);
    update.spec.services.iter_mut().for_each(|spec| container(spec).image = "unknown:2".into());
    assert_eq!(accept(&fixture, update).await.risks, []);
    assert_eq!(mounts(), before);
}

#[tokio::test]
async fn replicas_on_a_path_are_only_a_risk_when_they_are_added() {
    let fixture = swarm().await;
    for (words, count) in [("s.dir=/d", 0), ("twice s.dir=/d", 1), ("twice web:2 s.dir=/d", 0)] {
        assert_eq!(
            accept(&fixture, request(Compose, &[words])).await.risks.len(),
            count,
            "{words}"
        );
    }
}

#[tokio::test]
async fn bind_mount_has_the_same_risks_after_the_removal_of_its_stack() {
    let fixture = swarm().await;
    accept(&fixture, request(Compose, &["@n2 /srv=/d"])).await;
    run_task(&fixture).await;
    let table: [(&[&str], usize); 6] = [
        (&["/srv=/d"], 0),
        (&["/srv=/d", "db:1 /srv=/d"], 0),
        (&["twice /srv=/d"], 1),
        (&["/srv=/d", "/srv=/d"], 1),
        (&["@n3 /srv=/d"], 1),
        (&["/other=/d"], 1),
    ];
    for is_removed in [false, true] {
        if is_removed {
            fixture.api.remove_stack("s", NO_WAIT).await.unwrap();
        }
        for (services, count) in table {
            let plan =
                accept(&fixture, DeployStack { dry_run: true, ..request(Compose, services) }).await;
            let subjects = Vec::from_iter(plan.risks.iter().map(|risk| risk.subject.as_str()));
            assert_eq!(subjects, vec!["/srv"; count], "{services:?} {is_removed}");
        }
    }
}

#[tokio::test]
async fn tasks_start_on_the_node_to_which_the_files_were_sent() {
    let fixture = swarm().await;
    let sent_to = |node| DeployStack {
        dry_run: true,
        volume_nodes: [("s.files".to_owned(), node_id(node))].into(),
        ..request(Compose, &["", "s.files=/f", "s_db=/d"])
    };
    let plan = accept(&fixture, sent_to("n3")).await;
    assert_eq!(plan.volume_nodes, sent_to("n3").volume_nodes);
    assert_eq!(Vec::from_iter(plan.tasks.iter().map(|task| task.node.as_str())), ["n3"; 3]);

    add_volume(&fixture, "n2", "s.files").await;
    fixture.set_node_state("n2", types::node::NodeState::Down).await;
    refuse(&fixture, sent_to("n3"), "now belongs on node n2").await;
}

#[tokio::test]
async fn returning_stack_is_told_of_several_copies_of_a_path() {
    let fixture = swarm().await;
    for (node, is_told) in [("n1", false), ("n2", true)] {
        add_volume(&fixture, node, "s.dir.data").await;
        let preview = DeployStack { dry_run: true, ..request(Compose, &["s.dir.data=/d"]) };
        let text = fixture.api.deploy_stack(preview).await.unwrap().warnings.concat();
        assert_eq!(text.contains("each have a volume s.dir.data"), is_told, "{text}");
    }
}

#[tokio::test]
async fn path_that_cannot_have_its_data_is_refused() {
    let fixture = swarm().await;
    add_volume(&fixture, "n1", "s.dir.data.db").await;
    add_volume(&fixture, "n2", "photos").await;
    let table: [(&[&str], &str); 8] = [
        (&["global @n1 s.files=/f"], "the mode global"),
        (&["twice apart s.files=/f"], "max_replicas_per_node"),
        (&["@n1 s.files=/f", "@n2 s.files=/g"], "no node suits"),
        (&["s.dir.data=/d"], "would hide the data"),
        (&["s.dir.data.db.wal=/d"], "would hide the data"),
        (&["@n2 s.dir.data.db=/d"], "exclude node n1"),
        (&["s.dir.data.db=/d photos=/p"], "all their data (photos)"),
        (&["s.dir.data.db=/d s.files=/f", "photos=/p s.files=/f"], "must run on one node"),
    ];
    for (services, expected) in table {
        refuse(&fixture, request(Compose, services), expected).await;
    }
}

#[tokio::test]
async fn taken_port_of_the_web_comes_with_the_lines_for_a_route() {
    let fixture = with_other_service_on_port(80).await;
    let mut application = request(Compose, &[""]);
    let port = |published_port, target_port| PublishedPort {
        published_port,
        target_port,
        ..PublishedPort::default()
    };
    application.spec.services[0].endpoint.ports =
        vec![port(443, 8443), port(80, 8080), port(25, 25)];
    let lines = "ports: !override [\"25:25/tcp\"]\n    deploy:\n      labels:\n        swarm.route: \
                 app.example.com,port=8080";
    let problems = rejected_problems(&fixture, application.spec).await;
    let mut advice = problems.iter().flat_map(|problem| &problem.advice);
    assert!(advice.any(|text| text.ends_with(lines)), "{problems:?}");
}

#[tokio::test]
async fn deployment_only_warns_of_what_it_adds() {
    let fixture = swarm().await;
    for (services, expected) in [
        (["s.files=/f", "web:1"], None),
        (["s.files=/f twice", "web:1"], Some("all replicas of service s_1")),
        (["s.files=/f twice", "web:1"], None),
        (["s.files=/g twice", "uploads=/u many twice"], None),
        (["s.files=/g twice", "uploads=/u many twice typo"], Some("unknown key")),
        (["s.files=/g twice", "uploads=/u many twice typo db:1"], None),
    ] {
        let plan = accept(&fixture, request(Compose, &services)).await;
        let warnings = plan.warnings;
        assert_eq!(warnings.len(), usize::from(expected.is_some()), "{services:?}: {warnings:?}");
        assert!(expected.is_none_or(|text| warnings[0].contains(text)), "{warnings:?}");
    }
}

#[tokio::test]
async fn notes_are_no_deployment_and_end_with_the_stack() {
    let fixture = swarm().await;
    let stored = || fixture.api.stack_rules("s").unwrap().notes;
    for directory in [Some(1), Some(2)] {
        let notes = FileNotes { directory, warnings: (0..5000).collect(), ..FileNotes::default() };
        accept(&fixture, DeployStack { notes, ..request(Compose, &["s_db=/d"]) }).await;
        assert_eq!(stored().directory, directory);
        assert_eq!(stored().warnings.len(), FileNotes::ENTRIES_MAX);
    }
    let state = fixture.store.state();
    assert_eq!(state.stack_by_name("s").unwrap().deployment.as_ref().unwrap().number, 1);
    add_volume(&fixture, "n2", "s_db").await;
    fixture.api.remove_stack("s", NO_WAIT).await.unwrap();
    assert_eq!(stored(), FileNotes::default());
}

#[tokio::test]
async fn schedule_of_a_stack_reaches_the_volumes_that_images_declare() {
    use types::service::labels::{BACKUP, BACKUP_IF_UNNAMED};

    let fixture = swarm().await;
    fixture.api.set_up_backups(&crate::backup::BackupSetup::default()).await.unwrap();
    let mut deployment = request(Compose, &["db:1", "web:1"]);
    for spec in &mut deployment.spec.services {
        spec.labels.insert(BACKUP_IF_UNNAMED.to_owned(), "every=1h".to_owned());
    }
    accept(&fixture, deployment).await;
    for (name, expected) in [("s_1", Some("every=1h")), ("s_2", None)] {
        let labels = stored_service(&fixture, name).spec.labels;
        assert_eq!(labels.get(BACKUP).map(String::as_str), expected, "{name}");
        assert!(!labels.contains_key(BACKUP_IF_UNNAMED));
    }
}
