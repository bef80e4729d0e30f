//! Checks that the protobuf messages and swarmctl's list columns of the last release remain, as
//! recorded in `tests/released`, and that each old version of a stored format has a test archive.

use std::path::Path;

use anyhow::{Context as _, Result, bail};

use crate::circles::text_before;

// The tests of other packages include this file too.
#[path = "../../tests/released/compare.rs"]
mod compare;

/// The page with the table of stored formats and their versions.
const FORMATS_PAGE: &str = "docs/design/store.md";
/// The archives with the state that earlier releases have stored.
const ARCHIVES_DIR: &str = "tests/e2e/stored";
/// The directories whose files can define the columns of a list.
const LIST_DIRS: [&str; 5] = [
    "ctl/src/commands",
    "ctl/client/src/flags",
    "ctl/client/src/output",
    "ctl/fleet/src",
    "ctl/local/src",
];

/// Adds each incompatibility to `errors`. Only fails if a file cannot be read.
pub(crate) fn check(root: &Path, errors: &mut Vec<String>) -> Result<()> {
    let mut declarations = vec![];
    for (_path, text) in read_files(&root.join("proto/proto"), "proto")? {
        declarations.extend(proto_declarations(&text));
    }
    if std::env::var_os("UPDATE_RELEASED").is_none() {
        let released = std::fs::read_to_string(root.join("tests/released/messages.txt"))?;
        let deleted = reserved_fields(&released, &declarations);
        declarations.extend(deleted.into_iter().map(str::to_owned));
    }
    let mut list_columns = vec![];
    for directory in LIST_DIRS {
        for (path, text) in read_files(&root.join(directory), "rs")? {
            // The column `NAME` in `a/b.rs` is recorded as `a b NAME`, whatever the directory.
            let list = path.trim_end_matches(".rs").replace('/', " ");
            list_columns.extend(columns(&text).map(|name| format!("{list} {name}")));
        }
    }
    // Each of these files lists the released items, which must all still exist.
    errors.extend(compare::check("messages.txt", declarations).err());
    errors.extend(compare::check("fields.txt", list_columns).err());
    let page = std::fs::read_to_string(root.join(FORMATS_PAGE))?;
    let archives = paths_below(&root.join(ARCHIVES_DIR))?;
    let commits: Vec<&str> =
        archives.iter().filter_map(|path| commit(path.file_name()?.to_str()?)).collect();
    for format in formats(&page) {
        let source = std::fs::read_to_string(root.join(format.path))
            .with_context(|| format!("{FORMATS_PAGE}: {}", format.path))?;
        errors.extend(format.check(&source, &commits).err().map(|error| error.to_string()));
    }
    Ok(())
}

/// The fields, enum values and RPCs of a `.proto` file, each prefixed with its package and type.
fn proto_declarations(text: &str) -> Vec<String> {
    let code = text.lines().map(|line| text_before(line, "//")).collect::<Vec<_>>().join(" ");
    let mut scopes: Vec<Option<String>> = vec![];
    let mut found = vec![];
    for statement in code.split_inclusive([';', '{', '}']) {
        let (content, delimiter) = statement.split_at(statement.len() - 1);
        let words = content.split_whitespace().collect::<Vec<_>>().join(" ");
        // The first word decides: `message M {` opens a scope, and `string x = 2;` is a field.
        match (words.split_once(' '), delimiter) {
            (Some(("package", name)), ";") => scopes.push(Some(name.to_owned())),
            (Some(("syntax" | "import" | "option", _)), ";") => {}
            // A deleted field stays as its number, so that no later field reuses that.
            (Some(("reserved", numbers)), ";") => {
                let names = scope_name(&scopes);
                let each = numbers.split(',').map(str::trim);
                found.extend(each.map(|number| format!("{names}: reserved {number}")));
            }
            // Moving a field into a `oneof` does not change the message, so it adds no name.
            (Some(("oneof", _)), "{") => scopes.push(None),
            (Some((_, name)), "{") => scopes.push(Some(name.to_owned())),
            (_, "}") => drop(scopes.pop()),
            (Some(_), ";") => found.push(format!("{}: {words}", scope_name(&scopes))),
            _ => {}
        }
    }
    found
}

fn scope_name(scopes: &[Option<String>]) -> String {
    scopes.iter().filter_map(Option::as_deref).collect::<Vec<_>>().join(".")
}

/// The released fields whose numbers are now `reserved`, and which therefore count as present.
fn reserved_fields<'a>(released: &'a str, declarations: &[String]) -> Vec<&'a str> {
    let is_reserved = |field: &&str| {
        let scope = text_before(field, ": ");
        let number = field.rsplit_once(" = ").map(|(_, number)| number);
        number.is_some_and(|number| declarations.contains(&format!("{scope}: reserved {number}")))
    };
    released.lines().filter(is_reserved).collect()
}

/// The columns of swarmctl's lists that templates and JSON can name. Its source declares them with
/// `shown("NAME", …)` or `hidden("NAME", …)`.
fn columns(source: &str) -> impl Iterator<Item = &str> {
    let names = source.split(['\n', ' ', '[']).filter_map(|word| {
        let rest = word.strip_prefix("shown(\"").or(word.strip_prefix("hidden(\""))?;
        Some(text_before(rest, "\""))
    });
    names.filter(|name| !name.is_empty())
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
        let [_data, location, version_list, _after_last_bar] = cells[..] else { return None };
        let (constant, path) = location.split_once("` in `")?;
        let versions = version_list.split(", ").map(|version| match version.split_once(": ") {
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
        let Some(value) = version_in_source(source, constant) else {
            bail!("{FORMATS_PAGE}: {path} has no constant {constant}");
        };
        if self.versions.last().map(|(version, _)| *version) != Some(value) {
            bail!(
                "{FORMATS_PAGE}: {constant} in {path} is {value}: add this version to the table, \
                 and an archive with the previous one to {ARCHIVES_DIR}"
            );
        }
        for (version, commit) in self.versions.iter().rev().skip(1) {
            if !commit.is_some_and(|commit| commits.contains(&commit)) {
                bail!(
                    "{FORMATS_PAGE}: no archive in {ARCHIVES_DIR} contains version {version} of \
                     {constant} in {path}"
                );
            }
        }
        Ok(())
    }
}

/// The last number in the value of a constant, as in `2` or `b"a2"`.
fn version_in_source<'a>(source: &'a str, constant: &str) -> Option<&'a str> {
    let is_other = |symbol: char| !symbol.is_ascii_digit();
    source.lines().find_map(|line| {
        let (_, declaration) = line.split_once(&format!("const {constant}: "))?;
        let (_, value) = declaration.split_once(" = ")?;
        value.trim_matches(is_other).rsplit(is_other).next()
    })
}

/// The commit in the name of an archive, `FEATURE_LEVEL-COMMIT.tar.xz`.
fn commit(name: &str) -> Option<&str> {
    name.strip_suffix(".tar.xz")?.split_once('-').map(|(_level, commit)| commit)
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

pub(crate) fn paths_below(root: &Path) -> Result<Vec<std::path::PathBuf>> {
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
        assert_eq!(proto_declarations(text), expected);
    }

    #[test]
    fn deleted_field_must_be_reserved() {
        let declarations = proto_declarations("package a; message M { reserved 1, 3; }");
        let released = "a.M: string x = 1\na.M: string y = 2\na.N: string z = 3\n";
        assert_eq!(reserved_fields(released, &declarations), ["a.M: string x = 1"]);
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
