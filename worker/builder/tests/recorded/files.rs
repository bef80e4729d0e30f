//! Compares the files of the layers that a build has added with those that BuildKit produced.

use std::collections::BTreeMap;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::Path;

use serde_json::Value;

/// A file as the recording describes it.
#[derive(Debug)]
pub(crate) struct Described {
    /// `file`, `dir` or `symlink`.
    kind: String,
    mode: String,
    owner: String,
    /// The text, or the target of a symbolic link. Not compared if the recording has none.
    content: Option<String>,
}

/// Files by path.
type Files = BTreeMap<String, Described>;

/// The recorded files of all layers together.
pub(crate) fn recorded(layers: &Value) -> Files {
    let mut files = Files::new();
    for entry in layers.as_array().into_iter().flatten().flat_map(|layer| layer.as_array().unwrap())
    {
        let text = |key: &str| entry[key].as_str().map(str::to_owned);
        let path = text("path").unwrap();
        // An entry `.wh.NAME`, called a whiteout, removes `NAME` of the lower layers.
        if let Some((parent, hidden)) = path.rsplit_once("/.wh.") {
            let hidden = format!("{parent}/{hidden}");
            files.retain(|path, _| *path != hidden && !path.starts_with(&format!("{hidden}/")));
            continue;
        }
        let mut kind = text("type").unwrap();
        let mut content = text("text").or_else(|| text("link"));
        if kind == "hardlink" {
            "file".clone_into(&mut kind);
            content = None;
        }
        let owner = format!("{}:{}", entry["uid"], entry["gid"]);
        files.insert(path, Described { kind, mode: text("mode").unwrap(), owner, content });
    }
    files
}

/// The files of layers in the format of overlayfs, lowest first.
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
            files.retain(|old, _| *old != path && !old.starts_with(&format!("{path}/")));
            continue;
        }
        let (kind, content) = if file_type.is_dir() {
            ("dir", None)
        } else if file_type.is_symlink() {
            let target = std::fs::read_link(entry.path()).unwrap();
            ("symlink", Some(target.into_os_string().into_string().unwrap()))
        } else {
            let text = std::fs::read(entry.path()).unwrap();
            ("file", String::from_utf8(text).ok())
        };
        let mode = format!("{:04o}", metadata.mode() & 0o7777);
        let owner = format!("{}:{}", metadata.uid(), metadata.gid());
        files.insert(path.clone(), Described { kind: kind.to_owned(), mode, owner, content });
        if metadata.is_dir() {
            add_directory(&entry.path(), &path, files);
        }
    }
}

/// Describes all differences. Directories without changes can be missing.
pub(crate) fn compare(recorded: &Files, built: &Files) -> Vec<String> {
    let mut problems = Vec::new();
    for (path, expected) in recorded {
        let found = built.get(path);
        let is_same = found.is_some_and(|found| {
            (&found.kind, &found.mode, &found.owner)
                == (&expected.kind, &expected.mode, &expected.owner)
                && (expected.content.is_none() || found.content == expected.content)
        });
        let is_implied = found.is_none() && expected.kind == "dir";
        if !is_same && !is_implied {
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
