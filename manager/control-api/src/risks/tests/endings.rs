//! Tests of the writes that end tasks without a new spec, and of the notes about bind mounts.

use types::backup::{Restore, RestoreKind, Subject};
use types::node::Availability;
use types::secret::{ConfigReference, ContentSpec};
use types::volume_move::{MovePhase, VolumeMove};
use types::{Cluster, NodeRole, NodeSpec, Timestamp};

use super::*;
use crate::UpdateContent;
use crate::testing::file_target;

const UNNAMED: &str = "UnkeptData /d";
const BIND: &str = "LeftData /srv";

async fn node_risks(fixture: &Fixture, node: &str, edit: impl Fn(&mut NodeSpec)) -> String {
    let mut spec = fixture.api.get_node(node).unwrap().node.spec.clone();
    edit(&mut spec);
    summary(
        &fixture.api.plan_node_update(node, spec, crate::DrainedVolumes::Stay).await.unwrap().risks,
    )
}

async fn swarm_with_constraint(words: &str, constraint: &str) -> Fixture {
    let fixture = swarm().await;
    let mut db = spec("db", words);
    Arc::make_mut(&mut db.task).placement.constraints.push(constraint.into());
    fixture.api.create_service(db).await.unwrap();
    fixture
}

#[tokio::test]
async fn every_end_of_a_task_names_the_data_for_which_none_waits() {
    // The columns are a drain, an excluding label, the removal of the node, and that of the service.
    for (words, expected) in [
        ("old:/d", ["", "", "", ""]),
        ("old:/d global", ["", "LeftData old", "", ""]),
        (":/d", ["", "", "", ""]),
        (":/d start-first", [UNNAMED; 4]),
        ("/srv:/d", ["", BIND, "", ""]),
        ("/srv:/d n1", ["", BIND, "", ""]),
        ("/srv:/d old:/e", ["", BIND, "", ""]),
        ("/srv:/d global", ["", BIND, BIND, ""]),
        ("/srv:/d ro nfs:/e", ["", "", "", ""]),
    ] {
        let fixture = swarm_with_constraint(words, "node.labels.db!=no").await;
        start(&fixture, "db").await;
        assert_eq!(node_risks(&fixture, "n1", |_spec| ()).await, "");
        let found = [
            node_risks(&fixture, "n1", |spec| spec.availability = Availability::Drain).await,
            node_risks(&fixture, "n1", |spec| spec.labels = [("db".into(), "no".into())].into())
                .await,
            summary(&fixture.api.risks_of_node_removal("n1")),
            summary(&fixture.api.risks_of_service_removal("db").unwrap()),
        ];
        assert_eq!(found, expected, "{words}");
    }
}

#[tokio::test]
async fn removal_of_a_stack_names_the_files_that_end_with_a_task() {
    for (words, expected) in [("postgres start-first", "UnkeptData /pg/data"), ("postgres", "")] {
        let api = swarm_with_database(words).await.api;
        let waits = false;
        assert_eq!(summary(&api.remove_stack("s", waits).await.unwrap().risks), expected);
    }
}

#[tokio::test]
async fn promotion_names_the_data_of_a_service_for_workers() {
    let fixture = swarm_with_constraint("/srv:/d 2", "node.role==worker").await;
    start(&fixture, "db").await;
    assert_eq!(node_risks(&fixture, "n2", |spec| spec.role = NodeRole::Manager).await, BIND);
}

#[tokio::test]
async fn task_waits_for_its_path_until_the_user_gives_it_up() {
    let fixture = swarm().await;
    let api = &fixture.api;
    let service = api.create_service(spec("db", "/srv:/d")).await.unwrap().service;
    fixture.add_task(1, &service, "n2", TaskState::Running).await;
    let nodes = || {
        let state = fixture.store.state();
        let model = volumes::Volumes::new(&state);
        model.placement(&model.next_task(&service, 1)).map(|placement| placement.nodes)
    };
    assert_eq!(nodes(), Some([node_id("n2")].into()));
    let force = true;
    api.remove_node("n2", force).await.unwrap();
    assert_eq!(nodes(), Some([node_id("n2")].into()));
    api.abandon_volumes("n2", &["/srv".to_owned()]).await.unwrap();
    assert_eq!(nodes(), None);
}

#[tokio::test]
async fn path_on_a_network_file_system_allows_each_node_that_has_it() {
    let fixture = swarm_with_database("/mnt/nfs/db:/d").await;
    for (name, expected) in [("n1", &["n1"][..]), ("n2", &["n1", "n2"])] {
        let mut node = Node::clone(fixture.store.state().node(node_id(name)).unwrap());
        node.description.as_mut().unwrap().shared_paths = vec!["/mnt/nfs".to_owned()];
        fixture.commit(Action::Update(node.into())).await;
        let state = fixture.store.state();
        let model = volumes::Volumes::new(&state);
        let task = model.next_task(state.service_by_name("s_db").unwrap(), 1);
        let allowed = expected.iter().map(|name| node_id(name)).collect();
        assert_eq!(model.placement(&task).unwrap().nodes, allowed);
    }
}

fn move_to(to: &str) -> VolumeMove {
    VolumeMove {
        id: 1,
        volumes: ["old".to_owned()].into(),
        from: node_id("n1"),
        to: node_id(to),
        phase: MovePhase::Copying,
        pending: BTreeSet::new(),
        tasks: BTreeSet::new(),
        error: String::new(),
        changed_at: Timestamp::default(),
        restore: None,
    }
}

#[tokio::test]
async fn move_names_the_data_that_it_does_not_carry() {
    for (words, to, expected) in [
        ("old:/e", "n2", ""),
        ("old:/e many :/d start-first", "n2", UNNAMED),
        ("old:/e /srv:/d", "n1", ""),
    ] {
        let fixture = swarm_with_database(words).await;
        let mut cluster = Cluster::clone(fixture.store.state().cluster().unwrap());
        cluster.volume_moves.push(move_to(to));
        fixture.commit(Action::Update(cluster.into())).await;
        assert_eq!(summary(&fixture.api.risks_of_move(1)), expected, "{words} {to}");
    }
}

#[tokio::test]
async fn new_content_has_the_risks_of_replacing_the_tasks() {
    for (words, expected) in
        [("d:/d", ""), (":/d start-first", UNNAMED), ("d:/d start-first", "SecondWriter d")]
    {
        let fixture = swarm().await;
        let named = ContentSpec { name: "c".into(), ..ContentSpec::default() };
        let config = fixture.api.create_config(named, b"1".to_vec()).await.unwrap();
        let mut db = spec("db", words);
        Arc::make_mut(&mut db.task).container.configs.push(ConfigReference {
            config_id: config.id,
            config_name: "c".into(),
            version: crate::content::NEWEST_VERSION,
            target: file_target("c"),
        });
        fixture.api.create_service(db).await.unwrap();
        start(&fixture, "db").await;
        let update = UpdateContent {
            id: config.id,
            version: config.meta.version,
            spec: config.spec.clone(),
            data: Some(b"2".to_vec()),
            services: None,
        };
        let changed = fixture.api.update_config(update).await.unwrap();
        assert_eq!(summary(&changed.risks), expected, "{words}");
    }
}

#[tokio::test]
async fn bind_mount_is_remembered_after_the_removal_of_its_service() {
    let fixture = swarm_with_database("/srv:/d pg17 n1").await;
    remove_database(&fixture).await;
    for (name, words, expected) in [
        ("s_db", "/srv/:/d pg17 n1", ""),
        ("s_db", "/srv:/d pg18 n1", BIND),
        ("s_db", "/srv:/e n1", BIND),
        ("s_db", "/srv:/d pg17 n2", BIND),
        ("s_db", "/other:/d pg17 n1", BIND),
        ("s_db", "new:/d pg17", BIND),
        ("s_db", "/srv:/d new:/e pg17", ""),
        ("s_renamed", "/srv:/d pg17 n1", ""),
        ("s_renamed", "/srv:/d pg18 n1", BIND),
        ("s_renamed", "/srv:/d pg17 n2", BIND),
    ] {
        let request = DeployStack { dry_run: true, ..stack(&[(name, words)]) };
        let plan = fixture.api.deploy_stack(request).await.unwrap();
        assert_eq!(summary(&plan.risks), expected, "{name} {words}");
    }
}

#[tokio::test]
async fn note_of_a_bind_mount_ends_when_a_successor_runs() {
    for (name, words, expected) in
        [("s_db", "", &[][..]), ("s_new", "/srv:/d", &["s_new"]), ("s_new", "", &["s_db"])]
    {
        let fixture = swarm_with_database("/srv:/d").await;
        remove_database(&fixture).await;
        fixture.api.deploy_stack(stack(&[(name, words)])).await.unwrap();
        start(&fixture, name).await;
        note_uses(&fixture).await;
        let state = fixture.store.state();
        let paths = state.node(node_id("n1")).unwrap().used_paths().iter();
        assert_eq!(Vec::from_iter(paths.map(|path| path.layout.service.as_str())), expected);
    }
}

#[tokio::test]
async fn restore_without_paths_says_that_a_tied_service_waits() {
    let fixture = swarm().await;
    let created = fixture.api.create_service(spec("db", "old:/e /srv:/d")).await.unwrap();
    let mut service = Service::clone(&created.service);
    Arc::make_mut(&mut service.spec.task).compose = Some(types::stack::ComposeOptions::default());
    let subject = Subject { service: Some(service.id), slot: 1 };
    fixture.commit(Action::Update(service.into())).await;
    start(&fixture, "db").await;
    let restore = Restore {
        subject,
        service_name: "db".to_owned(),
        kind: RestoreKind::SwitchedOff,
        ..Restore::default()
    };
    let mut cluster = Cluster::clone(fixture.store.state().cluster().unwrap());
    cluster.volume_moves.push(VolumeMove { restore: Some(restore), ..move_to("n2") });
    fixture.commit(Action::Update(cluster.into())).await;
    let risks = fixture.api.risks_of_move(1);
    assert_eq!(summary(&risks), BIND);
    assert!(risks[0].problem.contains("will not start on node n2"), "{risks:?}");
}
