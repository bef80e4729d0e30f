//! Runs the steps of `cargo xtask demo` without output, and with its default image.

use harness::demo::{Demo, Silent};

#[test]
fn demo_succeeds() {
    let Some(mut lab) = harness::lab() else { return };
    Demo::new(&mut lab, &mut Silent, None).run().unwrap();
}
