//! Databases: two on the same files, an empty namesake, and one that is open by accident.

use super::*;

#[tokio::test]
async fn service_can_become_the_copy_of_a_database_without_a_new_mount() {
    for (old, new, expected) in [
        ("old:/d 0", "old:/d", "SecondWriter old"),
        ("old:/d worker", "old:/d", "SecondWriter old"),
        ("", "old:/d script", ""),
        ("", "old:/d dump", ""),
        ("old:/d worker 0", "old:/d worker", ""),
        ("old:/d", "old:/d tuned", ""),
    ] {
        let api = swarm_with_database("old:/d").await.api;
        let with = |words| stack(&[("s_db", "old:/d"), ("s_other", words)]);
        api.deploy_stack(with(old)).await.unwrap();
        let plan = api.deploy_stack(with(new)).await.unwrap();
        assert_eq!(summary(&plan.risks), expected, "{old} -> {new}");
    }
}

#[tokio::test]
async fn two_servers_of_postgres_share_no_files_whatever_they_are_called() {
    for (second, expected) in [
        ("d:/d major16", true),
        ("d:/d major15 script", true),
        ("d:/d major15 dump", false),
        ("e:/d major15", false),
    ] {
        let request = stack(&[("s_db", "d:/d major15"), ("s_other", second)]);
        let plan = swarm().await.api.deploy_stack(request).await.unwrap();
        assert_eq!(summary(&plan.risks).contains("SecondWriter d"), expected, "{second}");
    }
}

#[tokio::test]
async fn stack_with_almost_the_name_of_another_does_not_start_empty() {
    let database = |stack: &str, volume: &str| {
        let mut spec = spec(&format!("{stack}_db"), &format!("{stack}_{volume}:/d"));
        spec.labels.insert(STACK_LABEL.into(), stack.into());
        spec
    };
    for (stack, volume, expected) in
        [("shpo", "rows", "LeftData shpo_rows"), ("shpo", "other", ""), ("shop2", "rows", "")]
    {
        let api = swarm().await.api;
        api.create_service(database("shop", "rows")).await.unwrap();
        let created = api.create_service(database(stack, volume)).await.unwrap();
        assert_eq!(summary(&created.risks), expected, "{stack}");
    }
}

#[tokio::test]
async fn database_port_of_a_stack_is_a_risk_if_the_client_drops_addresses() {
    for (target_port, is_docker, expected) in
        [(5432, true, "Unprotected 5432"), (5432, false, ""), (80, true, "")]
    {
        let mut spec = spec("shop_db", "");
        spec.labels.insert(STACK_LABEL.into(), "shop".into());
        let mode = types::network::PublishMode::Host;
        let port = types::network::PublishedPort {
            target_port,
            published_port: 99,
            mode,
            ..Default::default()
        };
        spec.endpoint.ports.push(port);
        let api = swarm().await.api;
        let api = if is_docker { api.for_docker_spec() } else { api };
        assert_eq!(summary(&api.create_service(spec).await.unwrap().risks), expected);
    }
}

#[tokio::test]
async fn empty_password_of_a_database_is_a_risk_if_the_client_hides_unset_variables() {
    for (entry, expected) in
        [("MYSQL_ROOT_PASSWORD=", 1), ("MYSQL_PASSWORD=a=", 0), ("SMTP_PASSWORD=", 0)]
    {
        let mut spec = spec("shop_db", "");
        spec.labels.insert(STACK_LABEL.into(), "shop".into());
        Arc::make_mut(&mut spec.task).container.env.push(entry.into());
        let created = swarm().await.api.for_docker_spec().create_service(spec).await.unwrap();
        assert_eq!(created.risks.len(), expected, "{entry}");
    }
}
