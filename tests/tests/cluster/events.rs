//! Events: the same list on every manager.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use proto::convert::decode_event;
use proto::daemon::CreateVolumeRequest;
use proto::daemon::volumes_client::VolumesClient;
use proto::events::WatchRequest;
use proto::events::events_client::EventsClient;
use swarm_tests::cluster::{Cluster, Machine, assert_eventually};
use tonic::transport::Channel;
use types::{Event, EventIndex, EventKind};

/// Number of services, and of volumes on each worker.
const CHANGES: usize = 8;

/// Reads events, all of them or those after an index, until `is_last` holds.
async fn read_events(
    manager: &Channel,
    after: Option<EventIndex>,
    mut is_last: impl FnMut(&Event) -> bool,
) -> Vec<Event> {
    let request = WatchRequest {
        after: after.map_or_else(String::new, |after| after.to_string()),
        // Without an index, a time just after the epoch selects all stored events.
        since: u64::from(after.is_none()),
        ..WatchRequest::default()
    };
    let mut batches = EventsClient::new(manager.clone()).watch_audit(request).await.unwrap();
    let mut events = vec![];
    while let Some(batch) = batches.message().await.unwrap() {
        assert_eq!(batch.missed, 0);
        for event in batch.events {
            let event = decode_event(&event).unwrap();
            let is_last = is_last(&event);
            events.push(event);
            if is_last {
                return events;
            }
        }
    }
    panic!("the events end after {events:?}")
}

/// Returns a predicate that holds once all services and the volumes of both workers were created.
fn is_last_change() -> impl FnMut(&Event) -> bool {
    let mut missing = CHANGES + 2 * CHANGES;
    move |event| {
        let is_change = matches!(event.kind, EventKind::Service | EventKind::Volume);
        missing -= usize::from(is_change && event.action == "create");
        missing == 0
    }
}

async fn create_volume(worker: &Machine, number: usize) -> Result<()> {
    let request =
        CreateVolumeRequest { name: format!("volume{number}"), ..CreateVolumeRequest::default() };
    VolumesClient::new(worker.channel().await?).create(request).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn managers_have_the_same_events_during_a_change_of_the_leader() {
    let mut cluster = Cluster::new().managers(3).workers(2).start().await.unwrap();
    let leader = cluster.leader().await.unwrap();
    let followers: Vec<usize> = (0..3).filter(|index| *index != leader).collect();
    let mut channels = vec![];
    for index in &followers {
        channels.push(cluster.machines[*index].channel().await.unwrap());
    }
    let make_changes = async {
        for number in 0..CHANGES {
            if number == CHANGES / 2 {
                cluster.machines[leader].power_off().await;
            }
            let manager = &cluster.machines[followers[number % 2]];
            let name = format!("service{number}");
            assert_eventually("a service", async || {
                let created = manager.create_service(&name, 1).await;
                // An attempt that the leader change interrupted may have created the service.
                let exists = |error: &anyhow::Error| error.to_string().contains("conflicts");
                ensure!(created.as_ref().err().is_none_or(exists), "{created:?}");
                Ok(())
            })
            .await;
            // The workers follow the three managers.
            for worker in &cluster.machines[3..] {
                create_volume(worker, number).await.unwrap();
            }
        }
    };
    let (first_events, second_events, ()) = tokio::join!(
        read_events(&channels[0], None, is_last_change()),
        read_events(&channels[1], None, is_last_change()),
        make_changes,
    );
    assert_eq!(first_events, second_events);

    // Each change is there once, in its order, and with its user.
    let created = |kind| {
        let events = first_events.iter();
        events.filter(move |event| event.kind == kind && event.action == "create")
    };
    let services: Vec<&str> =
        created(EventKind::Service).map(|event| event.attribute("name")).collect();
    let expected: Vec<String> = (0..CHANGES).map(|number| format!("service{number}")).collect();
    assert_eq!(services, expected);
    let mut volumes: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for event in created(EventKind::Volume) {
        let node = volumes.entry(event.node.as_ref().unwrap().as_str());
        node.or_default().push(&event.id);
    }
    let expected: Vec<String> = (0..CHANGES).map(|number| format!("volume{number}")).collect();
    assert_eq!(volumes.into_values().collect::<Vec<_>>(), vec![expected; 2]);
    let is_audited = |event: &&Event| {
        event.attribute("type") == "service"
            && event.attribute("user").starts_with("user ")
            && event.attribute("request") == "CreateService"
    };
    assert_eq!(created(EventKind::Audit).filter(is_audited).count(), CHANGES);

    // A reader continues on another manager, also after a restart.
    let last_index = first_events.last().unwrap().index;
    let middle = first_events.len() / 2;
    let after = Some(first_events[middle].index);
    let rest = read_events(&channels[1], after, |event| event.index == last_index).await;
    assert_eq!(rest, first_events[middle + 1..]);
    let restarted = &mut cluster.machines[followers[0]];
    restarted.power_off().await;
    restarted.power_on().await.unwrap();
    let manager = restarted.channel().await.unwrap();
    let stored = read_events(&manager, None, |event| event.index == last_index).await;
    assert_eq!(stored, first_events);
    cluster.shutdown().await;
}
