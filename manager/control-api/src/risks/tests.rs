//! Tests of risks, through the requests of users. [`spec`] reads the short texts for services.

mod consent;
mod copies;
mod declared;
mod endings;
mod settings;
mod twins;

use std::sync::Arc;

use types::container_spec::{Mount, MountKind};
use types::node::{NodeImage, NodeVolume};
use types::service::ServiceMode::{Global, Replicated, ReplicatedJob};
use types::stack::STACK_LABEL;
use types::update::UpdateOrder::StartFirst;
use types::volume::WRITERS_LABEL;
use types::{Node, Service, ServiceSpec, StackSpec, TaskState};

use super::*;
use crate::testing::{Fixture, node_id, service_named};
use crate::{DeployStack, ImageOptions, UpdateService};

/// Each word is a setting. `SOURCE:TARGET` adds a mount, which the following words can change.
fn spec(name: &str, words: &str) -> ServiceSpec {
    let mut spec = service_named(name);
    let task = Arc::make_mut(&mut spec.task);
    let shell = |script: &str| vec!["sh".to_owned(), "-c".to_owned(), script.to_owned()];
    for word in words.split_whitespace() {
        let mount = task.container.mounts.last_mut();
        match word {
            "start-first" => spec.update_config.order = StartFirst,
            "rollback-first" => spec.rollback_config.order = StartFirst,
            "steps" => _ = spec.labels.insert("swarm.update-steps".into(), "10%".into()),
            "label" => _ = spec.labels.insert("team".into(), "a".into()),
            _ if word.starts_with("swarm.") => {
                let (key, value) = word.split_once('=').unwrap();
                spec.labels.insert(key.into(), value.into());
            }
            "spread" => task.placement.max_replicas = 1,
            "force" => task.force_update += 1,
            "postgres" => task.container.image = "postgres:17".into(),
            "pg17" | "pg18" | "major15" | "major16" | "parent" | "opt" => {
                task.container.image = format!("{word}:1").into()
            }
            "-D" => task.container.args = vec!["postgres".into(), "-D".into(), "/d/new".into()],
            "tuned" => task.container.args = vec!["postgres".into(), "-N9".into()],
            "script" => task.container.args = shell("exec postgres -D /d/new"),
            "dump" => task.container.args = shell("pg_dump -U postgres"),
            "worker" => task.container.args = vec!["worker".into()],
            "global" => spec.mode = Global {},
            "0" | "2" | "3" => spec.mode = Replicated { replicas: word.parse().unwrap() },
            "n1" | "n2" => task.placement.constraints.push(format!("node.hostname=={word}").into()),
            "ro" => mount.unwrap().read_only = true,
            "tmpfs" => mount.unwrap().kind = MountKind::Tmpfs,
            "own" => _ = mount.unwrap().volume.labels.insert(STACK_LABEL.into(), "s".into()),
            "memory" => {
                let options = ["type", "device"].map(|key| (key.to_owned(), "tmpfs".to_owned()));
                mount.unwrap().volume.driver_config.options.extend(options);
            }
            "server" => {
                let options = [("type", "nfs"), ("o", "addr=192.0.2.9"), ("device", ":/srv")];
                let owned = options.map(|(key, value)| (key.to_owned(), value.to_owned()));
                mount.unwrap().volume.driver_config.options.extend(owned);
            }
            "device" => {
                let options = [("type", "none"), ("o", "bind"), ("device", "/srv/")];
                let owned = options.map(|(key, value)| (key.to_owned(), value.to_owned()));
                mount.unwrap().volume.driver_config.options.extend(owned);
            }
            "subpath" => mount.unwrap().volume.subpath = name.to_owned(),
            "many" | "several" => {
                _ = mount.unwrap().volume.labels.insert(WRITERS_LABEL.into(), word.into())
            }
            _ if word.contains('=') => task.container.env.push(word.to_owned()),
            _ => {
                let (source, target) = word.split_once(':').unwrap();
                let kind =
                    if source.starts_with('/') { MountKind::Bind } else { MountKind::Volume };
                let mount = Mount {
                    kind,
                    source: source.into(),
                    target: target.into(),
                    ..Mount::default()
                };
                task.container.mounts.push(mount);
            }
        }
    }
    spec
}

/// Two nodes. The first has images with different layouts, and five volumes.
async fn swarm() -> Fixture {
    let fixture = Fixture::manager_with_workers(1).await;
    let mut node = Node::clone(fixture.store.state().node(node_id("n1")).unwrap());
    let description = node.description.as_mut().unwrap();
    let image = |name: &str, volume: Option<&str>, data: Option<&str>| NodeImage {
        names: vec![format!("docker.io/library/{name}")],
        volumes: Vec::from_iter(volume.map(str::to_owned)),
        data_variables: Vec::from_iter(data.map(|path| format!("PGDATA={path}"))),
        ..NodeImage::default()
    };
    description.images = vec![
        image("postgres:17", Some("/pg/data/"), None),
        image("parent:1", Some("/pg"), None),
        image("opt:1", Some("/opt"), None),
        image("pg17:1", None, Some("/d/17")),
        image("pg18:1", None, Some("/d/18")),
    ];
    for major in [15, 16] {
        let mut postgres = image(&format!("major{major}:1"), None, Some("/d"));
        postgres.data_variables.push(format!("PG_MAJOR={major}"));
        description.images.push(postgres);
    }
    description.pruned_volumes = vec!["pruned".into(), "wiki_pages".into()];
    description.unlisted_volumes = vec![NodeVolume {
        name: "wiki_pages".into(),
        slots: vec![types::node::SlotName { service: "wiki_app".into(), slot: 1 }],
        ..NodeVolume::default()
    }];
    description.volumes = vec![
        NodeVolume { name: "busy".into(), has_local_writer: true, ..NodeVolume::default() },
        NodeVolume { name: "ram".into(), is_shared: true, is_tmpfs: true, ..NodeVolume::default() },
        NodeVolume { name: "nfs".into(), is_shared: true, ..NodeVolume::default() },
        NodeVolume {
            name: "old".into(),
            slots: vec![types::node::SlotName { service: "removed".into(), slot: 1 }],
            ..NodeVolume::default()
        },
        NodeVolume {
            name: "my_shop_data".into(),
            slots: vec![types::node::SlotName { service: "my_shop_db".into(), slot: 1 }],
            ..NodeVolume::default()
        },
    ];
    fixture.commit(Action::Update(node.into())).await;
    fixture
}

/// Runs the first replica on n1, and the second on n2.
async fn start(fixture: &Fixture, name: &str) {
    let service = fixture.api.get_service(name).unwrap().service;
    for slot in 1..=service.spec.mode.replicas().unwrap_or(1) {
        let id = fixture.add_task(slot, &service, &format!("n{slot}"), TaskState::Running).await;
        let mut task = types::Task::clone(fixture.store.state().task(id).unwrap());
        task.status.container_status.get_or_insert_default();
        fixture.commit(Action::Update(task.into())).await;
    }
}

fn summary(risks: &[Risk]) -> String {
    for risk in risks {
        assert!(
            risk.problem.contains(&risk.subject) && risk.problem.contains(&risk.service),
            "{risk}"
        );
    }
    Vec::from_iter(risks.iter().map(|risk| format!("{:?} {}", risk.kind, risk.subject))).join(", ")
}

#[tokio::test]
async fn new_service_has_the_risks_of_its_plan_and_some_last() {
    for (words, expected, lasts) in [
        ("d:/d", "", false),
        ("d:/d start-first", "SecondWriter d", true),
        ("d:/d d:/e rollback-first", "SecondWriter d", true),
        ("d:/d start-first steps", "SecondWriter d", true),
        ("d:/d start-first global", "SecondWriter d", true),
        ("d:/d many start-first", "", false),
        ("d:/d ro start-first 2", "", false),
        ("nfs:/d start-first 2", "", false),
        ("d:/d own old:/e own", "", false),
        ("d:/d own memory nfs:/e own memory", "", false),
        ("ram:/d", "UnkeptData ram", false),
        ("ram:/d memory", "", false),
        ("nfs:/d own", "UnkeptData nfs", true),
        ("nfs:/d own server d:/e own server", "", false),
        ("old:/d own server", "UnkeptData old", true),
        ("d:/d 2", "SecondWriter d", true),
        ("d:/d many 2", "", false),
        ("d:/var/lib/d 2 spread", "SplitVolume d", false),
        ("d:/d many 2 n1", "", false),
        ("d{{.Task.Slot}}:/d 2", "", false),
        ("busy:/d", "SecondWriter busy", true),
        ("busy:/d n2", "LeftData busy", false),
        (":/d", "", false),
        (":/d start-first", "UnkeptData /d", true),
        (":/d start-first swarm.disposable=/d", "", false),
        (":/tmp start-first", "", false),
        ("d{{.Task.ID}}:/d", "UnkeptData /d", true),
        (":/d postgres 2", "", false),
        ("postgres", "", false),
        ("postgres start-first", "UnkeptData /pg/data", true),
        ("postgres d:/pg many global start-first", "UnkeptData /pg/data", true),
        ("postgres d:/pg/data", "", false),
        ("postgres PGDATA=/pg/data global start-first", "UnkeptData /pg/data", true),
        ("pg17 :/d 2", "SplitVolume /d", false),
        ("pg17 nfs:/d start-first", "SecondWriter nfs", true),
        ("pg17 nfs:/d nfs:/e 2", "SecondWriter nfs", true),
        ("d:/d PGDATA=/18", "UnkeptData /18", true),
        ("d:/e pg17", "UnkeptData /d/17", true),
        ("d:/e pg17 worker", "", false),
        ("d:/e pg17 PGDATA=/e GDAL_DATA=/usr/gdal", "", false),
        ("postgres :/pg/data tmpfs", "", false),
        ("/srv:/d", "", false),
        ("/srv:/d n1", "", false),
        ("/srv:/d n1 start-first", "SecondWriter /srv", true),
        ("/srv:/d global", "", false),
        ("/srv:/d ro /x/docker.sock:/s /etc/localtime:/t", "", false),
    ] {
        let api = swarm().await.api;
        let plan = api.plan_creation(spec("db", words), ImageOptions::default()).await.unwrap();
        let created = api.create_service(spec("db", words)).await.unwrap();
        assert_eq!(summary(&created.risks), expected, "{words}");
        assert_eq!(created.warnings, Vec::from_iter(created.risks.iter().map(Risk::to_string)));
        assert_eq!(plan.warnings_and_risks(), created.warnings, "{words}");
        assert_eq!(plan.risks, created.risks, "{words}");
        assert_eq!(
            summary(&api.list_volumes().risks),
            if lasts { expected } else { "" },
            "{words}"
        );
    }
}

#[tokio::test]
async fn update_only_has_the_risks_that_it_adds_or_sets_off() {
    for (old, new, expected) in [
        ("d:/d", "d:/d/ force e:/e", ""),
        ("d:/d", "d:/d start-first", "SecondWriter d"),
        ("d:/d start-first", "d:/d start-first label", ""),
        ("d:/d start-first", "d:/d start-first force", "SecondWriter d"),
        ("d:/d start-first", "d:/d force", ""),
        ("d:/d start-first", "d:/d many start-first", ""),
        ("d:/d", "d:/d 2", "SecondWriter d"),
        ("d:/d 2", "d:/d 3", "SecondWriter d"),
        ("d{{.Task.Slot}}:/d pg17", "d{{.Task.Slot}}:/d pg17 2", "SplitVolume /d"),
        ("d{{.Task.Slot}}:/d pg17 2", "d{{.Task.Slot}}:/d pg17 3", ""),
        (":/d pg17", ":/d pg17 2", "SplitVolume /d"),
        (":/d", ":/d 2", ""),
        ("s.own.{{.Task.Slot}}:/d pg17", "s.own.{{.Task.Slot}}:/d pg17 2", "SplitVolume /d"),
        (
            "s.own.{{.Task.Slot}}:/var/lib",
            "s.own.{{.Task.Slot}}:/var/lib 2",
            "SplitVolume /var/lib",
        ),
        ("s.own.{{.Task.Slot}}:/cache", "s.own.{{.Task.Slot}}:/cache 2", ""),
        ("d:/d 2", "d:/d 2 force", ""),
        ("d:/d 2", "d:/d", "LeftData d"),
        ("d:/d", "d:/d 0", ""),
        ("d:/d 0", "d:/d", ""),
        ("d:/d", "e:/d", "LeftData d"),
        ("d:/d 0", "e:/d", ""),
        ("old:/d 0", "e:/d", "LeftData old"),
        ("d:/d", "d:/d n2", "LeftData d"),
        ("d:/d", "d:/d memory", "LeftData d"),
        ("d:/d", "d:/d e:/d/base", "LeftData d"),
        ("d:/d", "d:/d PGDATA=/18", "UnkeptData /18"),
        ("d:/d", "d:/d PGDATA=/d/ HOME=/root", ""),
        ("d:/d STORE=/d/a", "d:/d STORE=/d/b", "LeftData d"),
        ("d:/d/data", "d:/d/data e:/d", "LeftData d"),
        ("d:/d PGDATA=/18", "d:/d", "UnkeptData /18"),
        ("d:/d", "d:/e", "LeftData d"),
        ("d:/d", "d:/d subpath", "LeftData d"),
        ("nfs:/d", "", "LeftData nfs"),
        ("d:/d ro", "", ""),
        ("d:/d ro", "e:/d", "LeftData d"),
        ("d:/d ro", "e:/d ro", ""),
        ("d:/d ro", "d:/d", ""),
        ("d:/d", "d:/d ro", ""),
        ("d:/d pg17", "d:/d ro pg17", "LeftData d"),
        ("/srv:/d", "/srv:/d n1", ""),
        ("/srv:/d", "/srv:/d label", ""),
        ("/srv:/d", "/srv:/d force", ""),
        ("/srv:/d global n1", "/srv:/d global n2", "LeftData /srv"),
        ("d:/d global n1", "d:/d global n2", "LeftData d"),
        ("nfs:/d global n1", "nfs:/d global n2", ""),
        ("/srv:/d n1", "/srv:/d n1 2", "SecondWriter /srv"),
        ("/srv:/d n1 2", "/srv:/d n1 2 force", ""),
        ("/srv:/d n1", "/srv:/d n2", "LeftData /srv"),
        ("d{{.Task.Name}}:/d", "d:/d", "UnkeptData /d"),
        (":/d", ":/d label", ""),
        (":/d", ":/d 0", ""),
        (":/d start-first", ":/d start-first 0", "UnkeptData /d"),
        (":/d start-first", "d:/d", "UnkeptData /d"),
    ] {
        let fixture = swarm().await;
        let stored = fixture.api.create_service(spec("db", old)).await.unwrap().service;
        start(&fixture, "db").await;
        let update = UpdateService::to(stored.id, stored.meta.version, spec("db", new));
        let plan = fixture.api.plan_update(update.clone()).await.unwrap();
        let changed = fixture.api.update_service(update).await.unwrap();
        assert_eq!(summary(&changed.risks), expected, "{old} -> {new}");
        assert_eq!(plan.risks, changed.risks, "{old} -> {new}");
    }
}

#[tokio::test]
async fn service_outside_of_a_stack_is_a_second_writer() {
    for (first, second, expected) in [
        ("d:/d", "d:/d", "SecondWriter d"),
        ("d{{.Task.Slot}}:/d", "d1:/d", "SecondWriter d1"),
        ("d{{.Task.Slot}}:/d 2", "d2:/d", "SecondWriter d2"),
        ("d{{.Task.Slot}}:/d 2", "d3:/d", ""),
        ("d2:/d", "d{{.Task.Slot}}:/d 2 n1", "SecondWriter d{{.Task.Slot}}"),
        ("d:/d", "d:/d ro", ""),
        ("/srv:/d n1", "/srv:/d n1", "SecondWriter /srv"),
        ("/srv:/d n1", "/srv:/d n1 worker", ""),
        ("/srv:/d n1", "/srv:/d n2", ""),
        ("d:/d device", "e:/d device", "SecondWriter e"),
        ("d:/d device", "e:/d device worker", ""),
        ("d:/d device", "/srv:/d n1", "SecondWriter /srv"),
        ("/srv:/d n1", "e:/d device", "SecondWriter e"),
        ("d:/d many", "d:/d", ""),
        ("d:/d 0", "d:/d", ""),
        ("d:/d subpath", "d:/d subpath", ""),
        ("{{.Service.Name}}:/d", "{{.Service.Name}}:/d", ""),
        ("d:/d n1", "d:/d n2", "SplitVolume d"),
    ] {
        let api = swarm().await.api;
        api.create_service(spec("first", first)).await.unwrap();
        let created = api.create_service(spec("second", second)).await.unwrap();
        assert_eq!(summary(&created.risks), expected, "{first}, {second}");
    }
}

#[tokio::test]
async fn service_that_returns_with_other_settings_names_its_earlier_data() {
    for (words, expected) in [
        ("new:/d", "LeftData old"),
        ("/srv:/d n1", "LeftData old"),
        ("", "LeftData old"),
        ("new:/d memory", "LeftData old"),
        ("old:/d memory", "UnkeptData old"),
        ("old:/d new:/e", ""),
        ("nfs:/d", "LeftData old"),
        ("old:/d global", "SplitVolume old"),
        ("old:/d n2", "LeftData old"),
        ("old:/d global n2", "LeftData old"),
    ] {
        let created = swarm().await.api.create_service(spec("removed", words)).await.unwrap();
        assert_eq!(summary(&created.risks), expected, "{words}");
    }
}

/// Deploys and starts `s_db`, and notes its use of the volumes as the leader does.
async fn swarm_with_database(words: &str) -> Fixture {
    let fixture = swarm().await;
    fixture.api.deploy_stack(stack(&[("s_db", words)])).await.unwrap();
    start(&fixture, "s_db").await;
    note_uses(&fixture).await;
    fixture
}

async fn note_uses(fixture: &Fixture) {
    let state = fixture.store.state();
    if let Some(node) = volumes::with_noted_slots(&state, state.node(node_id("n1")).unwrap()) {
        assert!(!format!("{node:?}").contains("hunter2"));
        fixture.commit(Action::Update(node.into())).await;
    }
}

async fn remove_database(fixture: &Fixture) {
    let state = fixture.store.state();
    let tasks = state.tasks().map(|task| store::ObjectId::Task(task.id));
    let services = state.services().map(|service| store::ObjectId::Service(service.id));
    for id in Vec::from_iter(tasks.chain(services)) {
        fixture.commit(Action::Remove { id, version: None }).await;
    }
    note_uses(fixture).await;
}

#[tokio::test]
async fn other_layout_names_the_volume_after_an_update_a_rename_or_a_removal() {
    for (old, new, is_risk) in [
        ("old:/d pg17", "old:/d pg17", false),
        ("old:/d old:/e", "old:/e old:/d", false),
        ("old:/d KEY_DATA=/hunter2 URL=/d/a?key=hunter2", "old:/d URL=/d/a new:/e", false),
        ("old:/d pg17", "old:/d pg18 PGDATA=/d/17", false),
        ("old:/d pg17", "old:/d", false), // The default image is unknown.
        ("old:/d pg17", "old:/d pg17 script", false),
        ("old:/d", "old:/e", true),
        ("old:/d", "old:/d subpath", true),
        ("old:/d subpath", "old:/d", true),
        ("old:/d", "old:/d new:/d/data", true),
        ("old:/d", "old:/d PGDATA=/d/pg", true),
        ("old:/d", "old:/d PGDATA=/18", true),
        ("old:/d", "old:/d new:/e PGDATA=/e", true),
        ("old:/d PGDATA=/d/pg", "old:/d", true),
        ("old:/d pg17", "old:/d pg18", true),
        ("old:/d pg17", "old:/d pg17 PGDATA=/d", true),
        ("old:/d pg17", "old:/d pg17 PGDATA=relative", true),
        ("old:/d pg17", "old:/d pg17 -D", true),
        ("old:/pg/data postgres", "old:/pg/data parent", true),
        ("old:/pg/data postgres", "old:/pg/data opt new:/opt", true),
    ] {
        let fixture = swarm_with_database(old).await;
        for stage in ["running", "removed"] {
            for name in ["s_db", "s_renamed"] {
                let request = DeployStack { prune: true, dry_run: true, ..stack(&[(name, new)]) };
                let risks = fixture.api.deploy_stack(request).await.unwrap().risks;
                let is_named = risks.iter().any(|risk| risk.problem.contains("volume old"));
                let found = (is_named, !risks.is_empty());
                assert_eq!(found, (is_risk, is_risk), "{old} -> {new}, {stage} {name}: {risks:?}");
            }
            remove_database(&fixture).await;
        }
    }
}

#[tokio::test]
async fn service_that_joins_a_database_is_only_a_risk_as_its_copy() {
    for (words, expected) in [("old:/d", "SecondWriter old"), ("old:/src worker", "")] {
        let fixture = swarm_with_database("old:/d").await;
        let with = |words| stack(&[("s_db", "old:/d"), ("s_other", words)]);
        fixture.api.deploy_stack(with("")).await.unwrap();
        for stage in ["running", "removed"] {
            let request = DeployStack { dry_run: true, ..with(words) };
            let plan = fixture.api.deploy_stack(request).await.unwrap();
            assert_eq!(summary(&plan.risks), expected, "{words}, {stage}");
            remove_database(&fixture).await;
        }
    }
}

#[tokio::test]
async fn removal_of_a_node_names_the_data_for_which_no_task_will_wait() {
    let fixture = swarm_with_database("old:/d").await;
    assert_eq!(fixture.api.volumes_forgotten_with("n1"), ["my_shop_data"]);
    remove_database(&fixture).await;
    assert_eq!(fixture.api.volumes_forgotten_with("n1"), ["my_shop_data", "old"]);
}

#[tokio::test]
async fn fixed_name_leaves_the_volumes_of_other_slots() {
    let fixture = swarm().await;
    let stored =
        fixture.api.create_service(spec("db", "d{{.Task.Slot}}:/d 2")).await.unwrap().service;
    start(&fixture, "db").await;
    let update = UpdateService::to(stored.id, stored.meta.version, spec("db", "d1:/d 2"));
    let risks = fixture.api.update_service(update).await.unwrap().risks;
    let left = risks.iter().find(|risk| risk.kind == RiskKind::LeftData).unwrap();
    assert!(left.problem.contains("volume d2 on node n2"), "{left}");
}

#[tokio::test]
async fn recovered_managers_create_no_volume_while_a_node_is_silent() {
    let fixture = swarm().await;
    fixture.set_node_state("n2", types::node::NodeState::Down).await;
    let mut cluster = types::Cluster::clone(fixture.store.state().cluster().unwrap());
    cluster.access.recovered_at = types::Timestamp::now();
    fixture.commit(Action::Update(cluster.into())).await;
    for (words, expected) in [("d:/d", true), ("old:/d", false)] {
        let plan = fixture.api.plan_creation(spec("db", words), ImageOptions::default()).await;
        let reason = &plan.unwrap().tasks[0].reason;
        assert_eq!(reason.contains("node n2 to report"), expected, "{words}: {reason}");
    }
}

#[tokio::test]
async fn earlier_data_is_named_although_another_service_mounts_it() {
    let api = swarm().await.api;
    api.create_service(spec("dump", "old:/src ro")).await.unwrap();
    let created = api.create_service(spec("removed", "new:/d")).await.unwrap();
    assert_eq!(summary(&created.risks), "LeftData old");
}

fn stack(services: &[(&str, &str)]) -> DeployStack {
    let services = services.iter().map(|(name, words)| spec(name, words)).collect();
    let spec = StackSpec { name: "s".into(), services, ..StackSpec::default() };
    DeployStack { spec, ..DeployStack::default() }
}

#[tokio::test]
async fn deployment_has_the_risks_of_its_plan_and_none_if_repeated() {
    for (services, prune, expected) in [
        (&[("s_db", "d:/d"), ("s_cron", "d:/e")][..], false, ""),
        (&[("s_db", "d:/d"), ("s_copy", "d:/d")], false, "SecondWriter d"),
        (&[("s_db", "d:/d"), ("s_copy", "d:/d tuned")], false, "SecondWriter d"),
        (&[("s_db", "d:/d"), ("s_copy", "d:/pg PGDATA=/pg")], false, "SecondWriter d"),
        (&[("s_db", "d:/d"), ("s_copy", "d:/pg PGDATA=/pg/own")], false, ""),
        (&[("s_db", "d:/d"), ("s_jobs", "d:/d worker")], false, ""),
        (&[("s_db", "d:/d start-first")], false, "SecondWriter d"),
        (&[("s_db", "e:/d")], false, "LeftData d"),
        (&[("s_renamed", "d:/d")], false, "SecondWriter d"),
        (&[("s_renamed", "d:/d")], true, ""),
        (&[("s_renamed", "d:/d PGDATA=/d/pg")], true, "LeftData d"),
        (&[("s_renamed", "e:/d"), ("s_dump", "d:/src")], true, "LeftData d"),
        (&[("s_renamed", "e:/d")], true, "LeftData d"),
        (&[("s_web", "")], true, ""),
        (&[("s_renamed", "e:/d"), ("s_dump", "d:/d ro")], true, "LeftData d"),
        (&[("s_db", "d:/d n1"), ("s_cron", "d:/e n2")], false, "SplitVolume d"),
    ] {
        let fixture = swarm().await;
        fixture.api.deploy_stack(stack(&[("s_db", "d:/d")])).await.unwrap();
        start(&fixture, "s_db").await;
        for (dry_run, expected) in [(true, expected), (false, expected), (false, "")] {
            let request = DeployStack { prune, dry_run, ..stack(services) };
            let plan = fixture.api.deploy_stack(request).await.unwrap();
            assert_eq!(summary(&plan.risks), expected, "{services:?} {prune} {dry_run}");
        }
    }
}

#[tokio::test]
async fn risk_that_arises_after_the_plan_refuses_the_deployment() {
    let fixture = swarm().await;
    let api = &fixture.api.clone().accepting(types::risk::RiskKinds::default());
    api.deploy_stack(stack(&[("s_db", "d:/d")])).await.unwrap();
    start(&fixture, "s_db").await;
    let request = || stack(&[("s_db", "e:/d")]);
    let reviewed = async || {
        let plan = api.deploy_stack(DeployStack { dry_run: true, ..request() }).await.unwrap();
        DeployStack { accepted_risks: plan.risks, ..request() }
    };
    let outdated = reviewed().await;
    api.create_service(spec("writer", "e:/d")).await.unwrap();
    let version = fixture.store.state().version();
    let refusal = api.deploy_stack(outdated).await.unwrap_err().to_string();
    assert!(refusal.contains("at the same time") && refusal.contains("volume e"), "{refusal}");
    assert_eq!(fixture.store.state().version(), version);
    api.deploy_stack(reviewed().await).await.unwrap();
}

#[tokio::test]
async fn renamed_stack_names_its_earlier_data() {
    for (name, words, is_owned, expected) in [
        ("s_db", "s_data:/d", false, "LeftData my_shop_data"),
        ("s_db", "s_data:/d", true, ""),
        ("s_db", "s_logs:/d", false, ""),
        ("s_web", "s_data:/d", false, ""),
        ("s_app", "s_pages:/d", false, "LeftData wiki_pages"),
        ("s_web", "s_pages:/d", false, ""),
    ] {
        let api = swarm().await.api;
        if is_owned {
            api.create_service(spec("my_shop_db", "my_shop_data:/d")).await.unwrap();
        }
        let plan = api.deploy_stack(stack(&[(name, words)])).await.unwrap();
        assert_eq!(summary(&plan.risks), expected, "{name} {words} {is_owned}");
    }
}

#[tokio::test]
async fn stack_that_returns_with_other_names_names_its_earlier_data() {
    let mut request = stack(&[("my_shop_pg", "my_shop_rows:/d")]);
    request.spec.name = "my_shop".into();
    let plan = swarm().await.api.deploy_stack(request).await.unwrap();
    assert_eq!(summary(&plan.risks), "LeftData my_shop_data");
}

#[tokio::test]
async fn rollbacks_name_the_volume_that_they_leave() {
    let fixture = swarm().await;
    let api = &fixture.api;
    for words in ["d:/d", "e:/d"] {
        api.deploy_stack(stack(&[("s_db", words)])).await.unwrap();
        start(&fixture, "s_db").await;
    }
    let dry_run = true;
    let plan = api.roll_back_stack("s", Some(1), dry_run).await.unwrap();
    assert_eq!(summary(&plan.risks), "LeftData e");
    let stored = api.get_service("s_db").unwrap().service;
    let rollback = UpdateService::rollback(stored.id, stored.meta.version);
    assert_eq!(api.update_service(rollback).await.unwrap().risks, plan.risks);
}

#[tokio::test]
async fn deployer_learns_of_a_second_writer_without_its_name() {
    let fixture = swarm().await;
    fixture.api.create_service(spec("hidden", "d:/d")).await.unwrap();
    let service = Service::new(ServiceId::from_number(9), spec("db", "d:/d"));
    let deployer = fixture.api.as_caller(transport::authorize::Caller::Deployer);
    let risks = deployer.risks_of_actions(&[Action::Create(service.into())]).unwrap();
    assert_eq!(summary(&risks), "SecondWriter d");
    assert!(!format!("{risks:?}").contains("hidden"), "{risks:?}");
}

#[tokio::test]
async fn mistyped_number_of_writers_is_refused() {
    let error = swarm().await.api.create_service(spec("db", "d:/d several")).await.unwrap_err();
    assert!(error.to_string().contains("must be one or many"), "{error}");
}
