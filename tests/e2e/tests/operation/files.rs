//! Copies of files from and to containers, and the list of changed files.

use std::io::Write as _;
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::Path;
use std::process::Stdio;

use harness::{HostOptions, Node, busybox, wait_until};

/// Runs a script in the container of `web.1`.
fn sh(node: &Node, script: &str) -> String {
    node.ctl(&["exec", "web.1", busybox::PROGRAM, "sh", "-c", script]).unwrap()
}

fn path_in(dir: &Path, name: &str) -> String {
    dir.join(name).to_str().unwrap().to_owned()
}

#[test]
fn files_are_copied_from_and_to_containers() {
    let Some(lab) = harness::lab_with_busybox(HostOptions::default(), &[]) else { return };
    let node = lab.node(0);
    node.run("service create --update-monitor 0s --name web --replicas 2 busybox:1");
    let dir = tempfile::tempdir().unwrap();
    let local_path = |name: &str| path_in(dir.path(), name);
    std::fs::create_dir_all(local_path("conf/sub")).unwrap();
    std::fs::write(local_path("conf/a:b"), "text").unwrap();
    std::fs::write(local_path("conf/sub/file"), "below").unwrap();
    std::os::unix::fs::chown(local_path("conf/a:b"), Some(1000), Some(1000)).unwrap();

    sh(node, "busybox mkdir /srv");
    // A new directory, the content of a directory, a file with another name and one with its owner.
    // A colon in a local path names no container, and a relative path in a container starts at `/`.
    for (source, destination, flags) in [
        ("conf", "web.1:/srv/new", &[][..]),
        ("conf/.", "web.1:/srv", &[]),
        ("conf/sub/file", "web.1:/srv/renamed", &[]),
        ("conf/a:b", "web.1:srv/sub/", &["-a"]),
    ] {
        let source = local_path(source);
        let args = [&["cp"], flags, &[&source, destination]].concat();
        assert_eq!(node.ctl(&args).unwrap(), "", "{args:?}");
    }
    assert_eq!(sh(node, "cd /srv; busybox cat a:b new/sub/file renamed"), "textbelowbelow");
    assert_eq!(sh(node, "cd /srv; busybox stat -c %u new/a:b sub/a:b"), "0\n1000\n");
    let changes = node.ctl(&["diff", "web.1"]).unwrap();
    assert!(changes.starts_with("A /srv\nA /srv/a:b\nA /srv/new\n"), "{changes}");

    // Between containers, and back. Without `-a`, a copy belongs to the user who makes it.
    node.ctl(&["cp", "web.1:/srv/.", "web.2:/copy"]).unwrap();
    node.ctl(&["cp", "web.2:/copy", &local_path("back")]).unwrap();
    assert_eq!(std::fs::read(local_path("back/new/sub/file")).unwrap(), b"below");
    assert_eq!(Path::new(&local_path("back/sub/a:b")).metadata().unwrap().uid(), 0);
    // `-` stands for a tar stream.
    let archive = node.ctl_command(&["cp", "web.2:/copy/sub", "-"]).output().unwrap().stdout;
    let mut extract =
        node.ctl_command(&["cp", "-", "web.1:/tmp"]).stdin(Stdio::piped()).spawn().unwrap();
    extract.stdin.take().unwrap().write_all(&archive).unwrap();
    assert!(extract.wait().unwrap().success());
    assert_eq!(sh(node, "busybox ls /tmp/sub"), "a:b\nfile\n");

    // These checks use the files from above.
    check_links_stay_in_the_destination(node, dir.path());
    check_errors_match_docker(node);
    check_killed_client_leaves_the_previous_file(node);
}

fn check_errors_match_docker(node: &Node) {
    node.refuses("cp web.1:/none .", "Could not find the file /none in container web.1");
    node.refuses("cp web.1:/srv/renamed /none/x", "directory \"/none\" does not exist");
    node.refuses("cp /etc/hostname web.1:/none/", "no such directory");
    node.refuses("cp /etc web.1:/srv/renamed", "cannot copy directory");
    node.refuses("cp /etc /srv", "must specify at least one container source");
}

/// A symbolic link that an earlier copy has created never redirects a later copy: neither out of
/// the local destination, nor out of the container.
fn check_links_stay_in_the_destination(node: &Node, dir: &Path) {
    let local_path = |name: &str| path_in(dir, name);
    let outside = local_path("outside");
    std::fs::create_dir(&outside).unwrap();
    sh(node, &format!("busybox mkdir /evil; busybox ln -s {outside} /evil/link"));
    let copy_out = format!("cp web.1:/evil {}/", dir.display());
    node.run(&copy_out);
    assert_eq!(std::fs::read_link(local_path("evil/link")).unwrap(), Path::new(&outside));
    sh(node, "busybox rm /evil/link; busybox mkdir /evil/link; busybox touch /evil/link/file");
    node.refuses(&copy_out, "cannot overwrite a non-directory");
    assert_eq!(std::fs::read_dir(&outside).unwrap().count(), 0);
    // Within the container, a link into `/proc` is not followed either.
    symlink("/proc/1/root", local_path("conf/magic")).unwrap();
    node.ctl(&["cp", &local_path("conf/magic"), "web.1:/srv"]).unwrap();
    let copy_through_link = format!("cp {} web.1:/srv/magic/", local_path("conf/sub"));
    node.refuses(&copy_through_link, "cannot overwrite a non-directory");
}

fn check_killed_client_leaves_the_previous_file(node: &Node) {
    let mut client =
        node.ctl_command(&["cp", "-", "web.1:/srv"]).stdin(Stdio::piped()).spawn().unwrap();
    let mut input = client.stdin.take().unwrap();
    // The archive announces 1 GiB for the existing file `renamed`, but ends after 4 MiB.
    let mut header = tar::Header::new_gnu();
    header.set_path("renamed").unwrap();
    header.set_size(1 << 30);
    header.set_cksum();
    input.write_all(header.as_bytes()).unwrap();
    input.write_all(&vec![0; 4 << 20]).unwrap();
    // Prints the number of partial files (`.swarm-copy-PID`), and then the file being replaced.
    let script = "busybox ls -A /srv | busybox grep -c copy; busybox cat /srv/renamed";
    wait_until("the copy", || Ok(sh(node, script) == "1\nbelow"));
    client.kill().unwrap();
    client.wait().unwrap();
    wait_until("the incomplete file is removed", || Ok(sh(node, script) == "0\nbelow"));
}
