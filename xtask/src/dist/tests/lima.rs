//! Tests how `deploy/lima/swarm.sh` calls `limactl`. Debian lacks Lima, so the tests use a fake.

use super::*;

/// The fake appends each call to the file `$CALLS`. It answers with a machine's addresses (the
/// second is for the swarm), the SSH configuration and the archive's name, and copies the archive.
/// It records whether the sources have `.git`. Its build fails for the architectures in `$FAILING`.
const LIMACTL: &str = r#"#!/bin/sh
echo "$*" >> "$CALLS"
case $* in
    *'hostname -I') echo 10.0.2.15 192.168.104.3 ;;
    *SSHConfigFile*) echo /lima/ssh.config ;;
    *'echo swarmd-'*) echo "$*" | sed 's/.*swarmd-\*/swarmd-1.2.3/' ;;
    'copy swarm-'*) echo built > "$3" ;;
    copy*build.sh*) tar -tzf "$2" | grep -x ./.git/HEAD >> "$CALLS" || true ;;
    *build.sh*/tmp/dist*) [ -z "${FAILING:-}" ] ;;
    *'test -s '*) for failing in ${FAILING:-}; do case $* in *$failing) exit 1 ;; esac; done ;;
esac
"#;

/// Creates a directory with the fake, and returns it with a `PATH` that starts there.
fn fake_lima(name: &str) -> (TempDir, String) {
    let dir = TempDir::new(name);
    tree::create(&dir.join("limactl"), LIMACTL.as_bytes(), 0o755).unwrap();
    let search_path = format!("{}:/usr/bin:/bin", dir.path.display());
    (dir, search_path)
}

#[test]
fn lima_builds_the_archive_once() {
    let (dir, search_path) = fake_lima("lima");
    // The script packs its whole checkout, so it runs in a copy that has only `deploy`.
    output(Command::new("cp").arg("-r").arg(build::root().join("deploy")).arg(&dir.path)).unwrap();
    // Runs `swarm.sh up`. Returns whether it has succeeded, and its calls of `limactl`.
    let up = |variables: &[(&str, &str)]| {
        let calls = dir.join("calls");
        std::fs::write(&calls, "").unwrap();
        let mut shell = Command::new("sh");
        shell.arg(dir.join("deploy/lima/swarm.sh")).arg("up");
        shell.env_clear().envs(variables.iter().copied());
        let result = output(shell.env("PATH", &search_path).env("CALLS", &calls));
        (result.is_ok(), std::fs::read_to_string(calls).unwrap())
    };

    for invalid in ["/missing.tar.gz", "http://example.org/a.tar.gz"] {
        let (is_ok, calls) = up(&[("SWARM_ARCHIVE", invalid)]);
        assert!(!is_ok && calls.is_empty(), "an invalid archive must fail first: {calls}");
    }
    // With a URL, each of the three machines downloads the archive, and none builds it.
    let (is_ok, calls) = up(&[("SWARM_ARCHIVE", "https://example.org/a.tar.gz")]);
    let downloads = calls.matches("SWARM_ARCHIVE=https://example.org/a.tar.gz");
    assert!(is_ok && downloads.count() == 3, "{calls}");
    assert!(!calls.contains("build.sh"), "{calls}");

    // A failed build installs nothing and leaves no files.
    let (is_ok, calls) = up(&[("FAILING", "x86_64 aarch64")]);
    assert!(!is_ok && !calls.contains("install.sh"), "{calls}");
    assert_eq!(dir.join("target/dist").read_dir().unwrap().count(), 0);

    // The first run builds the archive on a larger machine, and the second run reuses it.
    for (size, is_building) in [("--cpus 2 --memory 6", true), ("--cpus 1 --memory 1", false)] {
        let (is_ok, calls) = up(&[]);
        assert!(is_ok, "{calls}");
        assert_eq!(calls.contains("build.sh"), is_building, "{calls}");
        assert!(calls.contains(&format!("manager-1 {size} ")), "{calls}");
        assert!(calls.contains("worker-2 --cpus 1 --memory 1 "), "{calls}");
        assert!(calls.contains(".tar.gz swarm-worker-2:/tmp/swarm.tar.gz"), "not copied: {calls}");
    }
}

/// Stands in for `cargo install … --root DIRECTORY`.
const CARGO: &str = r#"#!/bin/sh
for root; do :; done
mkdir -p "$root/bin"
echo client > "$root/bin/swarmctl"
"#;

#[test]
fn lima_builds_a_release_for_both_architectures_with_its_client() {
    let (dir, search_path) = fake_lima("lima-dist");
    tree::create(&dir.join("cargo"), CARGO.as_bytes(), 0o755).unwrap();
    output(Command::new("cp").arg("-r").arg(build::root().join("deploy")).arg(&dir.path)).unwrap();
    let dist_with = |architectures: &[&str], failing: &str| {
        let mut shell = Command::new("sh");
        shell.arg(dir.join("deploy/lima/swarm.sh")).arg("dist").args(architectures).env_clear();
        output(
            shell.env("PATH", &search_path).env("CALLS", dir.join("calls")).env("FAILING", failing),
        )
    };
    let dist = |architectures: &[&str]| dist_with(architectures, "");
    assert!(dist(&[]).unwrap_err().to_string().contains("use a clone"));
    tree::create(&dir.join(".git/HEAD"), b"", 0o644).unwrap();
    assert!(dist(&["arm64"]).unwrap_err().to_string().contains("use x86_64 or aarch64"));
    assert!(!dir.join("calls").exists());

    // A failure keeps the finished archive, and its remedy builds only the other one.
    let error = dist_with(&[], "x86_64").unwrap_err().to_string();
    assert!(error.ends_with("swarm.sh dist x86_64`"), "{error}");
    assert!(dir.join("target/dist/swarmd-1.2.3-aarch64.tar.gz").exists());
    assert!(!dir.join("target/dist/VERSION-x86_64").exists());

    tree::create(&dir.join("target/dist/swarmd-0.0.1-x86_64.tar.gz"), b"", 0o644).unwrap();
    dist(&["x86_64"]).unwrap();
    let files = output(Command::new("ls").env("LC_ALL", "C").arg(dir.join("target/dist"))).unwrap();
    assert_eq!(
        files.replace('\n', " "),
        "VERSION-aarch64 VERSION-x86_64 swarmctl swarmd-1.2.3-aarch64.tar.gz \
         swarmd-1.2.3-aarch64.tar.gz.sha256 swarmd-1.2.3-x86_64.tar.gz \
         swarmd-1.2.3-x86_64.tar.gz.sha256 "
    );
    let calls = std::fs::read_to_string(dir.join("calls")).unwrap();
    for call in ["./.git/HEAD\n", "/tmp/dist x86_64 aarch64\n", "delete --force swarm-builder\n"] {
        assert!(calls.contains(call), "{call}: {calls}");
    }
}

#[test]
fn lima_forwards_ports_of_the_first_manager() {
    let (dir, search_path) = fake_lima("lima-forward");
    tree::create(&dir.join("ssh"), b"#!/bin/sh\necho ssh $*", 0o755).unwrap();
    let forward = |ports: &[&str]| {
        let mut script = Command::new(build::root().join("deploy/lima/swarm.sh"));
        script.env("PATH", &search_path).env("CALLS", "/dev/null");
        output(script.arg("forward").args(ports))
    };
    let call = forward(&["3000", "8000:80"]).unwrap();
    let end = "-L localhost:3000:192.168.104.3:3000 -L localhost:8000:192.168.104.3:80 \
               lima-swarm-manager-1\n";
    assert!(call.contains("ssh -F /lima/ssh.config ") && call.ends_with(end), "{call}");
    // Without arguments, the script forwards its three default ports.
    assert_eq!(forward(&[]).unwrap().matches(" -L ").count(), 3);
    assert!(forward(&["80/udp"]).is_err());
}
