//! A client with files on this machine.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use dockerfile::Ignore;
use parking_lot::Mutex;
use swarm_builder::{
    Client, ContextFile, Event, FileChunk, FileChunks, FileKind, Listing, ReadPath, StepState,
};
use tokio::sync::mpsc;
use zeroize::Zeroizing;

pub(crate) const MAIN_CONTEXT: &str = "";
const NANOS_PER_SEC: u64 = 1_000_000_000;

/// The client of a test's build, which also collects what the build reports.
#[derive(Default)]
pub(crate) struct CaseClient {
    /// The directory of each context by its name. `ignore` only applies to [`MAIN_CONTEXT`].
    pub(crate) contexts: BTreeMap<String, PathBuf>,
    pub(crate) ignore: Ignore,
    pub(crate) secrets: BTreeMap<String, Vec<u8>>,
    /// The state of each successful step by its title: `Cached` or `Completed`.
    pub(crate) steps: Mutex<BTreeMap<String, StepState>>,
    /// The paths of the files that the node has requested.
    pub(crate) sent: Mutex<Vec<String>>,
    pub(crate) warnings: Mutex<Vec<String>>,
    pub(crate) output: Mutex<Vec<u8>>,
}

impl CaseClient {
    fn files(&self, context: &str) -> Vec<ContextFile> {
        let mut files = Vec::new();
        let ignore = if context == MAIN_CONTEXT { self.ignore.clone() } else { Ignore::default() };
        if let Some(directory) = self.contexts.get(context) {
            list_directory(directory, "", &ignore, &mut files);
        }
        files
    }
}

/// Lists `directory`, which is `parent` in the context, in a fixed order that `read` relies on.
fn list_directory(directory: &Path, parent: &str, ignore: &Ignore, files: &mut Vec<ContextFile>) {
    let entries = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap());
    let mut names: Vec<_> = entries.map(|entry| entry.file_name().into_string().unwrap()).collect();
    names.sort_unstable();
    for name in names {
        let path = if parent.is_empty() { name.clone() } else { format!("{parent}/{name}") };
        let full_path = directory.join(&name);
        let metadata = full_path.symlink_metadata().unwrap();
        let kind = if metadata.is_dir() {
            FileKind::Directory
        } else if metadata.is_symlink() {
            let target = std::fs::read_link(&full_path).unwrap();
            FileKind::Symlink { target: target.into_os_string().into_string().unwrap() }
        } else {
            FileKind::File { size: metadata.len() }
        };
        let is_ignored = ignore.line(&path).is_some();
        let count_before = files.len();
        if !is_ignored || metadata.is_dir() {
            files.push(ContextFile {
                path: path.clone(),
                kind,
                mode: metadata.mode() & 0o7777,
                modified_ns: metadata.mtime().cast_unsigned() * NANOS_PER_SEC,
                changed_ns: metadata.ctime().cast_unsigned() * NANOS_PER_SEC
                    + metadata.ctime_nsec().cast_unsigned(),
                inode: metadata.ino(),
            });
        }
        if metadata.is_dir() {
            list_directory(&full_path, &path, ignore, files);
            // An ignored directory is only listed if an exception matches a file inside it.
            if is_ignored && files.len() == count_before + 1 {
                files.pop();
            }
        }
    }
}

#[boxed::future]
impl Client for CaseClient {
    async fn list(&self, context: &str, _paths: &[ReadPath]) -> Result<Listing, String> {
        Ok(Listing {
            origin: format!("{:?}", self.contexts.get(context)),
            listed_at_ns: types::Timestamp::now().0,
            files: self.files(context),
            unlisted: Vec::new(),
        })
    }

    async fn read(&self, context: &str, indexes: Vec<u32>) -> Result<FileChunks, String> {
        let directory = self.contexts[context].clone();
        let listed = self.files(context);
        let (sender, receiver) = mpsc::channel(indexes.len());
        for index in indexes {
            let path = &listed[index as usize].path;
            self.sent.lock().push(path.clone());
            let data = std::fs::read(directory.join(path)).unwrap().into();
            let chunk = FileChunk { file: index, data, is_last: true };
            sender.try_send(Ok(chunk)).unwrap();
        }
        Ok(receiver)
    }

    async fn secret(&self, id: &str) -> Result<Option<Zeroizing<Vec<u8>>>, String> {
        Ok(self.secrets.get(id).cloned().map(Zeroizing::new))
    }

    async fn report(&self, event: Event) {
        match event {
            Event::Step { title, state, .. } => {
                if matches!(state, StepState::Cached | StepState::Completed) {
                    self.steps.lock().insert(title.to_string(), state);
                }
            }
            Event::Output { bytes, .. } => self.output.lock().extend(bytes),
            Event::Warnings(warnings) => {
                let texts = warnings.iter().map(ToString::to_string);
                self.warnings.lock().extend(texts);
            }
        }
    }
}
