//! Tests of the risks that concern no data.

use types::network::NetworkAttachmentSpec;
use types::secret::SecretReference;
use types::{NetworkSpec, Schedule, SecretSpec};

use super::*;

/// The service `s_web`. Each word is a label, a variable, `job`, `nightly`, or a word for [`spec`].
fn web(words: &str) -> ServiceSpec {
    let is_own = |word: &&str| word.contains('=') || matches!(*word, "job" | "nightly");
    let (own, others): (Vec<_>, Vec<_>) = words.split_whitespace().partition(is_own);
    let mut web = spec("s_web", &others.join(" "));
    web.labels.insert(STACK_LABEL.into(), "s".into());
    for word in own {
        match word.split_once('=') {
            Some((key, value)) if key.contains('.') => {
                web.labels.insert(key.into(), value.into());
            }
            Some(_) => Arc::make_mut(&mut web.task).container.env.push(word.into()),
            None => web.mode = ReplicatedJob { max_concurrent: 1, total_completions: 1 },
        }
        if word == "nightly" {
            web.schedule = Some(Schedule { expression: "@daily".into(), ..Schedule::default() });
        }
    }
    web
}

async fn deploy(api: &ControlApi, words: &str) -> Vec<Risk> {
    let spec = StackSpec { name: "s".into(), services: vec![web(words)], ..StackSpec::default() };
    api.deploy_stack(DeployStack { spec, ..DeployStack::default() }).await.unwrap().risks
}

async fn update(api: &ControlApi, words: &str) -> Vec<Risk> {
    let stored = api.get_service("s_web").unwrap().service;
    let update = UpdateService::to(stored.id, stored.meta.version, web(words));
    api.update_service(update).await.unwrap().risks
}

#[tokio::test]
async fn deployment_names_what_it_ends_or_undoes() {
    for (first, by_hand, second, expected) in [
        ("A=1", Some("A=hidden B=hidden"), "A=1 C=1", "Undone variable A, variable B"),
        ("", Some("A=hidden"), "", "Undone variable A"),
        ("A=1", Some("A=2"), "A=2 B=1", ""),
        ("A=1", Some("A=2"), "A=3", ""),
        ("A=1", None, "", ""),
        ("", Some("label"), "", ""),
        ("A=1", Some("A=2 steps start-first rollback-first"), "A=2", ""),
        ("", Some("swarm.update-listen-timeout=1m"), "", ""),
        ("A=1", Some("A=2 steps"), "A=1", "Undone variable A"),
        (
            "swarm.route=a.test,tls=off",
            Some("swarm.route=a.test,tls=off,port=81"),
            "swarm.route=a.test,tls=off",
            "Undone label swarm.route",
        ),
        ("", Some("3"), "", "Undone the number of replicas"),
        ("2", Some("3"), "2", "Undone the number of replicas"),
        ("2", None, "", ""),
        ("swarm.route=a.test,tls=off", None, "swarm.route=a.test,tls=off,port=81", ""),
        (
            "swarm.route=a.test,tls=off",
            None,
            "swarm.routes=a.test",
            "UnknownLabel swarm.routes, Ended a.test",
        ),
        ("swarm.other=1", None, "swarm.other=1 A=1", ""),
        ("nightly swarm.schedule=@daily", None, "job", "Ended schedule"),
        ("job", Some("nightly"), "job swarm.schedule=", "Undone Schedule, Ended schedule"),
        ("job", None, "job swarm.schedule=@daily", "UnknownLabel swarm.schedule"),
        (
            "nightly swarm.schedule=@daily",
            None,
            "job swarm.schedule=@hourly",
            "UnknownLabel swarm.schedule",
        ),
    ] {
        let fixture = swarm().await;
        let api = &fixture.api;
        let ingress = NetworkSpec { name: "ingress".into(), ingress: true, ..Default::default() };
        api.create_network(ingress).await.unwrap();
        deploy(api, first).await;
        if let Some(words) = by_hand {
            update(api, words).await;
        }
        let risks = deploy(api, second).await;
        assert_eq!(summary(&risks), expected, "{first}, {by_hand:?}, {second}");
        assert!(!format!("{risks:?}").contains("hidden"), "{risks:?}");
        assert_eq!(deploy(api, second).await, [], "{second}");
    }
}

/// Deploys these services as the stack `s`, and returns a summary of the risks.
async fn deploy_all(api: &ControlApi, services: Vec<ServiceSpec>) -> String {
    let spec = StackSpec { name: "s".into(), services, ..StackSpec::default() };
    let plan = api.deploy_stack(DeployStack { spec, ..DeployStack::default() }).await.unwrap();
    assert!(!format!("{:?}", plan.risks).contains("hidden"), "{:?}", plan.risks);
    summary(&plan.risks)
}

#[tokio::test]
async fn new_value_that_a_secret_replaces_is_a_risk() {
    let api = swarm().await.api;
    let data = api.seal_key().seal(b"key", seal::Plain::new(b"1".to_vec())).unwrap();
    let secret = SecretSpec { name: "key".into(), ..SecretSpec::default() };
    api.create_secret(secret, Some(data)).await.unwrap();
    for (words, expected) in [
        ("B=1", ""),
        ("A=", ""),
        ("A=hidden", "UnknownLabel A"),
        ("A=hidden B=1", ""),
        ("A=2", "UnknownLabel A"),
    ] {
        let mut service = web(words);
        Arc::make_mut(&mut service.task).container.secrets.push(SecretReference {
            secret_id: types::SecretId::MIN,
            secret_name: "key".into(),
            version: crate::content::NEWEST_VERSION,
            target: types::secret::ReferenceTarget::Env("A".into()),
        });
        assert_eq!(deploy_all(&api, vec![service]).await, expected, "{words}");
    }
}

#[tokio::test]
async fn tasks_of_a_physical_network_on_several_nodes_are_a_risk() {
    use types::network::NetworkDriver::{Bridge, Ipvlan, Macvlan};
    let table: [(_, &[&str], _); 8] = [
        (Macvlan, &[""], false),
        (Macvlan, &["2 n1", "n1"], false),
        (Macvlan, &["n1", "0 n2"], false),
        (Bridge, &["2"], false),
        (Macvlan, &["2"], true),
        (Macvlan, &["start-first"], true),
        (Macvlan, &["n1", "n2"], true),
        (Ipvlan, &["global"], true),
    ];
    for (driver, services, is_risk) in table {
        let api = swarm().await.api;
        let mut network = NetworkSpec { name: "lan".into(), driver, ..NetworkSpec::default() };
        network.options.extend((driver != Bridge).then(|| ("parent".into(), "eth0".into())));
        api.create_network(network).await.unwrap();
        let mut specs = vec![];
        for (index, words) in services.iter().enumerate() {
            let mut service = ServiceSpec { name: format!("s_{index}"), ..web(words) };
            let target = "lan".to_owned().into();
            let attachment = NetworkAttachmentSpec { target, ..NetworkAttachmentSpec::default() };
            Arc::make_mut(&mut service.task).networks.push(attachment);
            specs.push(service);
        }
        let risks = deploy_all(&api, specs.clone()).await;
        assert_eq!(risks.contains("SameAddress lan"), is_risk, "{services:?}: {risks}");
        Arc::make_mut(&mut specs[0].task).container.env.push("A=1".into());
        assert_eq!(deploy_all(&api, specs).await, "", "{services:?}");
    }
}

#[tokio::test]
async fn files_without_a_schedule_keep_it_and_start_no_run() {
    let api = swarm().await.api;
    deploy(&api, "job").await;
    update(&api, "nightly").await;
    let before = api.get_service("s_web").unwrap().service;
    for words in ["job", "job A=1"] {
        assert_eq!(deploy(&api, words).await, []);
        let after = api.get_service("s_web").unwrap().service;
        assert_eq!(after.spec.schedule, before.spec.schedule);
        assert_eq!(after.job_status, before.job_status);
    }
}

#[tokio::test]
async fn update_names_the_task_whose_successor_has_no_node() {
    for (words, expected) in [("n1 n2", "NoNode s_web.1"), ("n2", "")] {
        let fixture = swarm().await;
        deploy(&fixture.api, "").await;
        start(&fixture, "s_web").await;
        assert_eq!(summary(&update(&fixture.api, words).await), expected, "{words}");
    }
}

#[tokio::test]
async fn variable_that_is_set_by_hand_warns_of_the_files() {
    let api = swarm().await.api;
    deploy(&api, "").await;
    let stored = api.get_service("s_web").unwrap().service;
    let update = UpdateService::to(stored.id, stored.meta.version, web("A=1"));
    let warnings = api.plan_update(update).await.unwrap().warnings;
    assert_eq!(warnings, ["the next deployment of stack s takes the variables from its files"]);
}

#[tokio::test]
async fn scale_by_hand_is_known_after_a_rollback_and_after_many_deployments() {
    for count in [1, 12] {
        let api = swarm().await.api;
        for number in 1..=count {
            deploy(&api, &format!("2 A={number}")).await;
        }
        update(&api, &format!("3 A={count}")).await;
        let dry_run = false;
        for _ in 0..2 {
            assert_eq!(summary(&deploy(&api, "2 B=1").await), "Undone the number of replicas");
            api.roll_back_stack("s", Some(count), dry_run).await.unwrap();
        }
    }
}
