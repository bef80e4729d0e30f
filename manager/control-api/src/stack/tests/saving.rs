//! The data that a deployment lets its client save first.

use types::stack::Rules::Docker;
use types::stack::saving::Storage;

use super::rules::{accept, add_volume, request, swarm};
use super::*;

#[tokio::test]
async fn only_new_images_and_migrations_stop_for_the_written_data() {
    for (old, new, expected) in [
        (&["d=/d", ""][..], &["d=/d", ""][..], ""),
        (&["d=/d", ""], &["d=/d", "twice"], ""),
        (&["d=/d", ""], &["d=/d", "db:1"], "d on n2"),
        (&["d=/d"], &["d=/d", ""], "d on n2"),
        (&["d=/d", "job"], &["d=/d", "job"], ""),
        (&["d=/d", "job"], &["d=/d", "job /proc=/p"], "d on n2"),
        (&["d=/d ro", ""], &["d=/d ro", "db:1"], ""),
        (&["new=/d", ""], &["new=/d", "db:1"], ""),
        (&["/srv=/d", ""], &["/srv=/d", "db:1"], "/srv"),
        (&[], &["d=/d /srv=/e"], "d on n2"),
        (&["d=/d", "e=/d", "f=/d"], &["d=/d", "e=/d", "f=/d", "db:1"], "d of a set"),
        (&["d=/d", "e=/d", "f=/d"], &["d=/d db:1", "e=/d", "f=/d"], "d of a set"),
        (&["d=/d"], &["d=/d", "e=/d", "f=/d"], "d on n2"),
    ] {
        let fixture = swarm().await;
        add_volume(&fixture, "n2", "d").await;
        accept(&fixture, request(Docker, old)).await;
        let before = fixture.store.state();
        let stopping = DeployStack { stops_for_saving: true, ..request(Docker, new) };
        let saving = accept(&fixture, stopping).await.saving;
        let names = saving.iter().flat_map(|plan| &plan.data).map(|data| match &data.storage {
            Storage::Node { hostname, .. } => format!("{} on {hostname}", data.name),
            Storage::Member => format!("{} of a set", data.name),
            Storage::Shared | Storage::Bind | Storage::Missing => data.name.clone(),
        });
        assert_eq!(Vec::from_iter(names).join(", "), expected, "{old:?} to {new:?}");
        let is_stored = fixture.store.state().version() != before.version();
        assert_eq!(is_stored, expected.is_empty() && old != new, "{old:?} to {new:?}");
        if let Some(saving) = saving {
            assert_eq!(saving.saved.deployment, u64::from(!old.is_empty()));
        }
    }
}
