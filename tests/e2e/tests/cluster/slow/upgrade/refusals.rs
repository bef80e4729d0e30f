//! Programs that do not fit the swarm are refused, and change nothing.

use super::{MANAGER, MANAGERS, install, old_swarm};

#[test]
fn client_of_this_version_only_reads_while_a_manager_has_the_last_release() {
    let Some((mut lab, _old, new)) = old_swarm() else { return };
    for manager in 0..MANAGERS {
        install(&mut lab, manager, &new);
        if manager + 1 < MANAGERS {
            for line in ["service create -d --name web web:1", "network create -d overlay front"] {
                lab.node(MANAGER).refuses(line, "run `swarmctl upgrade`");
            }
            assert_eq!(lab.node(MANAGER).run("service ls -q"), "");
        }
    }
    harness::wait_ok("a change", || lab.node(MANAGER).try_run("network create -d overlay front"));
}
