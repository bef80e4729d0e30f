//! The data that a deployment lets its client save first.

use types::deployment::ReturnedVolume;
use types::service::labels::{BACKUP, UNSAVED};
use types::stack::Rules::Docker;
use types::stack::saving::{SavedData, Storage};

use super::rules::{accept, add_volume, request, swarm};
use super::*;
use crate::testing::node_id;

fn stopping(saved: Option<SavedData>) -> SavingRequest {
    SavingRequest { stops: true, saved, overwrites_data: false }
}

#[tokio::test]
async fn only_releases_stop_for_the_written_data() {
    for (old, new, expected) in [
        (&["d=/d", ""][..], &["d=/d", ""][..], ""),
        (&["d=/d", ""], &["d=/d", "twice"], ""),
        (&["d=/d", ""], &["d=/d", "db:1"], "d on n2"),
        (&["d=/d"], &["d=/d", ""], "d on n2"),
        (&["d=/d", "job"], &["d=/d", "job"], ""),
        (&["d=/d", "job"], &["d=/d", "job /proc=/p"], "d on n2"),
        (&["d=/d ro", ""], &["d=/d ro", "db:1"], ""),
        (&["new=/d", ""], &["new=/d", "db:1"], ""),
        (&[], &["d=/d"], "d on n2"),
        (&["d=/d", "e=/d", "f=/d"], &["d=/d", "e=/d", "f=/d", "db:1"], "d on n2"),
        (&["d=/d", "e=/d", "f=/d"], &["d=/d db:1", "e=/d", "f=/d"], "d on n2"),
        (&["d=/d"], &["d=/d", "e=/d", "f=/d"], "d on n2"),
    ] {
        let fixture = swarm().await;
        add_volume(&fixture, "n2", "d").await;
        accept(&fixture, request(Docker, old)).await;
        let before = fixture.store.state();
        let stopping = DeployStack { saving: stopping(None), ..request(Docker, new) };
        let saving = accept(&fixture, stopping).await.saving;
        let names = saving.iter().flat_map(|plan| &plan.data).map(|data| match &data.storage {
            Storage::Node { hostname, .. } => format!("{} on {hostname}", data.name),
            Storage::Shared | Storage::Missing => data.name.clone(),
        });
        assert_eq!(Vec::from_iter(names).join(", "), expected, "{old:?} to {new:?}");
        let is_stored = fixture.store.state().version() != before.version();
        assert_eq!(is_stored, expected.is_empty() && old != new, "{old:?} to {new:?}");
        if let Some(saving) = saving {
            assert_eq!(saving.saved.deployment, u64::from(!old.is_empty()));
        }
    }
}

#[tokio::test]
async fn deployment_only_records_copies_from_the_one_that_it_replaces() {
    let fixture = swarm().await;
    add_volume(&fixture, "n2", "d").await;
    accept(&fixture, request(Docker, &["d=/d"])).await;
    let release = async |services: &[&str], saved| {
        let deployment = DeployStack { saving: stopping(saved), ..request(Docker, services) };
        accept(&fixture, deployment).await.saving
    };
    let plan = release(&["d=/d", ""], None).await;
    let copy = ReturnedVolume { node: Some(node_id("n2")), ..super::data::volume("d") };
    let saved = SavedData { plan, copies: vec![copy] };
    assert_eq!(release(&["d=/d", ""], Some(saved.clone())).await, None);
    assert!(release(&["d=/d", "", ""], Some(saved.clone())).await.is_some(), "it plans again");

    let present = fixture.store.state().stack_by_name("s").unwrap().deployment.clone().unwrap();
    assert_eq!((present.number, present.saving.unwrap().copies), (2, saved.copies));
}

#[tokio::test]
async fn label_names_data_that_needs_no_copy() {
    let fixture = swarm().await;
    add_volume(&fixture, "n2", "d").await;
    accept(&fixture, request(Docker, &["d=/d"])).await;
    let mut next = DeployStack { saving: stopping(None), ..request(Docker, &["d=/d", ""]) };
    next.spec.services[0].labels.insert(UNSAVED.to_owned(), "/other, /d/".to_owned());
    let plan = accept(&fixture, next).await;
    assert_eq!(plan.saving, None);
    assert!(plan.warnings.iter().any(|text| text.contains("no mount at \"/other\"")), "{plan:?}");
}

#[tokio::test]
async fn path_without_backups_still_gets_its_copy() {
    let fixture = swarm().await;
    accept(&fixture, request(Docker, &["@n2 /srv/a=/a"])).await;
    let mut service = Service::clone(&stored_service(&fixture, "s_1"));
    service.spec.labels.insert(BACKUP.to_owned(), "every=1h,paths=off".to_owned());
    fixture.commit(Action::Update(service.into())).await;
    assert!(!volumes::Volumes::new(&fixture.store.state()).needs_no_copy("s", "/srv/a"));
}
