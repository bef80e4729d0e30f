//! The section `build` of a service.

use std::path::Path;

use crate::attachments::{self, ContentUse};
use crate::fields::{Fields, Item};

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
const SWITCHES: [(&str, &str); 3] =
    [("no_cache", "--no-cache"), ("pull", "--pull"), ("privileged", "--allow=security.insecure")];

/// How the image of a service is built.
#[derive(Clone, Debug, Default)]
pub struct Build {
    /// An absolute path or a URL.
    pub context: String,
    /// Flags of `swarmctl build`, such as `--target=test`.
    pub flags: Vec<String>,
    /// The text of the Dockerfile, instead of a file.
    pub dockerfile: Option<String>,
    /// Additional contexts that are images of other services, as (context name, service name).
    pub services: Vec<(String, String)>,
    pub(crate) secrets: Vec<ContentUse>,
}

/// Reads the section `build`. Its short syntax is a single text, the build context.
pub(crate) fn build(item: &Item) -> Option<Build> {
    if let Some(context) = item.node.text() {
        return Some(Build { context: absolute(item, context), ..Build::default() });
    }
    let mut fields = item.fields()?;
    let build_context = match fields.get("context") {
        Some(field) => absolute(&field, field.text()?),
        None => absolute(item, "."),
    };
    let mut services = Vec::new();
    let mut flags = flags(&mut fields, &mut services);
    let inline_text = fields.get("dockerfile_inline").and_then(|field| field.text());
    let dockerfile = inline_text.map(str::to_owned);
    if let Some(file) = fields.get("dockerfile") {
        if dockerfile.is_some() {
            file.error("it cannot be combined with \"dockerfile_inline\"");
        }
        // In a remote build context, the path of the Dockerfile stays relative.
        let directory = if is_url(&build_context) { "" } else { &build_context };
        flags.push(format!("--file={}", Path::new(directory).join(file.text()?).display()));
    }
    for key in ["provenance", "sbom"] {
        fields.ignored(key, &[], "builds create no attestations");
    }
    let secrets = attachments::contents(&mut fields, "secrets");
    fields.finish();
    Some(Build { context: build_context, flags, dockerfile, services, secrets })
}

/// Converts keys to flags. Additional contexts of the form `service:NAME` go to `services` instead.
fn flags(fields: &mut Fields, services: &mut Vec<(String, String)>) -> Vec<String> {
    let mut flags = Vec::new();
    let mut add = |flag: &str, value: String| flags.push(format!("--{flag}={value}"));
    for (key, flag) in LISTS {
        fields.texts(key).into_iter().for_each(|value| add(flag, value));
    }
    for (key, flag) in TEXTS {
        if let Some(value) = fields.get(key).and_then(|item| item.text()) {
            add(flag, value.to_owned());
        }
    }
    for (key, value) in fields.labels("labels") {
        add("label", format!("{key}={value}"));
    }
    for key in ["args", "extra_hosts", "additional_contexts", "ssh"] {
        let Some(item) = fields.get(key) else { continue };
        for (name, value) in item.pairs() {
            match (key, value) {
                ("args", value) => {
                    // An argument without a value takes the user's variable of the same name.
                    if let Some(value) = value.or_else(|| item.context.variable(&name)) {
                        add("build-arg", format!("{name}={value}"));
                    }
                }
                ("extra_hosts", Some(address)) => add("add-host", format!("{name}={address}")),
                ("extra_hosts", None) => add("add-host", name),
                ("ssh", None) => add("ssh", name),
                ("ssh", Some(path)) => add("ssh", format!("{name}={}", absolute(&item, &path))),
                // The remaining key is `additional_contexts`.
                (_, Some(path)) => match path.strip_prefix("service:") {
                    Some(service) => services.push((name, service.to_owned())),
                    None => add("build-context", format!("{name}={}", absolute(&item, &path))),
                },
                _ => item.error(format_args!(
                    "{name} needs a directory, a URL, docker-image://IMAGE or service:SERVICE"
                )),
            }
        }
    }
    for (name, item) in fields.get("ulimits").map_or_else(Vec::new, |field| field.entries()) {
        // A single number is both the soft and the hard limit.
        let limit =
            |key| item.node.text().or_else(|| item.node.get(key)?.text()).unwrap_or_default();
        add("ulimit", format!("{name}={}:{}", limit("soft"), limit("hard")));
    }
    let enabled = SWITCHES.into_iter().filter(|(key, _)| fields.flag(key) == Some(true));
    flags.extend(enabled.map(|(_, flag)| flag.to_owned()));
    flags
}

fn is_url(text: &str) -> bool {
    text.contains("://") || text.starts_with("git@")
}

/// Makes a path absolute, from the directory of the file that contains `item`. A URL is unchanged.
fn absolute(item: &Item, text: &str) -> String {
    if is_url(text) {
        text.to_owned()
    } else {
        item.context.resolve(&item.node.position.file, text).display().to_string()
    }
}
