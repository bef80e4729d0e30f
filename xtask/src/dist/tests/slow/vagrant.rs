//! Tests of `deploy/vagrant`. Ubuntu has no Vagrant, so they run it in a Debian system of its own.

use std::fs::File;

use super::*;

/// Runs a command in `deploy/vagrant`, within the system `$ROOT`. Its `/tmp` is `$TEMPORARY`.
const ENTER: &str = r#"
    mount --rbind /dev "$ROOT/dev"
    mount --rbind /proc "$ROOT/proc"
    mount --bind -o ro "$SOURCES" "$ROOT/mnt"
    mount --bind "$TEMPORARY" "$ROOT/tmp"
    exec chroot "$ROOT" env -C /mnt/deploy/vagrant PATH=/tmp:/usr/bin "$@""#;

/// The root of a system with Vagrant, which later runs use again. Prints why the test is skipped.
fn vagrant_system() -> Option<PathBuf> {
    if !has_root() || !has_tool("mmdebstrap") {
        return None;
    }
    let root = target_directory().unwrap().join("vagrant-system");
    // The other tests wait for this lock, so that the system is created only once.
    let lock = File::create(root.with_extension("lock")).unwrap();
    lock.lock().unwrap();
    if !root.exists() {
        let incomplete = root.with_extension("incomplete");
        remove_dir_if_exists(&incomplete).unwrap();
        // If it is interrupted, the mounts of mmdebstrap end with this namespace.
        let mut create = Command::new("unshare");
        create.args([
            "--mount",
            "mmdebstrap",
            "--quiet",
            "--variant=essential",
            "--format=directory",
        ]);
        create.args(["--dpkgopt=force-unsafe-io", "--include=vagrant,vagrant-libvirt", "bookworm"]);
        if let Err(error) = output(create.arg(&incomplete)) {
            println!("missing: cannot create a Debian system: {error:#}");
            return None;
        }
        std::fs::rename(incomplete, &root).unwrap();
    }
    Some(root)
}

/// A command without a network. It finds the files of `directory` in `/tmp`, also programs.
fn in_system(root: &Path, directory: &TempDir, program: &str) -> Command {
    let mut command = Command::new("unshare");
    command.args(["--mount", "--net", "sh", "-ec", ENTER, "sh", program]).env_clear();
    command.env("ROOT", root).env("SOURCES", build::root()).env("TEMPORARY", &directory.path);
    command.envs([
        ("PATH", "/usr/sbin:/usr/bin:/sbin:/bin"),
        ("HOME", "/tmp"),
        ("LANG", "C.UTF-8"),
        ("VAGRANT_HOME", "/tmp/home"),
        ("VAGRANT_DOTFILE_PATH", "/tmp/state"),
    ]);
    command
}

#[test]
fn vagrantfile_is_valid() {
    let Some(system) = vagrant_system() else { return };
    let directory = TempDir::new("vagrant");
    for name in ["swarmd.tar.gz", "swarmd.tar.gz.sha256"] {
        std::fs::write(directory.join(name), "").unwrap();
    }
    let validate = |archive: &str| {
        let mut command = in_system(&system, &directory, "vagrant");
        command.arg("validate");
        output(command.env("SWARM_ARCHIVE", archive).env("SWARM_MANAGERS", "3"))
    };
    // The libvirt plugin also validates the settings of its machines.
    validate("/tmp/swarmd.tar.gz").unwrap();
    for (invalid, message) in
        [("/missing.tar.gz", "no such file"), ("http://example.org/a.tar.gz", "use an https URL")]
    {
        let error = validate(invalid).unwrap_err().to_string();
        assert!(error.contains(message), "{error}");
    }
}

/// Prints the name and source of the first machine's box for each provider.
const PRINT_BOXES: &str = r#"
    vagrantfile = Vagrant::Environment.new.vagrantfile
    boxes = Vagrant::BoxCollection.new(Pathname.new(ENV["VAGRANT_HOME"]))
    %i[virtualbox libvirt].each do |provider|
      vm = vagrantfile.machine_config(:"manager-1", provider, boxes, nil, false)[:config].vm
      puts [vm.box, Array(vm.box_url).first].join(" ")
    end"#;

/// The default boxes are downloaded without Vagrant's catalog. An empty `SWARM_BOX` selects them.
#[test]
fn vagrant_needs_no_registry_and_takes_any_box() {
    let Some(system) = vagrant_system() else { return };
    let directory = TempDir::new("boxes");
    let boxes = |setting: &str| {
        let mut ruby = in_system(&system, &directory, "ruby");
        ruby.args(["-rvagrant", "-e", PRINT_BOXES]);
        output_of_success(ruby.env("SWARM_BOX", setting))
    };
    // Each output has two lines: one for VirtualBox and one for libvirt.
    let defaults = boxes("");
    assert_eq!(defaults.matches(" https://dl.rockylinux.org/").count(), 2);
    assert!(defaults.contains("-Vbox.") && defaults.contains("-Libvirt."));
    assert_eq!(boxes("my/debian"), "my/debian \n".repeat(2));
    for (setting, end) in [
        ("https://example.org/a", " https://example.org/a\n"),
        ("boxes/a.box", "/deploy/vagrant/boxes/a.box\n"),
    ] {
        let found = boxes(setting);
        assert!(found.starts_with("swarm-") && found.ends_with(end), "{found}");
    }
}

/// Runs the step of `vagrant up` that downloads a box, nested as providers do it, and prints the
/// address instead of downloading.
const PRINT_DOWNLOAD: &str = r#"
    include Vagrant::Action
    environment = Vagrant::Environment.new
    machine = environment.machine(:"manager-1", :libvirt)
    Builtin::HandleBox.define_method(:call) { |env| puts env[:machine].config.vm.box_url }
    Condition = Struct.new(:app, :env) { def call(env) = app.call(env) }
    steps = Builder.build(Builtin::Call, Condition) { |_, nested| nested.use Builtin::HandleBox }
    environment.action_runner.run(steps, machine: machine, action_name: :machine_action_up)"#;

/// Stands in for curl. Only the address that ends with `$ANSWERING` exists.
const CURL: &str = r#"#!/bin/sh
case $* in *"$ANSWERING") ;; *) exit 22 ;; esac
"#;

#[test]
fn vagrant_downloads_the_box_from_the_address_that_answers() {
    let Some(system) = vagrant_system() else { return };
    let directory = TempDir::new("box-address");
    tree::create(&directory.join("curl"), CURL.as_bytes(), 0o755).unwrap();
    let download = |answering: &str, setting: &str| {
        let mut ruby = in_system(&system, &directory, "ruby");
        ruby.args(["-rvagrant", "-e", PRINT_DOWNLOAD]);
        output(ruby.env("ANSWERING", answering).env("SWARM_BOX", setting))
    };
    for ending in ["64.vagrant.libvirt.box", "64.box"] {
        let address = download(ending, "").unwrap();
        assert!(address.ends_with(&format!("{ending}\n")), "{address}");
    }
    let error = download("nothing", "").unwrap_err().to_string();
    assert!(error.contains("SWARM_BOX=URL vagrant up"), "{error}");
    assert_eq!(download("nothing", "https://example.org/a").unwrap(), "https://example.org/a\n");
}
