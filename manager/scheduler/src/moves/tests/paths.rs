//! Restores of absolute paths. The services and their tasks have the numbers from 2, and run on node 1.

use types::backup::RestoreKind;

use super::applications::application;
use super::*;

impl World {
    /// Starts the restore of a service. Its number also serves as the ID of the move.
    fn restore_paths(&mut self, number: u8, paths: &str, to: Option<u128>) -> Result<(), String> {
        let paths = Vec::from_iter(paths.split_whitespace().map(str::to_owned));
        let request = RestoreRequest {
            subject: self.task(number.into()).backup_subject(),
            snapshot: "",
            origin: None,
            to: to.map(NodeId::from_number),
            kind: RestoreKind::SwitchedOff,
            repeats_migrations: false,
            paths: &paths,
            replay: None,
        };
        let now = Timestamp::from_secs(NOW_SECS);
        let planned = plan_restore(&self.state, &request, number.into(), now)?;
        let mut cluster = Cluster::clone(self.state.cluster().unwrap());
        cluster.volume_moves.push(planned);
        self.apply(vec![Action::Update(cluster.into())]);
        Ok(())
    }

    fn complete_on(&mut self, node_number: u128) {
        self.report(node_number, MoveStep::Verified);
        self.plan_at(NOW_SECS);
        self.report(node_number, MoveStep::Finished);
    }

    /// The nodes on which the next task of a service can start.
    fn next_nodes(&self, number: u128) -> Vec<NodeId> {
        let model = Volumes::new(&self.state);
        let service = self.state.service(ServiceId::from_number(number)).unwrap();
        let next = model.next_task(service, self.task(number).slot);
        Vec::from_iter(model.placement(&next).unwrap().nodes)
    }
}

#[test]
fn restore_of_a_path_stops_all_its_users_until_it_is_in_place() {
    let mut world = application(&["/srv/a", "/srv/a/conf", "/srv", "/srv/ab"]);
    world.restore_paths(2, "/srv/a", None).unwrap();
    world.report(1, MoveStep::Verified);
    world.plan_at(NOW_SECS);
    let evicted = [2, 3, 4, 5].map(|number| volumes::is_evicted(&world.state, world.task(number)));
    assert_eq!(evicted, [true, true, true, false]);
    assert_eq!(world.latest_move().phase, MovePhase::Stopping);
    assert!((2..=4).all(|number| world.next_nodes(number).is_empty()));
    assert_eq!(world.next_nodes(5), [NodeId::from_number(1)]);
}

#[test]
fn service_follows_its_paths_to_another_node_once_it_has_all_of_them() {
    let [lost, target] = [1, 3].map(NodeId::from_number);
    let mut world = application(&["/shared", "/shared /own"]);
    world.edit_node(1, |node| node.status.state = NodeState::Down);
    world.restore_paths(2, "/shared", Some(3)).unwrap();
    world.complete_on(3);
    assert_eq!([world.next_nodes(2), world.next_nodes(3)], [[target], [lost]]);

    world.restore_paths(3, "/own /shared", None).unwrap();
    assert_eq!(Vec::from_iter(world.latest_move().replaced_paths()), ["/own"]);
    assert_eq!(world.latest_move().to, target);
    world.complete_on(3);
    assert_eq!(world.next_nodes(3), [target]);
}

#[test]
fn restore_only_takes_paths_that_its_service_writes() {
    for (paths, to, expected) in [
        ("/other", None, "does not write"),
        ("/etc", None, "does not write"),
        ("/srv /srv/a", None, "overlap"),
        ("", None, "no absolute path is selected"),
        ("/srv", Some(2), "also uses its paths on node n1"),
    ] {
        let mut world = application(&["/srv /srv/a /etc", "/srv/conf"]);
        let error = world.restore_paths(2, paths, to).unwrap_err();
        assert!(error.contains(expected), "{paths}: {error}");
    }
}

#[test]
fn failover_leaves_the_volumes_of_a_service_that_a_path_ties_to_its_node() {
    for (sources, expected) in [("db", None), ("db /srv/a", Some("/srv/a keeps it on its node"))] {
        let mut world = application(&[sources]);
        world.edit_node(1, |node| node.status.state = NodeState::Down);
        let request = RestoreRequest {
            subject: world.task(2).backup_subject(),
            snapshot: "",
            origin: None,
            to: None,
            kind: RestoreKind::Failover,
            repeats_migrations: true,
            paths: &[],
            replay: None,
        };
        let planned = plan_restore(&world.state, &request, 1, Timestamp::from_secs(NOW_SECS));
        assert_eq!(planned.err().as_deref(), expected, "{sources}");
    }
}
