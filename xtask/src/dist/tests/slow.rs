//! Tests of the packages and of `deploy` that create Debian systems or need large tools.

mod vagrant;

use std::path::Path;
use std::process::Stdio;

use super::*;

/// Packages of the system in which swarm is installed.
const SYSTEM_PACKAGES: &str = "openrc,iproute2,kmod,mount,procps,rpm,sudo";

/// The releases for which the units and the AppArmor profile are checked here: Debian 11 and 13.
const DEBIAN_CODENAMES: [&str; 2] = ["bullseye", "trixie"];

/// The directory of the programs. Prints why the test is skipped if it lacks root.
fn programs_or_skip() -> Option<PathBuf> {
    if !has_root() {
        return None;
    }
    // By default, the programs are in the directory of the profile.
    let profile_dir = std::env::current_exe().unwrap().ancestors().nth(5).unwrap().to_owned();
    let programs = std::env::var_os(BIN_DIR_VAR).map_or(profile_dir, PathBuf::from);
    for name in PROGRAMS.iter().chain(&DEMO_PROGRAMS) {
        assert!(programs.join(name).exists(), "{name} is not built: run `cargo xtask test NAME`");
    }
    Some(programs)
}

#[test]
fn installation_upgrade_and_removal() {
    let Some(programs) = programs_or_skip() else { return };
    if !has_tool("mmdebstrap") || !has_tool("rpmbuild") {
        return;
    }
    let exe = std::env::current_exe().unwrap();
    // The test program is `target/TRIPLE/PROFILE/build/PACKAGE/HASH/out/TEST`. The Debian system is
    // cached in `target`, under a name that changes with its packages.
    let target_dir = exe.ancestors().nth(7).unwrap();
    let system = target_dir.join(format!("debian-{}.tar", SYSTEM_PACKAGES.replace(',', "-")));
    if let Err(error) = create_system(&system) {
        println!("missing: cannot create a Debian system: {error:#}");
        return;
    }

    let directory = TempDir::new("install");
    let root = directory.join("root");
    let files = directory.join("files");
    std::fs::create_dir(&root).unwrap();
    build::run(Command::new("tar").arg("-xf").arg(system).arg("-C").arg(&root)).unwrap();
    // Compressing the large debug programs would only take time.
    let release = Release { compression: 0, ..release() };
    check_package(&pack(&programs, &files, &release).unwrap(), &release).unwrap();
    // `install_test.sh` also needs the RPM package of an earlier version, and the program `web`.
    let earlier = directory.join("earlier");
    tree::write(&earlier, &programs, &Layout::RPM, &release).unwrap();
    rpm::pack(&earlier, &files.join("earlier"), "1.2.2", &release).unwrap();
    std::fs::copy(programs.join("web"), files.join("web")).unwrap();
    let later = later_programs(&programs, &directory.join("later"));
    pack(&later, &files.join("later"), &Release { version: "1.2.4", ..release }).unwrap();
    let sources = build::root().join("xtask/src/dist");
    let script = files.join("install_test.sh");
    std::fs::copy(sources.join("install_test.sh"), &script).unwrap();
    // `machine.sh` runs `install_test.sh`, which has the assertions, inside the Debian system.
    let mut unshare = Command::new("unshare");
    unshare.args(["--mount", "--pid", "--fork", "--kill-child", "--net", "--uts", "--ipc", "sh"]);
    output_of_success(unshare.arg(sources.join("machine.sh")).args([root, script]));
}

/// Copies the programs to `directory`, with zeros in place of the commit in their version.
fn later_programs(programs: &Path, directory: &Path) -> PathBuf {
    for name in PROGRAMS.iter().chain(&DEMO_PROGRAMS) {
        tree::copy(programs.join(name), &directory.join(name), tree::PROGRAM_MODE).unwrap();
    }
    let mut sed = Command::new("sed");
    let version = env!("CARGO_PKG_VERSION");
    sed.args([
        "-i",
        &format!("s/{version}+[0-9a-f]\\{{8\\}}/{version}+00000000/g"),
        "swarmd",
        "swarmctl",
    ]);
    build::run(sed.env("LC_ALL", "C").current_dir(directory)).unwrap();
    directory.to_owned()
}

#[test]
fn rpm_is_reproducible_for_both_architectures() {
    if !has_tool("rpmbuild") {
        return;
    }
    let directory = TempDir::new("rpm");
    for architecture in ARCHITECTURES {
        let release = Release { architecture: architecture.to_owned(), ..release() };
        // Neither the directory nor a space in its name may change the package.
        let packages = ["first", "second one"].map(|name| {
            let dir = directory.join(name);
            tree::create(&dir.join("files/usr/lib/swarmd/a"), b"content", 0o644).unwrap();
            rpm::pack(&dir.join("files"), &dir, "1.2.3~4.abc", &release).unwrap()
        });
        output(Command::new("cmp").args(&packages)).unwrap();
        let name = output(Command::new("rpm").arg("-qp").arg(&packages[0])).unwrap();
        assert_eq!(name, format!("swarmd-1.2.3~4.abc-1.{architecture}\n"));
    }
}

/// Creates a minimal Debian system with OpenRC, which later runs use again.
fn create_system(archive: &Path) -> Result<()> {
    if archive.exists() {
        return Ok(());
    }
    let incomplete = archive.with_extension("new.tar");
    let mut create = Command::new("mmdebstrap");
    // Without `force-unsafe-io`, dpkg waits for the disk after each file.
    create.args(["--quiet", "--variant=essential", "--dpkgopt=force-unsafe-io"]);
    output(create.args(["--include", SYSTEM_PACKAGES, "bookworm"]).arg(&incomplete))?;
    Ok(std::fs::rename(&incomplete, archive)?)
}

/// Runs `deploy/build.sh` in the system `root`, with the network of this host for its downloads. It
/// builds the workspace `$SOURCES` with the variables `$SETTINGS`, and sees `$PROGRAMS` at `/mnt`.
/// Debian's rustup downloads the toolchain of this host from a directory.
const BUILD_IN_ROOT: &str = r#"
    tar -czf root/sources.tar.gz --exclude=./target --exclude=./.git -C "$SOURCES" .
    cp "$SOURCES/deploy/build.sh" root
    sh "$SOURCES/xtask/src/dist/rust_mirror.sh" root /mirror "$RUST_VERSION"
    # A proxy between this host and the crates can have its own certificate authority.
    cp /etc/ssl/certs/ca-certificates.crt root/authorities.crt
    mount -t proc proc root/proc
    mount --bind -o ro "$PROGRAMS" root/mnt
    chroot root env -i HOME=/root PATH=/usr/sbin:/usr/bin CARGO_HTTP_CAINFO=/authorities.crt \
        RUSTUP_DIST_SERVER=file:///mirror $SETTINGS sh /build.sh /sources.tar.gz /dist 2>&1
    cd root/dist
    sha256sum --check swarmd-*.sha256
    tar -xzf swarmd-*.tar.gz -C ../..
    LC_ALL=C ls . ../var/tmp"#;

/// The script compiles xtask, which packs the programs of the tests. With `COMPILE=1`, it also
/// compiles the programs, which takes as long as all other tests.
#[test]
fn build_script_creates_an_archive_whose_demo_runs() {
    let Some(programs) = programs_or_skip() else { return };
    if !has_tool("mmdebstrap") {
        return;
    }
    let directory = TempDir::new("build");
    let mut create = Command::new("mmdebstrap");
    create.args(["--quiet", "--variant=apt", "--dpkgopt=force-unsafe-io"]);
    if let Err(error) = output(create.arg("trixie").arg(directory.join("root"))) {
        println!("missing: cannot create a Debian system: {error:#}");
        return;
    }
    let settings = match std::env::var_os("COMPILE") {
        Some(_) => String::new(),
        None => format!("{BIN_DIR_VAR}=/mnt"),
    };
    let mut unshare = Command::new("unshare");
    unshare.args(["--mount", "--pid", "--fork", "--kill-child"]);
    unshare.args(["sh", "-ec", BUILD_IN_ROOT]).current_dir(&directory.path);
    unshare.env("SOURCES", build::root()).env("PROGRAMS", programs);
    unshare.env("RUST_VERSION", env!("CARGO_PKG_RUST_VERSION"));
    let log = output_of_success(unshare.env("SETTINGS", settings));
    // The script announces how long its build will take.
    assert!(log.contains(" minutes\n"), "{log}");
    let name = format!("swarmd-{}-{}", env!("CARGO_PKG_VERSION"), release().architecture);
    // `ls` at the end of `BUILD_IN_ROOT` finds only the results, and no temporary files.
    let files = format!(
        ".:\nVERSION-{}\nswarmctl\n{name}.tar.gz\n{name}.tar.gz.sha256\n\n../var/tmp:\n",
        release().architecture
    );
    assert!(log.ends_with(&files), "{log}");

    let mut demo = Command::new(directory.join(name).join("demo"));
    let report = output_of_success(demo.env_clear().env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin"));
    assert!(report.contains("All services kept running."), "{report}");
}

/// Runs a command that must succeed, and returns its output.
fn output_of_success(command: &mut Command) -> String {
    let result = command.output().unwrap();
    let stdout = String::from_utf8_lossy(&result.stdout);
    assert!(result.status.success(), "{stdout}{}", String::from_utf8_lossy(&result.stderr));
    stdout.into_owned()
}

#[test]
fn units_and_profile_are_valid_on_other_distributions() {
    if !has_root() || !has_tool("mmdebstrap") {
        return;
    }
    std::thread::scope(|scope| {
        let runs = DEBIAN_CODENAMES.map(|codename| scope.spawn(move || check_on_debian(codename)));
        for (codename, run) in DEBIAN_CODENAMES.into_iter().zip(runs) {
            match run.join().expect("a thread does not panic") {
                Ok(problems) => assert!(problems.is_empty(), "{codename}: {problems:#?}"),
                Err(error) => println!("missing: cannot create {codename}: {error:#}"),
            }
        }
    });
}

/// Returns the complaints of a Debian release's systemd and AppArmor about our units and profile.
/// An error only means that the system cannot be created, so a failure of the check panics.
fn check_on_debian(codename: &str) -> Result<Vec<String>> {
    let directory = TempDir::new(codename);
    let root = directory.join("root");
    let mut create = Command::new("mmdebstrap");
    create.args(["--quiet", "--variant=extract", "--include=base-files,systemd,apparmor"]);
    output(create.arg(codename).arg(&root))?;

    let files = ["swarmd.service", "swarmd-containers.service"];
    for file in files {
        let unit = Path::new("deploy/systemd").join(file);
        tree::copy(unit, &root.join("run/systemd/system").join(file), 0o644)?;
    }
    tree::copy("deploy/apparmor/swarmd-container", &root.join("profile"), 0o644)?;
    // With `-Q -K`, the parser neither loads nor caches the profile.
    let script = format!(
        "mount --rbind /proc proc; mount --rbind /sys sys
         chroot . systemd-analyze verify --man=no {}
         chroot . apparmor_parser -Q -K /profile || echo swarmd-container is invalid",
        files.join(" ")
    );
    let mut check = Command::new("unshare");
    check.args(["--mount", "sh", "-c", &format!("({script}) 2>&1")]);
    let messages = output(check.current_dir(&root)).unwrap();
    // Proves that the check works: the program is not installed here.
    assert!(messages.contains("swarmd is not executable"), "{messages}");
    let is_ours = |line: &&str| line.contains("swarmd") && !line.contains("is not executable");
    Ok(messages.lines().filter(is_ours).map(str::to_owned).collect())
}

#[test]
fn lima_template_uses_documented_fields() {
    if !has_tool("ruby") {
        return;
    }
    let template = build::root().join("deploy/lima/swarm.yaml");
    let convert = "puts YAML.load_file(ARGV[0]).to_json";
    let mut ruby = Command::new("ruby");
    let json = output(ruby.args(["-ryaml", "-rjson", "-e", convert]).arg(template)).unwrap();
    let template: serde_json::Value = serde_json::from_str(&json).unwrap();
    // Lima rejects unknown fields. These are the ones in its documentation.
    for (path, fields) in [
        ("", "minimumLimaVersion images cpus memory disk mounts networks containerd portForwards"),
        ("/images/0", "location arch digest kernel initrd"),
        ("/networks/0", "lima socket vzNAT macAddress interface metric"),
        ("/containerd", "system user"),
        (
            "/portForwards/0",
            "guestPort guestPortRange guestIP guestIPMustBeZero hostPort hostIP proto ignore static",
        ),
    ] {
        let object = template.pointer(path).and_then(|value| value.as_object()).unwrap();
        for field in object.keys() {
            assert!(fields.split(' ').any(|known| known == field), "{path}/{field}");
        }
    }
}

#[test]
fn cloud_init_accepts_user_data() {
    if !has_tool("cloud-init") {
        return;
    }
    let directory = TempDir::new("cloud-init");
    let token = directory.join("token");
    let data = directory.join("user-data");
    std::fs::write(&token, "SWMTKN-1-secret").unwrap();
    let mut create = Command::new("deploy/cloud-init/user-data.sh");
    create
        .current_dir(build::root())
        .env("SWARM_ARCHIVE", "https://example.org/swarmd.tar.gz")
        .env("SWARM_JOIN", "10.0.0.1")
        .env("SWARM_TOKEN_FILE", token)
        .stdout(Stdio::from(std::fs::File::create(&data).unwrap()));
    build::run(&mut create).unwrap();
    output(Command::new("cloud-init").args(["schema", "-c"]).arg(&data)).unwrap();

    // Amazon EC2 accepts 16 KiB, of which some remain for the user's own settings.
    let data = std::fs::read_to_string(data).unwrap();
    let bytes_max = 12 * 1024;
    assert!(data.len() < bytes_max, "{} bytes", data.len());

    // The last command, a script in double quotes, reports a failure and removes the token.
    let files = directory.join("files");
    std::fs::create_dir(&files).unwrap();
    std::fs::write(files.join("environment"), "").unwrap();
    std::fs::write(files.join("install.sh"), "#!/bin/sh\nexit 3\n").unwrap();
    let last_command = data.lines().last().unwrap();
    let quoted = last_command.split('"').nth(1).unwrap();
    let script = quoted.replace("/var/lib/swarm-install", files.to_str().unwrap());
    let status = Command::new("sh").args(["-c", &script]).status().unwrap();
    assert_eq!(status.code(), Some(3), "{script}");
    assert!(!files.exists(), "{script}");
}
