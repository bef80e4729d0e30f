//! Tests for the filters of the lists of nodes, services, tasks, networks, configs and secrets.

use std::sync::Arc;

use types::filter::Filter;
use types::{ConfigSpec, NetworkSpec, ServiceSpec, TaskState};

use crate::Error;
use crate::testing::{Fixture, service_named};

fn filters(text: &str) -> Vec<Filter> {
    text.split_whitespace().map(|word| word.parse().unwrap()).collect()
}

#[tokio::test]
async fn nodes_are_selected() {
    // n1 and n2 are managers, and n3 is a worker.
    let fixture = Fixture::with_managers_and_workers(2, 1).await;
    for (text, expected) in [
        ("", "n1 n2 n3"),
        ("role=manager", "n1 n2"),
        // The values of one key are alternatives, and different keys must all match.
        ("name=n1 name=n3 role=Worker", "n3"),
        ("id=0000000000000000000000002", "n2"),
        // No node has this label, neither from its daemon (`label`) nor from a user.
        ("label=zone", ""),
        ("node.label=zone", ""),
    ] {
        let nodes = fixture.api.list_nodes(&filters(text)).unwrap().nodes;
        let names: Vec<_> = nodes.iter().map(|view| view.node.hostname()).collect();
        assert_eq!(names.join(" "), expected, "{text}");
    }
}

#[tokio::test]
async fn services_are_selected() {
    let fixture = Fixture::manager_with_workers(1).await;
    let mut labeled = service_named("web");
    labeled.labels.insert("owner".into(), "ops".into());
    fixture.api.create_service(labeled).await.unwrap();
    let agent =
        ServiceSpec { mode: types::service::ServiceMode::Global {}, ..service_named("agent") };
    fixture.api.create_service(agent).await.unwrap();
    for (text, expected) in [
        ("mode=global", "agent"),
        ("label=owner=ops", "web"),
        ("label=owner=dev", ""),
        ("name=w mode=replicated", "web"),
    ] {
        let services = fixture.api.list_services(&filters(text)).unwrap();
        let names = services.iter().map(|view| view.service.spec.name.as_str());
        assert_eq!(names.collect::<Vec<_>>().join(" "), expected, "{text}");
    }
}

#[tokio::test]
async fn tasks_are_selected() {
    let fixture = Fixture::manager_with_workers(1).await;
    let web = fixture.add_service("web").await;
    // web.1 runs on n1, and web.2 has failed on n2. Both have the desired state `running`.
    fixture.add_task(1, &web, "n1", TaskState::Running).await;
    fixture.add_task(2, &web, "n2", TaskState::Failed).await;
    // Without keys of services and nodes, only the filters select tasks.
    let list_tasks = |text: &str| fixture.api.list_tasks(&[], &[], &filters(text));
    for (text, expected_count) in [
        ("desired-state=running", 2),
        ("desired-state=shutdown", 0),
        ("node=N2", 1),
        ("node=self", 1),
        ("node=n1 name=api", 0),
        ("name=web.2", 1),
        ("id=zz", 0),
    ] {
        assert_eq!(list_tasks(text).unwrap().len(), expected_count, "{text}");
    }
    assert_eq!(list_tasks("node=n9").unwrap_err().to_string(), "node n9 not found");
}

#[tokio::test]
async fn networks_are_selected_and_pruned() {
    let fixture = Fixture::single_manager().await;
    let api = &fixture.api;
    for name in ["web", "db", "test"] {
        let mut network = NetworkSpec { name: name.to_owned(), ..NetworkSpec::default() };
        if name == "test" {
            network.labels.insert("stage".into(), "test".into());
        }
        api.create_network(network).await.unwrap();
    }
    let mut service_on_web = service_named("web");
    Arc::make_mut(&mut service_on_web.task).networks =
        vec![types::network::NetworkAttachmentSpec { target: "web".into(), ..Default::default() }];
    api.create_service(service_on_web).await.unwrap();
    // A service uses `web`, so only `db` and `test` are dangling. Three networks are predefined.
    let selected_names = |text: &str| {
        let networks = api.list_networks(&filters(text)).unwrap();
        let names = networks.iter().map(|view| view.network.spec.name.clone());
        names.collect::<Vec<_>>().join(" ")
    };
    for (text, expected) in [
        ("dangling=true", "db test"),
        ("dangling=1", "db test"),
        ("scope=local", "bridge host none"),
        ("type=custom", "db test web"),
        ("driver=overlay dangling=false", "web"),
        // For networks, `name` matches any part of the name.
        ("name=e label=stage", "test"),
    ] {
        assert_eq!(selected_names(text), expected, "{text}");
    }
    let pruned = api.prune_networks(&filters("label=stage=test")).await;
    assert_eq!(pruned.unwrap(), ["test"]);
    assert_eq!(api.prune_networks(&[]).await.unwrap(), ["db"]);
    assert_eq!(selected_names("type=custom"), "web");
    let unknown = api.prune_networks(&filters("name=web")).await.unwrap_err();
    assert!(matches!(unknown, Error::Filter(_)), "{unknown}");
}

#[tokio::test]
async fn configs_are_selected_and_unknown_filters_are_rejected() {
    let fixture = Fixture::single_manager().await;
    for name in ["app", "web"] {
        let mut spec = ConfigSpec { name: name.to_owned(), ..ConfigSpec::default() };
        spec.labels.insert("for".into(), name.into());
        fixture.api.create_config(spec, vec![1]).await.unwrap();
    }
    for (text, expected) in [("name=a", 1), ("label=for", 2), ("label=for=web", 1)] {
        let configs = fixture.api.list_configs(&filters(text)).unwrap();
        assert_eq!(configs.len(), expected, "{text}");
    }
    let unknown = fixture.api.list_secrets(&filters("color=red")).unwrap_err();
    assert_eq!(unknown.to_string(), "invalid filter \"color\": valid filters are id, name, label");
}
