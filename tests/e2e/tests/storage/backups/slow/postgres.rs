//! PostgreSQL under load loses its node, and then the swarm loses all machines. The commands are
//! those of `docs/howto/backup.md` and `docs/howto/restore.md`.

use std::path::Path;

use anyhow::ensure;
use harness::applications::{self, Packages};
use harness::authority::Authority;
use harness::backups::Storage;
use harness::pages::steps;
use harness::playground::LAPTOP;
use harness::site::Site;
use harness::{Finished, Lab, Node, wait_ok, wait_until};

const HOST: &str = "shop.example.com";

const STACK: &str = "services:
  web:
    image: built:1
    deploy: {labels: {swarm.route: 'shop.example.com,port=80'}}
  db:
    image: postgres:1
    environment: {POSTGRES_PASSWORD_FILE: /run/secrets/password}
    secrets: [password]
    volumes: ['data:/data']
    deploy: {placement: {constraints: [node.role==worker]}}
  client:
    image: postgres:1
    entrypoint: [sleep, infinity]
    stop_grace_period: 0s
    environment: {PGHOST: db, PGUSER: postgres, PGPASSWORD: horse, PGCONNECT_TIMEOUT: '2'}
    deploy: {placement: {constraints: [node.role==manager]}}
secrets:
  password: {file: ./password}
volumes:
  data:
";

const DOCKERFILE: &str = "FROM busybox:1\nCOPY stack.yaml /www/index.html\nSTOPSIGNAL SIGKILL\n\
    CMD [\"/bin/busybox\", \"httpd\", \"-f\", \"-h\", \"/www\"]\n";

fn client_script(command: &str) -> String {
    format!("/usr/lib/postgresql/*/bin/{command} 2>&1")
}

/// Repeats a client program until it succeeds, and returns its output.
fn run_client(manager: &Node, command: &str) -> String {
    wait_ok(command, || {
        manager.ctl(&["exec", "shop_client.1", "sh", "-c", &client_script(command)])
    })
}

/// The number of transactions in the database. Its balances must agree.
fn transactions(manager: &Node) -> u64 {
    let query = "select count(*) from pgbench_history having coalesce(sum(delta), 0) = \
                 all (select sum(abalance) from pgbench_accounts union select sum(bbalance) from pgbench_branches)";
    run_client(manager, &format!("psql -Atc '{query}'")).trim().parse().expect("the balances agree")
}

/// Runs a section of a page, with the addresses and files of the test. The first manager stands in
/// for the laptop.
fn follow(lab: &Lab, storage: &Storage, section: &str) {
    for step in steps(section) {
        let node = lab.node(if step.machine == LAPTOP { 0 } else { step.machine });
        let swarmctl =
            format!("{} -H unix://{} ", lab.programs().swarmctl.display(), node.socket().display());
        let command = step
            .command
            .replace("s3:https://s3.example.com/acme", &storage.address)
            .replace("--env-file s3.env", &format!("--env-file s3.env --image {}", storage.image))
            .replace("machine-4", &lab.nodes().get(3).unwrap_or(node).address().to_string())
            .replace("swarmctl ", &swarmctl);
        let finished =
            Finished::run(storage.command(lab, Path::new("sh")).args(["-ec", &command]), "");
        assert_eq!(finished.code, 0, "{command}: {}", finished.text());
    }
}

fn deploy(lab: &Lab, authority: &Authority) {
    let dir = lab.dir().join("shop");
    std::fs::create_dir(&dir).unwrap();
    for (name, text) in [("Dockerfile", DOCKERFILE), ("stack.yaml", STACK), ("password", "horse")] {
        std::fs::write(dir.join(name), text).unwrap();
    }
    let manager = lab.node(0);
    manager.run(&authority.consent);
    manager.run(&format!("build --tag built:1 {}", dir.display()));
    manager.run(&format!("stack deploy --wait --compose-file {}/stack.yaml shop", dir.display()));
    run_client(manager, "pgbench --initialize");
}

#[test]
fn postgres_and_its_swarm_return_after_the_loss_of_all_machines() {
    let tmpdir = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let downloaded =
        applications::download(tmpdir, |debian| Packages::download(debian, &["postgres"]));
    let has_tools = Authority::is_installed() && harness::has_package("restic", "restic");
    let Some(packages) = downloaded.filter(|_| has_tools) else { return };
    let Some((mut lab, storage)) = super::swarm(1, 2) else { return };
    let (_name, archive) = packages.write_images(lab.dir()).unwrap().remove(0);
    lab.node(0).run(&format!("image load {}", archive.display()));
    let authority = Authority::start(&lab, &[HOST], lab.node(0).address()).unwrap();
    deploy(&lab, &authority);
    let site = Site::https(HOST, &authority.root).unwrap();
    site.wait(&lab, [0]).unwrap();
    let certificate = lab.outside(|| site.certificate(lab.node(0).address())).unwrap();

    let load = client_script("pgbench --no-vacuum --client 2 --rate 100 --time 3000");
    lab.node(0).ctl(&["exec", "--detach", "shop_client.1", "sh", "-c", &load]).unwrap();
    follow(&lab, &storage, "backup.md#Set up the storage");
    lab.node(0).run("service update --backup every=1h shop_db");
    wait_until("transactions", || Ok(transactions(lab.node(0)) > 100));
    let confirmed = transactions(lab.node(0));
    follow(&lab, &storage, "backup.md#Check the backups");
    let lost = lab.node(0).tasks("shop_db").unwrap()[0].node[1..].parse::<usize>().unwrap() - 1;
    lab.node_mut(lost).power_off();
    lab.node(0).wait_output("node ls --format {{.Status}}", "Down");
    follow(&lab, &storage, "restore.md#Restore a service");
    let restored = transactions(lab.node(0));
    assert!(restored >= confirmed, "{restored} of {confirmed} transactions");

    // Debian's restic is another program than the one that has saved the volume.
    follow(&lab, &storage, "restore.md#Read a backup without swarmctl");
    assert!(storage.dir.join("restored/volumes/shop_data/postgres/PG_VERSION").exists());

    follow(&lab, &storage, "backup.md#Check the backups");
    for index in 0..3 {
        lab.node_mut(index).power_off();
    }
    let site_root = authority.root.clone();
    drop(authority); // No new certificate can be ordered.
    for _ in 0..2 {
        let index = lab.add_node().unwrap();
        lab.node(index).start_daemon().unwrap();
    }
    follow(&lab, &storage, "restore.md#If all machines are lost");
    let manager = lab.node(3);
    assert_eq!(transactions(manager), restored);
    run_client(manager, "pg_amcheck --install-missing --heapallindexed");
    // The first backup of the restored swarm can pause the container.
    let password = wait_ok("exec", || manager.try_run("exec shop_db.1 cat /run/secrets/password"));
    assert_eq!(password, "horse");
    let site = Site::https(HOST, &site_root).unwrap();
    wait_ok("the built image", || {
        ensure!(lab.outside(|| site.get(manager.address(), "/", &[]))? == STACK);
        Ok(())
    });
    assert_eq!(lab.outside(|| site.certificate(manager.address())).unwrap(), certificate);
}
