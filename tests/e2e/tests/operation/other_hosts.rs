//! Hosts that differ from the one that built the programs: other NSS modules, unprivileged
//! containers. The version that a node shows is also tested on such a host.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::ensure;
use harness::cgroup::Cgroup;
use harness::{Programs, busybox, eventually, has_containers, leftovers, run, wait_ok, wait_until};
use rustix::fs::inotify;

/// Gives a host the interface `eth0`, and creates a swarm on it.
const INIT_SWARM: &str = "ip link add eth0 type bridge; ip address add 10.0.0.1/24 dev eth0
    ip link set eth0 up; swarmctl init --advertise-addr 10.0.0.1 >/dev/null";

/// A single node in namespaces without a connection to any network.
struct Host {
    dir: tempfile::TempDir,
    /// `unshare`, whose child `cat` is PID 1 and keeps the namespaces alive until its input closes.
    holder: Child,
    /// The PID of that `cat`, as seen from outside the namespaces.
    init_pid: String,
    /// Flags of `unshare` and `nsenter` for further namespaces, such as `--user`.
    namespace_flags: &'static [&'static str],
    daemon: Option<Child>,
}

impl Host {
    /// Creates the namespaces. The programs are in `bin` of the working directory, because other
    /// users may not reach their usual place.
    fn new(namespace_flags: &'static [&'static str]) -> Option<Self> {
        let programs = programs()?;
        let dir = tempfile::Builder::new().prefix("swarm-host-").tempdir().unwrap();
        // The root of a user namespace is another user here, and must be able to write.
        fs::set_permissions(&dir, fs::Permissions::from_mode(0o777)).unwrap();
        // `$0` is the directory of the programs, and `$@` the flags for the inner namespaces.
        let script = "mkdir bin && mount --bind \"$0\" bin && exec unshare \"$@\" --net --mount \
            --pid --kill-child --mount-proc cat";
        let holder = Command::new("unshare")
            .args(["--mount", "sh", "-c", script])
            .arg(programs.swarmd.parent().unwrap())
            .args(namespace_flags)
            .current_dir(&dir)
            .stdin(Stdio::piped())
            .spawn()
            .unwrap();
        let children = format!("/proc/{0}/task/{0}/children", holder.id());
        let init_pid = wait_ok("the namespaces", || {
            let pid = fs::read_to_string(&children)?.trim().to_owned();
            let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
            ensure!(name == "cat\n", name); // The child has not executed `cat` yet.
            Ok(pid)
        });
        Some(Self { dir, holder, init_pid, namespace_flags, daemon: None })
    }

    /// The name of the host's cgroup, which is that of its unique directory.
    fn cgroup(&self) -> &str {
        self.dir.path().file_name().unwrap().to_str().unwrap()
    }

    /// A command that runs `setup_outside` before it enters the namespaces, then `script` in them.
    fn command(&self, setup_outside: &str, script: &str) -> Command {
        let mut command = Command::new("sh");
        command
            .args(["-ec", &format!("{setup_outside}\nexec nsenter \"$@\""), "sh"])
            .args(["--target", &self.init_pid, "--net", "--mount", "--pid", "--wd"])
            .args(self.namespace_flags)
            .args(["sh", "-ec", script])
            .env_clear()
            .env("PATH", format!("{}/bin:/usr/sbin:/usr/bin:/sbin:/bin", self.dir.path().display()))
            .env("HOME", self.dir.path())
            .env("LD_LIBRARY_PATH", self.dir.path()) // A test puts its NSS module there.
            .env("SWARM_HOST", format!("unix://{}/run/sock", self.dir.path().display()));
        command
    }

    /// Returns the output of a script, with its errors. The exit status is ignored.
    fn sh(&self, script: &str) -> String {
        let output = self.command("", &format!("exec 2>&1\n{script}")).output().unwrap();
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    /// Starts the daemon after the script `setup_outside` of [`Self::command`], if not empty.
    fn start_daemon(&mut self, setup_outside: &str) {
        let script = format!(
            "ip link set lo up; mkdir run; mount -t tmpfs tmpfs run; echo {{}} >daemon.json
            exec swarmd --config-file daemon.json --state-dir $PWD/state --run-dir $PWD/run \
            --socket $PWD/run/sock --cgroup-parent {}/containers 2>log",
            self.cgroup()
        );
        self.daemon = Some(self.command(setup_outside, &script).spawn().unwrap());
        let is_ready = || Ok(self.sh("swarmctl version >/dev/null && echo ok") == "ok");
        eventually("the daemon", is_ready).unwrap_or_else(|_| panic!("{}", self.sh("cat log")));
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        drop(self.holder.stdin.take());
        let _ = self.daemon.as_mut().map(Child::wait);
        let _ = self.holder.wait();
        let _ = Cgroup::new(self.cgroup()).remove();
    }
}

fn programs() -> Option<Programs> {
    has_containers().then(Programs::for_test)
}

/// Creates a file, and returns a function that tells whether it was opened since the last call.
fn watch_opens(path: &Path, content: &str) -> impl Fn() -> bool + use<> {
    fs::write(path, content).unwrap();
    let events =
        inotify::init(inotify::CreateFlags::NONBLOCK | inotify::CreateFlags::CLOEXEC).unwrap();
    inotify::add_watch(&events, path, inotify::WatchFlags::OPEN).unwrap();
    move || rustix::io::read(&events, &mut [0; 4096]).is_ok()
}

#[test]
fn programs_load_no_name_service_of_the_host() {
    // The daemon resolves the name for the first command, and the client for the second.
    for command in [
        "swarmctl image pull registry.test/app",
        "swarmctl login -u a --password-stdin registry.test <password",
    ] {
        let Some(mut host) = Host::new(&[]) else { return };
        let has_loaded_module = watch_opens(&host.dir.path().join("libnss_probe.so.2"), "");
        let has_read_hosts =
            watch_opens(&host.dir.path().join("hosts"), "127.0.0.1 registry.test\n");
        // `libnss_probe.so.2` is the NSS module `probe`.
        let configure = "printf '%s: probe files\\n' hosts services passwd group >nsswitch
            mount --bind nsswitch /etc/nsswitch.conf; mount --bind hosts /etc/hosts; echo a >password";
        assert_eq!(host.sh(configure), "");
        host.start_daemon("");
        has_read_hosts(); // Discards the events of the daemon's start.
        // The command runs in the background, because it retries for several seconds.
        host.sh(&format!("{command} >/dev/null 2>&1 &"));
        wait_until("the lookup", || Ok(has_read_hosts()));
        assert!(!has_loaded_module(), "{command}");
        host.sh("getent hosts registry.test");
        assert!(has_loaded_module(), "other programs use the module");
    }

    // A program that links any name lookup of glibc contains the path of nscd's socket. Programs
    // that do not restrict their name services must not contain it.
    let Some(programs) = programs() else { return };
    let looks_up_names = |name: &str| {
        let program = programs.swarmd.with_file_name(name);
        assert!(program.is_file(), "{name}");
        run(Command::new("grep").args(["-qF", "/var/run/nscd"]).arg(program)).is_ok()
    };
    assert!(looks_up_names("swarmctl"));
    for name in ["swarm-shim", "swarm-datapath", "swarm-proxy"] {
        assert!(!looks_up_names(name), "{name} must call use_builtin_name_services");
    }
}

#[test]
fn node_shows_the_version_of_its_program() {
    let Some(mut host) = Host::new(&[]) else { return };
    host.start_daemon("");
    let version = host.sh("swarmd --version").replace("swarmd ", "");
    assert_eq!(version.split('+').next(), Some(env!("CARGO_PKG_VERSION")));
    assert_eq!(host.sh("swarmctl version -f {{.Server.Version}}"), version);
    host.sh(INIT_SWARM);
    let is_listed = || Ok(host.sh("swarmctl node ls --format {{.EngineVersion}}") == version);
    wait_until("the version of the node", is_listed);
}

/// Creates a node with 65536 IDs and cgroups of its own, as LXC does.
fn unprivileged_node() -> Option<Host> {
    let mut host = Host::new(&["--user"])?;
    for map in ["uid_map", "gid_map"] {
        fs::write(format!("/proc/{}/{map}", host.init_pid), "0 100000 65536").unwrap();
    }
    let mut delegation_script = String::new();
    for hierarchy in leftovers::cgroups("") {
        let cgroup = hierarchy.join(host.cgroup());
        let path = cgroup.display();
        delegation_script += &format!("mkdir -p {path}/daemon; chown -R 100000:100000 {path}\n");
        if hierarchy.join("cgroup.controllers").exists() {
            // With version 2, only a process of a delegated cgroup can use it.
            delegation_script += &format!("echo $$ >{path}/daemon/cgroup.procs\n");
        }
    }
    host.start_daemon(&delegation_script);
    Some(host)
}

/// Writes an image with the device 1:3 (`/dev/null`), a hard link, and a file of the user `owner`.
fn write_image(path: &Path, owner: u64) {
    let base = busybox::archive(&[("old/a", "a"), ("data/a", "a")]).unwrap();
    // An archive ends with two empty blocks of 512 bytes.
    let mut archive = tar::Builder::new(base[..base.len() - 1024].to_vec());
    let mut header = tar::Header::new_gnu();
    header.set_size(0);
    header.set_mode(0o666);
    header.set_uid(owner);
    header.set_entry_type(tar::EntryType::Char);
    header.set_device_major(1).unwrap();
    header.set_device_minor(3).unwrap();
    archive.append_data(&mut header, "device", &[][..]).unwrap();
    header.set_entry_type(tar::EntryType::Regular);
    archive.append_data(&mut header, "owned", &[][..]).unwrap();
    header.set_entry_type(tar::EntryType::Link);
    archive.append_link(&mut header, "data/b", "data/a").unwrap();
    fs::write(path, archive.into_inner().unwrap()).unwrap();
}

#[test]
fn node_works_in_a_user_namespace() {
    let Some(host) = unprivileged_node() else { return };
    write_image(&host.dir.path().join("base.tar"), 65534);
    write_image(&host.dir.path().join("unmapped.tar"), 70000); // An owner beyond the 65536 IDs.
    // Each row is a script and its output.
    #[rustfmt::skip]
    let steps = [
        // Files that a layer removes stay removed, so the pattern `/own*` matches nothing.
        ("swarmctl image import base.tar base >/dev/null; mkdir context
          printf 'FROM base\\nRUN rm -r /old /owned; mkdir /old; touch /old/b' >context/Dockerfile
          swarmctl build -q -t app context >/dev/null; swarmctl image save -o app.tar app
          swarmctl image rm app >/dev/null; swarmctl builder prune -af >/dev/null
          swarmctl image load -i app.tar >/dev/null
          swarmctl run --rm app sh -c 'echo /old/* /own*'", "/old/b /own*"),
        // A device works, and the file in the volume keeps both of its hard links.
        ("swarmctl run --rm -u web -v data:/data --device /dev/zero:/dev/other --oom-score-adj -900 \
          --ulimit memlock=-1 app sh -c 'head -c 1 /dev/other >/dev/null && stat -c %h /data/b'", "2"),
        // A copied file belongs to the root of the container.
        ("swarmctl run -d --name app app sleep 99 >/dev/null; swarmctl cp daemon.json app:/file
          swarmctl exec app stat -c %u /file", "0"),
        // An overlay network with a secret, and then a published port. Only the machine's root may be
        // able to open /dev/net/tun.
        (&format!("{INIT_SWARM} --no-encrypt-all
          swarmctl network create -d overlay --attachable net >/dev/null
          echo hello | swarmctl secret create s - >/dev/null
          swarmctl service create -d --name web --network net -p 81:80 --secret s app \
          nc -ll -p 80 -e cat /run/secrets/s >/dev/null 2>&1
          timeout 30 swarmctl run --rm --network net app \
          sh -c 'until nc web 80; do :; done 2>/dev/null'"), "hello"),
        ("timeout 30 sh -c 'until busybox nc 10.0.0.1 81; do :; done 2>/dev/null'", "hello"),
    ];
    for (script, expected) in steps {
        assert_eq!(host.sh(script), expected, "{script}\n{}", host.sh("cat log"));
    }
    // These commands need IDs or privileges that the namespace lacks, and must say so.
    for command in [
        "image import unmapped.tar large",
        "run --rm -u 70000 app true",
        "run --rm --group-add 70000 app true",
        "run --rm --storage-opt size=1g app true",
        "run --rm --mount type=volume,dst=/d,volume-opt=type=ext4,volume-opt=device=/dev/null app true",
    ] {
        let output = host.sh(&format!("swarmctl {command}"));
        assert!(output.contains("user namespace"), "{command}: {output}");
    }
}
