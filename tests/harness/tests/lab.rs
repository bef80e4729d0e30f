//! A lab's nodes run programs, can be cut off and powered off, imitate real hosts (cgroups, IPv6,
//! a private network, a state disk), and leave nothing behind.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{IpAddr, Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::ensure;
use swarm_harness::cgroup::{self, Cgroup, Version};
use swarm_harness::image::WEB_PORT;
use swarm_harness::{
    HostOptions, Lab, LabOptions, Programs, Signal, ipv6, run, wait_ok, wait_until,
};

const DISK_MIB: u32 = 16;

/// Creates a lab without nodes, or prints why the test is skipped.
fn new_lab(host: HostOptions) -> Option<Lab> {
    if !host.is_testable() {
        return None;
    }
    let programs = Programs::for_test();
    // The example service `web` replaces the daemon: it listens on a port and exits on SIGTERM.
    let programs = Programs { swarmd: programs.web.clone(), ..programs };
    let options = LabOptions { host, ..LabOptions::new(programs) };
    Some(Lab::new(options).unwrap())
}

fn connect(target: SocketAddr) -> anyhow::Result<()> {
    TcpStream::connect_timeout(&target, Duration::from_secs(1))?;
    Ok(())
}

#[test]
fn nodes_can_be_unplugged_and_restarted_and_leave_nothing_behind() {
    let Some(mut lab) = new_lab(HostOptions::default()) else { return };
    let dir = lab.dir().to_owned();
    for _ in 0..2 {
        let index = lab.add_node().unwrap();
        lab.node(index).launch_daemon().unwrap();
    }
    let fetch_page = |lab: &Lab, index: usize| lab.fetch(lab.node(index).address(), WEB_PORT, "/");
    for index in 0..2 {
        let name = lab.node(index).name().to_owned();
        wait_ok("a page", || {
            let page = fetch_page(&lab, index)?;
            ensure!(page.contains(&name), page);
            Ok(())
        });
    }

    lab.node(0).unplug().unwrap();
    assert!(fetch_page(&lab, 0).is_err(), "a disconnected node does not respond");
    lab.node(0).plug().unwrap();
    wait_until("the node to be reachable", || Ok(fetch_page(&lab, 0).is_ok()));

    let pid = lab.node(0).pids_of("web").unwrap()[0];
    assert!(lab.node(0).memory_kib(pid).unwrap() > 0);
    lab.node(0).stop_daemon(Signal::TERM).unwrap();
    assert!(lab.node(0).pids_of("web").unwrap().is_empty());
    assert!(lab.node(0).stop_daemon(Signal::TERM).is_err(), "the process no longer exists");

    lab.node_mut(1).power_off();
    assert!(fetch_page(&lab, 1).is_err());
    assert!(lab.node(1).pids_of("web").is_err(), "a node that is off runs no commands");
    lab.node_mut(1).power_on().unwrap();
    lab.node(1).launch_daemon().unwrap();
    wait_until("the node to be reachable again", || Ok(fetch_page(&lab, 1).is_ok()));

    assert!(lab.node(1).cpu_time().unwrap() > Duration::ZERO);

    let namespaces = lab.namespaces();
    let cgroup = Cgroup::new(dir.file_name().unwrap().to_str().unwrap());
    assert!(!cgroup.directories().is_empty());
    drop(lab);
    assert!(cgroup.directories().is_empty());
    assert!(!dir.exists());
    for namespace in namespaces {
        assert!(!Path::new("/run/netns").join(&namespace).exists(), "{namespace} is left");
    }
}

#[test]
fn systemd_cgroups_are_mounted_like_systemd_mounts_them() {
    let host = HostOptions { systemd_cgroups: true, ..HostOptions::default() };
    let Some(mut lab) = new_lab(host) else { return };
    lab.add_node().unwrap();
    let pid = lab.node(0).pid().unwrap();
    let mounts = std::fs::read_to_string(format!("/proc/{pid}/mountinfo")).unwrap();
    let cgroups: Vec<&str> = mounts
        .lines()
        // The fifth field is the mount point.
        .filter(|line| line.split(' ').nth(4).unwrap().starts_with("/sys/fs/cgroup"))
        .collect();
    assert!(!cgroups.is_empty(), "{mounts}");
    for mount in &cgroups {
        assert!(mount.contains("nosuid,nodev,noexec"), "{mount}");
        assert!(mount.contains(" shared:"), "{mount}");
    }
    // With cgroup version 1, a read-only tmpfs contains one mount per hierarchy.
    assert_eq!(cgroups.len() > 1, cgroup::version() == Version::V1, "{mounts}");
    if cgroups.len() > 1 {
        assert!(cgroups[0].contains(" /sys/fs/cgroup ro,"), "{}", cgroups[0]);
        assert!(mounts.contains(" /sys/fs/cgroup/unified "), "{mounts}");
        assert!(mounts.contains(" /sys/fs/cgroup/memory "), "{mounts}");
    }
}

/// Runs this test again on an imitation of a laptop with Docker and systemd-resolved.
#[test]
fn nodes_do_not_notice_the_services_of_the_host() {
    let Some(mut lab) = new_lab(HostOptions::default()) else { return };
    if !Path::new("/run/is-imitation").exists() {
        let script = "mount -t tmpfs tmpfs /run; cd /run
            mkdir -p upper work systemd/resolve user/1000
            mount -t overlay -o lowerdir=/etc,upperdir=upper,workdir=work overlay /etc
            echo nameserver 127.0.0.53 >systemd/resolve/stub-resolv.conf
            ln -sf ../run/systemd/resolve/stub-resolv.conf /etc/resolv.conf; mkdir -p /etc/docker
            touch is-imitation docker.sock systemd/resolve/resolv.conf /etc/docker/daemon.json
            exec \"$0\" --exact nodes_do_not_notice_the_services_of_the_host >&2";
        let mut again = Command::new("unshare");
        run(again.args(["--mount", "sh", "-ec", script]).arg(std::env::current_exe().unwrap()))
            .unwrap();
        return;
    }
    lab.add_node().unwrap();
    let script = "cat /etc/resolv.conf; find /etc/docker /run ! -type d; ls /run/user";
    let seen = run(lab.node(0).command("sh").unwrap().args(["-ec", script])).unwrap();
    let expected = "nameserver 10.0.0.2\n/run/systemd/resolve/stub-resolv.conf\n1000\n";
    assert_eq!(seen, expected);
}

#[test]
fn ipv6_autoconf_configures_address_and_default_route() {
    let host = HostOptions { ipv6_autoconf: true, ..HostOptions::default() };
    let Some(mut lab) = new_lab(host) else { return };
    lab.add_node().unwrap();
    let net = lab.node(0).net();
    let default_routes =
        |interface: &str| net.ip(&format!("-6 route show default dev {interface}"));
    // The lab runs an IPv6 router. `proto ra` marks the routes from a router advertisement.
    wait_until("a default route", || Ok(default_routes("eth0")?.contains("proto ra")));
    let addresses = net.ip("-6 addr show dev eth0 scope global").unwrap();
    let advertised_prefix = "fd79::"; // The private constant `AUTOCONF_PREFIX` of the lab.
    assert!(addresses.contains(advertised_prefix), "{addresses}");

    // On a veth pair that this router does not reach, an advertisement from `b0` gives the node a
    // second default route, through `a0`.
    for command in ["link add a0 type veth peer b0", "link set a0 up", "link set b0 up"] {
        net.ip(command).unwrap();
    }
    let prefix = Ipv6Addr::new(0xfd66, 0, 0, 0, 0, 0, 0, 0);
    wait_until("a route through a0", || {
        lab.node(0).inside(|| ipv6::send_router_advertisement("b0", prefix))?;
        Ok(default_routes("a0")?.contains("proto ra"))
    });
}

/// The private network connects all nodes and one further host, on which `in_private` runs code.
#[test]
fn private_network_is_reachable_through_first_node_only() {
    let host = HostOptions { second_interface: true, ..HostOptions::default() };
    let Some(mut lab) = new_lab(host) else { return };
    lab.add_node().unwrap();
    lab.add_node().unwrap();
    for address in lab.private_addresses() {
        let listener = lab.in_private(|| Ok(TcpListener::bind((address, 0))?)).unwrap();
        let target = listener.local_addr().unwrap();
        for node in lab.nodes() {
            node.inside(|| connect(target)).unwrap();
        }
        // A host outside of the cluster routes to the target through the first node.
        assert!(lab.outside(|| connect(target)).is_err(), "the node does not forward yet");
        let forwarding_switch = match address {
            IpAddr::V4(_) => "/proc/sys/net/ipv4/ip_forward",
            IpAddr::V6(_) => "/proc/sys/net/ipv6/conf/all/forwarding",
        };
        lab.node(0).inside(|| Ok(std::fs::write(forwarding_switch, "1")?)).unwrap();
        lab.outside(|| connect(target)).unwrap();
    }
}

#[test]
fn state_disk_has_fixed_size_and_survives_power_off() {
    let host = HostOptions { state_disk_mib: Some(DISK_MIB), ..HostOptions::default() };
    let Some(mut lab) = new_lab(host) else { return };
    lab.add_node().unwrap();
    let dir = lab.node(0).state_dir();
    std::fs::write(dir.join("kept"), "kept").unwrap();
    let disk_bytes = usize::try_from(DISK_MIB << 20).unwrap();
    let error = std::fs::write(dir.join("large"), vec![1; disk_bytes]).unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::StorageFull);

    lab.node_mut(0).power_off();
    lab.node_mut(0).power_on().unwrap();
    let dir = lab.node(0).state_dir();
    assert_eq!(std::fs::read_to_string(dir.join("kept")).unwrap(), "kept");
}

#[test]
#[cfg_attr(not(target_arch = "x86_64"), ignore = "at-time needs x86-64")]
fn at_time_sets_the_clock_of_running_and_later_programs() {
    let Some(lab) = new_lab(HostOptions::default()) else { return };
    let socket = lab.dir().join("clock.sock");
    // Bash's `printf` reads the clock in the running process, whereas `date` is a new one.
    let mut child = Command::new(lab.programs().node_init.with_file_name("at-time"))
        .arg("--control")
        .arg(&socket)
        .args(["1000000000", "bash", "-c", "while read; do printf '%(%Y)T '; date +%Y; done"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut read_years = || {
        writeln!(child.stdin.as_ref().unwrap()).unwrap();
        lines.next().unwrap().unwrap()
    };
    assert_eq!(read_years(), "2001 2001");
    for (time, years) in [("2000000000", "2033 2033"), ("1500000000", "2017 2017")] {
        let mut control = UnixStream::connect(&socket).unwrap();
        writeln!(control, "{time}").unwrap();
        assert_eq!(std::io::read_to_string(control).unwrap(), "ok");
        assert_eq!(read_years(), years);
    }
    assert!(child.wait().unwrap().success());
}
