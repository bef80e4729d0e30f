//! Reads through other managers than the one that has accepted a change, and without a quorum.

use anyhow::ensure;
use futures::future::join_all;
use proto::control::GetServiceRequest;
use swarm_tests::cluster::{Cluster, assert_eventually};
use test_machine::short_or_long;

const MANAGERS: usize = 3;
const NO_REPLICAS: u64 = 0;
const WRITERS: usize = 6;
/// Number of failed creations that each writer tolerates.
const FAILED_WRITES_MAX: usize = 50;

fn get_request(name: &str) -> GetServiceRequest {
    GetServiceRequest { key: name.to_owned() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn objects_are_found_at_once_through_other_managers() {
    let mut cluster = Cluster::new().managers(MANAGERS).start().await.unwrap();
    let machines = &cluster.machines;
    let per_writer = short_or_long(8, 50);
    // Creates services without replicas on one manager, and reads each at once on the other two.
    let write = async |writer: usize| {
        let mut readers = vec![];
        for offset in [1, 2] {
            readers.push(machines[(writer + offset) % MANAGERS].control().await.unwrap());
        }
        let mut created = 0;
        for number in 0..per_writer + FAILED_WRITES_MAX {
            let name = format!("s{writer}-{number}");
            // On a busy machine, a change of the leader can interrupt a write.
            if machines[writer % MANAGERS].create_service(&name, NO_REPLICAS).await.is_err() {
                continue;
            }
            for reader in &mut readers {
                let found = reader.get_service(get_request(&name)).await;
                assert!(found.is_ok(), "{name}: {found:?}");
            }
            created += 1;
            if created == per_writer {
                return;
            }
        }
        panic!("only {created} objects were created");
    };
    join_all((0..WRITERS).map(write)).await;

    // Without a quorum, a manager still answers reads, and adds the age of its data.
    let create = async || machines[0].create_service("last", NO_REPLICAS).await;
    assert_eventually("a write", create).await;
    cluster.machines[1].stop_daemon().await;
    cluster.machines[2].stop_daemon().await;
    let control = cluster.machines[0].control().await.unwrap();
    let has_age = async || {
        let response = control.get_service(get_request("last")).response().await?;
        let age = response.metadata().get(proto::AGE_KEY);
        ensure!(age.is_some_and(|age| age != "0"), "the age is {age:?}");
        Ok(())
    };
    assert_eventually("the age of the data", has_age).await;
    // The error for a service that does not exist has the age too.
    let missing = control.clone().get_service(get_request("missing")).await.unwrap_err();
    assert!(missing.metadata().contains_key(proto::AGE_KEY), "{missing}");
    // A client that accepts stale data is not sent an age.
    let stale_client = control.with_metadata(proto::STALE_KEY, "true".parse().unwrap());
    let response = stale_client.get_service(get_request("last")).response().await.unwrap();
    assert!(!response.metadata().contains_key(proto::AGE_KEY));
    cluster.shutdown().await;
}
