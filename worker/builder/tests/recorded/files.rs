//! Compares the files of the layers that a build has added with those that BuildKit produced.

use std::collections::BTreeMap;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::Path;

use serde_json::Value;

/// A file as `expected.json` describes it, with a mode like `0644` and an owner like `0:0`.
#[derive(Debug)]
pub(crate) struct FileDescription {
    /// `file`, `dir` or `symlink`.
    kind: String,
    mode: String,
    owner: String,
    /// The text, or the target of a symbolic link. Not compared if the recording has none.
    content: Option<String>,
}

type Files = BTreeMap<String, FileDescription>;

/// The recorded files of all layers together.
pub(crate) fn recorded(layers: &Value) -> Files {
    let mut files = Files::new();
    let entries =
        layers.as_array().into_iter().flatten().flat_map(|layer| layer.as_array().unwrap());
    for entry in entries {
        let text = |key: &str| entry[key].as_str().map(str::to_owned);
        let path = text("path").unwrap();
        // An entry `.wh.NAME`, called a whiteout, removes `NAME` of the lower layers.
        if let Some((parent, hidden)) = path.rsplit_once("/.wh.") {
            remove_subtree(&mut files, &format!("{parent}/{hidden}"));
            continue;
        }
        let (kind, content) = match text("type").unwrap() {
            // On disk, a hard link is a regular file. Its entry has a target instead of a text.
            kind if kind == "hardlink" => ("file".to_owned(), None),
            kind => (kind, text("text").or_else(|| text("link"))),
        };
        let owner = format!("{}:{}", entry["uid"], entry["gid"]);
        files.insert(path, FileDescription { kind, mode: text("mode").unwrap(), owner, content });
    }
    files
}

fn remove_subtree(files: &mut Files, top: &str) {
    files.retain(|path, _| path != top && !path.starts_with(&format!("{top}/")));
}

/// The files of `layers`, which are in the format of overlayfs and start with the lowest.
pub(crate) fn built(layers: &[std::path::PathBuf]) -> Files {
    let mut files = Files::new();
    for layer in layers {
        add_directory(layer, "", &mut files);
    }
    files
}

fn add_directory(directory: &Path, parent: &str, files: &mut Files) {
    for entry in std::fs::read_dir(directory).unwrap() {
        let entry = entry.unwrap();
        let path = format!("{parent}/{}", entry.file_name().into_string().unwrap());
        let metadata = entry.metadata().unwrap();
        let file_type = metadata.file_type();
        // In overlayfs, a whiteout is a character device.
        if file_type.is_char_device() {
            remove_subtree(files, &path);
            continue;
        }
        let (kind, content) = if file_type.is_dir() {
            ("dir", None)
        } else if file_type.is_symlink() {
            let target = std::fs::read_link(entry.path()).unwrap();
            ("symlink", Some(target.into_os_string().into_string().unwrap()))
        } else {
            ("file", String::from_utf8(std::fs::read(entry.path()).unwrap()).ok())
        };
        let mode = format!("{:04o}", metadata.mode() & 0o7777);
        let owner = format!("{}:{}", metadata.uid(), metadata.gid());
        files.insert(path.clone(), FileDescription { kind: kind.to_owned(), mode, owner, content });
        if metadata.is_dir() {
            add_directory(&entry.path(), &path, files);
        }
    }
}

/// Describes all differences. It ignores directories that only one side has, because a layer may or
/// may not include unchanged ones.
pub(crate) fn compare(recorded: &Files, built: &Files) -> Vec<String> {
    let mut problems = Vec::new();
    for (path, expected) in recorded {
        let found = built.get(path);
        let is_same = found.is_some_and(|found| {
            (&found.kind, &found.mode, &found.owner)
                == (&expected.kind, &expected.mode, &expected.owner)
                && (expected.content.is_none() || found.content == expected.content)
        });
        let is_omitted_directory = found.is_none() && expected.kind == "dir";
        if !is_same && !is_omitted_directory {
            problems.push(format!("{path}: expected {expected:?}, found {found:?}"));
        }
    }
    for (path, found) in built {
        if found.kind != "dir" && !recorded.contains_key(path) {
            problems.push(format!("{path}: unexpected {found:?}"));
        }
    }
    problems
}
