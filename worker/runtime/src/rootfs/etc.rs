//! Generated files in `/etc`: hostname, hosts and resolv.conf.

use std::fmt::Write as _;
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt;

use rustix::fs::{Mode, OFlags};

use crate::container_root::{ContainerRoot, Leaf};
use crate::error::{ErrorContext, Result, Step};
use crate::selinux;
use crate::spec::{Namespace, RuntimeSpec};
use crate::state::ShimConfig;

/// Each file as its path in the container, and its path in the container's directory on the host.
pub(super) const FILES: [(&str, &str); 3] = [
    ("/etc/hosts", "etc/hosts"),
    ("/etc/hostname", "etc/hostname"),
    ("/etc/resolv.conf", "etc/resolv.conf"),
];

/// Start of every `/etc/hosts`, as in Docker.
const LOOPBACK_HOSTS: &str = "\
127.0.0.1\tlocalhost
::1\tlocalhost ip6-localhost ip6-loopback
fe00::\tip6-localnet
ff00::\tip6-mcastprefix
ff02::1\tip6-allnodes
ff02::2\tip6-allrouters
";

/// Adds `/.dockerenv` and `/etc/mtab`, as in a container of Docker. Errors are ignored: an image
/// can have something else at these paths, and the container also runs without them.
pub(super) fn add_markers(root: &ContainerRoot, spec: &RuntimeSpec) {
    // Only containers with an ID in Docker's API get these files.
    if spec.docker_id.is_empty() {
        return;
    }
    let flags = OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let mode = Mode::from_raw_mode(0o755);
    drop(rustix::fs::openat(root, ".dockerenv", flags, mode));
    if let Ok(etc) = root.ensure(Step::Mount, "/etc", Leaf::Directory) {
        let _ = rustix::fs::symlinkat("/proc/mounts", &etc, "mtab");
    }
}

/// Writes the files to `etc/` in the working directory.
pub(crate) fn write(config: &ShimConfig, hostname: &str) -> Result<()> {
    let spec = &config.spec;
    let read_host_file = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let base_hosts = match spec.network {
        Namespace::Host => read_host_file("/etc/hosts"),
        Namespace::Own | Namespace::Join(_) => LOOPBACK_HOSTS.to_owned(),
    };
    let resolv = match (&spec.dns, &spec.network) {
        (Some(dns), _) => dns.to_string(),
        (None, Namespace::Host) => read_host_file("/etc/resolv.conf"),
        (None, Namespace::Own | Namespace::Join(_)) => {
            without_loopback_servers(&read_host_file("/etc/resolv.conf"))
        }
    };
    // In the order of `FILES`.
    let texts = [hosts_file(base_hosts, spec, hostname), format!("{hostname}\n"), resolv];
    for ((target, path), text) in FILES.into_iter().zip(texts) {
        let write = || -> std::io::Result<()> {
            let mut options = std::fs::OpenOptions::new();
            let mut file =
                options.write(true).create(true).truncate(true).mode(0o644).open(path)?;
            std::io::Write::write_all(&mut file, text.as_bytes())?;
            Ok(selinux::set_label(&file, config.file_label())?)
        };
        write().during(Step::EtcFiles, target)?;
    }
    Ok(())
}

fn hosts_file(mut text: String, spec: &RuntimeSpec, hostname: &str) -> String {
    if !text.is_empty() && !text.ends_with('\n') {
        text.push('\n');
    }
    // Unless `extra_hosts` has an address for the hostname, it resolves to the loopback address.
    let has_hostname_entry =
        spec.extra_hosts.iter().any(|entry| entry.names.iter().any(|name| name == hostname));
    if spec.network == Namespace::Own && !has_hostname_entry {
        let _ = writeln!(text, "127.0.0.1\t{hostname}");
    }
    for entry in &spec.extra_hosts {
        let _ = writeln!(text, "{}\t{}", entry.address, entry.names.join(" "));
    }
    text
}

/// Removes name servers with loopback addresses from the host's `resolv.conf`, because another
/// network namespace cannot reach them.
fn without_loopback_servers(text: &str) -> String {
    let is_reachable = |line: &&str| {
        let mut words = line.split_ascii_whitespace();
        let address = match (words.next(), words.next()) {
            (Some("nameserver"), Some(address)) => address.parse::<IpAddr>(),
            _ => return true,
        };
        !address.is_ok_and(|address| address.is_loopback())
    };
    let mut kept: String = text.lines().filter(is_reachable).collect::<Vec<_>>().join("\n");
    if !kept.is_empty() {
        kept.push('\n');
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::{Dns, HostEntry};

    #[test]
    fn hosts_file_contains_hostname_and_extra_hosts() {
        let entry = |address: &str, names: &[&str]| HostEntry {
            address: address.parse().unwrap(),
            names: names.iter().map(|name| String::from(*name)).collect(),
        };
        let without_address = RuntimeSpec {
            extra_hosts: vec![entry("10.0.0.3", &["db", "database"])],
            ..RuntimeSpec::default()
        };
        let text = hosts_file(LOOPBACK_HOSTS.to_owned(), &without_address, "web");
        assert!(text.ends_with("127.0.0.1\tweb\n10.0.0.3\tdb database\n"), "{text}");
        let with_address =
            RuntimeSpec { extra_hosts: vec![entry("fd00::5", &["web"])], ..RuntimeSpec::default() };
        let text = hosts_file(LOOPBACK_HOSTS.to_owned(), &with_address, "web");
        assert!(text.ends_with("ff02::2\tip6-allrouters\nfd00::5\tweb\n"), "{text}");
        let host = RuntimeSpec { network: Namespace::Host, ..RuntimeSpec::default() };
        assert_eq!(hosts_file("1.2.3.4 x".to_owned(), &host, "web"), "1.2.3.4 x\n");
    }

    #[test]
    fn resolvers() {
        let dns = Dns {
            nameservers: vec!["127.0.0.11".parse().unwrap()],
            search: vec!["a".into(), "b".into()],
            options: vec!["ndots:0".into()],
        };
        assert_eq!(dns.to_string(), "nameserver 127.0.0.11\nsearch a b\noptions ndots:0\n");
        let of_host = "# c\nnameserver 127.0.0.53\nnameserver 9.9.9.9\nnameserver ::1\nsearch x\n";
        assert_eq!(without_loopback_servers(of_host), "# c\nnameserver 9.9.9.9\nsearch x\n");
        assert_eq!(without_loopback_servers(""), "");
    }
}
