//! `docs`: builds the manual as a site with mdBook, and checks its links.
//!
//! The pages are written for reading in the repository, so mdBook gets a copy of them in the same
//! layout. A link to another file or directory, such as an example, would be dead in the site. The
//! copy therefore has a page `PATH.md` that shows the content, and the link leads to that page.
//! The reference of commands is not in the repository, and is generated into the copy.

mod links;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use crate::build::{self, root};
use crate::dist::help::reference;
use crate::dist::{self, tree};
use crate::tidy;

const MDBOOK_VERSION: &str = "0.5.2";

/// The table of contents, from which mdBook makes the sidebar.
const SUMMARY: &str = "docs/SUMMARY.md";

/// The heading in it below which the reference of commands is listed.
const REFERENCE_HEADING: &str = "\n# Reference\n\n";

/// The directory of the site, in `target` and in the archive of a release.
const SITE_DIR: &str = "manual";

pub(crate) fn run() -> Result<()> {
    println!("Open {}", build_site()?.join("index.html").display());
    Ok(())
}

/// Adds the site to the files of a release. It is an archive, because a release is flat.
pub(crate) fn pack(directory: &Path) -> Result<()> {
    build_site()?;
    let mut tar = Command::new("tar");
    tar.args(["--create", "--gzip", "--sort=name", "--owner=0", "--group=0", "--file"]);
    tar.arg(directory.join("manual.tar.gz")).arg("--directory").arg(dist::target_directory()?);
    build::run(tar.arg(SITE_DIR))
}

/// Builds and checks the site, and returns its directory.
fn build_site() -> Result<PathBuf> {
    let target = dist::target_directory()?;
    let book = target.join("manual-source");
    let site = target.join(SITE_DIR);
    dist::remove_dir_if_exists(&book)?;
    dist::remove_dir_if_exists(&site)?;
    write(&book.join("book.toml"), include_str!("docs/book.toml"))?;
    write(&book.join("manual.css"), include_str!("docs/manual.css"))?;
    let mut problems = copy_pages(&book.join("src"))?;
    build::run(Command::new(mdbook(&target)?).arg("build").arg(book).arg("-d").arg(&site))?;
    problems.extend(links::check(&read_site(&site, Path::new(""))?));
    ensure!(problems.is_empty(), "the manual has problems:\n  {}", problems.join("\n  "));
    Ok(site)
}

/// The program on the `PATH`, or else one below `target`, which the first call installs.
fn mdbook(target: &Path) -> Result<PathBuf> {
    if build::succeeds_quietly(Command::new("mdbook").arg("--version")) {
        return Ok("mdbook".into());
    }
    let prefix = target.join(format!("mdbook-{MDBOOK_VERSION}"));
    let program = prefix.join("bin/mdbook");
    if program.exists() {
        return Ok(program);
    }
    eprintln!("Installing mdBook {MDBOOK_VERSION}");
    dist::remove_dir_if_exists(&prefix)?;
    let mut create = Command::new("micromamba");
    create.args(["create", "--yes", "--quiet", "--channel", "conda-forge", "--prefix"]);
    create.arg(&prefix).arg(format!("mdbook={MDBOOK_VERSION}")).stdout(Stdio::null());
    if let Err(error) = build::run(&mut create) {
        eprintln!("Compiling mdBook, because micromamba could not install it: {error:#}");
        let mut install = build::cargo("install");
        // Cargo runs in `/`, because the workspace's configuration would link the tool statically.
        install.current_dir("/").args(["--locked", "--debug", "mdbook"]);
        build::run(install.args(["--version", MDBOOK_VERSION, "--root"]).arg(&prefix))?;
    }
    Ok(program)
}

/// Writes the input of mdBook. Returns a problem for each page that the table of contents lacks.
fn copy_pages(source: &Path) -> Result<Vec<String>> {
    let mut pages = BTreeSet::new();
    let mut summary = links::rewrite(&read(Path::new(SUMMARY))?, |link| {
        let page = links::resolve(Path::new(SUMMARY), link);
        pages.insert(page.clone());
        page.display().to_string()
    });
    let mut linked = BTreeSet::new();
    for page in &pages {
        let text = links::rewrite(&read(page)?, |link| {
            let path = links::resolve(page, link);
            // A link to a missing file stays, so that the check of the site reports it.
            if has_extension(&path, &["md"]) || !root().join(&path).exists() {
                return link.to_owned();
            }
            let suffix = if is_image(&path) { "" } else { ".md" };
            linked.insert(path);
            format!("{}{suffix}", link.trim_end_matches('/'))
        });
        write(&source.join(page), &text)?;
    }
    ensure!(summary.contains(REFERENCE_HEADING), "{SUMMARY} must have {REFERENCE_HEADING:?}");
    let commands = write_commands(source)?;
    summary = summary.replace(REFERENCE_HEADING, &format!("{REFERENCE_HEADING}{commands}"));
    summary += "\n# Files\n\n";
    for path in &linked {
        if is_image(path) {
            tree::create(&source.join(path), &std::fs::read(root().join(path))?, 0o644)?;
        } else {
            let name = path.display().to_string();
            write(&source.join(format!("{name}.md")), &listing(&name)?)?;
            writeln!(summary, "- [{name}]({name}.md)")?;
        }
    }
    write(&source.join("SUMMARY.md"), &summary)?;

    let mut problems = Vec::new();
    for file in tidy::files(&root(), &["docs/*.md", ":(glob)*.md"])? {
        let page = file.strip_prefix(root())?;
        if !pages.contains(page) {
            problems.push(format!("{}: add this page to {SUMMARY}", page.display()));
        }
    }
    Ok(problems)
}

/// Writes the reference of commands, and returns its entries for the table of contents.
fn write_commands(source: &Path) -> Result<String> {
    let programs = match std::env::var_os(build::BIN_DIR_VAR) {
        Some(directory) => directory.into(),
        None => build::programs()?,
    };
    let mut entries = format!("- [Commands](docs/reference/{})\n", reference::INDEX);
    for (page, text) in reference::generate(&programs)? {
        write(&source.join("docs/reference").join(&page), &text)?;
        if let Some(group) = page.strip_prefix("commands/") {
            writeln!(entries, "  - [{}](docs/reference/{page})", group.trim_end_matches(".md"))?;
        }
    }
    Ok(entries)
}

/// A page that shows a file of the repository, or all text files below a directory.
fn listing(path: &str) -> Result<String> {
    let mut page = format!("# {path}\n");
    for file in tidy::files(&root(), &[path])? {
        let Ok(text) = String::from_utf8(std::fs::read(&file)?) else { continue };
        let name = file.strip_prefix(root().join(path))?;
        if name != Path::new("") {
            writeln!(page, "\n## {}", name.display())?;
        }
        let language = file.extension().map_or("text".into(), |name| name.to_string_lossy());
        // The long fence lets the file contain fences itself.
        writeln!(page, "\n``````{language}\n{}\n``````", text.trim_end())?;
    }
    Ok(page)
}

/// The files below a directory of the site, each with its text if it is a page.
fn read_site(site: &Path, directory: &Path) -> Result<BTreeMap<PathBuf, String>> {
    let mut files = BTreeMap::new();
    for entry in std::fs::read_dir(site.join(directory))? {
        let path = directory.join(entry?.file_name());
        if site.join(&path).is_dir() {
            files.extend(read_site(site, &path)?);
        } else if has_extension(&path, &["html"]) {
            files.insert(path.clone(), std::fs::read_to_string(site.join(path))?);
        } else {
            files.insert(path, String::new());
        }
    }
    Ok(files)
}

fn is_image(path: &Path) -> bool {
    has_extension(path, &["png", "svg", "jpg", "gif"])
}

fn has_extension(path: &Path, extensions: &[&str]) -> bool {
    path.extension().is_some_and(|actual| extensions.iter().any(|extension| actual == *extension))
}

fn read(page: &Path) -> Result<String> {
    std::fs::read_to_string(root().join(page)).with_context(|| page.display().to_string())
}

fn write(path: &Path, text: &str) -> Result<()> {
    tree::create(path, text.as_bytes(), 0o644)
}
