//! The example `postgres-cluster` loses no confirmed write, and recovers without a command.

mod slow {
    use std::net::SocketAddr;
    use std::path::PathBuf;
    use std::time::Instant;

    use anyhow::ensure;
    use harness::playground::{LAPTOP, Playground};
    use harness::postgres_cluster::{self, Connection, PORT, PUBLISHING_OVERRIDE, Writer};
    use harness::{TIMEOUT, wait_ok};

    const MACHINES: [usize; 3] = [0, 1, 2];

    struct Example {
        writer: Writer,
        playground: Playground,
        /// The copy of the example on the laptop.
        dir: PathBuf,
    }

    impl Example {
        fn deploy(mut playground: Playground) -> Self {
            assert!(playground.run_on_laptop("playground postgres-cluster").unwrap().success());
            let lab = playground.lab();
            let dir = lab.node(LAPTOP).dir().join("system/plain/root/postgres-cluster");
            std::fs::write(dir.join("compose.override.yaml"), PUBLISHING_OVERRIDE).unwrap();
            let addresses = MACHINES.map(|index| SocketAddr::new(lab.node(index).address(), PORT));
            let writer = Writer::start(lab.hub(), addresses.to_vec(), &dir.join("password"));
            let mut this = Self { writer, playground, dir };
            this.run("openssl rand -hex 16 > password; swarmctl deploy");
            this.wait_until_whole();
            this
        }

        fn run(&mut self, line: &str) {
            let status = self.playground.run_on_laptop(&format!("cd postgres-cluster; {line}"));
            assert!(status.unwrap().success(), "{line}");
        }

        fn wait_for_write(&self) {
            let now = Instant::now();
            wait_ok("a confirmed write", || self.writer.check_confirmed(now));
        }

        /// Waits until all nodes are back, all members are healthy, and the database takes writes.
        fn wait_until_whole(&self) {
            let lab = self.playground.lab();
            lab.wait_nodes_ready(MACHINES.len());
            wait_ok("the checks of all members", || {
                // Unlike the managers' view, this cannot be left over from before a power cut.
                for (etcd, db) in (1..=3).zip(postgres_cluster::MEMBERS) {
                    lab.node(0).try_run(&format!("exec pg_etcd{etcd} etcdctl endpoint health"))?;
                    lab.node(0).try_run(&format!("exec {db} check-db"))?;
                }
                let replicas = lab.node(0).try_run("service ls --format {{.Replicas}}")?;
                let count = |expected| replicas.lines().filter(|line| *line == expected).count();
                ensure!((count("1/1"), count("2/2")) == (6, 1), replicas);
                Ok(())
            });
            self.wait_for_write();
        }

        /// The index of the leader's machine.
        fn leader(&self) -> usize {
            let manager = self.playground.lab().node(0);
            index_of(&wait_ok("a leader", || postgres_cluster::leader_node(manager)))
        }

        /// Runs a command of the playground for each of these machines.
        fn control(&mut self, action: &str, machines: &[usize]) {
            for index in machines {
                self.run(&format!("playground {action} machine-{}", index + 1));
            }
        }

        /// The machines lose their links first, so that no one sees their connections close.
        fn cut_power(&mut self, machines: &[usize]) {
            self.control("unplug", machines);
            self.control("power-off", machines);
        }

        fn restore_power(&mut self, machines: &[usize]) {
            for index in machines {
                self.playground.lab().node(*index).plug().unwrap();
            }
            self.control("power-on", machines);
        }

        /// Returns a line with the longest time without a confirmed write.
        fn survive(&mut self, name: &str, event: fn(&mut Self)) -> String {
            let start = Instant::now();
            event(self);
            self.wait_until_whole();
            let gap = self.writer.longest_gap(start);
            let lost = wait_ok("the rows", || self.writer.lost_rows(self.playground.lab().hub()));
            assert!(lost.is_empty(), "{name} has lost the rows {lost:?}");
            let line = format!("{:5.1} s without a confirmed write: {name}", gap.as_secs_f64());
            println!("{line}");
            line
        }
    }

    /// A new image replaces the tasks of all services.
    fn update(example: &mut Example) {
        let running = "swarmctl stack ps -q --filter desired-state=running pg";
        example.run(&format!("{running} > ~/before; echo 'ENV VERSION=2' >> image/Dockerfile"));
        example.run(&format!("swarmctl deploy; ! {running} | grep -Ff ~/before"));
    }

    fn change_password(example: &mut Example) {
        let old = std::fs::read_to_string(example.dir.join("password")).unwrap();
        example.run("openssl rand -hex 16 > password; swarmctl deploy");
        let lab = example.playground.lab();
        let address = SocketAddr::new(lab.node(0).address(), PORT);
        let error = lab.outside(|| Connection::open(address, old.trim(), TIMEOUT)).err().unwrap();
        assert!(error.to_string().contains("password authentication failed"), "{error:#}");
    }

    fn lose_leader(example: &mut Example) {
        let leader = [example.leader()];
        example.cut_power(&leader);
        example.wait_for_write();
        example.restore_power(&leader);
    }

    fn lose_all(example: &mut Example) {
        example.cut_power(&MACHINES);
        example.restore_power(&MACHINES);
    }

    /// Returns the links that it has cut. The client still reaches the former leader's node.
    fn isolate(example: &mut Example, leader: usize) -> Vec<(usize, usize)> {
        let others = MACHINES.into_iter().filter(|other| *other != leader);
        let links = Vec::from_iter(others.flat_map(|other| [(leader, other), (other, leader)]));
        links.iter().try_for_each(|(from, to)| example.playground.lab().cut(*from, *to)).unwrap();
        example.wait_for_write();
        links
    }

    fn isolate_leader(example: &mut Example) {
        let links = isolate(example, example.leader());
        links.iter().try_for_each(|(from, to)| example.playground.lab().mend(*from, *to)).unwrap();
    }

    /// The former leader returns while its successor is away, and lacks the commits of that one.
    fn lose_successor(example: &mut Example) {
        let former = example.leader();
        let mut links = isolate(example, former);
        let manager = example.playground.lab().node((former + 1) % MACHINES.len());
        let hostname = wait_ok("a successor", || postgres_cluster::leader_node(manager));
        let successor = [index_of(&hostname)];
        // Until the third member counts as the standby, no one may lead without the successor.
        harness::wait_until("a standby", || {
            let passes =
                |member: &&str| manager.try_run(&format!("exec {member} check-db")).is_ok();
            Ok(postgres_cluster::MEMBERS.into_iter().filter(passes).count() == 2)
        });
        example.cut_power(&successor);
        // It has lost its side of the cut with its link.
        links.retain(|(from, _)| [*from] != successor);
        links.iter().try_for_each(|(from, to)| example.playground.lab().mend(*from, *to)).unwrap();
        example.wait_for_write();
        example.restore_power(&successor);
    }

    fn index_of(hostname: &str) -> usize {
        hostname.strip_prefix("machine-").unwrap().parse::<usize>().unwrap() - 1
    }

    #[test]
    fn members_return_from_a_release_with_their_data() {
        let Some(lab) = Playground::is_testable().then(harness::lab).flatten() else { return };
        let mut example = Example::deploy(Playground::start(lab).unwrap());
        let psql =
            "swarmctl exec pg_postgres.1 psql -At postgresql://app:$(< password)@postgres/app";
        let timeline = format!("{psql} -c 'SELECT timeline_id FROM pg_control_checkpoint()'");
        example.run(&format!("{psql} -c 'CREATE TABLE kept AS SELECT 7'; {timeline} > ~/timeline"));
        let leader = example.leader();
        example.run("echo 'DROP TABLE kept;' >> schema.sql; swarmctl deploy | grep 'Saved pg_db1'");
        example.run(&format!("! {psql} -c 'TABLE kept' && {timeline} | cmp - ~/timeline"));
        assert_eq!(example.leader(), leader);

        example.run("swarmctl rollback --data --yes");
        example.wait_until_whole();
        example.run(&format!("{psql} -c 'TABLE kept' | grep -x 7"));
    }

    #[test]
    fn two_overlapping_failures_lose_no_write() {
        let Some(lab) = Playground::is_testable().then(harness::lab).flatten() else { return };
        let mut example = Example::deploy(Playground::start(lab).unwrap());
        example.survive("a partition, and the power cut of the successor", lose_successor);
    }

    #[test]
    fn no_confirmed_write_is_lost() {
        let Some(lab) = Playground::is_testable().then(harness::lab).flatten() else { return };
        let mut example = Example::deploy(Playground::start(lab).unwrap());
        let lines = [
            example.survive("an update", update),
            example.survive("a new password", change_password),
            example.survive("reboots", |example| example.run("swarmctl node reboot --all")),
            example.survive("the power cut of the leader", lose_leader),
            example.survive("the power cut of all nodes", lose_all),
            example.survive("a partition", isolate_leader),
        ];
        let writes = example.writer.writes();
        let confirmed = writes.iter().filter(|write| write.error.is_none()).count();
        println!("{}\n{confirmed} writes were confirmed", lines.join("\n"));
    }
}
