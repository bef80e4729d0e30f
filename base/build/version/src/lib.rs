//! The version of a build: `0.3.0` for a release, and otherwise `0.3.0+8942fe59`, with the commit.
//!
//! This is a macro, because a build script would make cargo compile the libraries of its package
//! again after each commit. The macro only affects the crate that calls it, which should be a
//! program's `main`.

use std::path::{Path, PathBuf};
use std::process::Command;

use proc_macro::TokenStream;

const VERSION: &str = env!("CARGO_PKG_VERSION");
const COMMIT_DIGITS: usize = 8;
/// The history only has to reach back to the last release.
const HISTORY_COMMITS_MAX: usize = 5000;

/// Expands to the version. A build is a release if `SWARM_RELEASE` is 1, or if the commit has the
/// tag of the release. Without git, the commit is `unknown`.
#[proc_macro]
pub fn version(_: TokenStream) -> TokenStream {
    let package_dir = PathBuf::from(std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_default());
    let version = if std::env::var("SWARM_RELEASE").is_ok_and(|value| value == "1") {
        VERSION.to_owned()
    } else {
        version_from_git(&package_dir)
    };
    // Cargo compiles the caller again when a variable or a file that it has used changes, so the
    // expansion reads `SWARM_RELEASE` and the files that change with each commit. A new tag changes
    // neither, and causes no rebuild.
    let mut code = r#"const _: Option<&str> = option_env!("SWARM_RELEASE");"#.to_owned();
    for name in ["HEAD", "logs/HEAD"] {
        let path = git(&package_dir, &["rev-parse", "--git-path", name]);
        let file = path.map(|path| package_dir.join(path));
        if let Some(file) = file.filter(|file| file.is_file()) {
            code += &format!("const _: &[u8] = include_bytes!({file:?});");
        }
    }
    format!("{{ {code} {version:?} }}").parse().expect("the code is valid")
}

/// Expands to the commit and its ancestors as they appear in versions, separated by spaces. It is
/// empty without git. The caller must also use [`version!`], which has it compiled after a commit.
#[proc_macro]
pub fn history(_: TokenStream) -> TokenStream {
    let package_dir = PathBuf::from(std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_default());
    format!("{:?}", history_from_git(&package_dir)).parse().expect("a literal is valid code")
}

fn history_from_git(package_dir: &Path) -> String {
    let limit = format!("--max-count={HISTORY_COMMITS_MAX}");
    let list = git(package_dir, &["rev-list", &limit, "HEAD"]).unwrap_or_default();
    let commits: Vec<_> = list.lines().map(|commit| format!("{commit:.COMMIT_DIGITS$}")).collect();
    commits.join(" ")
}

fn version_from_git(package_dir: &Path) -> String {
    // A source archive can be unpacked inside an unrelated repository, so `HEAD` only counts if git
    // tracks this package.
    let head = git(package_dir, &["ls-files", "--error-unmatch", "Cargo.toml"])
        .and_then(|_| git(package_dir, &["rev-parse", "HEAD"]));
    let tagged = git(package_dir, &["rev-parse", &format!("refs/tags/v{VERSION}^{{commit}}")]);
    match head {
        None => format!("{VERSION}+unknown"),
        Some(_) if head == tagged => VERSION.to_owned(),
        Some(commit) => format!("{VERSION}+{commit:.COMMIT_DIGITS$}"),
    }
}

/// The trimmed output of a git command; `None` if it fails.
fn git(dir: &Path, arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").current_dir(dir).args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_tagged_commit_is_a_release() {
        let dir = std::env::temp_dir().join(format!("swarm-version-{}", std::process::id()));
        std::fs::create_dir(&dir).unwrap();
        std::fs::write(dir.join("Cargo.toml"), "").unwrap();
        let run = |line: &str| {
            let line = format!("-c user.name=a -c user.email=a@example.com {line}");
            git(&dir, &line.split(' ').collect::<Vec<_>>()).unwrap()
        };
        let with_commit = || format!("{VERSION}+{}", &run("rev-parse HEAD")[..COMMIT_DIGITS]);
        assert_eq!(version_from_git(&dir), format!("{VERSION}+unknown"));
        run("init");
        run("add Cargo.toml");
        run("commit --no-gpg-sign -m first");
        assert_eq!(version_from_git(&dir), with_commit());
        run(&format!("tag --no-sign -m release v{VERSION}"));
        assert_eq!(version_from_git(&dir), VERSION);
        run("commit --no-gpg-sign --allow-empty -m second");
        assert_eq!(version_from_git(&dir), with_commit());
        let [second, first] = ["HEAD", "HEAD~"].map(|name| run(&format!("rev-parse {name}")));
        let expected = format!("{second:.COMMIT_DIGITS$} {first:.COMMIT_DIGITS$}");
        assert_eq!(history_from_git(&dir), expected);
        std::fs::remove_dir_all(&dir).unwrap();
    }
}
