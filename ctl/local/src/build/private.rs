//! The private files among the sources of a build.
//!
//! Only the node knows which paths the steps read, so a question about a file arises during the build.
//! The build then ends without that file. If the user agrees, it starts again.

use std::collections::BTreeSet;
use std::path::Path;

use ctl_client::connection::connect::Connection;
use ctl_client::connection::consent;
use ctl_client::error::Error;
use ctl_client::output;
use dockerfile::ReadPath;
use types::container_spec::clean_path;
use types::risk::{RiskKind, RiskKinds};
use types::stack::fingerprint;

use super::context::Listed;
use crate::outgoing::{Carrier, Outgoing, Private, PrivateFiles, Verdict, decide};

impl PrivateFiles {
    /// Adds the files of a build's own secrets.
    pub(super) fn with_secrets(mut self, build: &super::Build) -> Self {
        for secret in &build.secret {
            if let Some(path) = secret.file() {
                self.add(path, Private::Secret(secret.id.clone()));
            }
        }
        self
    }

    /// Takes the files that stay on this machine out of the listing of a directory, from which the
    /// build reads `paths`. Returns the verdicts about all of its private files.
    pub(super) fn sift(
        &self,
        directory: &Path,
        paths: &[ReadPath],
        listed: &mut Listed,
    ) -> Vec<Verdict> {
        let inodes: BTreeSet<u64> = self.ids().map(|(_device, inode)| inode).collect();
        let mut verdicts = vec![];
        let mut omitted = vec![];
        for file in listed.files.iter().filter(|file| inodes.contains(&file.inode)) {
            let carrier =
                if is_named(&file.path, paths) { Carrier::Build } else { Carrier::BuiltDirectory };
            let verdict = decide(Outgoing {
                name: &file.path,
                carrier,
                private: self.at(&directory.join(&file.path)),
                is_outside: false,
                is_deployed: false,
            });
            if matches!(verdict, Verdict::Omit(_)) {
                omitted.push(file.path.clone());
            }
            verdicts.push(verdict);
        }
        listed
            .files
            .retain(|file| !omitted.iter().any(|top| Path::new(&file.path).starts_with(top)));
        verdicts
    }
}

/// Whether a step has this path or one in it as a source. `.env*` names `.env`, and `*` names nothing.
fn is_named(path: &str, sources: &[ReadPath]) -> bool {
    sources.iter().any(|source| {
        let cleaned = clean_path(&source.path);
        Path::new(cleaned.trim_start_matches('/').trim_end_matches('*')).starts_with(path)
    })
}

/// The questions about files that a user has agreed to, as in
/// [`FileNotes::consents`](types::stack::FileNotes::consents).
#[derive(Clone, Debug, Default)]
pub struct Consents(pub BTreeSet<u32>);

impl Consents {
    pub(super) fn has(&self, question: &str) -> bool {
        self.0.contains(&fingerprint(question))
    }

    /// Fails unless the user agrees to these questions, or has done so before.
    pub(super) async fn obtain(
        &mut self,
        connection: &Connection,
        mut questions: Vec<String>,
    ) -> Result<(), Error> {
        questions.retain(|question| !self.has(question));
        if !questions.is_empty() {
            output::warnings(&questions);
            let kinds = RiskKinds([RiskKind::PrivateFile].into());
            consent::require(connection, &kinds, "no image was built").await?;
            self.0.extend(questions.iter().map(|question| fingerprint(question)));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use dockerfile::Ignore;

    use super::*;
    use crate::build::context;

    #[test]
    fn build_only_sends_the_file_of_a_secret_that_a_step_names() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("keys")).unwrap();
        for name in ["keys/one", "keys2", "password"] {
            std::fs::write(dir.path().join(name), "text").unwrap();
        }
        let mut files = PrivateFiles::default();
        for name in ["keys", "password"] {
            files.add(&dir.path().join(name), Private::Secret(name.to_owned()));
        }
        for (source, expected) in [
            (".", "keys2"),
            ("*", "keys2"),
            ("./password*", "password"),
            ("keys/one", "keys keys/one"),
        ] {
            let paths = [ReadPath::of_mount(source)];
            let mut listed = context::list(dir.path(), &Ignore::default()).unwrap();
            listed.narrow(&paths);
            files.sift(dir.path(), &paths, &mut listed);
            let sent = Vec::from_iter(listed.files.into_iter().map(|file| file.path));
            assert_eq!(sent.join(" "), expected, "{source}");
        }
    }
}
