//! Copies of files from and to containers, whose programs can change every path meanwhile, and the
//! changes, layers and exports of containers.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::os::unix::fs::symlink;

use runtime::files::{FileError, FileRequest};
use runtime::volume::{VolumeData, VolumeMount};
use runtime::{Container, Error, RuntimeSpec};
use test_machine::{until, with_timeout};

use crate::harness::{Host, exec_script};
use crate::volumes::{Racer, is_empty, volume};

/// A request for a file under its own name.
fn read_from(path: &str) -> FileRequest {
    FileRequest::Read { path: path.to_owned(), follow_link: false, name: String::new() }
}

/// The owners of the files that a request writes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Owners {
    OfArchive,
    Root,
}

/// A request that selects no other owner, and never replaces a directory by a file or the reverse.
fn write_to(path: &str, owners: Owners) -> FileRequest {
    FileRequest::Write {
        path: path.to_owned(),
        keep_owners: owners == Owners::OfArchive,
        keep_kinds: true,
        owner: String::new(),
    }
}

/// Sends a request, and returns the response: for most requests, a tar archive.
async fn receive(container: &Container, request: &FileRequest) -> Result<Vec<u8>, Error> {
    let mut transfer = container.transfer_files(request)?;
    let mut response = Vec::new();
    while let Some(data) = with_timeout(transfer.next()).await? {
        response.extend(data);
    }
    Ok(response)
}

/// Returns the user ID and the content of each entry of an archive, by path.
fn entries(bytes: &[u8]) -> BTreeMap<String, (u64, String)> {
    let mut archive = tar::Archive::new(bytes);
    let entries = archive.entries().unwrap().map(Result::unwrap).map(|mut entry| {
        let mut content = Vec::new();
        entry.read_to_end(&mut content).unwrap();
        let path = entry.path().unwrap().display().to_string();
        (path, (entry.header().uid().unwrap(), String::from_utf8_lossy(&content).into_owned()))
    });
    entries.collect()
}

/// An archive with a setuid file of user 1000. The name is not checked, so it can contain `..`.
fn archive_with(name: &str, content: &str) -> Vec<u8> {
    let mut header = tar::Header::new_gnu();
    header.set_size(content.len() as u64);
    header.set_mode(0o4755);
    header.set_uid(1000);
    header.set_gid(1000);
    header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
    header.set_cksum();
    let mut archive = tar::Builder::new(Vec::new());
    archive.append(&header, content.as_bytes()).unwrap();
    archive.into_inner().unwrap()
}

/// Writes an archive to the container.
async fn send(container: &Container, request: &FileRequest, archive: &[u8]) -> Result<(), Error> {
    let mut transfer = container.transfer_files(request)?;
    let mut input = transfer.take_input().unwrap();
    // The write fails if the receiving process has already refused the request; `finish` says why.
    let _ = input.write_all(archive);
    drop(input);
    with_timeout(transfer.finish()).await
}

/// The reason for which a request was refused.
fn refusal(result: Result<(), Error>) -> String {
    match result.unwrap_err() {
        Error::Files { source, .. } => source.to_string(),
        error => panic!("{error}"),
    }
}

#[tokio::test]
async fn copies_see_the_files_and_limits_of_the_container() {
    let Some(host) = Host::new() else { return };
    let data = host.create_dir("data");
    let read_only = host.create_dir("read-only");
    let spec = RuntimeSpec {
        hostname: "inside".into(),
        volumes: vec![
            volume("/data", VolumeData::Directory(data.clone())),
            VolumeMount { readonly: true, ..volume("/fixed", VolumeData::Directory(read_only)) },
        ],
        ..host.command(&["sleep", "1000"])
    };
    let container = host.start("c", &spec).await;
    let setup =
        "echo text > /data/file; chown 7 /data/file; ln -s /data/file /link; ln -s data /dir";
    exec_script(&container, setup).await;
    let found = entries(&receive(&container, &read_from("/data")).await.unwrap());
    assert_eq!(found["data/file"], (7, "text\n".to_owned()));
    let hostname = entries(&receive(&container, &read_from("etc/hostname")).await.unwrap());
    assert_eq!(hostname["hostname"], (0, "inside\n".to_owned()));
    let link = with_timeout(container.describe_file("link".into())).await.unwrap();
    assert_eq!((&*link.name, &*link.link_target), ("link", "/data/file"));

    let new_file = archive_with("sub/new", "new");
    send(&container, &write_to("/data", Owners::Root), &new_file).await.unwrap();
    send(&container, &write_to("/dir", Owners::OfArchive), &archive_with("kept", ""))
        .await
        .unwrap();
    // `/etc/hostname` is a bind mount, which a rename cannot replace.
    send(&container, &write_to("/etc", Owners::Root), &archive_with("hostname", "changed"))
        .await
        .unwrap();
    let printed = async |script: &str| exec_script(&container, script).await.output;
    // A file that becomes root's loses its setuid bit.
    assert_eq!(printed("stat -c '%u %a' /data/sub/new /data/kept").await, "0 755\n1000 4755\n");
    assert_eq!(printed("cat /etc/hostname").await, "changed");
    assert_eq!(printed("ls -A /etc | grep -c copy").await, "0\n", "no temporary file is left");

    for (path, archive, expected) in [
        ("/none", &new_file, "no such file or directory"),
        ("/data/file", &new_file, "extraction point is not a directory"),
        ("/data/file/", &new_file, "not a directory"),
        ("/proc/1/root", &new_file, "magic link"),
        ("/", &archive_with("proc/1/new", ""), "belongs to the kernel"),
        ("/fixed", &new_file, "mounted volume is marked read-only"),
        // The header has 512 bytes, so the archive ends in the block with the content.
        ("/data", &new_file[..600].to_vec(), "truncated"),
        ("/data", &archive_with("sub", ""), "cannot overwrite a directory"),
        ("/data", &archive_with("../x", ""), "leads out of the archive"),
    ] {
        let refused = refusal(send(&container, &write_to(path, Owners::Root), archive).await);
        assert!(refused.contains(expected), "{path}: {refused}");
    }
    with_timeout(container.remove()).await.unwrap();
}

/// A mount point is overwritten from a temporary file. If that were opened again by its name, the
/// container could choose what the copying process reads.
#[tokio::test]
async fn copy_to_a_mount_point_ignores_a_replaced_temporary_file() {
    let Some(host) = Host::new() else { return };
    let container = host.start("c", &host.command(&["sleep", "1000"])).await;
    let archive = archive_with("hostname", "copied");
    let (header, rest) = archive.split_at(512);
    let mut transfer = container.transfer_files(&write_to("/etc", Owners::Root)).unwrap();
    let mut input = transfer.take_input().unwrap();
    input.write_all(header).unwrap();
    let replace = "name=$(ls /etc/.swarm-copy-*) && rm $name && echo replaced > $name";
    until("the temporary file", async || exec_script(&container, replace).await.code == 0).await;
    input.write_all(rest).unwrap();
    drop(input);
    with_timeout(transfer.finish()).await.unwrap();
    assert_eq!(exec_script(&container, "cat /etc/hostname").await.output, "copied");
}

/// CVE-2018-15664 of Docker: a container replaces the path of a copy with a link to the host.
#[tokio::test]
async fn copies_stay_in_a_container_that_changes_paths() {
    let Some(host) = Host::new() else { return };
    let shared = host.create_dir("shared");
    let outside = host.create_dir("outside");
    std::fs::write(outside.join("secret"), "secret").unwrap();
    std::fs::create_dir(shared.join("dir")).unwrap();
    std::fs::write(shared.join("dir/secret"), "own").unwrap();
    symlink(&outside, shared.join("link")).unwrap();
    let spec = RuntimeSpec {
        volumes: vec![volume("/shared", VolumeData::Directory(shared.clone()))],
        ..host.command(&["sleep", "1000"])
    };
    let container = host.start("c", &spec).await;
    let new_file = archive_with("new/file", "");
    {
        // A thread swaps the directory and the link until the end of this block.
        let _racer = Racer::start(shared.join("dir"), shared.join("link"));
        for _ in 0..50 {
            // A copy may fail because of the race, but must not use files of the host.
            let _ = send(&container, &write_to("/shared/dir", Owners::OfArchive), &new_file).await;
            if let Ok(archive) = receive(&container, &read_from("/shared/dir/secret")).await {
                let (_, content) = &entries(&archive)["secret"];
                assert_eq!(content, "own");
            }
        }
    }
    assert_eq!(std::fs::read_dir(&outside).unwrap().count(), 1, "only the secret is outside");
    with_timeout(container.remove()).await.unwrap();
}

#[tokio::test]
async fn changed_files_are_listed_as_in_docker() {
    let Some(host) = Host::new() else { return };
    let base = host.create_dir("base");
    for name in ["dir/kept", "dir/gone", "dir/same", "replaced/old", "quiet/file"] {
        let path = base.join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, "").unwrap();
    }
    // Neither reading a file nor creating and removing one counts as a change.
    let changing_script = "cat /dir/same; chmod 600 /dir/kept; rm /dir/gone
        rm -r /replaced; mkdir -p /replaced/new; touch /x; touch /tmp/y; rm /tmp/y";
    let spec = |script: &str| RuntimeSpec {
        layers: vec![host.image.clone(), base.clone()],
        ..host.sh(script)
    };
    // As in `docker diff`: A is added, C changed, D deleted. In a layer, `.wh.` marks a whiteout.
    let all_changes =
        "C /dir,D /dir/gone,C /dir/kept,C /replaced,A /replaced/new,D /replaced/old,A /x";
    let all_paths = "dir/,dir/.wh.gone,dir/kept,replaced/,replaced/.wh.old,replaced/new/,x";
    for (id, script, expected_changes, expected_paths) in
        [("same", "true", "", ""), ("changed", changing_script, all_changes, all_paths)]
    {
        let container = host.start(id, &spec(script)).await;
        with_timeout(container.wait()).await.unwrap();
        let response = receive(&container, &FileRequest::Changes).await.unwrap();
        // Each change is a letter, a path and a NUL byte.
        let changes: Vec<String> = std::str::from_utf8(&response)
            .unwrap()
            .split_terminator('\0')
            .map(|change| format!("{} {}", &change[..1], &change[1..]))
            .collect();
        assert_eq!(changes.join(","), expected_changes);
        let layer = receive(&container, &FileRequest::Layer).await.unwrap();
        let second_layer = receive(&container, &FileRequest::Layer).await.unwrap();
        assert!(layer == second_layer, "the archive, too large to print, is reproducible");
        let paths: Vec<String> = entries(&layer).into_keys().collect();
        assert_eq!(paths.join(","), expected_paths);
        let export = entries(&receive(&container, &FileRequest::Export).await.unwrap());
        assert_eq!(export.contains_key("dir/gone"), id == "same");
        assert!(export.contains_key("quiet/file"));
        with_timeout(container.remove()).await.unwrap();
    }
}

#[tokio::test]
async fn files_of_exited_containers_remain_accessible() {
    let Some(host) = Host::new() else { return };
    let data = host.create_dir("data");
    std::fs::write(data.join("file"), "data").unwrap();
    let spec = RuntimeSpec {
        volumes: vec![volume("/data", VolumeData::Directory(data.clone()))],
        keeps_files: true,
        ..host.sh("echo text > /file")
    };
    let container = host.start("c", &spec).await;
    with_timeout(container.wait()).await.unwrap();
    let found = entries(&receive(&container, &read_from("/file")).await.unwrap());
    assert_eq!(found["file"], (0, "text\n".to_owned()));
    let found = entries(&receive(&container, &read_from("/data/.")).await.unwrap());
    let (_, content) = &found["./file"];
    assert_eq!(content, "data");
    for path in ["/", "/data"] {
        send(&container, &write_to(path, Owners::Root), &archive_with("new", path)).await.unwrap();
        let found = receive(&container, &read_from(&format!("{path}/new"))).await.unwrap();
        assert_eq!(entries(&found)["new"], (0, path.to_owned()));
    }
    assert!(data.join("new").exists());
    let state = host.options.state_dir.join("c");
    assert!(!state.join("copy").exists(), "the temporary mount point is removed");
    with_timeout(container.remove()).await.unwrap();
}

#[tokio::test]
async fn interrupted_copies_leave_the_previous_file() {
    let Some(host) = Host::new() else { return };
    let container = host.start("c", &host.command(&["sleep", "1000"])).await;
    exec_script(&container, "mkdir /dir; echo old > /dir/file").await;
    let size = 10 << 20;
    let archive = archive_with("file", &"x".repeat(size));
    let mut transfer = container.transfer_files(&write_to("/dir", Owners::Root)).unwrap();
    let mut input = transfer.take_input().unwrap();
    input.write_all(&archive[..size / 2]).unwrap();
    drop((input, transfer));
    let listing = async || exec_script(&container, "ls -A /dir; cat /dir/file").await.output;
    until("the incomplete file to be removed", async || listing().await == "file\nold\n").await;
    // Dropping an unfinished read ends the `swarm-shim --files` process that serves it.
    exec_script(&container, "dd if=/dev/zero of=/dir/large bs=1M count=10").await;
    let mut transfer = container.transfer_files(&read_from("/dir/large")).unwrap();
    assert!(with_timeout(transfer.next()).await.unwrap().is_some());
    drop(transfer);
    let arguments = format!("--files\0{}", host.options.state_dir.join("c").display());
    until("the process to end", async || !is_running(&arguments)).await;
    with_timeout(container.remove()).await.unwrap();
}

/// Whether a process has these arguments, which NUL bytes separate. One that has ended has none.
fn is_running(arguments: &str) -> bool {
    let processes = std::fs::read_dir("/proc").unwrap();
    processes.flatten().any(|process| {
        let line = std::fs::read(process.path().join("cmdline")).unwrap_or_default();
        String::from_utf8_lossy(&line).contains(arguments)
    })
}

#[tokio::test]
async fn refused_requests_name_their_reason() {
    let Some(host) = Host::new() else { return };
    let container = host.start("c", &host.command(&["sleep", "1000"])).await;
    for (path, expected) in [("/none", "no such file"), ("/proc/version", "belongs to the kernel")]
    {
        let refused = refusal(receive(&container, &read_from(path)).await.map(drop));
        assert!(refused.contains(expected), "{path}: {refused}");
    }
    let missing = container.describe_file("/none".into()).await.unwrap_err();
    assert!(matches!(missing, Error::Files { source: FileError::NotFound, .. }), "{missing}");
    with_timeout(container.remove()).await.unwrap();
    assert!(!host.options.state_dir.join("c").exists());
    let trash = host.options.state_dir.join(".trash");
    until("an empty trash", async || is_empty(&trash)).await;
}
