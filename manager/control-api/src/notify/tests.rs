//! A notifier with a simulated receiver, stepped in virtual time.

use std::net::IpAddr;

use bytes::Bytes;
use http::{Request, Response};
use parking_lot::Mutex;
use seal::Plain;
use store::Action;
use types::container_spec::{Mount, MountKind};
use types::finding::{Check, Finding};
use types::host_check::HostCheck;
use types::network::NetworkSpec;
use types::network_check::NodeCheck;
use types::node::{NodeState, NodeVolume};
use types::reboot::{BootId, PendingReboot};
use types::route::{FailingRoute, RequestFailure};
use types::secret::ContentSpec;
use types::stack::STACK_LABEL;
use types::update::{UpdateState, UpdateStatus};
use types::{ClusterSpec, Service, Task, TaskState};

use super::*;
use crate::ClusterUpdate;
use crate::testing::{Fixture, node_id};

const TOKEN: &str = "token-of-the-webhook";
const NODE_DOWN: &str = "error: n2: node: the node is down\n  check that the machine is on, and run `swarmctl doctor` there";

#[derive(Default)]
struct Receiver {
    is_failing: Mutex<bool>,
    attempts: Mutex<usize>,
    beats: Mutex<usize>,
    messages: Mutex<Vec<String>>,
}

#[boxed::future]
impl acme::Internet for Receiver {
    async fn request(
        &self,
        request: Request<Bytes>,
        _: Option<String>,
    ) -> std::io::Result<Response<Bytes>> {
        assert!(request.headers().contains_key(http::header::USER_AGENT));
        if request.method() == http::Method::GET {
            *self.beats.lock() += 1;
            return Ok(Response::default());
        }
        *self.attempts.lock() += 1;
        if *self.is_failing.lock() {
            return Ok(Response::builder()
                .status(500)
                .body(request.uri().to_string().into())
                .unwrap());
        }
        let body: serde_json::Value = serde_json::from_slice(request.body()).unwrap();
        self.messages.lock().push(body["text"].as_str().unwrap().to_owned());
        Ok(Response::default())
    }

    async fn resolve(&self, _host: String) -> BTreeSet<IpAddr> {
        BTreeSet::new()
    }
}

struct Swarm {
    fixture: Fixture,
    receiver: Arc<Receiver>,
    notifier: Notifier,
    now: Timestamp,
}

impl Swarm {
    async fn new() -> Self {
        let mut fixture = Fixture::manager_with_workers(1).await;
        let receiver = Arc::new(Receiver::default());
        fixture.api = fixture.api.with_internet(receiver.clone());
        let notifier = Notifier::new(&fixture.api, fixture.api.proposer.clone());
        let now = fixture.api.system.now().plus(Duration::from_mins(2));
        let swarm = Self { fixture, receiver, notifier, now };
        swarm.add_secret("alerts", &format!("https://chat.test/{TOKEN}\n"), &[]).await;
        swarm.select("alerts").await.unwrap();
        assert!(swarm.receiver.messages.lock().pop().unwrap().contains("announced here"));
        swarm
    }

    async fn add_secret(&self, name: &str, url: &str, label_keys: &[&str]) {
        let api = &self.fixture.api;
        let labels = label_keys.iter().map(|key| ((*key).to_owned(), "shop".to_owned())).collect();
        let spec = ContentSpec { name: name.to_owned(), labels, ..ContentSpec::default() };
        let sealed = api.seal_key().seal(name.as_bytes(), Plain::new(url.into())).unwrap();
        api.create_secret(spec, Some(sealed)).await.unwrap();
    }

    async fn select(&self, secret: &str) -> Result<(), String> {
        self.update(|spec| spec.notify_secret = Some(secret.to_owned())).await
    }

    async fn update(&self, change: impl FnOnce(&mut ClusterSpec)) -> Result<(), String> {
        let cluster = self.fixture.api.cluster().unwrap();
        let mut spec = cluster.spec;
        change(&mut spec);
        let update =
            ClusterUpdate { spec: Some((spec, cluster.meta.version)), ..Default::default() };
        self.fixture.api.update_cluster(update).await.map(drop).map_err(|error| error.to_string())
    }

    fn replace_leader(&mut self) {
        self.notifier = Notifier::new(&self.fixture.api, self.fixture.api.proposer.clone());
    }

    /// Lets time pass, and returns the new messages without their heading.
    async fn run(&mut self, minutes: u64) -> Vec<String> {
        let end = self.now.plus(Duration::from_mins(minutes));
        while self.now < end {
            if let Err(error) = self.notifier.step(self.now).await {
                assert!(!error.to_string().contains(TOKEN), "{error}");
            }
            self.now = self.now.plus(Notifier::PERIOD);
        }
        let messages = std::mem::take(&mut *self.receiver.messages.lock());
        messages.iter().map(|text| text.split_once('\n').unwrap().1.to_owned()).collect()
    }

    async fn pause_update(&self, name: &str) {
        let mut service = Service::clone(&*self.fixture.add_service(name).await);
        service.rollout = None;
        service.update_status = Some(UpdateStatus {
            state: UpdateState::Paused,
            started_at: self.now,
            completed_at: Timestamp::default(),
            message: "<!here> @all\n\x1b[2J".to_owned(),
            cause: None,
        });
        self.fixture.commit(Action::Update(service.into())).await;
    }
}

#[tokio::test]
async fn flapping_node_and_new_leaders_cause_one_message_and_its_return_another() {
    let mut swarm = Swarm::new().await;
    swarm.fixture.set_node_state("n2", NodeState::Down).await;
    assert!(swarm.run(1).await.is_empty());
    assert_eq!(swarm.run(2).await, [NODE_DOWN]);
    for _ in 0..5 {
        for state in [NodeState::Ready, NodeState::Down] {
            swarm.fixture.set_node_state("n2", state).await;
            assert!(swarm.run(3).await.is_empty());
        }
        swarm.replace_leader();
    }
    swarm.fixture.set_node_state("n2", NodeState::Ready).await;
    assert_eq!(swarm.run(60).await, ["resolved: n2: node"]);
}

#[tokio::test]
async fn hundreds_of_failing_services_cause_one_message() {
    let mut swarm = Swarm::new().await;
    for number in 0..250 {
        let service = swarm.fixture.add_service(&format!("web{number}")).await;
        swarm.fixture.add_task(1, &service, "n2", TaskState::Failed).await;
    }
    let [message] = swarm.run(12).await.try_into().unwrap();
    assert!(message.len() < 2000 && message.contains(" more: see"), "{message}");
    let stored = swarm.fixture.api.stored_cluster().unwrap();
    assert_eq!(stored.notifications.announced.len(), 201);
    swarm.replace_leader();
    assert!(swarm.run(20).await.is_empty());
}

#[tokio::test]
async fn failing_receiver_loses_nothing_and_is_a_finding() {
    let mut swarm = Swarm::new().await;
    *swarm.receiver.is_failing.lock() = true;
    swarm.fixture.set_node_state("n2", NodeState::Down).await;
    swarm.run(10).await;
    swarm.fixture.set_node_state("n2", NodeState::Ready).await;
    swarm.run(110).await;
    // The greeting, and attempts after 0, 1, 3, 7, 15, 31 and 63 minutes.
    assert_eq!(*swarm.receiver.attempts.lock(), 8);
    let view = swarm.fixture.api.cluster().unwrap();
    assert!(view.notify_failure.contains("chat.test has responded with 500"));
    assert!(!format!("{view:?}").contains(TOKEN));
    *swarm.receiver.is_failing.lock() = false;
    assert_eq!(swarm.run(60).await, [NODE_DOWN, "resolved: n2: node"]);
    assert_eq!(swarm.fixture.api.cluster().unwrap().notify_failure, "");
}

#[tokio::test]
async fn releases_are_announced_at_once_within_the_limits_of_all_leaders() {
    let mut swarm = Swarm::new().await;
    let mut messages = vec![];
    for number in 0..30 {
        swarm.pause_update(&format!("web{number}")).await;
        swarm.replace_leader();
        messages.extend(swarm.run(1).await);
    }
    let [news, remedy] = Vec::from_iter(messages[0].lines()).try_into().unwrap();
    assert_eq!(news, r"release: web0: deployment 1 is paused: (!here> (at)all\n\u001b[2J");
    assert!(remedy.ends_with("`swarmctl service rollback web0`"), "{remedy}");
    assert_eq!(messages.len(), 19, "the greeting counts too");
    messages.extend(swarm.run(31).await);
    assert_eq!(messages.concat().matches("1 is paused").count(), 30, "{messages:#?}");
}

/// Lets the checks of machines find this on the node n2.
fn report_on_worker(swarm: &Swarm, finding: Finding) {
    let host = HostCheck { findings: vec![finding], ..Default::default() };
    *swarm.fixture.leader.checks.lock() = vec![NodeCheck {
        node: node_id("n2"),
        hostname: "n2".to_owned(),
        problem: String::new(),
        stale: vec![],
        records: 0,
        fingerprint: 0,
        check: Default::default(),
        host,
    }];
}

#[tokio::test]
async fn short_problem_during_a_check_of_machines_is_not_announced() {
    let mut swarm = Swarm::new().await;
    report_on_worker(&swarm, Finding::error(Check::Disk, "it is full", ""));
    assert!(swarm.run(1).await.is_empty());
    swarm.fixture.leader.checks.lock().clear();
    assert!(swarm.run(30).await.is_empty());
}

#[tokio::test]
async fn new_leader_keeps_findings_of_machines() {
    let mut swarm = Swarm::new().await;
    report_on_worker(&swarm, Finding::warning(Check::Disk, "it is full", ""));
    assert!(swarm.run(9).await.is_empty());
    assert_eq!(swarm.run(2).await, ["warning: n2: disk: it is full"]);
    swarm.replace_leader();
    assert!(swarm.run(20).await.is_empty());
    swarm.fixture.leader.checks.lock().clear();
    assert_eq!(swarm.run(20).await, ["resolved: n2: disk"]);
}

#[tokio::test]
async fn wrong_receivers_are_refused_and_an_empty_name_disables() {
    let mut swarm = Swarm::new().await;
    swarm.add_secret("of-stack", "https://chat.test/", &[STACK_LABEL]).await;
    swarm.add_secret("login", &format!("https://a:{TOKEN}@chat.test/"), &[]).await;
    for (secret, expected) in
        [("missing", "not found"), ("of-stack", "belongs to a stack"), ("login", "user:password@")]
    {
        let error = swarm.select(secret).await.unwrap_err();
        assert!(error.contains(expected) && !error.contains(TOKEN), "{error}");
    }
    assert!(swarm.fixture.api.remove_secret("alerts").await.is_err());
    swarm.select("").await.unwrap();
    swarm.fixture.set_node_state("n2", NodeState::Down).await;
    assert!(swarm.run(5).await.is_empty());
    swarm.fixture.api.remove_secret("alerts").await.unwrap();
}

impl Swarm {
    /// Adds the service `web`, whose task has failed its health check, and whose visitors get 503.
    async fn break_site(&self) {
        let spec = NetworkSpec { name: "ingress".into(), ingress: true, ..NetworkSpec::default() };
        self.fixture.api.create_network(spec).await.unwrap();
        let mut web = Service::clone(&*self.fixture.add_service("web").await);
        web.spec.set_routes(&["web.test,tls=off".parse().unwrap()]);
        let mut task = Task::new(types::TaskId::from_number(1), &web, 1);
        let cause = types::task::TaskCause::Unhealthy;
        task.status.state = TaskState::Failed;
        task.status.cause = Some(cause);
        task.status.err = cause.error(&types::program_output::failure(1, TOKEN));
        *self.fixture.leader.failing_routes.lock() = vec![FailingRoute {
            service: web.id,
            route: "web.test".to_owned(),
            period: Duration::from_secs(40),
            requests: 40,
            failed: 40,
            failure: RequestFailure::NoTask,
            task: None,
        }];
        self.fixture.commit(Action::Update(web.into())).await;
        self.fixture.insert(task).await;
    }
}

#[tokio::test]
async fn failing_site_is_one_message_at_once_with_its_cause_and_without_output() {
    let mut swarm = Swarm::new().await;
    swarm.break_site().await;
    let [message] = swarm.run(1).await.try_into().unwrap();
    let expected = "\
error: web: tasks: 0 of 1 tasks run: web.1 failed its health check: exit code 1
  see `swarmctl service logs --tail 20 web`
error: web: requests: 40 of 40 requests to web.test have failed in 40 seconds: the proxy answers 503, because no task runs and listens on port 80
  see `swarmctl service ps web`";
    assert!(message.contains(expected) && !message.contains(TOKEN), "{message}");
    swarm.replace_leader();
    let later = swarm.run(30).await;
    assert!(!later.concat().contains("web:"), "{later:?}");
}

#[tokio::test]
async fn planned_reboot_is_only_announced_after_ten_minutes() {
    let mut swarm = Swarm::new().await;
    let mut node = Node::clone(swarm.fixture.store.state().node(node_id("n2")).unwrap());
    PendingReboot::begin(&mut node.spec, &BootId::new("boot").unwrap());
    swarm.fixture.commit(Action::Update(node.into())).await;
    swarm.fixture.set_node_state("n2", NodeState::Down).await;
    assert!(swarm.run(10).await.is_empty());
    let [message] = swarm.run(30).await.try_into().unwrap();
    assert!(message.starts_with(NODE_DOWN), "{message}");
}

#[tokio::test]
async fn task_that_waits_for_a_rebooting_node_is_only_announced_after_ten_minutes() {
    let mut swarm = Swarm::new().await;
    let fixture = &swarm.fixture;
    let mut node = Node::clone(fixture.store.state().node(node_id("n2")).unwrap());
    PendingReboot::begin(&mut node.spec, &BootId::new("boot").unwrap());
    fixture.commit(Action::Update(node.clone().into())).await;
    let volume = NodeVolume { name: "data".to_owned(), ..NodeVolume::default() };
    let mut description = node.description;
    description.get_or_insert_default().volumes.push(volume);
    fixture.commit(Action::NodeStatus { node: node.id, status: node.status, description }).await;
    let db = fixture.add_service("db").await;
    let mut task = Task { service_id: db.id, slot: 1, node_id: None, ..types::testing::task(1) };
    let mount = Mount { kind: MountKind::Volume, source: "data".into(), ..Mount::default() };
    Arc::make_mut(&mut task.spec).container.mounts.push(mount);
    task.status.state = TaskState::Pending;
    task.status.err = "waiting for volume data".to_owned();
    fixture.insert(task).await;
    assert_eq!(swarm.run(9).await, [""; 0]);
    assert!(swarm.run(3).await.concat().contains("waiting for volume data"));
}

#[tokio::test]
async fn messages_begin_with_the_name_of_the_swarm() {
    let swarm = Swarm::new().await;
    assert!(swarm.fixture.api.heading(None).unwrap().starts_with("Swarm of n1 ("));
    swarm.add_secret("other", "https://chat.test/", &[]).await;
    let renaming = swarm.update(|spec| {
        spec.labels.insert(types::cluster::NAME_LABEL.to_owned(), "shop".to_owned());
        spec.notify_secret = Some("other".to_owned());
    });
    renaming.await.unwrap();
    assert!(swarm.receiver.messages.lock()[0].starts_with("Swarm shop: "));
}

#[tokio::test]
async fn heartbeat_is_sent_each_minute_while_messages_arrive() {
    let mut swarm = Swarm::new().await;
    let select = |name: &'static str| {
        move |spec: &mut ClusterSpec| spec.heartbeat_secret = Some(name.to_owned())
    };
    swarm.add_secret("beat", "https://monitor.test/", &[]).await;
    swarm.add_secret("of-stack", "https://monitor.test/", &[STACK_LABEL]).await;
    assert!(swarm.update(select("of-stack")).await.unwrap_err().contains("belongs to a stack"));
    swarm.update(select("beat")).await.unwrap();
    assert!(swarm.fixture.api.remove_secret("beat").await.is_err());
    let receiver = swarm.receiver.clone();
    let take_beats = || std::mem::take(&mut *receiver.beats.lock());
    assert_eq!(take_beats(), 1, "the command tries the URL");
    let version = swarm.fixture.api.state_version();
    swarm.run(10).await;
    assert_eq!((take_beats(), swarm.fixture.api.state_version()), (10, version));

    *receiver.is_failing.lock() = true;
    swarm.fixture.set_node_state("n2", NodeState::Down).await;
    swarm.run(10).await;
    assert_eq!(take_beats(), 3, "it ends with the first failed message");
    // The next leader has nothing to announce, and must still find out that the receiver is back.
    swarm.fixture.set_node_state("n2", NodeState::Ready).await;
    *receiver.is_failing.lock() = false;
    swarm.replace_leader();
    assert_eq!(swarm.run(10).await, ["Messages arrive again. Some may have been lost."]);
    assert_eq!(take_beats(), 10);

    swarm.select("").await.unwrap();
    swarm.run(10).await;
    assert_eq!(take_beats(), 10, "it needs no receiver");
    swarm.update(select("")).await.unwrap();
    swarm.run(10).await;
    assert_eq!(take_beats(), 0);
}

/// The proposer of a leader that no longer reaches the other managers.
struct WithoutQuorum;

#[boxed::future]
impl Propose for WithoutQuorum {
    async fn propose(&self, _: Vec<Action>) -> Result<types::Version, store::ProposeError> {
        Err(store::ProposeError::NoLeader)
    }

    async fn read_barrier(&self) -> Result<(), store::ProposeError> {
        Err(store::ProposeError::NoLeader)
    }
}

#[tokio::test]
async fn heartbeat_stops_without_a_quorum() {
    let mut swarm = Swarm::new().await;
    swarm.add_secret("beat", "https://monitor.test/", &[]).await;
    swarm.update(|spec| spec.heartbeat_secret = Some("beat".to_owned())).await.unwrap();
    swarm.notifier = Notifier::new(&swarm.fixture.api, Arc::new(WithoutQuorum));
    swarm.run(10).await;
    assert_eq!(*swarm.receiver.beats.lock(), 1, "only the command has tried the URL");
}
