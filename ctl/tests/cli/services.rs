//! Commands for services: how they wait, what they print, and which credentials they need.

use super::*;

#[test]
fn create_waits_and_prints_the_id_that_other_commands_accept() {
    let daemon = Daemon::start();
    let line = "service create --name web --replicas 3 --update-monitor 0s web:1 serve --loud";
    let created = run(&daemon, line);
    let progress = stderr_of(&created);
    assert!(created.status.success(), "{progress}");
    let id = stdout_of(&created).trim().to_owned();
    let id_len = 25;
    assert_eq!(id.len(), id_len, "{id}");
    assert!(progress.contains("overall progress: 3 out of 3 tasks"), "{progress}");
    assert!(progress.ends_with("verify: Service web converged\n"), "{progress}");
    let listed = ok(&daemon, "service ls --format {{.Name}},{{.Replicas}},{{.Mode}},{{.Image}}");
    assert_eq!(listed, "web,3/3,replicated,web:1\n");
    assert_eq!(ok(&daemon, "service ls -q"), format!("{id}\n"));
    let names = ok(&daemon, "service ps web --format {{.Name}}@{{.Node}}");
    assert_eq!(names, "web.1@n1\nweb.2@n1\nweb.3@n1\n");
    let template = "{{json .Spec.TaskTemplate.ContainerSpec.Args}}";
    let id_prefix = &id[..8];
    let inspected =
        command(&daemon, "service inspect --format").args([template, id_prefix]).output();
    assert_eq!(stdout_of(&inspected.unwrap()), "[\"serve\",\"--loud\"]\n");
    assert_eq!(ok(&daemon, "service rm web"), "web\n");
    assert_eq!(fails(&daemon, "service inspect web", FAILURE), "error: service web not found\n");
}

#[test]
fn scale_update_and_rollback_wait_for_convergence() {
    let daemon = Daemon::start();
    ok(&daemon, "service create -d --name web --update-monitor 0s --rollback-monitor 0s web:1");
    // As in Docker, the last value of a repeated flag applies. Fake tasks start at once.
    ok(&daemon, "service update -d --replicas 2 --replicas 3 web");
    assert_eq!(ok(&daemon, "service ls --format {{.Replicas}}"), "3/3\n");
    assert_eq!(ok(&daemon, "service scale web=4"), "web scaled to 4\n");
    assert_eq!(ok(&daemon, "service ls --format {{.Replicas}}"), "4/4\n");
    let updated = run(&daemon, "service update --image web:2 --env-add A=1 web");
    assert!(updated.status.success(), "{}", stderr_of(&updated));
    assert!(stderr_of(&updated).contains("converged"), "{}", stderr_of(&updated));
    assert_eq!(
        ok(&daemon, "service ps web --filter desired-state=running --format {{.Image}}"),
        "web:2\n".repeat(4)
    );
    ok(&daemon, "service rollback web");
    assert_eq!(ok(&daemon, "service ls --format {{.Image}}"), "web:1\n");
    // A second rollback restores the update.
    ok(&daemon, "service update --rollback -q web");
    assert_eq!(ok(&daemon, "service ls --format {{.Image}}"), "web:2\n");
    let history = ok(&daemon, "service ps web");
    assert!(history.contains(" \\_ web.1"), "earlier tasks are listed below their slot: {history}");
}

#[test]
fn waiting_shows_reasons_and_can_be_interrupted() {
    let daemon = Daemon::start();
    let reason = "no suitable node (scheduling constraints not satisfied)";
    daemon.set_new_task_status(TaskState::Pending, Some(reason));
    let mut child = spawn_piped(&daemon, "service create --name web web:1");
    let mut stderr = BufReader::new(child.stderr.take().unwrap());
    let mut shown = String::new();
    while !shown.contains(reason) {
        assert!(stderr.read_line(&mut shown).unwrap() > 0, "the reason is shown: {shown}");
    }
    assert!(shown.contains("0 out of 1 tasks"), "{shown}");
    let kill = format!("kill -INT {}", child.id());
    assert!(Command::new("sh").args(["-c", &kill]).status().unwrap().success());
    stderr.read_to_string(&mut shown).unwrap();
    assert!(shown.contains("Operation continuing in background."), "{shown}");
    assert_eq!(child.wait().unwrap().code(), Some(130), "the exit code of SIGINT");
    let replicas = ok(&daemon, "service ls --format {{.Replicas}}");
    assert_eq!(replicas, "0/1\n", "the service still exists");
}

#[test]
fn waiting_ends_at_its_timeout() {
    let daemon = Daemon::start();
    daemon.set_new_task_status(TaskState::Pending, Some("no suitable node"));
    let error = fails(&daemon, "service create --name web --wait-timeout 50ms web:1", FAILURE);
    assert!(error.contains("timed out after 50ms"), "{error}");
    // The service remains. `--stale` also covers a read from the manager's own copy of the state.
    assert_eq!(ok(&daemon, "service ls --format {{.Name}} --stale"), "web\n");
}

#[test]
fn missing_credential_helper_only_matters_if_credentials_are_sent() {
    const HELPER_MISSING: &str = "docker-credential-gone: the program is not installed";
    let daemon = Daemon::start();
    let docker_config = tempfile::tempdir().expect("a directory");
    let config = r#"{"auths":{},"credsStore":"gone"}"#;
    std::fs::write(docker_config.path().join("config.json"), config).expect("written");
    let create = |flags: &str| {
        command(&daemon, &format!("service create -d {flags} web:1"))
            .env("DOCKER_CONFIG", docker_config.path())
            .output()
            .expect("swarmctl runs")
    };
    let created = create("--name public");
    assert!(created.status.success(), "{}", stderr_of(&created));
    assert!(stderr_of(&created).contains(HELPER_MISSING), "{}", stderr_of(&created));
    let refused = create("--name private --with-registry-auth");
    assert!(!refused.status.success());
    assert!(stderr_of(&refused).contains(HELPER_MISSING), "{}", stderr_of(&refused));
}
