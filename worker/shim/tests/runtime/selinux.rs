//! SELinux labels of processes and files. Requires a kernel with a policy.

use std::path::Path;

use runtime::spec::{MountSource, Propagation, Relabel, RuntimeMount, SelinuxContext};
use runtime::volume::VolumeData;
use runtime::{Container, Runtime, RuntimeOptions, RuntimeSpec};
use test_machine::{TIMEOUT, skip, with_timeout};

use crate::harness::{Host, tmpfs_mount};
use crate::volumes::volume;

/// The SELinux label of a file, without the trailing NUL byte.
fn file_label(path: impl AsRef<Path>) -> String {
    const LABEL_BYTES_MAX: usize = 200;
    let mut value = [0; LABEL_BYTES_MAX];
    let length = rustix::fs::lgetxattr(path.as_ref(), "security.selinux", &mut value)
        .unwrap_or_else(|errno| panic!("{}: {errno}", path.as_ref().display()));
    let text = String::from_utf8_lossy(&value[..length]);
    text.trim_end_matches('\0').to_owned()
}

/// Splits a label of the form `user:role:type:level`.
fn type_and_level(label: &str) -> (&str, &str) {
    let mut parts = label.splitn(4, ':').skip(2);
    (parts.next().unwrap(), parts.next().unwrap())
}

/// The label of a program that `exec` starts in the container.
async fn label_of_program(container: &Container) -> String {
    let args = ["cat", "/proc/self/attr/current"].map(String::from);
    let result = with_timeout(container.exec(&args, TIMEOUT)).await.unwrap();
    assert_eq!(result.code, 0, "{}", result.output);
    result.output.trim_end_matches('\0').to_owned()
}

/// An environment in which containers have labels; `None` skips the test.
fn selinux_host() -> Option<Host> {
    if !Path::new("/sys/fs/selinux/enforce").exists() {
        skip("the kernel has no SELinux policy");
        return None;
    }
    let mut host = Host::new()?;
    let options = RuntimeOptions { selinux_enabled: true, ..host.options.clone() };
    host.runtime = Runtime::new(options).unwrap();
    Some(host)
}

#[tokio::test]
async fn files_have_the_label_of_the_container() {
    let Some(host) = selinux_host() else { return };
    let dir_with_file = |name: &str| {
        let path = host.create_dir(name);
        std::fs::write(path.join("file"), "").unwrap();
        path
    };
    let volume_dir = dir_with_file("volume");
    let source = MountSource::Bind {
        path: dir_with_file("bound"),
        propagation: Propagation::Private,
        recursive: true,
        writable_below: false,
        relabel: Relabel::Private,
    };
    let bind = RuntimeMount { target: "/bound".to_owned(), source, readonly: false };
    let spec = RuntimeSpec {
        mounts: vec![bind, tmpfs_mount("/tmp")],
        volumes: vec![volume("/data", VolumeData::Directory(volume_dir.clone()))],
        ..host.sh("echo > /made; exec sleep 1000")
    };
    let container = host.start("labeled", &spec).await;
    let exec_label = label_of_program(&container).await;
    let (_, level) = type_and_level(&exec_label);
    let root = format!("/proc/{}/root", container.pid());
    let paths = "/ /bin/busybox /dev /dev/null /dev/pts /dev/shm /dev/mqueue /etc/hosts /tmp /bound \
                 /bound/file";
    for path in paths.split(' ') {
        let label = file_label(format!("{root}{path}"));
        assert_eq!(type_and_level(&label), ("container_file_t", level), "{path}");
    }
    // The level `s0` has no categories, so all containers can read the image and use the volume.
    for (path, expected) in [
        (host.image.join("bin/busybox"), ("container_ro_file_t", "s0")),
        (host.options.state_dir.join("labeled/upper"), ("container_file_t", level)),
        (volume_dir.join("file"), ("container_file_t", "s0")),
        (volume_dir, ("container_file_t", "s0")),
    ] {
        assert_eq!(type_and_level(&file_label(&path)), expected, "{}", path.display());
    }
    container.kill().await.unwrap();
}

#[tokio::test]
async fn processes_have_their_own_label_or_the_requested_one() {
    let Some(host) = selinux_host() else { return };
    let mut labels = Vec::new();
    for id in ["a", "b"] {
        let container = host.start(id, &host.sh("exec sleep 1000")).await;
        let exec_label = label_of_program(&container).await;
        let (kind, _) = type_and_level(&exec_label);
        assert_eq!(kind, "container_t", "{exec_label}");
        let attribute = format!("/proc/{}/attr/current", container.pid());
        let init_label = std::fs::read_to_string(attribute).unwrap();
        assert_eq!(init_label.trim_end_matches('\0'), exec_label);
        labels.push(exec_label);
    }
    assert_ne!(labels[0], labels[1]);
    let spec_with = |selinux| RuntimeSpec { selinux, ..host.sh("cat /proc/self/attr/current") };
    let custom_level = SelinuxContext { level: "s0:c1,c2".to_owned(), ..SelinuxContext::default() };
    let run = host.run(&spec_with(custom_level)).await;
    assert!(run.stdout.contains(":container_t:s0:c1,c2"), "{run:?}");
    let disabled = SelinuxContext { disable: true, ..SelinuxContext::default() };
    let run = host.run(&spec_with(disabled)).await;
    assert!(!run.stdout.contains("container_t"), "{run:?}");
    let unknown = SelinuxContext { kind: "no_such_type_t".to_owned(), ..SelinuxContext::default() };
    let error = host.try_run(&spec_with(unknown)).await.unwrap_err().to_string();
    assert!(error.contains("does not permit this label"), "{error}");
}
