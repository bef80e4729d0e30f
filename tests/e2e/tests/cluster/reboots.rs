//! A single machine runs its services again after a shutdown, and after boots with wrong dates.

use harness::{HostOptions, Node, Signal, lab_with_busybox, wait_until};

fn create(node: &Node, name: &str, options: &str, script: &str) {
    let line = format!("service create -d --name {name} --restart-delay 0s {options} busybox:1");
    let mut args: Vec<&str> = line.split_whitespace().collect();
    args.extend(["/bin/busybox", "sh", "-c", script]);
    node.ctl(&args).unwrap();
}

/// Waits until the file `/data/log` of the service `db` has these words.
fn wait_for_log(node: &Node, expected: &str) {
    wait_until(expected, || {
        let log = node.try_run("exec db /bin/busybox cat /data/log")?;
        anyhow::ensure!(log.split_whitespace().eq(expected.split_whitespace()), "{log}");
        Ok(true)
    });
}

#[test]
fn shutdown_uses_the_stop_signal_and_grace_period_of_each_container() {
    let Some(lab) = lab_with_busybox(HostOptions::default(), &[]) else { return };
    let node = lab.node(0);
    let options =
        "-v data:/data --restart-condition none --stop-signal USR1 --stop-grace-period 1h";
    let script = "trap 'busybox sleep 1.5; echo saved >> /data/log; exit 0' USR1
        echo started >> /data/log; busybox sleep 1000 & wait";
    create(node, "db", options, script);
    // As PID 1 without a handler, this program ignores its signal.
    create(node, "stubborn", "--stop-grace-period 1s", "exec busybox sleep 100000");
    wait_for_log(node, "started");
    node.wait_running("stubborn", 1);
    let mut stop = node.command(&lab.programs().swarmd).unwrap();
    stop.args(node.daemon_options()).args(["--config-file", "/dev/null", "--stop-containers"]);
    assert!(harness::run(&mut stop).is_err(), "the daemon still runs");
    node.stop_daemon(Signal::TERM).unwrap();
    harness::run(&mut stop).unwrap();
    assert!(node.pids_of("busybox").unwrap().is_empty());

    // Without a reboot, the next daemon still finds the container, with the exit code 0.
    node.start_daemon().unwrap();
    wait_for_log(node, "started saved started");
    node.wait_task_error("db", "its machine was shut down");
}

#[test]
#[cfg(target_arch = "x86_64")]
fn services_return_after_boots_with_wrong_dates() {
    let Some(mut lab) = lab_with_busybox(HostOptions::default(), &[]) else { return };
    let script = "echo started >> /data/log; exec busybox sleep 1000";
    create(lab.node(0), "db", "-v data:/data --restart-max-attempts 1", script);
    wait_for_log(lab.node(0), "started");
    let path = lab.node(0).state_dir().join("certificates/swarm-node.crt");
    let at_time = lab.programs().node_init.with_file_name("at-time");
    let swarmd = lab.programs().swarmd.display().to_string();
    for (starts, days) in (2..).zip([-400_i64, 0, 400, 0]) {
        let before = std::fs::read(&path).unwrap();
        let node = lab.node_mut(0);
        node.power_off();
        node.power_on().unwrap();
        let mut args = vec![format!("{:+}", days * 24 * 3600), swarmd.clone()];
        args.extend(node.daemon_options());
        node.launch(&at_time, &args).unwrap();
        wait_for_log(node, &"started ".repeat(starts));
        if days < 0 {
            assert_eq!(std::fs::read(path.with_extension("crt.kept")).unwrap(), before);
        }
    }
}
