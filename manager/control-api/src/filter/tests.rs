//! Tests for the filters of the lists of nodes, services, tasks, networks and configs.

use std::sync::Arc;

use types::filter::Filter;
use types::{ConfigSpec, NetworkSpec, ServiceSpec, TaskState};

use crate::Error;
use crate::testing::{Fixture, spec};

fn filters(text: &str) -> Vec<Filter> {
    text.split_whitespace().map(|text| text.parse().unwrap()).collect()
}

#[tokio::test]
async fn nodes_are_selected() {
    let fixture = Fixture::with_managers_and_workers(2, 1).await;
    for (text, expected) in [
        ("", "n1 n2 n3"),
        ("role=manager", "n1 n2"),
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
async fn services_and_tasks_are_selected() {
    let fixture = Fixture::manager_with_workers(1).await;
    let mut labeled = spec("web");
    labeled.labels.insert("owner".into(), "ops".into());
    let web = fixture.api.create_service(labeled).await.unwrap().service;
    let agent = ServiceSpec { mode: types::service::ServiceMode::Global {}, ..spec("agent") };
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

    // web.1 runs on n1, and web.2 has failed on n2. Both have the desired state `running`.
    fixture.task_in_slot(1, &web, "n1", TaskState::Running).await;
    fixture.task_in_slot(2, &web, "n2", TaskState::Failed).await;
    for (text, expected_count) in [
        ("desired-state=running", 2),
        ("desired-state=shutdown", 0),
        ("node=N2", 1),
        ("node=self", 1),
        ("node=n1 name=api", 0),
        ("name=web.2", 1),
        ("id=zz", 0),
    ] {
        let tasks = fixture.api.list_tasks(&[], &[], &filters(text)).unwrap();
        assert_eq!(tasks.len(), expected_count, "{text}");
    }
    let missing = fixture.api.list_tasks(&[], &[], &filters("node=n9"));
    assert_eq!(missing.unwrap_err().to_string(), "node n9 not found");
}

#[tokio::test]
async fn networks_are_selected_and_pruned() {
    let fixture = Fixture::single_manager().await;
    let api = &fixture.api;
    for name in ["web", "db", "test"] {
        let mut spec = NetworkSpec { name: name.to_owned(), ..NetworkSpec::default() };
        if name == "test" {
            spec.labels.insert("stage".into(), "test".into());
        }
        api.create_network(spec).await.unwrap();
    }
    let mut used = spec("web");
    Arc::make_mut(&mut used.task).networks =
        vec![types::network::NetworkAttachmentSpec { target: "web".into(), ..Default::default() }];
    api.create_service(used).await.unwrap();
    // A service uses `web`, so only `db` and `test` are dangling. Three networks are predefined.
    let names = |text: &str| {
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
        ("name=e label=stage", "test"),
    ] {
        assert_eq!(names(text), expected, "{text}");
    }
    let pruned = api.prune_networks(&filters("label=stage=test")).await;
    assert_eq!(pruned.unwrap(), ["test"]);
    assert_eq!(api.prune_networks(&[]).await.unwrap(), ["db"]);
    assert_eq!(names("type=custom"), "web");
    let unknown = api.prune_networks(&filters("name=web")).await.unwrap_err();
    assert!(matches!(unknown, Error::Filter(_)), "{unknown}");
}

#[tokio::test]
async fn configs_are_selected() {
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
