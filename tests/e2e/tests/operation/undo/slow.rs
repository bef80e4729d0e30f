//! Obstacles of a return, its way through a backup, and its buttons in the dashboard.

mod postgres;

use harness::backups::Storage;
use harness::browser::Browser;
use harness::dashboard::Dashboard;

use super::*;
use crate::operation::dashboard::{audit_page, chromium};

/// Deploys version 1 with a row, and then version 2, which deletes it.
fn lose_row(lab: &Lab, edit: fn(String) -> String) -> Laptop {
    let laptop = Laptop::of_operator(lab, "shop");
    laptop.write("compose.yaml", &edit(STACK.replace("VERSION", "1")));
    laptop.run("deploy");
    laptop.run("exec shop_db busybox touch /data/row");
    laptop.write("compose.yaml", &edit(STACK.replace("VERSION", "2")));
    laptop.run("deploy --save-data all");
    assert_eq!(data(lab.node(0)), "schema 1 2\n");
    laptop
}

fn node_of_db(lab: &Lab) -> &Node {
    let tasks = lab.node(0).tasks("shop_db").unwrap();
    lab.nodes().iter().find(|node| node.name() == tasks[0].node).unwrap()
}

#[test]
fn obstacles_are_found_before_the_stop_and_a_plain_rollback_ends_it() {
    let Some(lab) = swarm() else { return };
    let manager = lab.node(0);
    let laptop = lose_row(&lab, |stack| stack);
    let holder = node_of_db(&lab);
    holder.run("run -d --name look --stop-signal KILL -v shop_data:/data:ro busybox:1");
    laptop.refuses("rollback --data --yes", "a container outside of stack shop uses it");
    holder.run("rm -f look");
    manager.run("service create -q --name look --stop-signal KILL -v shop_data:/data:ro busybox:1");
    laptop.refuses("rollback --data --yes", "service look uses it");
    manager.run("service scale -q look=0");
    laptop.refuses("rollback --data --yes --to 7", "deployment 7 is not in the history");
    assert_eq!(history(manager).len(), 2);

    interrupt_return(&laptop, &lab);
    manager.run("volume trash --empty --force");
    laptop.run("rollback --detach");
    let_database_end(&lab);
    manager
        .wait_printed("stack history --format {{.Result}}:{{.Summary}} shop", "succeeded:rollback");
    assert_eq!(data(manager), "schema 1 2\n");
    assert_eq!(history(manager)[2..], ["succeeded:rollback to 1"]);
    laptop.refuses("rollback --data --yes", "no data of stack shop is saved for deployment 1");
}

#[test]
fn volume_without_an_entry_returns_from_its_backup() {
    let Some(lab) = swarm() else { return };
    let Some(storage) = Storage::in_directory(&lab).unwrap() else { return };
    storage.set_up(&lab).unwrap();
    let manager = lab.node(0);
    let laptop = lose_row(&lab, |stack| {
        let deploy = "deploy: {update_config: {monitor: 0s}, labels: {swarm.backup: every=1h}}";
        stack.replace("stop_grace_period: 5m", &format!("stop_grace_period: 5m\n    {deploy}"))
    });
    // A backup only begins after the upload of the deployment's snapshot.
    manager.run("backup run shop_db");
    manager.run("volume trash --empty --force");
    let output = laptop.run("rollback --data --yes");
    assert!(output.contains("shop_data  returns to the backup of"), "{output}");
    assert_eq!(data(manager), "row schema 1\n");
}

#[test]
fn dashboard_offers_both_ways_back_and_a_return_outlasts_the_browser() {
    let Some(lab) = Browser::is_installed().then(swarm).flatten() else { return };
    let manager = lab.node(0);
    lose_row(&lab, |stack| stack);
    lab.node(1).run("run --rm -v notes:/notes busybox:1 busybox touch /notes/first");
    lab.node(1).run("volume rm notes");
    let Some(browser) = chromium(&lab) else { return };
    let dashboard = Dashboard::of_socket(&lab, &browser, &manager.socket()).unwrap();
    dashboard.open("search?q=notes").unwrap();
    browser.wait("document.querySelector('[data-plan*=volume-restore]')").unwrap();
    assert!(!browser.text().unwrap().contains("Nothing matches"));
    dashboard.open("volumes").unwrap();
    audit_page(&browser, "trash", "saved from deployment 1");
    manager.run("exec shop_db busybox touch /data/hold");
    for (verb, title, command) in [
        ("volume-restore", "Restore notes", "volume restore"),
        ("data-rollback", "Roll back shop with its data", "rollback --data --to 1 shop"),
    ] {
        browser.click(&format!("[data-plan^='verb={verb}&']")).unwrap();
        audit_page(&browser, verb, command);
        browser.wait_text(title).unwrap();
        browser.click("#confirm:enabled").unwrap();
        browser.wait("!document.querySelector('dialog form')").unwrap();
    }
    let has_size = "[...document.querySelector('tbody').rows] \
        .some(row => row.cells[0].innerText == 'notes' && row.cells[3].innerText)";
    browser.wait(has_size).unwrap();
    dashboard.open("audit?q=notes").unwrap();
    browser.wait_text("removed volume notes").unwrap();
    browser.wait_text("restored volume notes from the trash").unwrap();
    // The browser leaves while the database is still stopping.
    manager.wait_printed("overview", "stopped for a return of its data");
    dashboard.open("").unwrap();
    audit_page(&browser, "return", "stopped for a return of its data");
    drop(dashboard);
    drop(browser);
    let_database_end(&lab);
    manager
        .wait_printed("stack history --format {{.Result}}:{{.Summary}} shop", "succeeded:rollback");
    assert_eq!(lab.node(1).run("run --rm -v notes:/notes busybox:1 busybox ls /notes"), "first\n");
    assert_eq!(data(manager), "row schema 1\n");
}
