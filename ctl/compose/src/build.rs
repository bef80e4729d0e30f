//! The section `build` of a service.

use std::path::{Path, PathBuf};

use crate::attachments::{self, ContentUse};
use crate::fields::{Fields, Item, join_pair};

/// Keys with a list, each with the flag of `swarmctl build` that is repeated for its items.
const LISTS: [(&str, &str); 6] = [
    ("tags", "tag"),
    ("platforms", "platform"),
    ("cache_from", "cache-from"),
    ("cache_to", "cache-to"),
    ("entitlements", "allow"),
    ("no_cache_filter", "no-cache-filter"),
];
/// Keys with a single value, each with the flag that receives it.
const TEXTS: [(&str, &str); 3] =
    [("target", "target"), ("network", "network"), ("shm_size", "shm-size")];
/// Boolean keys, each with the complete argument that is added if the key is true.
const SWITCHES: [(&str, &str); 3] =
    [("no_cache", "--no-cache"), ("pull", "--pull"), ("privileged", "--allow=security.insecure")];

/// How the image of a service is built.
#[derive(Clone, Debug, Default)]
pub struct Build {
    /// An absolute path or a URL.
    pub context: String,
    /// Flags of `swarmctl build`, such as `--target=test`.
    pub flags: Vec<String>,
    /// The text of the key `dockerfile_inline`. The path in the key `dockerfile` is in `flags`.
    pub dockerfile: Option<String>,
    /// Additional contexts that are images of other services, as (context name, service name).
    pub services: Vec<(String, String)>,
    /// The secrets that `RUN --mount=type=secret` can use.
    pub(crate) secrets: Vec<ContentUse>,
}

impl Build {
    /// The keys of the secrets that its steps can read.
    pub fn secret_keys(&self) -> impl Iterator<Item = &str> {
        self.secrets.iter().map(|usage| usage.source.as_str())
    }
}

/// Reads the section `build`, whose short syntax is a single text, the build context. Returns
/// `None` after it has reported an error.
pub(crate) fn read(item: &Item) -> Option<Build> {
    if let Some(context) = item.node.text() {
        return Some(Build { context: absolute(item, context), ..Build::default() });
    }
    let mut fields = item.fields()?;
    let context = match fields.get("context") {
        Some(field) => absolute(&field, field.text()?),
        None => absolute(item, "."),
    };
    let mut build = Build { context, ..Build::default() };
    read_flags(&mut fields, &mut build);
    let inline_text = fields.get("dockerfile_inline").and_then(|field| field.text());
    build.dockerfile = inline_text.map(str::to_owned);
    if let Some(file) = fields.get("dockerfile") {
        if inline_text.is_some() {
            file.error("it cannot be combined with \"dockerfile_inline\"");
        }
        // In a remote build context, the path of the Dockerfile stays relative.
        let name = PathBuf::from(file.text()?);
        let path = if is_url(&build.context) { name } else { Path::new(&build.context).join(name) };
        build.flags.push(format!("--file={}", path.display()));
    }
    for key in ["provenance", "sbom"] {
        fields.warn_if_set(key, "builds create no attestations");
    }
    build.secrets = attachments::read_content_uses(&mut fields, "secrets");
    fields.report_unknown_keys();
    Some(build)
}

/// Converts keys to the flags of `build`. An additional context `service:NAME` gets no flag.
fn read_flags(fields: &mut Fields, build: &mut Build) {
    let mut add = |flag: &str, value: String| build.flags.push(format!("--{flag}={value}"));
    for (key, flag) in LISTS {
        for value in fields.texts(key) {
            add(flag, value);
        }
    }
    for (key, flag) in TEXTS {
        if let Some(value) = fields.get(key).and_then(|item| item.text()) {
            add(flag, value.to_owned());
        }
    }
    for (key, value) in fields.labels("labels") {
        add("label", format!("{key}={value}"));
    }
    for (name, value) in fields.pairs("args") {
        // An argument without a value takes the user's environment variable of the same name.
        if let Some(value) = value.or_else(|| fields.item.context.variable(&name)) {
            add("build-arg", format!("{name}={value}"));
        }
    }
    for (name, address) in fields.pairs("extra_hosts") {
        add("add-host", join_pair(name, address));
    }
    if let Some(item) = fields.get("additional_contexts") {
        for (name, location) in item.pairs() {
            match location {
                Some(path) => match path.strip_prefix("service:") {
                    Some(service) => build.services.push((name, service.to_owned())),
                    None => add("build-context", format!("{name}={}", absolute(&item, &path))),
                },
                None => item.error(format_args!(
                    "{name} needs a directory, a URL, docker-image://IMAGE or service:SERVICE"
                )),
            }
        }
    }
    if let Some(item) = fields.get("ssh") {
        for (name, path) in item.pairs() {
            add("ssh", join_pair(name, path.map(|path| absolute(&item, &path))));
        }
    }
    for (name, limits) in fields.entries("ulimits") {
        add("ulimit", format!("{name}={}", soft_and_hard(&limits)));
    }
    let enabled = SWITCHES.into_iter().filter(|(key, _)| fields.flag(key) == Some(true));
    build.flags.extend(enabled.map(|(_, argument)| argument.to_owned()));
}

/// Writes a ulimit as `SOFT:HARD`, without checking it. A single number is both limits.
fn soft_and_hard(limits: &Item) -> String {
    let limit = |key| limits.node.text().or_else(|| limits.node.get(key)?.text());
    format!("{}:{}", limit("soft").unwrap_or_default(), limit("hard").unwrap_or_default())
}

#[must_use]
pub fn is_url(text: &str) -> bool {
    text.contains("://") || text.starts_with("git@")
}

/// Makes a path absolute, from the directory of the file that contains `item`. A URL is unchanged.
fn absolute(item: &Item, text: &str) -> String {
    if is_url(text) { text.to_owned() } else { item.resolve_path(text).display().to_string() }
}
