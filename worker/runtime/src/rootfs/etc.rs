//! Generated files: hostname, hosts and resolv.conf in `/etc`, `/etc/mtab` and `/.dockerenv`.

use std::io::Write as _;
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt;

use rustix::fs::{Mode, OFlags};

use crate::container_root::{ContainerRoot, Leaf};
use crate::error::{ErrorContext, Result, Step};
use crate::selinux;
use crate::spec::{HostEntry, Namespace, RuntimeSpec};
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
pub(super) fn add_dockerenv_and_mtab(root: &ContainerRoot, spec: &RuntimeSpec) {
    // Programs detect Docker by these files. Containers that its API does not show have no ID.
    if spec.docker_id.is_empty() {
        return;
    }
    let flags = OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let mode = Mode::from_raw_mode(0o755);
    let _ = rustix::fs::openat(root, ".dockerenv", flags, mode);
    if let Ok(etc) = root.ensure(Step::Mount, "/etc", Leaf::Directory) {
        let _ = rustix::fs::symlinkat("/proc/mounts", &etc, "mtab");
    }
}

/// Writes the files to `etc/` in the container's directory, which must be the working directory.
pub(crate) fn write(config: &ShimConfig, hostname: &str) -> Result<()> {
    let spec = &config.spec;
    // A host can lack these files, and its containers must start all the same.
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
    let [hosts_paths, hostname_paths, resolv_paths] = FILES;
    write_file(config, hosts_paths, &hosts_file(base_hosts, spec, hostname))?;
    write_file(config, hostname_paths, &format!("{hostname}\n"))?;
    write_file(config, resolv_paths, &resolv)
}

fn write_file(config: &ShimConfig, (target, path): (&str, &str), text: &str) -> Result<()> {
    let opened =
        std::fs::File::options().write(true).create(true).truncate(true).mode(0o644).open(path);
    let mut file = opened.during(Step::EtcFiles, target)?;
    file.write_all(text.as_bytes()).during(Step::EtcFiles, target)?;
    selinux::set_label(&file, config.file_label()).during(Step::EtcFiles, target)
}

fn hosts_file(base: String, spec: &RuntimeSpec, hostname: &str) -> String {
    let mut text = base;
    if !text.is_empty() && !text.ends_with('\n') {
        text.push('\n');
    }
    // Unless `extra_hosts` has an address for the hostname, it resolves to the loopback address.
    let has_hostname_entry =
        spec.extra_hosts.iter().any(|entry| entry.names.iter().any(|name| name == hostname));
    if spec.network == Namespace::Own && !has_hostname_entry {
        text.extend(["127.0.0.1\t", hostname, "\n"]);
    }
    let to_line = |entry: &HostEntry| format!("{}\t{}\n", entry.address, entry.names.join(" "));
    text.extend(spec.extra_hosts.iter().map(to_line));
    text
}

/// Removes name servers with loopback addresses from the host's `resolv.conf`, because another
/// network namespace cannot reach them.
fn without_loopback_servers(text: &str) -> String {
    let is_loopback_server = |line: &str| {
        let words: Vec<&str> = line.split_ascii_whitespace().collect();
        let ["nameserver", address, ..] = words[..] else { return false };
        address.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
    };
    text.lines().filter(|line| !is_loopback_server(line)).flat_map(|line| [line, "\n"]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::Dns;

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
    fn resolv_conf_has_configured_or_reachable_servers() {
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
