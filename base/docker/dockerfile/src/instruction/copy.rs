//! Arguments of `COPY` and `ADD`.

use super::{Problem, split_at_spaces};
use crate::Heredoc;
use crate::flags::FlagKind::{Repeated, Single, Switch};
use crate::flags::Flags;
use crate::scanner::RawInstruction;

/// The files that `COPY` or `ADD` puts into the image.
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
    /// The value of `--unpack`. Without it, `ADD` unpacks local archives, but no downloads.
    pub unpacks: Option<bool>,
    /// Expected digest of a download; empty if it is not verified.
    pub checksum: String,
    /// Whether a git repository is added with its `.git`.
    pub keeps_git_directory: bool,
}

impl Copy {
    /// `name` is `COPY` or `ADD`, and `escape` is the escape character of the Dockerfile.
    pub(super) fn parse(name: &str, raw: &RawInstruction, escape: char) -> Result<Self, Problem> {
        let (flags, rest) = Flags::split(&raw.arguments);
        let common_flags =
            [("chown", Single), ("chmod", Single), ("link", Switch), ("exclude", Repeated)];
        let copy_flags = [("from", Single), ("parents", Switch)];
        let add_flags = [("keep-git-dir", Switch), ("checksum", Single), ("unpack", Switch)];
        let is_copy = name == "COPY";
        let specific_flags: &[_] = if is_copy { &copy_flags } else { &add_flags };
        flags.check(&[&common_flags[..], specific_flags].concat())?;
        let from = flags.value("from");
        if from.contains('$') {
            let problem = "variable expansion is not supported for --from, define a new stage with \
                           FROM using ARG from global scope as a workaround";
            return Err(problem.into());
        }
        // Without the JSON form, words end at spaces, but `<< EOF` must remain one word.
        let mut sources = match super::json_list(rest) {
            Some(words) => words,
            None if raw.heredocs.is_empty() => split_at_spaces(rest),
            None => words_with_joined_heredocs(rest, escape),
        };
        let Some(destination) = sources.pop() else {
            return Err(format!("{name} requires at least two arguments").into());
        };
        if sources.is_empty() {
            let problem = format!(
                "{name} requires at least two arguments, but only one was provided. Destination \
                 could not be determined"
            );
            return Err(problem.into());
        }
        // A word such as `<<EOF` stands for a here-document, and is not a path.
        sources.retain(|source| !raw.heredocs.iter().any(|heredoc| heredoc.word == *source));
        if is_copy && sources.iter().any(|source| is_url(source)) {
            return Err("source can't be a URL for COPY".into());
        }
        // `--link` is accepted for BuildKit's sake, and has no effect.
        Ok(Self {
            from,
            sources,
            documents: raw.heredocs.clone(),
            destination,
            owner: flags.value("chown"),
            mode: flags.value("chmod"),
            excluded: flags.values("exclude"),
            keeps_parents: flags.is_set("parents"),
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
    for word in crate::words::split_words(text, escape) {
        match joined.last_mut() {
            Some(last) if ["<<", "<<-"].contains(&last.as_str()) => last.push_str(word),
            _ => joined.push(word.to_owned()),
        }
    }
    joined
}
