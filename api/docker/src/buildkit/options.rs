//! Converts the options of BuildKit's Dockerfile frontend to the request of a build. No I/O.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::str::FromStr;

use serde::Deserialize;
use types::image::Reference;
use types::local::CPU_PERIOD_DEFAULT;
use worker_api::builds::{
    BuildRequest, CacheSource, CacheTarget, ContextSource, CpuQuota, NamedContext, PinnedImage,
};

use super::messages::{Attributes, Backend};

const UPLOAD_URL_PREFIX: &str = "http://buildkit-session";
/// The name of the main context, beside those from `--build-context`.
pub(super) const MAIN_CONTEXT: &str = "";

/// Options that are refused, with the reason. A name that ends with a colon is a prefix.
pub(crate) const REFUSED: &[(&str, &str)] = &[
    ("attest:", "images have no attestations"),
    ("cgroup-parent", "all builds of a node share one cgroup"),
    ("contextsubdir", "name the directory in the URL"),
    ("hostname", "steps have a fixed host name"),
];

/// A build, and where its client has the files.
#[derive(Debug, Default)]
pub(crate) struct Options {
    pub(crate) request: BuildRequest,
    /// The client's directory with the Dockerfile; `None` if it is in an archive or a repository.
    pub(super) dockerfile_directory: Option<String>,
    /// The client's directory for each context name, including [`MAIN_CONTEXT`].
    pub(super) directories: BTreeMap<String, String>,
    /// Path of the archive on the client's BuildKit *session*, the connection that offers files.
    pub(super) archive_url_path: Option<String>,
    /// For each named context that is the result of another build: the client's name for it.
    pub(super) inputs: BTreeMap<String, String>,
    /// Whether the build succeeds although its cache cannot be exported.
    pub(super) ignores_cache_errors: bool,
    /// The options of `--cache-to type=registry`.
    pub(super) cache_attributes: Attributes,
}

impl Options {
    /// Unknown options are ignored, as in BuildKit.
    pub(crate) fn parse(attributes: &Attributes) -> Result<Self, String> {
        let mut options = Self::default();
        options.request.dockerfile_path = "Dockerfile".into();
        // By default, clients offer their directories under the names `context` and `dockerfile`.
        options.directories.insert(MAIN_CONTEXT.to_owned(), "context".to_owned());
        for (key, value) in attributes {
            let matches_key =
                |name: &str| key == name || (name.ends_with(':') && key.starts_with(name));
            let refused = REFUSED.iter().find(|(name, _)| matches_key(name));
            let applied = match refused {
                // Explicitly disabling a refused feature, as `--sbom=false` does, is allowed.
                Some(_) if value.contains("disabled=true") => Ok(()),
                Some((_, reason)) => Err(format!("not supported: {reason}")),
                None => options.apply(key, value),
            };
            applied.map_err(|problem| format!("{key}: {problem}"))?;
        }
        if options.request.context == ContextSource::Files {
            options.dockerfile_directory.get_or_insert_with(|| "dockerfile".to_owned());
        }
        let resources = &mut options.request.resources;
        // A CPU period without a quota sets no limit.
        resources.cpu = resources.cpu.filter(|cpu| cpu.quota_us > 0);
        Ok(options)
    }

    /// Takes the context from an archive in the request body instead of from the session.
    pub(crate) fn with_archive_in_body(mut self) -> Self {
        self.request.context = ContextSource::Archive;
        self.dockerfile_directory = None;
        self
    }

    pub(super) fn use_build_as_context(&mut self, name: String, images: Vec<PinnedImage>) {
        // The images get a unique name in the reserved domain `.invalid`, which no registry has.
        let image = format!("bake.invalid/target-{}", self.request.images.len());
        self.request.images.insert(image.clone(), images);
        self.request.contexts.insert(name, NamedContext::Image(image));
    }

    /// Applies a value of `--cache-to`.
    pub(super) fn export_cache(&mut self, cache: &Backend) -> Result<(), String> {
        let request = &mut self.request;
        let attribute = |key: &str| cache.attributes.get(key).map_or("", String::as_str);
        match cache.kind.as_str() {
            // `cache_to` holds only one target, which a registry may need, so the argument is used.
            "inline" => {
                request.args.insert("BUILDKIT_INLINE_CACHE".to_owned(), "1".to_owned());
            }
            "registry" if request.cache_to.is_some() => {
                return Err("only one registry is supported".to_owned());
            }
            "registry" => {
                let mut names = parse_names(std::iter::once(attribute("ref")))?;
                let name = names.pop().ok_or("it needs ref=IMAGE")?;
                request.cache_to = Some(CacheTarget::Image(Some(name)));
                request.omits_other_stages = attribute("mode") != "max";
                self.ignores_cache_errors = is_true(attribute("ignore-error"));
                self.cache_attributes.clone_from(&cache.attributes);
            }
            _ => return Err("not supported: use registry or inline".to_owned()),
        }
        Ok(())
    }

    fn apply(&mut self, key: &str, value: &str) -> Result<(), String> {
        let request = &mut self.request;
        let list = || value.split(',').filter(|item| !item.is_empty());
        // A key is `OPTION:NAME`, or only `OPTION`, which the patterns match with an empty name.
        match key.split_once(':').unwrap_or((key, "")) {
            ("build-arg", name) => drop(request.args.insert(name.to_owned(), value.to_owned())),
            ("label", name) => drop(request.labels.insert(name.to_owned(), value.to_owned())),
            // The value lists stages; an empty one means all of them.
            ("no-cache", "") => {
                request.ignores_cache = value.is_empty();
                request.uncached_stages = list().map(str::to_owned).collect();
            }
            _ if value.is_empty() => {} // The options below are ignored without a value.
            ("filename", "") => value.clone_into(&mut request.dockerfile_path),
            ("target", "") => value.clone_into(&mut request.target),
            ("platform", "") => request.set_platforms(value)?,
            ("dockerfilekey", "") => self.dockerfile_directory = Some(value.to_owned()),
            ("contextkey", "") => drop(self.directories.insert(MAIN_CONTEXT.into(), value.into())),
            ("context", "") => {
                self.archive_url_path = value.strip_prefix(UPLOAD_URL_PREFIX).map(str::to_owned);
                request.context = match self.archive_url_path {
                    Some(_) => ContextSource::Archive,
                    None => ContextSource::Url(value.to_owned()),
                };
            }
            ("context", name) => self.add_context(name, value)?,
            ("add-hosts", "") => {
                request.hosts = list().map(|host| host.replacen('=', ":", 1)).collect()
            }
            ("force-network-mode", "") => request.network = value.parse()?,
            ("image-resolve-mode", "") => request.pulls = value == "pull",
            ("cache-from", "") => request.cache_from.extend(list().filter_map(cache_image)),
            ("cache-imports", "") => {
                for cache in parse_backends(value)? {
                    request.cache_from.extend(cache_source(&cache)?);
                }
            }
            ("ulimit", "") => {
                request.ulimits = list().map(syntax::ulimit::ulimit).collect::<Result<_, _>>()?
            }
            ("shm-size", "") => request.shm_bytes = Some(parse_number(value)?),
            (key, _) => set_resource_limit(request, key, value)?,
        }
        Ok(())
    }

    fn add_context(&mut self, name: &str, source: &str) -> Result<(), String> {
        let context = match source.split_once(':') {
            Some(("local", directory)) => {
                self.directories.insert(name.to_owned(), directory.to_owned());
                NamedContext::Files
            }
            Some(("docker-image", image)) => {
                NamedContext::Image(image.trim_start_matches('/').to_owned())
            }
            // `Files` is a placeholder until `use_build_as_context`. Linting never reads a context.
            Some(("input" | "target", input)) => {
                self.inputs.insert(name.to_owned(), input.to_owned());
                NamedContext::Files
            }
            Some(("oci-layout", _)) => {
                let problem =
                    "not supported: load or build that image first, and use docker-image://NAME";
                return Err(problem.to_owned());
            }
            _ => NamedContext::Url(source.to_owned()),
        };
        self.request.contexts.insert(name.to_owned(), context);
        Ok(())
    }
}

/// Applies an option that limits the resources of `RUN` steps, and ignores any other key. The value
/// `-1` means unlimited.
fn set_resource_limit(request: &mut BuildRequest, key: &str, value: &str) -> Result<(), String> {
    let resources = &mut request.resources;
    let no_quota = CpuQuota { quota_us: 0, period_us: CPU_PERIOD_DEFAULT };
    match key {
        "memory" => resources.memory_bytes = Some(parse_number(value)?),
        "memswap" if value == "-1" => resources.memory_and_swap_bytes = Some(u64::MAX),
        "memswap" => resources.memory_and_swap_bytes = Some(parse_number(value)?),
        "cpushares" => resources.cpu_shares = Some(parse_number(value)?),
        "cpuperiod" => resources.cpu.get_or_insert(no_quota).period_us = parse_number(value)?,
        "cpuquota" if value != "-1" => {
            resources.cpu.get_or_insert(no_quota).quota_us = parse_number(value)?
        }
        "cpusetcpus" => value.clone_into(&mut resources.cpuset_cpus),
        "cpusetmems" => value.clone_into(&mut resources.cpuset_mems),
        _ => {}
    }
    Ok(())
}

/// Reads a boolean as Go does.
pub(super) fn is_true(text: &str) -> bool {
    syntax::boolean(text) == Ok(true)
}

pub(crate) fn parse_number<T: FromStr<Err: Display>>(text: &str) -> Result<T, String> {
    text.parse().map_err(|error| format!("{text:?} is not a number: {error}"))
}

/// Parses caches or outputs as Docker reads JSON: keys in any case, and `null` for empty values.
pub(crate) fn parse_backends(text: &str) -> Result<Vec<Backend>, String> {
    #[derive(Default, Deserialize)]
    #[serde(rename_all = "PascalCase", default)]
    struct Entry {
        r#type: String,
        attrs: Attributes,
    }
    let json = serde_json::from_str(text).map_err(|error| error.to_string())?;
    let entries: Vec<Entry> = crate::json::convert(json).map_err(|error| error.to_string())?;
    let backend = |entry: Entry| Backend { kind: entry.r#type, attributes: entry.attrs };
    Ok(entries.into_iter().map(backend).collect())
}

fn cache_source(cache: &Backend) -> Result<Option<CacheSource>, String> {
    match cache.kind.as_str() {
        "registry" => Ok(cache.attributes.get("ref").and_then(|name| cache_image(name))),
        other => Err(format!("type {other:?} is not supported: use an image")),
    }
}

/// `None` for an invalid name: like a missing cache image, it does not fail the build.
fn cache_image(name: &str) -> Option<CacheSource> {
    name.parse().ok().map(CacheSource::Image)
}

/// Parses the names of a new image, which contain their tags. Empty ones are skipped.
pub(crate) fn parse_names<'a>(
    texts: impl Iterator<Item = &'a str>,
) -> Result<Vec<Reference>, String> {
    let parse = |text| crate::images::name::parse(text, "").map_err(|error| error.message);
    let names = texts.filter(|text| !text.is_empty()).map(parse);
    names.map(|name| name.map(Reference::with_default_tag)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(pairs: &[(&str, &str)]) -> Result<Options, String> {
        let owned = pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
        Options::parse(&owned.collect())
    }

    #[test]
    fn options_become_the_request() {
        let options = parse(&[
            ("add-hosts", "a=10.0.0.1,b=::1"),
            ("attest:sbom", "disabled=true"),
            ("build-arg:A:B", ""),
            ("cache-imports", r#"[{"Type":"registry","Attrs":{"ref":"web:1"}}]"#),
            ("context:r:5000/base", "docker-image://web:1"),
            ("context:files", "local:_files"),
            ("cpuquota", "5000"), // 5 % of the default period.
            ("no-cache", "a,b"),
            ("ulimit", "nofile=10:20"),
            ("vcs:revision", "1"), // An unknown option, which is ignored.
        ]);
        let Options { request, directories, dockerfile_directory, .. } = options.unwrap();
        assert_eq!(request.hosts, ["a:10.0.0.1", "b:::1"]);
        assert_eq!(request.args["A:B"], "");
        assert_eq!(request.cache_from, [cache_image("web:1").unwrap()]);
        assert_eq!(request.contexts["r:5000/base"], NamedContext::Image("web:1".to_owned()));
        assert_eq!(directories["files"], "_files");
        assert_eq!(dockerfile_directory.unwrap(), "dockerfile");
        assert_eq!(request.resources.cpu, Some(CpuQuota::from_nano_cpus(50_000_000)));
        assert!(!request.ignores_cache);
        assert_eq!(request.uncached_stages, ["a", "b"]);
        assert_eq!(request.ulimits[0].hard, 20);
    }

    #[test]
    fn only_the_mode_max_exports_other_stages() {
        let omits_other_stages = |text: &str| {
            let mut options = Options::default();
            for cache in parse_backends(text).unwrap() {
                options.export_cache(&cache)?;
            }
            Ok::<_, String>(options.request.omits_other_stages)
        };
        let default_mode = r#"[{"Type":"inline"},{"Type":"registry","Attrs":{"ref":"a"}}]"#;
        assert_eq!(omits_other_stages(default_mode), Ok(true));
        let max_mode = r#"[{"Type":"registry","Attrs":{"ref":"a","mode":"max"}}]"#;
        assert_eq!(omits_other_stages(max_mode), Ok(false));
        assert!(omits_other_stages(r#"[{"Type":"registry"}]"#).is_err());
        assert!(omits_other_stages(r#"[{"Type":"local"}]"#).is_err());
    }

    #[test]
    fn errors_name_the_option() {
        for (key, value) in [
            ("attest:provenance", "mode=max"),
            ("cache-imports", "[{"),
            ("cache-imports", r#"[{"Type":"gha"}]"#),
            ("cgroup-parent", "a"),
            ("context:base", "oci-layout://a"),
            ("force-network-mode", "bridge"),
            ("memory", "-5"),
            ("platform", "linux/amd64,arm64"),
            ("shm-size", "1g"),
            ("ulimit", "nofile"),
        ] {
            let problem = parse(&[(key, value)]).unwrap_err();
            assert!(problem.starts_with(&format!("{key}: ")), "{problem}");
        }
    }
}
