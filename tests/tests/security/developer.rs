//! A key that deploys `staging` and reads `shop` calls each RPC that the access rules allow it.
//!
//! The requests are not typed, so a new RPC is covered as soon as it has a rule. Each one has a name
//! or an ID in one of the fields by which requests select their object.

use std::collections::BTreeSet;
use std::sync::Arc;

use proto::control::{
    CreateSecretRequest, CreateServiceRequest, GetSealKeyRequest, GetServiceRequest,
};
use proto::objects;
use seal::{Plain, SealKey};
use swarm_tests::cluster::{Cluster, Machine};
use swarmd::authorize::rules;
use transport::authorize::Caller;
use types::access::ClientRole;
use types::service::ServiceMode;
use types::stack::STACK_LABEL;
use types::{ContainerSpec, ServiceSpec, TaskSpec};

use crate::security::caller::{answers, connect_as_client, register_with_grants};

/// The value of each variable, argument and secret.
const VALUE: &str = "hunter2";
/// The name of the third stack, which all its objects contain.
const THIRD: &str = "third";
/// Only the image of the third stack contains this, so no error can have it from a request.
const THIRD_IMAGE: &str = "confidential";
/// The field `since` of a request for events, with the earliest time.
const ALL_EVENTS: [u8; 2] = [3 << 3, 1];

/// Creates the service `STACK_web` and the secret `STACK_key`.
async fn create_stack(machine: &Machine, stack: &str, image: &str) {
    let control = machine.control().await.unwrap();
    let label = || (STACK_LABEL.to_owned(), stack.to_owned());
    let container = ContainerSpec {
        image: image.into(),
        env: vec![format!("PASSWORD={VALUE}")],
        args: vec![VALUE.to_owned()],
        ..ContainerSpec::default()
    };
    let service = ServiceSpec {
        name: format!("{stack}_web"),
        labels: [label()].into_iter().collect(),
        task: Arc::new(TaskSpec { container, ..TaskSpec::default() }),
        mode: ServiceMode::Replicated { replicas: 1 },
        ..ServiceSpec::default()
    };
    let creation = CreateServiceRequest { spec: Some((&service).into()), image: None };
    control.create_service(creation).await.unwrap();
    let name = format!("{stack}_key");
    let seal_key = control.get_seal_key(GetSealKeyRequest {}).await.unwrap().seal_key;
    let key = SealKey::try_from(&seal_key[..]).unwrap();
    let sealed = Some(key.seal(name.as_bytes(), Plain::new(VALUE.into())).unwrap());
    let labels = [label()].into_iter().collect();
    let spec = Some(objects::SecretSpec { name, labels, ..Default::default() });
    control.create_secret(CreateSecretRequest { spec, sealed }).await.unwrap();
}

async fn stored(machine: &Machine, stack: &str) -> objects::Service {
    let request = GetServiceRequest { key: format!("{stack}_web") };
    let response = machine.control().await.unwrap().get_service(request).await.unwrap();
    response.service.unwrap().service.unwrap()
}

/// A field of protobuf with a short text or message.
fn field(number: u8, content: &[u8]) -> Vec<u8> {
    [&[(number << 3) | 2, u8::try_from(content.len()).unwrap()][..], content].concat()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_rpc_shows_a_developer_a_third_stack_a_value_or_a_secret() {
    let cluster = Cluster::new().managers(1).start().await.unwrap();
    let machine = &cluster.machines[0];
    let mut requests = vec![vec![], ALL_EVENTS.to_vec()];
    let mut before = vec![];
    for (stack, image) in [("shop", "shop"), (THIRD, THIRD_IMAGE)] {
        create_stack(machine, stack, &format!("{image}:1")).await;
        let name = format!("{stack}_web");
        let task_id = cluster.wait_for_tasks(&name, 1).await.unwrap()[0].id.to_string();
        let service = stored(machine, stack).await;
        for key in [stack.to_owned(), name, service.id, task_id, format!("{stack}_key")] {
            let first = field(1, key.as_bytes());
            requests.extend([field(1, &first), field(2, key.as_bytes()), first]);
        }
        before.push((stack, service.spec));
    }
    let grants = ["read=shop", "exec", "managers"].map(str::to_owned).to_vec();
    let key = register_with_grants(machine, "staging", ClientRole::Deployer, grants).await;
    let channel = connect_as_client(&key, machine).await;

    let mut showing_shop = BTreeSet::new();
    for (path, callers) in rules() {
        if !callers.contains(&Caller::Deployer) || callers.contains(&Caller::Anyone) {
            continue;
        }
        // It waits for the save that it names, and its response has no fields.
        if path == proto::rpcs::volumes::ADVANCE_SAVE.path {
            continue;
        }
        let calls = requests.iter().map(|request| answers(&channel, path, request));
        for (request, answer) in requests.iter().zip(futures::future::join_all(calls).await) {
            let asked = String::from_utf8_lossy(request);
            // An error may repeat the name in its request.
            let is_new = |text: &str| answer.contains(text) && !asked.contains(text);
            for hidden in [VALUE, THIRD, THIRD_IMAGE] {
                assert!(!is_new(hidden), "{path} shows {hidden} for {asked:?}: {answer:?}");
            }
            if is_new("shop_web") {
                showing_shop.extend(path.rsplit('/').next());
            }
        }
    }
    for method in "GetService GetTask ListServices ListTasks Watch WatchService".split(' ') {
        assert!(showing_shop.contains(method), "{method} is not among {showing_shop:?}");
    }
    for (stack, spec) in before {
        assert_eq!(stored(machine, stack).await.spec, spec, "{stack}");
    }
    cluster.shutdown().await;
}
