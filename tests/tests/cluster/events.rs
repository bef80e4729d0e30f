//! Events: the same list on every manager.

use std::collections::BTreeMap;

use anyhow::Result;
use proto::convert::decode_event;
use proto::daemon::CreateVolumeRequest;
use proto::daemon::volumes_client::VolumesClient;
use proto::events::WatchRequest;
use proto::events::events_client::EventsClient;
use swarm_tests::cluster::{Cluster, Machine, assert_eventually};
use tonic::transport::Channel;
use types::{Event, EventIndex, EventKind};

const MANAGERS: usize = 3;
const WORKERS: usize = 2;
/// Number of services, and of volumes on each worker.
const OBJECTS_PER_KIND: usize = 8;

/// Reads events, all of them or those after an index, until `is_last` holds.
async fn read_events(
    manager: &Channel,
    after: Option<EventIndex>,
    mut is_last: impl FnMut(&Event) -> bool,
) -> Vec<Event> {
    let request = WatchRequest {
        after: after.map_or_else(String::new, |after| after.to_string()),
        // Without an index, a time just after the epoch selects all stored events.
        since: after.map_or(1, |_| 0),
        ..WatchRequest::default()
    };
    let mut batches = EventsClient::new(manager.clone()).watch_audit(request).await.unwrap();
    let mut events = vec![];
    while let Some(batch) = batches.message().await.unwrap() {
        assert_eq!(batch.missed, 0);
        for event in batch.events {
            events.push(decode_event(&event).unwrap());
            if events.last().is_some_and(&mut is_last) {
                return events;
            }
        }
    }
    panic!("the events end after {events:?}")
}

/// Returns a predicate that holds once all services and the volumes of both workers were created.
fn until_all_created() -> impl FnMut(&Event) -> bool {
    let mut missing = OBJECTS_PER_KIND + WORKERS * OBJECTS_PER_KIND;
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
    let mut cluster = Cluster::new().managers(MANAGERS).workers(WORKERS).start().await.unwrap();
    let leader = cluster.wait_for_leader().await.unwrap();
    let followers: Vec<usize> = (0..MANAGERS).filter(|index| *index != leader).collect();
    let mut channels = vec![];
    for index in &followers {
        channels.push(cluster.machines[*index].channel().await.unwrap());
    }
    let make_changes = async {
        for number in 0..OBJECTS_PER_KIND {
            if number == OBJECTS_PER_KIND / 2 {
                cluster.machines[leader].stop_daemon().await;
            }
            let manager = &cluster.machines[followers[number % followers.len()]];
            let name = format!("service{number}");
            // An attempt that the leader change interrupted may have created the service.
            let create = async || match manager.create_service(&name, 1).await {
                Err(error) if error.to_string().contains("conflicts") => Ok(()),
                result => result,
            };
            assert_eventually("a service", create).await;
            for worker in &cluster.machines[MANAGERS..] {
                create_volume(worker, number).await.unwrap();
            }
        }
    };
    let (events, events_of_other, ()) = tokio::join!(
        read_events(&channels[0], None, until_all_created()),
        read_events(&channels[1], None, until_all_created()),
        make_changes,
    );
    assert_eq!(events, events_of_other);

    // Each change is there once, in its order, and with its user.
    let created =
        |kind| events.iter().filter(move |event| event.kind == kind && event.action == "create");
    let services: Vec<&str> =
        created(EventKind::Service).map(|event| event.attribute("name")).collect();
    let expected: Vec<String> =
        (0..OBJECTS_PER_KIND).map(|number| format!("service{number}")).collect();
    assert_eq!(services, expected);
    let mut volumes: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for event in created(EventKind::Volume) {
        volumes.entry(event.node.as_ref().unwrap().as_str()).or_default().push(&event.id);
    }
    let expected: Vec<String> =
        (0..OBJECTS_PER_KIND).map(|number| format!("volume{number}")).collect();
    assert_eq!(volumes.into_values().collect::<Vec<_>>(), vec![expected; WORKERS]);
    let is_user_creating_service = |event: &&Event| {
        event.attribute("type") == "service"
            && event.attribute("user").starts_with("user ")
            && event.attribute("request") == "CreateService"
    };
    let audited = created(EventKind::Audit).filter(is_user_creating_service);
    assert_eq!(audited.count(), OBJECTS_PER_KIND);

    // A reader continues on another manager, also after a restart.
    let last_index = events.last().unwrap().index;
    let middle = events.len() / 2;
    let after = Some(events[middle].index);
    let rest = read_events(&channels[1], after, |event| event.index == last_index).await;
    assert_eq!(rest, events[middle + 1..]);
    let restarted = &mut cluster.machines[followers[0]];
    restarted.stop_daemon().await;
    restarted.start_daemon().await.unwrap();
    let channel = restarted.channel().await.unwrap();
    let stored = read_events(&channel, None, |event| event.index == last_index).await;
    assert_eq!(stored, events);
    cluster.shutdown().await;
}
