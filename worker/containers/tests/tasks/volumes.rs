//! Volumes of tasks: data, owners, removal, and volumes that do not respond.

use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::sync::Arc;

use executor::Error;
use futures::future::join_all;
use image::ImportChanges;
use test_machine::{busybox, skip, until, with_timeout};
use types::container_spec::{Mount, MountKind};
use types::volume::VolumeOptions;
use types::{Task, TaskState};

use crate::machine::{Machine, advance_to, output, run, sh, with_spec};

/// Imports the image `application`, which declares `/data` as a volume. `busybox::archive` gives
/// its files the owner 999 and the mode 750.
fn import_application(machine: &Machine) {
    let files = [("data/", ""), ("data/seed", "from the image"), ("srv/app/file", "app")];
    let mut changes = ImportChanges::default();
    changes.config.cmd = vec!["true".to_owned()];
    changes.config.volumes = vec!["/data".to_owned()];
    let name = Some("application".parse().unwrap());
    let images = machine.executor().images();
    let archive = busybox::archive(&files).unwrap();
    images.import(&*archive, name, changes, &mut |_progress| {}).unwrap();
}

fn volume(source: &str, target: &str, options: VolumeOptions) -> Mount {
    Mount {
        kind: MountKind::Volume,
        source: source.to_owned(),
        target: target.into(),
        volume: options,
        ..Mount::default()
    }
}

fn db_mounts() -> Vec<Mount> {
    vec![volume("db", "/data", VolumeOptions::default())]
}

/// A task with the ID `number` that uses the image of [`import_application`].
fn application(number: u128, script: &str, mounts: Vec<Mount>) -> Task {
    with_spec(sh(number, script), |spec| {
        spec.container.image = "application".into();
        spec.container.mounts = mounts;
    })
}

#[tokio::test]
async fn data_survives_tasks_and_restarts() {
    let Some(mut machine) = Machine::new() else { return };
    import_application(&machine);
    let script = "cat /data/seed; stat -c ' %u %a' /data; echo new > /data/seed; echo x > /data/x";
    let first = output(&machine, application(1, script, db_mounts())).await;
    // The volume gets the owner (999) and the mode (750) of the directory in the image.
    assert_eq!(first, "from the image 999 750");
    machine.reopen();
    let second = output(&machine, application(2, "cat /data/seed /data/x", db_mounts())).await;
    assert_eq!(second, "new\nx", "files are copied to empty volumes only");
    let summary = machine.volumes().get("db").unwrap();
    assert!(summary.tasks.is_empty());
    let data = summary.mountpoint.unwrap();
    assert_eq!(data.metadata().unwrap().uid(), 999);
    machine.volumes().remove("db").await.unwrap();
    assert!(!data.exists());
}

#[tokio::test]
async fn declared_volume_is_writable_and_removed_with_its_task() {
    let Some(machine) = Machine::new() else { return };
    import_application(&machine);
    let script = "cat /data/seed; echo; echo new > /data/seed && cat /data/seed
        (echo x > /x) 2>/dev/null || echo read-only";
    let mut task =
        with_spec(application(1, script, vec![]), |spec| spec.container.read_only = true);
    let controller = machine.controller(&task);
    advance_to(&*controller, &mut task, TaskState::Ready).await;
    let volumes = machine.volumes().list();
    let [summary] = volumes.as_slice() else { panic!("{volumes:?}") };
    // An anonymous volume has a name of 64 hexadecimal digits. Test tasks are named `web.4`.
    assert_eq!(summary.volume.name.len(), 64);
    assert_eq!(summary.tasks, ["web.4"]);
    let refused = machine.volumes().remove(&summary.volume.name).await.unwrap_err();
    assert!(refused.to_string().contains("in use by task web.4"), "{refused}");
    let data = summary.mountpoint.clone().unwrap();
    assert!(data.exists());
    // `output` continues the task with a new controller, and removes it.
    drop(controller);
    assert_eq!(output(&machine, task).await, "from the image\nnew\nread-only");
    assert!(machine.volumes().list().is_empty() && !data.exists());
}

#[tokio::test]
async fn options_of_volumes_are_applied() {
    let Some(machine) = Machine::new() else { return };
    import_application(&machine);
    let no_copy = VolumeOptions { no_copy: true, ..VolumeOptions::default() };
    let subpath = VolumeOptions { subpath: "a/b".to_owned(), ..VolumeOptions::default() };
    let mut memory = VolumeOptions::default();
    let options = [("type", "tmpfs"), ("device", "tmpfs"), ("o", "size=1m,mode=750")]
        .map(|(key, value)| (key.to_owned(), value.to_owned()));
    memory.driver_config.options = options.into();
    let read_only = Mount { read_only: true, ..volume("db", "/fixed", VolumeOptions::default()) };
    let script = "ls /data; mkdir -p /data/a/b; echo x > /data/a/b/c
        stat -f -c %T /memory; stat -c %a /memory; touch /fixed/x 2>/dev/null || echo refused";
    let mounts =
        vec![volume("db", "/data", no_copy), volume("memory", "/memory", memory), read_only];
    let seen = output(&machine, application(1, script, mounts)).await;
    // `ls` prints nothing, because the files of the image are not copied into `db`.
    assert_eq!(seen, "tmpfs\n750\nrefused");
    let mounts = vec![volume("db", "/part", subpath)];
    assert_eq!(output(&machine, application(2, "cat /part/c", mounts)).await, "x");
    let missing = VolumeOptions { subpath: "nowhere".to_owned(), ..VolumeOptions::default() };
    let mounts = vec![volume("db", "/part", missing)];
    let (status, _) = run(&machine, application(3, "true", mounts)).await;
    assert_eq!(status.state, TaskState::Rejected);
    assert!(status.err.contains("no file or directory \"nowhere\""), "{}", status.err);
}

#[tokio::test]
async fn image_is_mounted_read_only() {
    let Some(machine) = Machine::new() else { return };
    import_application(&machine);
    let mount = |target: &str, subpath: &str| {
        let mut mount = Mount {
            kind: MountKind::Image,
            source: "application".to_owned(),
            target: target.into(),
            ..Mount::default()
        };
        mount.image.subpath = subpath.to_owned();
        mount
    };
    let script = "cat /all/srv/app/file /app/file; touch /app/x 2>/dev/null || echo refused";
    let task = with_spec(sh(1, script), |spec| {
        spec.container.mounts = vec![mount("/all", ""), mount("/app", "srv/app")];
    });
    // The file, which has no line break, is printed through both mounts.
    assert_eq!(output(&machine, task).await, "appapprefused");
}

/// The daemon, the shim or the machine can crash while the files of an image are copied.
#[tokio::test]
async fn interrupted_copy_is_repeated() {
    let Some(mut machine) = Machine::new() else { return };
    import_application(&machine);
    let mut task = application(1, "true", db_mounts());
    advance_to(&*machine.controller(&task), &mut task, TaskState::Ready).await;
    let data = machine.volumes().get("db").unwrap().mountpoint.unwrap();
    assert!(!data.with_file_name("copying").exists(), "the copy is complete");
    machine.controller(&task).remove().await.unwrap();

    // A crash in the middle of the copy leaves the marker file `copying` and a truncated file.
    std::fs::write(data.with_file_name("copying"), "").unwrap();
    std::fs::write(data.join("seed"), "from").unwrap();
    machine.reopen();
    let seen = output(&machine, application(2, "cat /data/seed", db_mounts())).await;
    assert_eq!(seen, "from the image");
}

/// A node that seemed to be down can return, and then have both a task and its replacement.
#[tokio::test]
async fn task_waits_until_its_predecessor_has_stopped() {
    let Some(machine) = Machine::new() else { return };
    import_application(&machine);
    // The old task ignores the stop signal.
    let mut old = application(1, "trap '' TERM; while true; do sleep 1; done", db_mounts());
    let old_controller = machine.controller(&old);
    advance_to(&*old_controller, &mut old, TaskState::Running).await;
    let stopped = Task { desired_state: TaskState::Shutdown, ..old.clone() };
    old_controller.update(Arc::new(stopped)).await.unwrap();
    let mut new = application(2, "true", db_mounts());
    new.service_id = types::ServiceId::from_number(99); // The service was created again.
    let new_controller = machine.controller(&new);
    advance_to(&*new_controller, &mut new, TaskState::Starting).await;
    let waiting = with_timeout(new_controller.start()).await.unwrap_err();
    let text = format!("waiting for task {} to stop, which uses the same volumes", old.id);
    assert_eq!(waiting, Error::Temporary(text));
    old_controller.terminate().await.unwrap();
    advance_to(&*new_controller, &mut new, TaskState::Complete).await;
    assert_eq!(new.status.state, TaskState::Complete, "{:?}", new.status);
}

#[tokio::test]
async fn predecessor_whose_shim_is_unreachable_is_awaited_and_stopped() {
    let Some(machine) = Machine::new() else { return };
    import_application(&machine);
    let script = "trap 'echo stopped > /data/log; exit' TERM; while true; do sleep 0.05; done";
    let mut old = application(1, script, db_mounts());
    let old_controller = machine.controller(&old);
    advance_to(&*old_controller, &mut old, TaskState::Running).await;
    std::fs::remove_file(machine.container_dir(&old).join(runtime::state::SOCKET_FILE)).unwrap();
    let stopped = Task { desired_state: TaskState::Shutdown, ..old.clone() };
    old_controller.update(Arc::new(stopped)).await.unwrap();
    let mut new = application(2, "cat /data/log", db_mounts());
    let new_controller = machine.controller(&new);
    advance_to(&*new_controller, &mut new, TaskState::Starting).await;
    let waiting = with_timeout(new_controller.start()).await.unwrap_err();
    assert!(matches!(waiting, Error::Temporary(_)), "{waiting}");
    until("the old task has stopped", async || old_controller.shutdown().await.is_ok()).await;
    assert_eq!(output(&machine, new).await, "stopped");
}

fn plugin_mounts(name: &str, plugin: &str) -> Vec<Mount> {
    let mut options = VolumeOptions::default();
    options.driver_config.name = plugin.to_owned();
    vec![volume(name, "/data", options)]
}

#[tokio::test]
async fn plugins_provide_volumes() {
    let Some(machine) = Machine::new() else { return };
    let remote = machine.dir.path().join("remote");
    std::fs::create_dir(&remote).unwrap();
    machine.start_plugin("remote", &remote);
    let write = with_spec(sh(1, "echo hi > /data/file"), |spec| {
        spec.container.mounts = plugin_mounts("media", "remote");
    });
    assert_eq!(output(&machine, write).await, "");
    assert_eq!(std::fs::read_to_string(remote.join("file")).unwrap(), "hi\n");

    let missing = with_spec(sh(2, "true"), |spec| {
        spec.container.mounts = plugin_mounts("other", "absent");
    });
    let (status, _) = run(&machine, missing).await;
    assert_eq!(status.state, TaskState::Rejected);
    assert!(status.err.contains("volume plugin absent failed"), "{}", status.err);
}

/// A file system whose server never responds.
struct HangingFileSystem {
    dir: std::path::PathBuf,
    /// Closing the FUSE device aborts the waiting requests.
    _device: std::fs::File,
}

impl HangingFileSystem {
    /// Returns `None` if FUSE is not available.
    fn mount(dir: &Path) -> Option<Self> {
        std::fs::create_dir(dir).unwrap();
        let device = std::fs::OpenOptions::new().read(true).write(true).open("/dev/fuse").ok()?;
        // The root mode is `S_IFDIR` in octal.
        let text = format!("fd={},rootmode=40000,user_id=0,group_id=0", device.as_raw_fd());
        let options = std::ffi::CString::new(text).unwrap();
        let flags = rustix::mount::MountFlags::empty();
        rustix::mount::mount("hanging", dir, "fuse", flags, options.as_c_str()).ok()?;
        Some(Self { dir: dir.to_owned(), _device: device })
    }
}

impl Drop for HangingFileSystem {
    fn drop(&mut self) {
        rustix::mount::unmount(&self.dir, rustix::mount::UnmountFlags::DETACH).unwrap();
    }
}

/// Lets three tasks per CPU wait for `plugin`, which is more than the node creates at a time.
/// Checks that other tasks still run, and that the waiting tasks can be removed.
async fn check_waiting_tasks(machine: &Machine, plugin: &str) {
    let cpus = std::thread::available_parallelism().unwrap().get();
    let stuck: Vec<_> = (0..cpus * 3)
        .map(|number| {
            // The IDs begin at 10, so that they differ from those of the other tasks below.
            let task = with_spec(sh(10 + number as u128, "true"), |spec| {
                spec.container.mounts = plugin_mounts(&format!("media{number}"), plugin);
            });
            machine.controller(&task)
        })
        .collect();
    let preparing = join_all(stuck.iter().map(|controller| controller.prepare()));
    let other_tasks = async {
        assert_eq!(output(machine, sh(1, "echo fine")).await, "fine");
        assert_eq!(output(machine, sh(2, "echo fine")).await, "fine");
    };
    tokio::select! {
        prepared = preparing => panic!("{plugin} does not respond: {prepared:?}"),
        () = other_tasks => {}
    }
    let removals = stuck.iter().map(async |controller| {
        controller.shutdown().await.unwrap();
        controller.remove().await.unwrap();
    });
    with_timeout(join_all(removals)).await;
    until("the containers are removed", async || machine.containers().is_empty()).await;
    let mut volumes = machine.volumes().list().into_iter();
    assert!(volumes.all(|volume| volume.tasks.is_empty()));
}

#[tokio::test(flavor = "multi_thread")]
async fn volumes_that_do_not_respond_block_only_their_tasks() {
    let Some(machine) = Machine::new() else { return };
    let plugins = machine.dir.path().join("plugins");
    std::fs::create_dir_all(&plugins).unwrap();
    let _plugin_that_never_responds = UnixListener::bind(plugins.join("silent.sock")).unwrap();
    check_waiting_tasks(&machine, "silent").await;
    let Some(hanging) = HangingFileSystem::mount(&machine.dir.path().join("hanging")) else {
        return skip("FUSE is not available");
    };
    machine.start_plugin("hanging", &hanging.dir);
    check_waiting_tasks(&machine, "hanging").await;
}
