//! Tests of the scripts in `deploy` that use the package manager and the firewall of a host.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use super::*;

/// Locks a file as apt and dpkg do, prints a line, and keeps the lock until its input ends. In this
/// Perl script, 6 is `F_SETLK`, and `pack` builds a `struct flock` of the type 1, `F_WRLCK`.
const HOLD_LOCK: &str = r#"
    open(my $file, ">", $ARGV[0]) or die $!;
    fcntl($file, 6, my $lock = pack("s x30", 1)) or die $!;
    syswrite(STDOUT, "locked\n");
    <STDIN>"#;

#[test]
fn apt_waits_for_each_lock_and_says_so() {
    if !has_tool("apt-get") || !has_tool("perl") {
        return;
    }
    std::thread::scope(|scope| {
        scope.spawn(|| assert_apt_waits("update", "var/lib/apt/lists/lock"));
        scope.spawn(|| assert_apt_waits("install", "var/lib/dpkg/lock-frontend"));
        scope.spawn(|| assert_apt_waits("install", "var/lib/dpkg/lock"));
        scope.spawn(|| assert_apt_waits("install", "var/cache/apt/archives/lock"));
    });
}

/// Runs an action of apt-get in an empty system, in which another process holds `lock` at first.
fn assert_apt_waits(action: &str, lock: &str) {
    let directory = TempDir::new(&lock.replace('/', "-"));
    let root = &directory.path;
    for file in [
        "etc/apt/apt.conf.d/empty",
        "etc/apt/preferences.d/empty",
        "etc/apt/sources.list",
        "var/cache/apt/archives/lock",
        "var/lib/apt/lists/lock",
        "var/lib/dpkg/status",
    ] {
        tree::create(&root.join(file), b"", 0o644).unwrap();
    }
    let config = root.join("apt.conf");
    std::fs::write(&config, format!("Dir \"{}\";\n", root.display())).unwrap();
    let apt = || {
        let mut apt = packages::apt_get();
        apt.env("APT_CONFIG", &config).args(["-qq", action]);
        apt
    };

    let mut perl = Command::new("perl");
    perl.args(["-e", HOLD_LOCK]).arg(root.join(lock));
    perl.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut holder = perl.spawn().unwrap();
    let mut holder_lines = BufReader::new(holder.stdout.take().unwrap()).lines();
    assert_eq!(holder_lines.next().unwrap().unwrap(), "locked");

    let mut waiting_apt = apt().stderr(Stdio::piped()).spawn().unwrap();
    let mut messages = BufReader::new(waiting_apt.stderr.take().unwrap()).lines();
    let message = messages.next().unwrap().unwrap();
    let expected = format!("Waiting for the lock {}.", root.join(lock).display());
    assert!(message.starts_with(&expected), "{message}");
    // `wait` closes the input of the holder, which then exits and releases the lock.
    holder.wait().unwrap();
    assert!(waiting_apt.wait().unwrap().success(), "{lock}");

    // Any other error, here an unknown argument, ends the command at once with apt's message.
    let error = output(apt().arg("unknown")).unwrap_err().to_string();
    assert!(error.contains("E: "), "{error}");
}

#[test]
fn cleanup_removes_only_the_firewall_rules_of_the_daemon() {
    if !has_root() || !has_tool("iptables") {
        return;
    }
    // Only the script's loop for the firewall runs: the rest would stop this host's containers.
    let cleanup = std::fs::read_to_string(build::root().join("deploy/cleanup.sh")).unwrap();
    let removal = excerpt(&cleanup, "for iptables in", "\ndone\n");
    // The daemon's rules have the comment "swarmd". The one with "swarmd ports" only looks similar.
    let script = format!(
        "for iptables in iptables ip6tables; do
             $iptables -N DOCKER-USER
             $iptables -A DOCKER-USER -i sw-+ -m comment --comment swarmd -j ACCEPT
             $iptables -A FORWARD -o sw-+ -m comment --comment swarmd -j ACCEPT
             $iptables -A INPUT -m comment --comment 'swarmd ports' -j ACCEPT
         done
         {removal}
         (iptables -S; ip6tables -S) | grep ^-A"
    );
    let remaining = output(Command::new("unshare").args(["--net", "sh", "-euc", &script])).unwrap();
    let foreign_rule = "-A INPUT -m comment --comment \"swarmd ports\" -j ACCEPT\n";
    // The rule remains once for IPv4 and once for IPv6.
    assert_eq!(remaining, foreign_rule.repeat(2));
}
