//! Containers in user namespaces: their users, the owners of files, and their capabilities. The
//! tests of several other modules also run again in user namespaces.

use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::process::Command;

use runtime::spec::Namespace;
use runtime::volume::{VolumeData, VolumeMount};
use runtime::{Runtime, RuntimeSpec};
use test_machine::with_timeout;

use crate::harness::{
    Host, WITH_USER_NAMESPACES, add_capability, bind_mount, exec_script, rerun_with_mounts,
    tmpfs_mount,
};
use crate::volumes::volume;

#[tokio::test]
async fn root_is_an_unprivileged_user_of_the_host() {
    let Some(host) = Host::with_user_namespaces() else { return };
    let container = host.start("c", &host.command(&["sleep", "1000"])).await;
    let remap = host.options.userns_remap.unwrap();
    let root_id = remap.root();
    let status = std::fs::read_to_string(format!("/proc/{}/status", container.pid())).unwrap();
    for name in ["Uid", "Gid"] {
        // These are the real, effective, saved and file system IDs.
        let ids = format!("{name}:\t{root_id}\t{root_id}\t{root_id}\t{root_id}");
        assert!(status.lines().any(|line| line == ids), "{status}");
    }
    let namespace = |pid: &str| std::fs::read_link(format!("/proc/{pid}/ns/user")).unwrap();
    let inside = namespace(&container.pid().to_string());
    assert_ne!(inside, namespace("self"));
    // An exec joins the user namespace. Its map shows the range `START:COUNT` as `0 START COUNT`.
    let script = "readlink /proc/self/ns/user; id -u; id -g; cat /proc/self/uid_map | tr -s ' '";
    let range = remap.to_string().replace(':', " ");
    let expected = format!("{}\n0\n0\n 0 {range}\n", inside.display());
    assert_eq!(exec_script(&container, script).await.output, expected);
    with_timeout(container.remove()).await.unwrap();
}

#[tokio::test]
async fn files_have_the_same_owners_inside_and_on_disk() {
    let Some(host) = Host::with_user_namespaces() else { return };
    let web_volume = host.create_dir("web");
    let empty_volume = host.create_dir("empty");
    let shared = host.create_dir("shared");
    // The user `web` of the image is 1000:1001.
    std::fs::write(host.image.join("etc/web"), "").unwrap();
    chown(host.image.join("etc/web"), Some(1000), Some(1001)).unwrap();
    chown(&web_volume, Some(1000), Some(1001)).unwrap();
    std::fs::write(shared.join("private"), "").unwrap();
    let owner_only = std::fs::Permissions::from_mode(0o600);
    std::fs::set_permissions(shared.join("private"), owner_only).unwrap();
    let volume_mount = |target: &str, path: &std::path::Path| VolumeMount {
        copy: true,
        ..volume(target, VolumeData::Directory(path.to_owned()))
    };
    let spec = RuntimeSpec {
        cwd: "/made/here".into(),
        volumes: vec![volume_mount("/volume", &web_volume), volume_mount("/etc", &empty_volume)],
mounts: vec![bind_mount(&shared, "/shared"), tmpfs_mount("/memory")],
        ..host.sh(
            "stat -c '%u %n' / /bin/busybox /made/here /dev /dev/null /dev/shm /dev/pts/ptmx /memory \
             /proc/1 /proc/1/fd/1 /etc/hosts /etc/passwd | grep -v '^0 '
             stat -c '%u:%g %n' /etc/web /volume /shared; touch /volume/root /etc/root
             touch /shared/x 2>&1 | sed 's/.*: //'; cat /shared/private 2>&1 | sed 's/.*: //'",
        )
    };
    let run = host.run(&spec).await;
    // The first `stat` prints nothing, because root owns all those files. The bind mount is not
    // ID-mapped, so it shows the overflow ID 65534, and root can neither write nor read there.
    let expected = "1000:1001 /etc/web\n1000:1001 /volume\n65534:65534 /shared\n\
                    Permission denied\nPermission denied\n";
    assert_eq!(run.stdout, expected, "{run:?}");
    let owner = |path: std::path::PathBuf| {
        let file = path.metadata().unwrap();
        (file.uid(), file.gid())
    };
    assert_eq!(owner(web_volume.join("root")), (0, 0));
    assert_eq!(owner(empty_volume.join("root")), (0, 0));
    assert_eq!(owner(empty_volume.join("web")), (1000, 1001), "copied from the image");
}

#[tokio::test]
async fn capabilities_apply_to_the_containers_own_namespaces() {
    let Some(host) = Host::with_user_namespaces() else { return };
    let mut spec = host.sh(
        "busybox ip link set lo down && echo network; hostname other && hostname
         mount -t tmpfs tmpfs /mnt && echo mounted
         for path in /sys/firmware /proc/sys /proc/kcore; do busybox umount $path 2>/dev/null && echo $path; done
         cat /proc/sys/net/ipv4/ip_unprivileged_port_start /proc/sys/kernel/shmmni
         mknod /sda b 8 0 2>/dev/null || echo refused",
    );
    // This uses `net.ipv4`, because Linux 6.1 has no `net.core` parameters in user namespaces.
    let port_start = "net.ipv4.ip_unprivileged_port_start";
    let sysctls = [(port_start, "77"), ("kernel.shmmni", "88")];
    spec.sysctls = sysctls.map(|(name, value)| (name.into(), value.into())).into();
    spec.capabilities = add_capability("ALL");
    // The AppArmor profile forbids mounts.
    spec.without_apparmor = true;
    std::fs::create_dir(host.image.join("mnt")).unwrap();
    let run = host.run(&spec).await;
    // The container controls its network, name, mounts and sysctls. It can neither unmount the
    // protected paths nor create a device.
    assert_eq!(run.stdout, "network\nother\nmounted\n77\n88\nrefused\n", "{run:?}");
}

#[tokio::test]
async fn capabilities_do_not_apply_to_the_network_of_the_host() {
    let Some(host) = Host::with_user_namespaces() else { return };
    let spec = RuntimeSpec {
        network: Namespace::Host,
        capabilities: add_capability("NET_ADMIN"),
        // The script sets the current MTU again, so the host is unchanged even if that succeeds.
        ..host.sh("readlink /proc/self/ns/net; mtu=$(cat /sys/class/net/lo/mtu)
             busybox ip link set lo mtu $mtu 2>&1 | sed 's/.*: //'")
    };
    let network = std::fs::read_link("/proc/self/ns/net").unwrap();
    let expected = format!("{}\nOperation not permitted\n", network.display());
    assert_eq!(host.run(&spec).await.stdout, expected);
}

/// Runs the tests that attack or configure containers again, each container in a user namespace.
#[test]
fn other_tests_pass_in_user_namespaces() {
    let output = Command::new(std::env::current_exe().unwrap())
        .args(["escape::", "exec::", "files::", "hostile::", "options::", "volumes::"])
        .env(WITH_USER_NAMESPACES, "1")
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{text}");
}

#[test]
fn unsupported_file_system_is_reported_at_the_start() {
    // The test runs again on a ramfs, which has no ID-mapped mounts. The first run ends here.
    let test = "user_namespaces::unsupported_file_system_is_reported_at_the_start";
    if !rerun_with_mounts(test, "mount -t ramfs ramfs /mnt && export TMPDIR=/mnt") {
        return;
    }
    let Some(host) = Host::new() else { return };
    let mut options = host.options.clone();
    options.userns_remap = Some("default".parse().unwrap());
    let error = Runtime::new(options).unwrap_err().to_string();
    assert!(error.starts_with("user namespaces are not available: "), "{error}");
    assert!(error.contains("Linux 5.19"), "{error}");
}
