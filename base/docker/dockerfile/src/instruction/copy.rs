//! Arguments of `COPY` and `ADD`.

use super::{FROM_FLAG, Problem, check_from, split_at_spaces};
use crate::Heredoc;
use crate::flags::{Flags, Takes};
use crate::scanner::RawInstruction;

/// Files to copy into the image.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Copy {
    /// Stage, image or named context. Empty for the context of the build.
    pub from: String,
    /// Paths and patterns, for `ADD` also URLs.
    pub sources: Vec<String>,
    /// Here-documents, each of which becomes a file.
    pub documents: Vec<Heredoc>,
    /// Ends with a slash if it is a directory.
    pub destination: String,
    /// `user[:group]`; empty for the default.
    pub owner: String,
    /// The value of `--chmod`, octal or symbolic. If it is empty, files keep their mode.
    pub mode: String,
    /// Patterns of files that are left out.
    pub excluded: Vec<String>,
    /// Whether the directories of the source are created below the destination.
    pub keeps_parents: bool,
    /// Whether `--link` is set.
    pub is_linked: bool,
    /// The value of `--unpack`. Without it, `ADD` unpacks local archives, but no downloads.
    pub unpacks: Option<bool>,
    /// Expected digest of a download; empty if it is not verified.
    pub checksum: String,
    /// Whether a git repository is added with its `.git`.
    pub keeps_git_directory: bool,
}

impl Copy {
    /// `name` is `COPY` or `ADD`.
    pub(super) fn parse(name: &str, raw: &RawInstruction, escape: char) -> Result<Self, Problem> {
        let (flags, rest) = Flags::split(&raw.arguments);
        let common_flags = [
            ("chown", Takes::Value),
            ("chmod", Takes::Value),
            ("link", Takes::Switch),
            ("exclude", Takes::Values),
        ];
        let specific_flags: &[(&str, Takes)] = match name {
            "COPY" => &[FROM_FLAG, ("parents", Takes::Switch)],
            _add => &[
                ("keep-git-dir", Takes::Switch),
                ("checksum", Takes::Value),
                ("unpack", Takes::Switch),
            ],
        };
        flags.check(&[&common_flags[..], specific_flags].concat())?;
        let from = flags.value("from");
        check_from(&from)?;
        let mut words = match super::json_list(rest) {
            Some(words) => words,
            None if raw.heredocs.is_empty() => split_at_spaces(rest),
            None => words_with_joined_heredocs(rest, escape),
        };
        let Some(destination) = words.pop() else {
            return Err(format!("{name} requires at least two arguments").into());
        };
        if words.is_empty() {
            let problem = "but only one was provided. Destination could not be determined";
            return Err(format!("{name} requires at least two arguments, {problem}").into());
        }
        let is_document =
            |word: &String| raw.heredocs.iter().any(|document| document.word == *word);
        words.retain(|word| !is_document(word));
        if name == "COPY" && words.iter().any(|word| is_url(word)) {
            return Err("source can't be a URL for COPY".to_owned().into());
        }
        Ok(Self {
            from,
            sources: words,
            documents: raw.heredocs.clone(),
            destination,
            owner: flags.value("chown"),
            mode: flags.value("chmod"),
            excluded: flags.values("exclude"),
            keeps_parents: flags.is_set("parents"),
            is_linked: flags.is_set("link"),
            unpacks: flags.has("unpack").then(|| flags.is_set("unpack")),
            checksum: flags.value("checksum"),
            keeps_git_directory: flags.is_set("keep-git-dir"),
        })
    }
}

fn is_url(text: &str) -> bool {
    text.starts_with("http://") || text.starts_with("https://")
}

/// Splits the arguments into words, and joins `<< EOF` into the single word `<<EOF`.
fn words_with_joined_heredocs(text: &str, escape: char) -> Vec<String> {
    let mut joined: Vec<String> = Vec::new();
    for word in crate::words::words(text, escape) {
        match joined.last_mut() {
            Some(last) if ["<<", "<<-"].contains(&last.as_str()) => last.push_str(word),
            _ => joined.push(word.to_owned()),
        }
    }
    joined
}
