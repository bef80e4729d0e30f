//! SELinux labels of processes and files. Requires a kernel with a policy.

use std::path::Path;

use runtime::spec::{MountSource, Propagation, Relabel, RuntimeMount, SelinuxContext};
use runtime::volume::{VolumeData, VolumeMount};
use runtime::{Container, Runtime, RuntimeOptions, RuntimeSpec};
use test_machine::{TIMEOUT, skip, with_timeout};

use crate::harness::Host;

/// The SELinux label of a file, without the trailing NUL byte.
fn label(path: impl AsRef<Path>) -> String {
    let mut value = [0; 200];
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
fn host() -> Option<Host> {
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
    let Some(host) = host() else { return };
    let dir = |name: &str| {
        let path = host.dir.path().join(name);
        std::fs::create_dir(&path).unwrap();
        std::fs::write(path.join("file"), "").unwrap();
        path
    };
    let bound = dir("bound");
    let volume = dir("volume");
    let mount =
        |target: &str, source| RuntimeMount { target: target.to_owned(), source, readonly: false };
    let bind = MountSource::Bind {
        path: bound,
        propagation: Propagation::Private,
        recursive: true,
        writable_below: false,
        relabel: Relabel::Private,
    };
    let tmpfs = MountSource::Tmpfs { size_bytes: None, mode: None };
    let spec = RuntimeSpec {
        mounts: vec![mount("/bound", bind), mount("/tmp", tmpfs)],
        volumes: vec![VolumeMount {
            target: "/data".to_owned(),
            data: VolumeData::Directory(volume.clone()),
            subpath: String::new(),
            readonly: false,
            copy: false,
        }],
        ..host.sh("echo > /made; exec sleep 1000")
    };
    let container = host.start("a", &spec).await;
    let exec_label = label_of_program(&container).await;
    let (_, level) = type_and_level(&exec_label);
    let root = format!("/proc/{}/root", container.pid());
    let paths = "/ /bin/busybox /dev /dev/null /dev/pts /dev/shm /dev/mqueue /etc/hosts /tmp /bound \
                 /bound/file";
    for path in paths.split(' ') {
        let label = label(format!("{root}{path}"));
        assert_eq!(type_and_level(&label), ("container_file_t", level), "{path}");
    }
    for (path, expected) in [
        (host.image.join("bin/busybox"), ("container_ro_file_t", "s0")),
        (host.options.state_dir.join("a/upper"), ("container_file_t", level)),
    ] {
        assert_eq!(type_and_level(&label(&path)), expected, "{}", path.display());
    }
    // A volume has the level `s0` without categories, so that all containers can access it.
    for path in [volume.clone(), volume.join("file")] {
        assert_eq!(type_and_level(&label(&path)), ("container_file_t", "s0"), "{}", path.display());
    }
    container.kill().await.unwrap();
}

#[tokio::test]
async fn processes_have_their_own_label_or_the_requested_one() {
    let Some(host) = host() else { return };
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
