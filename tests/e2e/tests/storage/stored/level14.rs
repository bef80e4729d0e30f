//! The additions of feature levels 13 and 14 to the swarm with a mesh. The stack `notes` has
//! Compose's rules, data in `./data`, two versions of a mounted file, a route with a password, and
//! a redirect. A removed service has left its logs.

use harness::site::Site;

use super::{Stored, wait_for_text};

/// The user `ada` with the password `secret`.
const ADA: &str = "Authorization: Basic YWRhOnNlY3JldA==";

pub(super) fn project_and_logs_remain(stored: &Stored, manager: usize, manager_octet: u8) {
    let entry = [10, 97, 0, manager_octet].into();
    let page = || stored.lab.outside(|| Site::http("notes.test").get(entry, "/", &[ADA]));
    wait_for_text("the data and the files", "image-file\nnotes\npage second", page);
    for (host, status) in [("notes.test", 401), ("www.notes.test", 308)] {
        let response = stored.lab.outside(|| Site::http(host).request(entry, "GET /", &[]));
        assert_eq!(response.unwrap().status, status, "{host}");
    }
    stored.ctl(manager, "rollback -q notes").unwrap();
    wait_for_text("the first version of the file", "image-file\nnotes\npage first", page);

    let removed = stored.expected_text("removed-service");
    let logs = || stored.ctl(manager, &format!("service logs --raw --since 168h {removed}"));
    wait_for_text("the logs of the removed service", &stored.expected_text("kept-logs"), logs);
}
