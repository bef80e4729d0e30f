//! The additions of feature level 15 to the swarm with a mesh. The trash has the volume `removed`,
//! and the data of the stack `ledger` from before its last release. Its database keeps its address.

use super::{Stored, wait_for_text};

pub(super) fn trash_and_address_remain(stored: &Stored, manager: usize, worker: usize) {
    let ctl = |line: &str| stored.ctl(manager, line);
    wait_for_text("the address of the database", &stored.expected_text("kept-address"), || {
        let task = ctl("service ps -q --filter desired-state=running ledger_db")?;
        let format = "{{json .Attachments}}";
        stored.lab.node(manager).ctl(&[
            "inspect",
            "--type",
            "task",
            task.trim(),
            "--format",
            format,
        ])
    });
    let entries = ctl("volume trash --quiet").unwrap();
    for entry in stored.expected_text("trash").lines() {
        assert!(entries.contains(entry), "{entry}: {entries}");
    }
    let content = |node: usize, volume: &str| {
        let path =
            stored.ctl(node, &format!("volume inspect --format {{{{.Mountpoint}}}} {volume}"));
        let file = format!("{}/file", path.unwrap().trim());
        harness::run(stored.lab.node(node).command("cat").unwrap().arg(file)).unwrap()
    };
    ctl("volume restore removed").unwrap();
    assert_eq!(content(worker, "removed").trim(), "volume removed");
    ctl("rollback -q --data --yes ledger").unwrap();
    assert_eq!(content(manager, "ledger_data").trim(), "rows of first");
}
