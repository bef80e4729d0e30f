//! Keeps code for old programs from returning. Only the previous release runs beside this one, and
//! one number decides about that: see "Releases" in CONTRIBUTING.md.

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

/// A search of `git grep`, and the number of results that it may have.
struct Rule {
    /// The options, and an extended regular expression. Brackets keep it from matching this file.
    search: [&'static str; 2],
    paths: &'static [&'static str],
    /// A result does not count if it contains one of these words.
    except: &'static [&'static str],
    results_max: usize,
    advice: &'static str,
}

const RULES: [Rule; 6] = [
    Rule {
        search: ["-oh", r"\w+_LEVE[L]\b"],
        // The store keeps the levels with which it replays old entries of the log.
        paths: &["*.rs", ":!manager/store"],
        except: &["FEATURE", "PREVIOUS", "WARNING", "ZSTD", "COMPRESSION"],
        results_max: 0,
        advice: "no feature gets a level of its own: add it to `is_new`",
    },
    Rule {
        search: ["-l", "feature_leve[l]"],
        paths: &["*.rs", ":!proto", ":!*tests*"],
        except: &[],
        results_max: 30,
        advice: "nodes and clients are checked where they connect, and nowhere else",
    },
    Rule {
        search: ["-n", "legac[y]::|old_manage[r]|OlderManage[r]|TooOl[d]|V0_3_[0]"],
        paths: &["*.rs"],
        except: &[],
        results_max: 0,
        advice: "keep no second path for old programs",
    },
    Rule {
        search: ["-ni", "olde[r] (daemon|manager|node|client|leader|prox)"],
        paths: &["*.rs", "*.proto", ":!proto/src/generated"],
        except: &[],
        results_max: 0,
        advice: "read old stored data in the `migrate.rs` of its store, and serve no old program",
    },
    Rule {
        search: ["-n", r"(^|[^0-9.])0\.[1-4]\.0([^.0-9]|$)|[Vv]ersion 0\.[1-4]"],
        paths: &["docs/*.md"],
        except: &[],
        results_max: 0,
        advice: "the manual describes today's product",
    },
    Rule {
        search: ["-n", "// previous releas[e]:"],
        paths: &["*.rs", "*.proto", ":!proto/src/generated"],
        except: &[],
        results_max: 15,
        advice: "too much code only serves the previous release",
    },
];

/// Adds each broken rule to `errors`. Only fails if git does.
pub(crate) fn check(root: &Path, errors: &mut Vec<String>) -> Result<()> {
    for rule in &RULES {
        let results = rule.results(root)?;
        if results.len() > rule.results_max {
            let Rule { advice, results_max, .. } = rule;
            let list = results.join("\n    ");
            errors.push(format!("{advice}; at most {results_max} of these may exist:\n    {list}"));
        }
    }
    Ok(())
}

impl Rule {
    fn results(&self, root: &Path) -> Result<Vec<String>> {
        let mut git = Command::new("git");
        git.current_dir(root).args(["grep", "--untracked", "-E"]).args(self.search);
        let output = git.arg("--").args(self.paths).output().context("failed to run git")?;
        // The exit code is 1 if nothing matches.
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(matches!(output.status.code(), Some(0 | 1)), "git grep failed: {errors}");
        let found = String::from_utf8_lossy(&output.stdout);
        let counts = |line: &&str| !self.except.iter().any(|word| line.contains(word));
        Ok(found.lines().filter(counts).map(str::to_owned).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::temp_dir::TempDir;

    #[test]
    fn code_for_old_programs_is_reported() {
        let root = TempDir::new("debt");
        crate::build::output(Command::new("git").arg("init").arg(&root.path)).unwrap();
        let marks = |count| concat!("// previous ", "release: it needs this.\n").repeat(count);
        for (text, error_count) in [
            ("FEATURE_LEVEL".to_owned(), 0),
            (concat!("ROUTE_", "LEVEL").to_owned(), 1),
            (concat!("// An Older ", "manager ignores it.").to_owned(), 1),
            (marks(15), 0),
            (marks(16), 1),
        ] {
            std::fs::write(root.join("a.rs"), &text).unwrap();
            let mut errors = vec![];
            check(&root.path, &mut errors).unwrap();
            assert_eq!(errors.len(), error_count, "{text}: {errors:?}");
        }
    }
}
