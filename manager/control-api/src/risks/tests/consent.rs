//! The writes that the managers refuse, and those that they must not refuse.

use types::risk::RiskKinds;

use super::*;

/// The kinds because of which a write was refused.
fn refused<T>(result: Result<T, Error>) -> String {
    match result {
        Ok(_) => String::new(),
        Err(Error::Risks(risks)) => RiskKinds::unaccepted(&risks).to_string(),
        Err(error) => panic!("{error}"),
    }
}

fn accepting(fixture: &Fixture, kinds: &str) -> ControlApi {
    fixture.api.clone().accepting(kinds.parse().unwrap())
}

#[tokio::test]
async fn new_service_with_a_risk_needs_the_name_of_its_kind() {
    for (words, accepted, expected) in [
        ("d:/d", "", ""),
        ("d:/d 2", "", "second-writer"),
        ("d:/d 2", "left-data", "second-writer"),
        ("d:/d 2", "second-writer", ""),
        ("d:/d 2 swarm.accept=second-writer", "", ""),
        ("/srv:/d 2", "", "second-writer"),
        ("/srv:/d 2 swarm.writers=many", "", ""),
        ("/srv:/d 2 swarm.disposable=/d", "", ""),
        ("/tmp:/d /srv:/tmp /var/run/docker.sock:/s 2", "", ""),
        ("d:/d 2 spread", "", ""),
        ("major15 d:/d 2 spread", "", "split-volume"),
        ("postgres", "", ""),
        ("pruned:/d", "", "left-data"),
        ("swarm.rout=a", "", "unknown-label"),
        ("swarm.cronjob.enable=true swarm.autoscaler=true", "", ""),
    ] {
        let fixture = swarm().await;
        let result = accepting(&fixture, accepted).create_service(spec("db", words)).await;
        assert_eq!(refused(result), expected, "{words}");
        assert_eq!(fixture.api.get_service("db").is_ok(), expected.is_empty(), "{words}");
    }
}

#[tokio::test]
async fn update_and_deployment_are_refused_for_what_they_add() {
    let label = "d:/d swarm.accept=second-writer";
    for (old, new, expected) in [
        ("d:/d", "d:/d 2", "second-writer"),
        ("d:/d", &format!("{label} 2"), ""),
        (label, &format!("{label} 2"), "second-writer"),
        ("d:/d 2", "d:/d 2 A=1", ""),
        ("d:/d 2", "d:/d", ""),
        ("d:/d start-first", "d:/d start-first A=1", "second-writer"),
        ("d:/d start-first", "d:/d", ""),
        ("d:/d", "e:/d", "left-data"),
        (":/d", "d:/d", "left-data"),
        ("d:/pg", "d:/pg postgres", "left-data"),
        ("d:/d", "swarm.disposable=/d", ""),
        ("d{{.Task.ID}}:/d", "d{{.Task.ID}}:/d 0", ""),
        ("major15 d:/d", "major16 d:/d", "other-version"),
        ("major15 d:/d", "major15 d:/d A=1", ""),
    ] {
        let fixture = swarm().await;
        fixture.api.deploy_stack(stack(&[("s_db", old)])).await.unwrap();
        start(&fixture, "s_db").await;
        let version = fixture.store.state().version();
        let deployed = accepting(&fixture, "").deploy_stack(stack(&[("s_db", new)])).await;
        assert_eq!(refused(deployed), expected, "{old} -> {new}");
        assert!(expected.is_empty() || fixture.store.state().version() == version);

        let fixture = swarm().await;
        fixture.api.create_service(spec("db", old)).await.unwrap();
        start(&fixture, "db").await;
        let stored = fixture.api.get_service("db").unwrap().service;
        let update = UpdateService::to(stored.id, stored.meta.version, spec("db", new));
        let updated = accepting(&fixture, "").update_service(update).await;
        assert_eq!(refused(updated), expected, "{old} -> {new}");
    }
}

#[tokio::test]
async fn task_from_before_the_names_of_volumes_keeps_running_and_its_files() {
    let fixture = swarm().await;
    let words = spec("db", "postgres");
    fixture.insert(Service::new(ServiceId::from_number(7), words)).await;
    start(&fixture, "db").await;
    for (words, expected) in [("postgres label", ""), ("postgres A=1", "unkept-data")] {
        let stored = fixture.api.get_service("db").unwrap().service;
        let update = UpdateService::to(stored.id, stored.meta.version, spec("db", words));
        assert_eq!(refused(accepting(&fixture, "").update_service(update).await), expected);
        assert_eq!(fixture.api.get_service("db").unwrap().service.spec.task, stored.spec.task);
    }
}
