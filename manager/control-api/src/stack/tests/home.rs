//! The node of a new stack with Compose's rules, and its move.

use types::node::NodeState;
use types::stack::Rules::Compose;
use types::stack::home::{FoundPath, FoundPaths, Survey, node_paths};

use super::rules::{accept, add_volume, refuse, request, run_task, swarm};
use super::*;
use crate::testing::node_id;

/// A request with the answers of n1, n2 and n3. An answer is `?` for a silent node, or else has the
/// node's paths. Those with a final slash are empty directories.
fn surveyed(services: &[&str], answers: [&str; 3]) -> DeployStack {
    let request = request(Compose, services);
    let containers = request.spec.services.iter().map(|service| &service.task.container);
    let paths = containers.flat_map(node_paths).map(|used| used.path).collect();
    let mut survey = Survey { paths, ..Survey::default() };
    for (identity, answer) in (1..).zip(answers) {
        let node = node_id(&format!("n{identity}"));
        if answer == "?" {
            survey.silent_nodes.insert(node);
            continue;
        }
        let found = answer.split_whitespace().map(|path| {
            let is_empty = path.ends_with('/');
            (path.trim_end_matches('/').to_owned(), FoundPath { is_empty, identity })
        });
        survey.answers.insert(node, FoundPaths { paths: found.collect() });
    }
    DeployStack { survey, ..request }
}

/// The nodes of the planned tasks, and all that the deployment prints about them.
async fn preview(fixture: &Fixture, request: DeployStack) -> (String, String) {
    let plan = accept(fixture, DeployStack { dry_run: true, ..request }).await;
    let nodes = Vec::from_iter(plan.tasks.iter().map(|task| task.node.as_str())).join(" ");
    (nodes, [plan.placement.clone(), plan.warnings_and_risks()].concat().join("\n"))
}

#[tokio::test]
async fn new_stack_gets_the_node_with_its_paths() {
    let fixture = swarm().await;
    let table: [(&[&str], _, _, _); 9] = [
        (&["s_db=/d", "/m=/m ro", ""], ["", "", "/m"], "n3 n3 n3", "node n3, which has /m"),
        (&["s_db=/d", "/dev/stick=/s"], ["", "/dev/stick", ""], "n2 n2", "which has /dev/stick"),
        (&["/m=/m ro twice"], ["", "", "/m"], "n3 n3", "which has /m"),
        (&["/m=/m"], ["", "", "/m/"], "n1", "fewest tasks"),
        (&["/m=/m"], ["", "/m", "/m"], "n2", "nodes n2, n3 each have their own /m"),
        (&["/m=/m"], ["?", "", "/m"], "n3", "cannot ask node n1 for /m"),
        (&["/a=/a", "/b=/b"], ["", "/a", "/b"], "n2 n3", "node n2, which has /a"),
        (&["/a=/a /b=/b"], ["", "/a", "/b"], "n2", "without /b, which is on node n3"),
        (&["@n2 /m=/m"], ["?", "", "/m"], "n2", "without /m, which is on node n3"),
    ];
    for (services, answers, expected, message) in table {
        let (nodes, text) = preview(&fixture, surveyed(services, answers)).await;
        assert_eq!(nodes, expected, "{services:?}: {text}");
        assert!(text.contains(message), "{services:?}: {text}");
    }
}

#[tokio::test]
async fn copies_of_a_path_are_a_risk_unless_a_service_watches_its_machine() {
    let fixture = swarm().await;
    let table = [("/m=/m", 1), ("/m=/m ro", 1), ("/var/log=/m ro", 0), ("/m=/m /proc=/p ro", 0)];
    for (service, risks) in table {
        let answers = ["", "/m /var/log", "/m /var/log"];
        let request = DeployStack { dry_run: true, ..surveyed(&[service], answers) };
        assert_eq!(accept(&fixture, request).await.risks.len(), risks, "{service}");
    }
}

#[tokio::test]
async fn files_without_their_external_volume_have_a_plan_with_a_risk() {
    let fixture = swarm().await;
    let mut request = DeployStack { dry_run: true, ..request(Compose, &["rows=/d s.files=/f"]) };
    let task = Arc::make_mut(&mut request.spec.services[0].task);
    task.container.labels.insert(STACK_LABEL.to_owned(), "s".to_owned());
    task.container.mounts[0].volume.labels.clear();
    let risks = accept(&fixture, request).await.risks;
    assert!(risks.iter().any(|risk| risk.problem.contains("external volume rows")), "{risks:?}");
}

#[tokio::test]
async fn missing_path_is_only_created_if_all_nodes_have_answered() {
    let fixture = swarm().await;
    let creating = |answers| {
        let mut request = surveyed(&["/m=/m"], answers);
        let task = Arc::make_mut(&mut request.spec.services[0].task);
        task.container.mounts[0].bind.create_mountpoint = true;
        request
    };
    let (_, text) = preview(&fixture, creating(["", "", ""])).await;
    assert!(text.contains("Creating /m on node n1"), "{text}");
    refuse(&fixture, creating(["", "", "?"]), "cannot ask node n3 for /m").await;
    let selected = DeployStack { node: Some("n2".to_owned()), ..creating(["", "", "?"]) };
    let (nodes, text) = preview(&fixture, selected).await;
    assert_eq!((&*nodes, text.contains("cannot ask")), ("n2", false), "{text}");
}

#[tokio::test]
async fn selected_node_never_separates_a_stack_from_its_volumes() {
    let fixture = swarm().await;
    let on = |node: &str| DeployStack {
        node: Some(node.to_owned()),
        ..request(Compose, &["rows=/d", "s.files=/f", ""])
    };
    assert_eq!(preview(&fixture, on("n3")).await.0, "n3 n3 n3");
    refuse(&fixture, on("n9"), "n9").await;
    fixture.set_node_state("n1", NodeState::Down).await;
    refuse(&fixture, on("n1"), "must be ready").await;
    add_volume(&fixture, "n2", "rows").await;
    refuse(&fixture, on("n3"), "volume rows is on node n2").await;
    accept(&fixture, on("n2")).await;
    accept(&fixture, on("n2")).await;
    refuse(&fixture, on("n3"), "swarmctl stack move s --to n3").await;
}

#[tokio::test]
async fn new_stack_joins_the_stack_with_its_path_or_its_proxy() {
    let fixture = swarm().await;
    let network = NetworkSpec { name: "proxy".into(), ..NetworkSpec::default() };
    fixture.api.create_network(network).await.unwrap();
    let join = |request: &mut DeployStack| {
        let attachment =
            types::network::NetworkAttachmentSpec { target: "proxy".into(), ..Default::default() };
        Arc::make_mut(&mut request.spec.services[0].task).networks.push(attachment);
    };
    let mut first = request(Compose, &["/tv=/tv /run/docker.sock=/sock"]);
    join(&mut first);
    accept(&fixture, DeployStack { node: Some("n2".to_owned()), ..first }).await;
    run_task(&fixture).await;
    for (words, is_proxied, message) in
        [("/tv/new=/tv ro", false, "shares /tv/new with stack s"), ("", true, "the proxy s_1")]
    {
        let mut second = surveyed(&[words], ["", "", ""]);
        second.spec.name = "t".into();
        second.spec.services[0].name = "t_1".into();
        if is_proxied {
            join(&mut second);
        }
        let (_, text) = preview(&fixture, second.clone()).await;
        assert!(text.contains("Placing t on node n2") && text.contains(message), "{text}");
        let (_, text) = preview(&fixture, DeployStack { node: Some("n3".into()), ..second }).await;
        assert!(text.contains("but s_1 is on node n2"), "{text}");
    }
}

#[tokio::test]
async fn only_paths_that_other_nodes_lack_tie_a_reader() {
    for (answers, tie) in [(["", "/m", ""], Some("n2")), (["/m", "/m", "/m"], None)] {
        let fixture = swarm().await;
        accept(&fixture, surveyed(&["/m=/m ro", ""], answers)).await;
        // Later deployments ask nothing, and change nothing.
        accept(&fixture, request(Compose, &["/m=/m ro web:1", "", ""])).await;
        let state = fixture.store.state();
        let node_of = |name| {
            volumes::Volumes::new(&state).node_of_paths(state.service_by_name(name).unwrap())
        };
        assert_eq!((node_of("s_1"), node_of("s_2")), (tie.map(node_id), None));
        let obstacle =
            scheduler::rebalancing_obstacle(&state, state.service_by_name("s_1").unwrap());
        assert_eq!(obstacle.is_some_and(|text| text.contains("needs a path")), tie.is_some());
    }
}

#[tokio::test]
async fn moved_stack_takes_its_paths_along_unless_a_volume_cannot_follow() {
    let fixture = swarm().await;
    accept(&fixture, surveyed(&["/m=/m", "/r=/r ro", "s_db=/d"], ["", "/m /r", ""])).await;
    run_task(&fixture).await;
    let plan = fixture.api.plan_stack_move("s", "n3").unwrap();
    assert_eq!((plan.sources, plan.paths.len()), ([node_id("n2")].into(), 2));
    fixture.api.move_stack("s", node_id("n2"), "n3").await.unwrap();
    let state = fixture.store.state();
    assert!(state.tasks().all(|task| volumes::is_evicted(&state, task)));
    for name in ["s_1", "s_2"] {
        let service = state.service_by_name(name).unwrap();
        assert_eq!(volumes::Volumes::new(&state).node_of_paths(service), Some(node_id("n3")));
    }

    add_volume(&fixture, "n3", "s_db").await;
    fixture.set_node_state("n3", NodeState::Down).await;
    let error = fixture.api.plan_stack_move("s", "n1").unwrap_err().to_string();
    assert!(error.contains("cannot move stack s: node n3 is down"), "{error}");
}

#[tokio::test]
async fn deployer_gains_no_path_and_its_survey_is_ignored() {
    let fixture = swarm().await;
    let confinement = types::deployer::Confinement {
        stacks: vec!["s".to_owned()],
        grants: vec!["image=web".to_owned()],
    };
    let deployer = ControlApi { deployer: Some(Arc::new(confinement)), ..fixture.api.clone() };
    let error = deployer.deploy_stack(surveyed(&["/m=/m ro"], ["", "", "/m"])).await.unwrap_err();
    assert!(error.to_string().contains("bind mounts"), "{error}");
    let mut request = request(Compose, &["s_db=/d"]);
    request.spec.networks.push(NetworkSpec { name: "s_net".into(), ..NetworkSpec::default() });
    let attachment =
        types::network::NetworkAttachmentSpec { target: "s_net".into(), ..Default::default() };
    Arc::make_mut(&mut request.spec.services[0].task).networks.push(attachment);
    request.survey.docker_nodes.insert(node_id("n3"));
    let placement = deployer.deploy_stack(request).await.unwrap().placement.concat();
    assert!(placement.contains("node n2, which has the fewest tasks"), "{placement}");
}
