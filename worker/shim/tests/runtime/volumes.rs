//! Volumes in containers, and containers and images that try to escape through them.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use runtime::secrets::{ContainerSecrets, MountTarget, SecretMount};
use runtime::volume::{FileSystem, VolumeData, VolumeMount};
use runtime::{ContentFile, RuntimeSpec};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use test_machine::with_timeout;

use crate::harness::Host;

/// How many containers are started during the swaps of a [`Racer`].
pub(crate) const RACE_ATTEMPTS: usize = 30;

/// A writable mount of a whole volume, into which nothing is copied from the image.
pub(crate) fn volume(target: &str, data: VolumeData) -> VolumeMount {
    VolumeMount {
        target: target.into(),
        data,
        subpath: String::new(),
        readonly: false,
        copy: false,
    }
}

/// A relative path to an absolute one, with enough `..` to reach the root from a test's files.
pub(crate) fn relative_to_any_directory(path: &Path) -> String {
    format!("../../../../../../..{}", path.display())
}

/// Swaps two files continuously in a thread, until it is dropped.
pub(crate) struct Racer {
    stop: Arc<AtomicBool>,
    /// Returns the number of swaps.
    thread: Option<std::thread::JoinHandle<u64>>,
}

impl Racer {
    pub(crate) fn start(first: PathBuf, second: PathBuf) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let thread = std::thread::spawn({
            let stop = Arc::clone(&stop);
            move || {
                let mut swaps = 0;
                while !stop.load(Ordering::Relaxed) {
                    renameat_with(CWD, &first, CWD, &second, RenameFlags::EXCHANGE).unwrap();
                    swaps += 1;
                }
                swaps
            }
        });
        Self { stop, thread: Some(thread) }
    }
}

impl Drop for Racer {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        let swaps = self.thread.take().unwrap().join().unwrap();
        assert!(std::thread::panicking() || swaps > 100, "too few swaps for a race: {swaps}");
    }
}

pub(crate) fn is_empty(dir: &Path) -> bool {
    std::fs::read_dir(dir).unwrap().count() == 0
}

#[tokio::test]
async fn volumes_provide_directories_file_systems_and_images() {
    let Some(host) = Host::new() else { return };
    let data = host.create_dir("data");
    let lower = host.create_dir("lower");
    let upper = host.create_dir("upper");
    std::fs::write(lower.join("a"), "lower ").unwrap();
    std::fs::write(lower.join("b"), "lower ").unwrap();
    std::fs::write(upper.join("b"), "upper ").unwrap();
    let tmpfs = FileSystem {
        fs_type: "tmpfs".into(),
        device: "tmpfs".into(),
        options: "size=1m,mode=700,noexec".into(),
    };
    let spec = RuntimeSpec {
        volumes: vec![
            volume("/image", VolumeData::Image(vec![upper, lower])),
            // This volume is listed before its parent, so the runtime must sort them.
            volume("/data/memory", VolumeData::FileSystem(tmpfs)),
            volume("/data", VolumeData::Directory(data.clone())),
        ],
        ..host.sh("cat /image/a /image/b; touch /image/x 2>/dev/null || echo refused
             echo x > /data/x; echo y > /data/memory/y
             grep ' /data/memory ' /proc/self/mountinfo | grep -c noexec")
    };
    let run = host.run(&spec).await;
    // The upper layer hides `b` of the lower, the image is read-only, and the tmpfs is `noexec`.
    assert_eq!(run.stdout, "lower upper refused\n1\n", "{run:?}");
    assert_eq!(std::fs::read(data.join("x")).unwrap(), b"x\n");
    assert!(is_empty(&data.join("memory")), "mounted only in the container");
    assert!(!host.has_mounts());
}

/// As in Docker, `hosts`, `hostname` and `resolv.conf` are mounted over a volume, so names resolve.
#[tokio::test]
async fn volume_on_etc_does_not_hide_generated_files() {
    let Some(host) = Host::new() else { return };
    let data = host.create_dir("data");
    let mut spec = RuntimeSpec {
        hostname: "inside".into(),
        volumes: vec![VolumeMount {
            copy: true,
            ..volume("/etc", VolumeData::Directory(data.clone()))
        }],
        ..host.sh("cat /etc/hostname; grep -c inside /etc/hosts; grep -c web /etc/passwd")
    };
    // The generated files have the hostname, and the copied `passwd` has the image's user `web`.
    assert_eq!(host.run(&spec).await.stdout, "inside\n1\n1\n");
    assert_eq!(std::fs::read(data.join("hostname")).unwrap(), b"", "only a mount point");
    // The same applies to a read-only volume.
    spec.volumes[0].data = VolumeData::Directory(host.create_dir("read-only"));
    spec.volumes[0].readonly = true;
    assert_eq!(host.run(&spec).await.stdout, "inside\n1\n1\n");
}

/// CVE-2017-1002101 and CVE-2021-25741 of Kubernetes: a container replaces the subpath of its
/// volume with a link to the host.
#[tokio::test]
async fn subpath_cannot_leave_the_volume() {
    let Some(host) = Host::new() else { return };
    let data = host.create_dir("data");
    let outside = host.create_dir("outside");
    std::fs::create_dir(data.join("sub")).unwrap();
    symlink(&outside, data.join("link")).unwrap();
    symlink("../outside", data.join("up")).unwrap();
    let with_subpath = |subpath: &str| RuntimeSpec {
        volumes: vec![VolumeMount {
            subpath: subpath.into(),
            ..volume("/data", VolumeData::Directory(data.clone()))
        }],
        ..host.sh("echo escaped > /data/x")
    };
    for subpath in ["link", "up", "sub/../../outside", "/proc/1/root"] {
        host.try_run(&with_subpath(subpath)).await.unwrap_err();
    }
    {
        let _racer = Racer::start(data.join("sub"), data.join("link"));
        for _ in 0..RACE_ATTEMPTS {
            // The container may fail because of the race, but must not change the host.
            let _ = host.try_run(&with_subpath("sub")).await;
        }
    }
    assert!(is_empty(&outside));
    let is_written = |dir: &str| data.join(dir).join("x").exists();
    assert!(is_written("sub") || is_written("link"), "some containers found the directory");
}

/// CVE-2022-23648 of containerd: the image decides which files are copied to its volume.
#[tokio::test]
async fn volume_never_receives_files_of_the_host() {
    let Some(host) = Host::new() else { return };
    let data = host.create_dir("data");
    let outside = host.create_dir("outside");
    std::fs::write(outside.join("secret"), "").unwrap();
    let relative = relative_to_any_directory(&outside);
    let targets = [outside.to_str().unwrap(), &relative, "/proc/1/root/etc", "/proc/self/cwd"];
    for (number, target) in targets.into_iter().enumerate() {
        let layer = host.create_dir(&format!("layer-{number}"));
        symlink(target, layer.join("data")).unwrap();
        let spec = RuntimeSpec {
            layers: vec![layer, host.image.clone()],
            volumes: vec![VolumeMount {
                copy: true,
                ..volume("/data", VolumeData::Directory(data.clone()))
            }],
            ..host.sh("true")
        };
        // Either result is safe: a missing target is created in the container, `/proc` is refused.
        let _ = host.try_run(&spec).await;
        assert!(is_empty(&data), "{target}");
    }
}

/// CVE-2021-30465 of runc: a volume that another container changes contains the target of a second
/// volume.
#[tokio::test]
async fn target_in_another_volume_stays_in_the_container() {
    let Some(host) = Host::new() else { return };
    let shared = host.create_dir("shared");
    let inner = host.create_dir("inner");
    let outside = host.create_dir("outside");
    std::fs::create_dir(shared.join("dir")).unwrap();
    symlink(&outside, shared.join("link")).unwrap();
    let spec = RuntimeSpec {
        volumes: vec![
            volume("/shared", VolumeData::Directory(shared.clone())),
            VolumeMount { copy: true, ..volume("/shared/dir/below", VolumeData::Directory(inner)) },
        ],
        ..host.sh("true")
    };
    {
        let _racer = Racer::start(shared.join("dir"), shared.join("link"));
        for _ in 0..RACE_ATTEMPTS {
            // The container may fail because of the race, but must not change the host.
            let _ = host.try_run(&spec).await;
        }
    }
    assert!(is_empty(&outside), "no file was created outside");
    assert!(!host.has_mounts());
}

/// The runtime creates the working directory (CVE-2024-45310) and the mount points of secrets and
/// configs. A link that another container swaps into a volume must not lead them to the host.
#[tokio::test]
async fn working_directory_and_secrets_in_a_volume_stay_in_the_container() {
    let Some(host) = Host::new() else { return };
    let shared = host.create_dir("shared");
    let outside = host.create_dir("outside");
    std::fs::create_dir(shared.join("dir")).unwrap();
    symlink(&outside, shared.join("link")).unwrap();
    let spec = RuntimeSpec {
        cwd: "/shared/dir/work".into(),
        volumes: vec![volume("/shared", VolumeData::Directory(shared.clone()))],
        ..host.sh("true")
    };
    let file = ContentFile { path: "key".into(), uid: 0, gid: 0, mode: 0o400, data: b"secret" };
    let mut created = 0;
    {
        let _racer = Racer::start(shared.join("dir"), shared.join("link"));
        for number in 0..RACE_ATTEMPTS {
            let mount = host.runtime.content_mount(std::slice::from_ref(&file)).unwrap();
            let target = MountTarget::Files(vec![("key".into(), "/shared/dir/secret".into())]);
            let secrets =
                ContainerSecrets { env: vec![], mounts: vec![SecretMount { mount, target }] };
            let id = format!("race-{number}");
            let creating = host.runtime.create_with(&id, &spec, secrets);
            // The container may fail because of the race, but must not change the host.
            if let Ok(container) = with_timeout(creating).await {
                created += 1;
                with_timeout(container.remove()).await.unwrap();
            }
        }
    }
    assert!(created > 0, "some containers were created");
    assert!(is_empty(&outside), "no file was created outside");
}
