//! The backups of a stack that a deployer releases, and their restores by an operator.

use harness::backups::Storage;
use harness::wait_ok;

use super::*;

/// The migration of a version deletes the row, and sets the schema to that version.
const STACK: &str = r#"
name: shop
x-common: &common
  image: busybox:1
  stop_signal: SIGKILL
  volumes: ["data:/data"]
services:
  db:
    <<: *common
    deploy: {update_config: {monitor: 0s}, labels: {swarm.backup: every=1h}}
  migrate:
    <<: *common
    command: [busybox, sh, -c, "busybox rm -f /data/row; echo VERSION > /data/schema"]
    depends_on: [db]
    restart: "no"
  web:
    image: busybox:1
    stop_signal: SIGKILL
    secrets: [login]
    depends_on: {migrate: {condition: service_completed_successfully}}
    deploy: {update_config: {monitor: 0s}}
volumes: {data: {labels: {swarm.writers: many}}}
secrets: {login: {file: login}}
"#;

fn release(ci: &Laptop, version: &str) {
    ci.write("compose.yaml", &STACK.replace("VERSION", version));
    ci.write("login", version);
    ci.run("deploy");
}

/// The deployer learns of nothing but its own service.
fn check_confinement(ci: &Laptop, storage: &Storage) {
    let listed = ci.finish("backup ls --format {{.Name}}={{.State}}");
    assert_eq!(listed.text().trim(), "shop_db.1=ok");
    for line in ["backup ls other", "backup run other"] {
        ci.refuses(line, "not found");
    }
    ci.refuses("backup ls (swarm)", "a deployer cannot");
    ci.refuses("backup test-restore shop_db", "only an operator");
    assert_ne!(ci.finish("service restore --yes shop_db").code, 0);

    fs::remove_dir_all(Path::new(&storage.address).join("services/shop_db")).unwrap();
    for line in ["backup run", "backup ls", "backup ls shop_db"] {
        let text = ci.finish(line).text();
        assert!(text.contains("an operator") || text.contains("no backups"), "{line}: {text}");
        assert!(!text.contains(&storage.address) && !text.contains("other"), "{line}: {text}");
    }
}

#[test]
fn restore_repeats_the_migration_of_a_release_whose_deployer_has_saved_it() {
    if !has_controllers(&[Controller::Memory]) {
        return;
    }
    let Some(lab) = swarm() else { return };
    let Some(storage) = Storage::in_directory(&lab).unwrap() else { return };
    storage.set_up(&lab).unwrap();
    let manager = lab.node(0);
    manager.run("service create -d --name other --backup every=1h -v other:/data busybox:1");
    let ci = Laptop::of_deployer(&lab, "shop", "--stack shop --allow image=busybox");
    release(&ci, "1");
    manager.run("exec shop_db busybox touch /data/row");
    let saved = ci.run("backup run");
    let id = &saved.strip_prefix("shop_db.1: saved as ").unwrap()[..8];
    assert_eq!(saved.lines().count(), 1, "{saved}");
    let listed = ci.run("backup ls --format {{.ID}}={{.Deployment}} shop_db");
    assert!(listed.contains(&format!("{id}=1\n")), "{listed}");
    release(&ci, "2");

    let script = "cd /data; echo * $(busybox cat schema)";
    let data =
        || wait_ok("the data", || manager.ctl(&["exec", "shop_db", "busybox", "sh", "-c", script]));
    for (flag, sentence, expected) in [
        ("--no-migrations", "does not repeat migration shop_migrate", "row schema 1\n"),
        ("", "migration shop_migrate has run again", "schema 2\n"),
    ] {
        let restored =
            manager.finish(&format!("service restore --snapshot {id} {flag} shop_db"), "");
        for part in ["deployment 2 of stack shop", "secret shop_login has changed", sentence] {
            assert!(restored.code == 0 && restored.errors.contains(part), "{part}: {restored:#?}");
        }
        assert_eq!(data(), expected);
    }

    let copy = manager.run(&format!("service restore --copy --snapshot {id} shop_db"));
    let open = format!("run --rm -v {}:/copy busybox:1 busybox ls /copy", copy.trim());
    manager.refuses(&open, "is on node n2");
    assert_eq!(lab.node(1).run(&open), "row\nschema\n");
    check_confinement(&ci, &storage);
}
