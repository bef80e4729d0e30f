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

fn command_with_volumes(line: &str) -> crate::RunCommand {
    let args = line.split(' ').map(str::to_owned).collect();
    crate::RunCommand { service: "db".into(), args, has_volumes: true, ..Default::default() }
}

#[tokio::test]
async fn command_starts_no_second_server() {
    for (words, line, is_refused) in [
        ("d:/d major15", "postgres --single", true),
        ("/srv/d:/d major15", "pg_ctl start", true),
        ("nfs:/d major15", "postgres", true),
        ("d:/d", "/usr/sbin/mysqld --skip-grant-tables", true),
        ("d:/d", "--repair", true),
        ("d:/d worker", "worker --once", true),
        ("d:/d major15", "psql -U postgres", false),
        ("d:/d", "ls -l", false),
        ("d:/d major15 0", "postgres", false),
        ("d:/d worker swarm.writers=many", "worker", false),
        ("d:/d ro worker", "worker", false),
    ] {
        let mut api = swarm().await.api;
        api.create_service(spec("db", words)).await.unwrap();
        let request = command_with_volumes(line);
        api.run_command(request.clone()).await.unwrap();
        api.accepted = types::risk::RiskKinds::default();
        api.run_command(crate::RunCommand { has_volumes: false, ..request.clone() }).await.unwrap();
        let refusal = api.run_command(request).await.err().map(|error| error.to_string());
        let has_remedy = refusal.map(|text| text.contains("`swarmctl service scale db=0`"));
        assert_eq!(has_remedy, is_refused.then_some(true), "{words}: {line}");
    }
}

#[tokio::test]
async fn service_does_not_start_beside_the_server_of_a_command() {
    for (line, state, expected) in [
        ("mysqld", TaskState::Running, "SecondWriter d"),
        ("mysqld", TaskState::Failed, ""),
        ("ls", TaskState::Running, ""),
    ] {
        let fixture = swarm().await;
        let api = &fixture.api;
        let db = api.create_service(spec("db", "d:/d 0")).await.unwrap().service;
        let job = api.run_command(command_with_volumes(line)).await.unwrap().service;
        fixture.add_task(1, &job, "n1", state).await;
        let to = crate::UpdateTo::Spec(Box::new(spec("db", "d:/d")));
        let image = ImageOptions::default();
        let update = UpdateService { id: db.id, version: db.meta.version, to, image };
        let risks = api.update_service(update).await.unwrap().risks;
        assert_eq!(summary(&risks), expected, "{line} {state:?}");
    }
}

#[tokio::test]
async fn local_volume_with_the_options_of_a_server_has_a_command_that_saves_it() {
    let created = swarm().await.api.create_service(spec("db", "old:/d own server")).await.unwrap();
    let remedy = &created.risks[0].remedy;
    assert!(remedy.contains("`swarmctl volume export --node n1 --output old.tar old`"), "{remedy}");
}
