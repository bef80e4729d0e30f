//! Container options from the command line to the container, and the daemon's settings for them.

use std::io::Read as _;
use std::net::{TcpListener, UdpSocket};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use anyhow::{Context as _, bail, ensure};
use harness::cgroup::{Controller, has_controllers};
use harness::{HostOptions, Lab, Signal, TIMEOUT, uninterrupted, wait_ok};

fn lab(daemon_args: &[&str]) -> Option<Lab> {
    harness::lab_with_busybox(HostOptions::default(), daemon_args)
}

/// Creates a service that runs a shell script, prints `done`, and keeps running.
fn create_script_service(lab: &Lab, name: &str, flags: &str, script: &str) {
    let script = format!("{script}\nbusybox echo done; exec busybox sleep 1000");
    let mut words = vec!["service", "create", "--detach", "--name", name];
    words.extend(flags.split_whitespace());
    words.extend(["busybox:1", "/bin/busybox", "sh", "-c", &script]);
    lab.node(0).ctl(&words).unwrap();
}

/// Waits until the script of a service has ended, and returns its output.
fn wait_output(lab: &Lab, name: &str) -> String {
    wait_ok(name, || {
        // A service with a terminal ends its lines with `\r\n`.
        let logs = lab.node(0).ctl(&["service", "logs", "--raw", name])?.replace('\r', "");
        let tasks = lab.node(0).ctl(&["service", "ps", "--no-trunc", name])?;
        let output = logs.strip_suffix("done\n").with_context(|| format!("{logs}\n{tasks}"))?;
        Ok(output.to_owned())
    })
}

#[test]
fn service_has_the_options_of_its_flags() {
    if !has_controllers(&[Controller::Cpuset]) {
        return;
    }
    let Some(lab) = lab(&["--node-generic-resource", "gpu=a,gpu=b"]) else { return };
    let flags = "--init --tty --oom-score-adj 100 --shm-size 1m --sysctl net.core.somaxconn=77 \
                 --device /dev/null:/dev/extra:r --cpuset-cpus 0 --generic-resource gpu=1 \
                 --security-opt seccomp=unconfined --mount type=tmpfs,target=/run,tmpfs-exec";
    let probes = [
        ("echo $$", "2"), // The init is PID 1.
        ("busybox cat /proc/sys/net/core/somaxconn", "77"),
        ("busybox cat /proc/sys/net/ipv4/ip_unprivileged_port_start", "0"), // The daemon's default.
        ("busybox cat /proc/self/oom_score_adj", "100"),
        ("[ -t 0 ] && echo terminal", "terminal"),
        ("busybox nproc", "1"),
        ("busybox stat -c %t:%T /dev/extra", "1:3"), // The numbers of `/dev/null`.
        ("busybox cp /bin/busybox /run/echo && /run/echo executed", "executed"),
        ("busybox grep -c 'Seccomp:.0' /proc/self/status", "1"),
        ("echo $DOCKER_RESOURCE_GPU", "a"),
    ];
    create_script_service(&lab, "first", flags, &probes.map(|(command, _)| command).join("\n"));
    let expected = probes.map(|(_, output)| output).join("\n") + "\n";
    assert_eq!(wait_output(&lab, "first"), expected);

    // The node has two GPUs, so the third service waits until the first one releases its GPU.
    let script = "echo $DOCKER_RESOURCE_GPU";
    create_script_service(&lab, "second", "--generic-resource gpu=1", script);
    assert_eq!(wait_output(&lab, "second"), "b\n");
    create_script_service(&lab, "third", "--generic-resource gpu=1", script);
    lab.node(0).wait_task_error("third", "insufficient resources on 1 node");
    lab.node(0).ctl(&["service", "rm", "first"]).unwrap();
    assert_eq!(wait_output(&lab, "third"), "a\n");
}

#[test]
fn output_reaches_the_destination_of_its_log_driver() {
    let Some(lab) = lab(&["--log-opt", "labels=team"]) else { return };
    let node = lab.node(0);
    // The daemon's `labels=team` also applies, because the service uses the default log driver.
    let flags = "--container-label team=core --env LEVEL=debug --log-driver json-file \
                 --log-opt max-size=1m --log-opt env=LEVEL";
    create_script_service(&lab, "labeled", flags, "echo hello");
    assert_eq!(wait_output(&lab, "labeled"), "hello\n");
    let expected = "LEVEL=debug,team=core hello\nLEVEL=debug,team=core done\n";
    assert_eq!(node.run("service logs --raw --details labeled"), expected);

    let [address, _ipv6] = lab.outside_addresses();
    let server = lab.outside(|| Ok(UdpSocket::bind((address, 0))?)).unwrap();
    server.set_read_timeout(Some(TIMEOUT)).unwrap();
    let url = format!("udp://{}", server.local_addr().unwrap());
    let flags = format!("--log-driver syslog --log-opt syslog-address={url} --log-opt tag=web");
    create_script_service(&lab, "remote", &flags, "echo hello");
    let mut buffer = [0; 1000];
    let count = uninterrupted(|| server.recv(&mut buffer)).unwrap();
    let message = String::from_utf8_lossy(&buffer[..count]);
    // 30 is the syslog priority of facility daemon with severity info.
    assert!(message.starts_with("<30>") && message.contains(" web["), "{message}");
    assert!(message.ends_with("]: hello"), "{message}");
    // `service logs` still works, because the node keeps a local copy.
    assert_eq!(wait_output(&lab, "remote"), "hello\n");

    create_script_service(&lab, "silent", "--log-driver none", "echo hello");
    node.refuses("service logs silent", "the log driver none of silent does not support reading");
}

#[test]
fn default_log_driver_that_cannot_be_read_is_reported_once() {
    let Some(lab) = lab(&["--log-driver", "none"]) else { return };
    create_script_service(&lab, "silent", "--replicas 2", "echo hello");
    // Until its tasks have a node, the command succeeds, and prints nothing.
    let error = wait_ok("an error", || match lab.node(0).try_run("service logs silent") {
        Ok(logs) => bail!("the command printed {logs:?}"),
        Err(error) => Ok(error.to_string()),
    });
    let expected = "the default log driver of the nodes of silent does not support reading";
    assert_eq!(error.matches("does not support reading").count(), 1, "{error}");
    assert!(error.contains(expected), "{error}");
}

#[test]
fn service_reaches_the_outside_unless_its_network_is_none() {
    let Some(lab) = lab(&[]) else { return };
    let [address, _ipv6] = lab.outside_addresses();
    let port = 8000;
    let listener = lab.outside(|| Ok(TcpListener::bind((address, port))?)).unwrap();
    let script = format!("until busybox echo hello | busybox nc -w 1 {address} {port}; do :; done");
    create_script_service(&lab, "client", "", &script);
    let (mut stream, _) = listener.accept().unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    assert_eq!(text, "hello\n");
    create_script_service(&lab, "alone", "--network none", "busybox ls /sys/class/net");
    assert_eq!(wait_output(&lab, "alone"), "lo\n");
}

#[test]
fn service_runs_in_a_user_namespace() {
    let Some(lab) = lab(&["--userns-remap", "300000000:65536"]) else { return };
    let password_file = lab.dir().join("password");
    std::fs::write(&password_file, "hunter2").unwrap();
    lab.node(0).run(&format!("secret create password {}", password_file.display()));
    lab.node(0).run("network create back");
    let script = "b=/bin/busybox; $b tr -s ' ' < /proc/self/uid_map; $b id -u
                  $b cat /run/secrets/password; echo; $b stat -c %u /run/secrets/password /data
                  $b ping -c 1 127.0.0.1 > /dev/null && echo ping
                  until $b nslookup remapped > /dev/null; do :; done; echo resolved; echo > /data/file";
    let flags = "--network back --secret password --volume data:/data";
    create_script_service(&lab, "remapped", flags, script);
    // In order: the ID map, the user, the secret, the owners of secret and volume, ping and DNS.
    let expected = " 0 300000000 65536\n0\nhunter2\n0\n0\nping\nresolved\n";
    assert_eq!(wait_output(&lab, "remapped"), expected);
    let data = lab.node(0).run("volume inspect --format {{.Mountpoint}} data");
    let file = std::fs::metadata(Path::new(data.trim()).join("file")).unwrap();
    assert_eq!(file.uid(), 0, "a volume has the ID inside the container, not the mapped one");
}

#[test]
fn daemon_reads_dockers_settings() {
    let file = tempfile::NamedTempFile::new().unwrap();
    // The typo `log-levle` is intended.
    let settings = r#"{"bip": "10.9.0.1/24", "cgroup-parent": "other", "labels": ["disk=ssd"],
        "live-restore": true, "log-levle": "warn"}"#;
    std::fs::write(&file, settings).unwrap();
    let Some(mut lab) = harness::lab_with(&["--config-file", file.path().to_str().unwrap()]) else {
        return;
    };
    lab.form_swarm(1, 1).unwrap(); // One manager and one worker.
    let node = lab.node(0);
    // Unlike Docker, the daemon does not reload its settings.
    node.signal(node.pids_of("swarmd").unwrap()[0], Signal::HUP).unwrap();
    wait_ok("the advice to restart", || {
        let log = node.log_tail(9);
        ensure!(log.contains("ignored SIGHUP"), log);
        Ok(())
    });
    let labels = node.run("node inspect --format {{.Description.Engine.Labels.disk}} self");
    assert_eq!(labels.trim(), "ssd");
    let log = node.log_tail(usize::MAX);
    // All settings except `labels` are ignored; `cgroup-parent` because the lab passes that flag.
    let ignored: Vec<&str> =
        log.lines().filter(|line| line.contains("ignored a setting")).collect();
    assert_eq!(ignored.len(), 4, "{log}");
    assert!(ignored[0].contains("bip"), "{log}");
    assert!(ignored[1].contains("--cgroup-parent is given"), "{log}");
    let count_suggestions = |node: &harness::Node, command| {
        let text = node.finish(command, "").output;
        assert!(!text.contains("live-restore"), "a known setting needs no warning: {text}");
        text.matches("(did you mean log-level?)").count()
    };
    assert_eq!(count_suggestions(node, "doctor"), 2, "one for each node");
    let worker = lab.node(1);
    worker.run("leave");
    assert_eq!(count_suggestions(worker, "doctor"), 1);
    assert_eq!(count_suggestions(worker, "info"), 1);
    let warnings = worker.run("info --format {{.Warnings}}");
    assert!(warnings.contains("did you mean log-level?"), "{warnings}");
}
