//! A short story, with a fixed seed.

use harness::cgroup::{Controller, has_controllers};
use harness::playground::{Playground, Postgres};
use swarm_chaos::story::{self, Limit};

const SEED: u64 = 1;
const STEPS: usize = 8;

#[test]
fn swarm_keeps_its_promises_in_a_short_story() {
    // The application and its deployer have limits.
    if !has_controllers(&[Controller::Memory]) || !Playground::is_testable() {
        return;
    }
    if let Err(error) = Postgres::Debian15.archive() {
        harness::missing(&format!("cannot download PostgreSQL: {error}"));
        return;
    }
    assert_eq!(story::run(SEED, Limit::Count(STEPS)).unwrap(), Vec::new());
}
