//! Checks the compatibility with earlier releases: their protobuf messages, the columns of
//! swarmctl's lists and their stored formats must remain. A *version* is that of a stored format.

use std::path::Path;

use anyhow::{Context as _, Result, anyhow};

#[path = "../../tests/released/compare.rs"]
mod compare;

/// The page with the table of stored formats and their versions.
const FORMATS: &str = "docs/design/store.md";
/// The archives with the state that earlier releases have stored.
const ARCHIVES: &str = "tests/e2e/stored";

/// Checks that messages, fields and stored formats of earlier releases remain.
pub(crate) fn check(root: &Path, errors: &mut Vec<String>) -> Result<()> {
    let mut messages = vec![];
    for (_path, text) in read_files(&root.join("proto/proto"), "proto")? {
        messages.extend(elements(&text));
    }
    let mut fields = vec![];
    for (path, text) in read_files(&root.join("ctl/src"), "rs")? {
        // The column `NAME` in the file `FOLDER/a/b.rs` is recorded as `a b NAME`.
        let (_folder, module) = path.split_once('/').unwrap_or_default();
        let list = module.trim_end_matches(".rs").replace('/', " ");
        fields.extend(columns(&text).map(|name| format!("{list} {name}")));
    }
    // Each of these files lists the released items, which must all still exist.
    errors.extend(compare::check("messages.txt", messages).err());
    errors.extend(compare::check("fields.txt", fields).err());
    let table = std::fs::read_to_string(root.join(FORMATS))?;
    let archives = paths_below(&root.join(ARCHIVES))?;
    let archives = archives.iter().filter_map(|path| path.file_name()?.to_str());
    let commits: Vec<&str> = archives.filter_map(commit).collect();
    for format in formats(&table) {
        let source = std::fs::read_to_string(root.join(format.path))
            .with_context(|| format!("{FORMATS}: {}", format.path))?;
        errors.extend(format.check(&source, &commits).err().map(|error| error.to_string()));
    }
    Ok(())
}

/// The fields, enum values and RPCs of a `.proto` file, each prefixed with its package and type.
fn elements(text: &str) -> Vec<String> {
    let code = text
        .lines()
        .map(|line| line.split("//").next().unwrap_or_default())
        .collect::<Vec<_>>()
        .join(" ");
    let mut path: Vec<Option<String>> = vec![];
    let mut found = vec![];
    for statement in code.split_inclusive([';', '{', '}']) {
        let (words, end) = statement.split_at(statement.len() - 1);
        let words = words.split_whitespace().collect::<Vec<_>>().join(" ");
        match (words.split_once(' '), end) {
            (Some(("package", name)), ";") => path.push(Some(name.to_owned())),
            (Some(("syntax" | "import" | "option", _)), ";") => {}
            // Moving a field into a `oneof` does not change the message, so it adds no name.
            (Some(("oneof", _)), "{") => path.push(None),
            (Some((_, name)), "{") => path.push(Some(name.to_owned())),
            (_, "}") => drop(path.pop()),
            (Some(_), ";") => {
                let names = path.iter().filter_map(Option::as_deref).collect::<Vec<_>>().join(".");
                found.push(format!("{names}: {words}"));
            }
            _ => {}
        }
    }
    found
}

/// The columns of swarmctl's lists that templates and JSON can name. Its source declares them with
/// `shown("NAME", …)` or `hidden("NAME", …)`.
fn columns(source: &str) -> impl Iterator<Item = &str> {
    let calls = source.split(['\n', ' ', '[']).filter_map(|word| {
        let call = word.strip_prefix("shown(\"").or(word.strip_prefix("hidden(\""))?;
        call.split('"').next()
    });
    calls.filter(|name| !name.is_empty())
}

/// A row of the table: `| data | CONSTANT in path | 1: commit, 2: commit, 3 |`.
struct StoredFormat<'a> {
    constant: &'a str,
    path: &'a str,
    /// Each version, with the commit whose archive contains it.
    versions: Vec<(&'a str, Option<&'a str>)>,
}

fn formats(table: &str) -> impl Iterator<Item = StoredFormat<'_>> {
    table.lines().filter_map(|line| {
        let cells: Vec<&str> = line.strip_prefix('|')?.split('|').map(str::trim).collect();
        let [_, constant, versions, _] = cells[..] else { return None };
        let (constant, path) = constant.split_once("` in `")?;
        let versions = versions.split(", ").map(|version| match version.split_once(": ") {
            Some((version, commit)) => (version, Some(commit)),
            None => (version, None),
        });
        Some(StoredFormat {
            constant: constant.trim_matches('`'),
            path: path.trim_matches('`'),
            versions: versions.collect(),
        })
    })
}

impl StoredFormat<'_> {
    /// Checks that the last version in the table is the value of the constant in `source`, and that
    /// each earlier version has an archive. `commits` are those of the existing archives.
    fn check(&self, source: &str, commits: &[&str]) -> Result<()> {
        let Self { constant, path, .. } = self;
        let value = source
            .lines()
            .find_map(|line| {
                let (_, declared) = line.split_once(&format!("const {constant}: "))?;
                let (_, value) = declared.split_once(" = ")?;
                // The version is the last number in the value, as in `2` or `b"a2"`.
                let value = value.trim_matches(|char: char| !char.is_ascii_digit());
                value.rsplit(|char: char| !char.is_ascii_digit()).next()
            })
            .ok_or_else(|| anyhow!("{FORMATS}: {path} has no constant {constant}"))?;
        let current = self.versions.last().map(|(version, _)| *version);
        if current != Some(value) {
            return Err(anyhow!(
                "{FORMATS}: {constant} in {path} is {value}: add this version to the table, and an archive \
                 with the previous one to {ARCHIVES}"
            ));
        }
        let earlier = self.versions.iter().rev().skip(1);
        for (version, commit) in earlier {
            if !commit.is_some_and(|commit| commits.contains(&commit)) {
                return Err(anyhow!(
                    "{FORMATS}: no archive in {ARCHIVES} contains version {version} of {constant} in {path}"
                ));
            }
        }
        Ok(())
    }
}

/// The commit in the name of an archive, `LEVEL-COMMIT.tar.xz`.
fn commit(name: &str) -> Option<&str> {
    Some(name.strip_suffix(".tar.xz")?.split_once('-')?.1)
}

/// Relative paths and contents of all files with this extension.
fn read_files(root: &Path, extension: &str) -> Result<Vec<(String, String)>> {
    let paths = paths_below(root)?
        .into_iter()
        .filter(|path| path.extension().is_some_and(|found| found == extension));
    let read = paths.map(|path| {
        let name = path.strip_prefix(root).unwrap_or(&path).display().to_string();
        Ok((name, std::fs::read_to_string(&path)?))
    });
    read.collect()
}

fn paths_below(root: &Path) -> Result<Vec<std::path::PathBuf>> {
    let mut found = vec![];
    let mut unvisited = vec![root.to_owned()];
    while let Some(directory) = unvisited.pop() {
        let entries = std::fs::read_dir(&directory);
        for entry in entries.with_context(|| directory.display().to_string())? {
            let path = entry?.path();
            if path.is_dir() { unvisited.push(path) } else { found.push(path) }
        }
    }
    found.sort();
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_messages_fields_and_formats_remain() {
        let mut errors = vec![];
        check(&crate::build::root(), &mut errors).unwrap();
        assert!(errors.is_empty(), "{}", errors.join("\n"));
    }

    #[test]
    fn elements_contain_their_message() {
        let text = "syntax = \"proto3\";\npackage a.v1;\n// Comment; {\nservice S {\n  rpc Get(A)\n    returns (B);\n}\n\
                    message M {\n  oneof kind {\n    N first = 1; // one\n  }\n  message N {}\n  repeated string x = 2;\n}\n";
        let expected = [
            "a.v1.S: rpc Get(A) returns (B)",
            "a.v1.M: N first = 1",
            "a.v1.M: repeated string x = 2",
        ];
        assert_eq!(elements(text), expected);
    }

    #[test]
    fn changed_formats_need_an_archive() {
        let table =
            "| data | constant | versions |\n|---|---|---|\n| a | `V` in `x.rs` | 1: abc, 2 |\n";
        let format = formats(table).next().unwrap();
        assert!(format.check("const V: u32 = 2;", &["abc"]).is_ok());
        assert!(format.check("const V: &[u8; 2] = b\"a2\";", &["abc"]).is_ok());
        for (source, commits, expected) in [
            ("const V: u32 = 3;", vec!["abc"], "is 3: add this version"),
            ("const V: u32 = 2;", vec!["def"], "contains version 1"),
            ("const W: u32 = 2;", vec!["abc"], "has no constant"),
        ] {
            let error = format.check(source, &commits).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
