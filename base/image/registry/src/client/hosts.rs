//! The servers ([`Host`]s) of a registry, from the settings of containerd and Docker in `certs.d`.
//! A *domain* is the name of a registry in image references, such as `docker.io`. Its `hosts.toml`
//! can name another address in the key `server`, and further servers in `[host."URL"]` sections.

mod certificates;
mod file;
mod insecure;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use http::HeaderMap;
use tls_client::TrustedCertificates;

pub(crate) use self::insecure::is_valid as is_valid_insecure;

use self::certificates::Certificates;
use self::file::{HostSettings, HostsFile};
use super::connect::{PlainHttp, Rules, Zone};
use super::url::Url;
use crate::Error;

/// The domain of Docker Hub in image references.
pub(crate) const DOCKER_HUB: &str = "docker.io";
const DOCKER_HUB_SERVER: &str = "registry-1.docker.io";
/// The directory in `certs.d` that applies to registries without their own `hosts.toml`.
const DIR_DEFAULT: &str = "_default";
const FILE_NAME: &str = "hosts.toml";

/// A registry or one of its mirrors, with the settings for requests to it.
#[derive(Clone)]
pub(crate) struct Host {
    /// The URL before the repository: `https://registry.example/v2`.
    pub(crate) url: Url,
    /// Whether this is a mirror. Mirrors never receive credentials.
    pub(crate) is_mirror: bool,
    /// Whether tags are resolved here.
    resolves: bool,
    /// Whether content is downloaded from here.
    pulls: bool,
    /// Additional headers, for this server only.
    pub(crate) headers: HeaderMap,
    pub(crate) rules: Rules,
    /// Only for a mirror: the domain of its registry, which it receives in the parameter `ns`.
    namespace: Option<String>,
}

impl Host {
    /// The URL of a path below a repository, such as `blobs/DIGEST`.
    pub(crate) fn object_url(&self, repository: &str, path: &str) -> Url {
        let mut url = self.url.clone();
        url.path = format!("{}/{repository}/{path}", url.path);
        match &self.namespace {
            Some(namespace) => url.with_query(&format!("ns={namespace}")),
            None => url,
        }
    }

    /// Identifies the server with its settings. Correcting the settings of a failed mirror changes
    /// the ID, so the mirror is used again at once.
    pub(crate) fn id(&self) -> String {
        let rules = &self.rules;
        format!("{} {} {:?}", self.url, rules.tls.id, rules.timeout)
    }

    /// The repository as this server knows it: a mirror can have it below another path.
    pub(crate) fn repository_with_prefix(&self, repository: &str) -> String {
        match self.url.path.strip_prefix("/v2/") {
            Some(prefix) => format!("{prefix}/{repository}"),
            None => repository.to_owned(),
        }
    }
}

/// Kind of request that a server is selected for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Find the digest of a tag.
    Resolve,
    /// Get content with a known digest.
    Pull,
    /// Anything else. Mirrors are not used.
    RegistryOnly,
}

/// The inputs for loading the servers of a registry: mostly the client's options.
pub(crate) struct HostOptions<'a> {
    /// The `certs.d` directories.
    pub(crate) dirs: &'a [PathBuf],
    /// The registries that may use plain HTTP or invalid certificates.
    pub(crate) insecure: &'a [String],
    pub(crate) hub_mirrors: &'a [String],
    pub(crate) system_certificates: &'a Arc<TrustedCertificates>,
    pub(crate) connect_timeout: Duration,
    /// Maximum time to wait if a server limits the rate of requests.
    pub(crate) pause_max: Duration,
    /// Receives a warning for each setting of a file that has no effect.
    pub(crate) on_ignored: &'a dyn Fn(String),
}

/// A section of `hosts.toml` with its URL.
type Section<'a> = (Url, &'a HostSettings);

impl HostOptions<'_> {
    /// Reads the settings of a registry. Returns the servers to try first, and the registry itself.
    pub(crate) fn load(&self, domain: &str, purpose: Purpose) -> Result<(Vec<Host>, Host), Error> {
        let (dir, file) = self.hosts_file(domain)?;
        let path = dir.join(FILE_NAME);
        for name in file.ignored_keys() {
            let path = path.display();
            (self.on_ignored)(format!("{path}: `{name}` is not supported and has no effect"));
        }
        let domain_url = base_url(domain, &file.settings, &path)?;
        let server = match &file.server {
            Some(server) => base_url(server, &file.settings, &path)?,
            None => domain_url.clone(),
        };
        let sections: Vec<Section<'_>> = file
            .hosts
            .iter()
            .map(|(url, settings)| Ok((base_url(url, settings, &path)?, settings)))
            .collect::<Result<_, Error>>()?;
        let registry = self.registry(domain, &file, &server, &sections, &dir)?;
        let mut hosts = Vec::new();
        for (url, settings) in sections {
            hosts.push(if url.is_same_server(&server) {
                registry.clone()
            } else {
                // A section at the domain's own address is not a mirror, whatever its path and
                // scheme are. The text of an origin has neither.
                let is_mirror = url.origin.to_string() != domain_url.origin.to_string();
                self.host(url, &[settings], &dir, if is_mirror { None } else { Some(domain) })?
            });
        }
        if domain == DOCKER_HUB {
            for url in self.hub_mirrors {
                let settings = HostSettings::default();
                let url = base_url(url, &settings, Path::new("--registry-mirror"))?;
                hosts.push(self.host(url, &[&settings], &dir, None)?);
            }
        }
        hosts.retain(|host| match purpose {
            Purpose::Resolve => host.resolves,
            Purpose::Pull => host.pulls,
            Purpose::RegistryOnly => false,
        });
        // The caller tries the registry after this list anyway, so drop it from the list's end.
        while hosts.last().is_some_and(|host| host.url == registry.url) {
            hosts.pop();
        }
        for mirror in hosts.iter_mut().filter(|host| host.is_mirror) {
            mirror.namespace = Some(domain.to_owned());
        }
        Ok((hosts, registry))
    }

    /// The registry itself. Besides the top level of the file, `[host]` sections with its address
    /// configure it: many files have its settings there, or use one only to select plain HTTP.
    fn registry(
        &self,
        domain: &str,
        file: &HostsFile,
        server: &Url,
        sections: &[Section<'_>],
        dir: &Path,
    ) -> Result<Host, Error> {
        let own_sections = sections.iter().filter(|(url, _)| url.is_same_server(server));
        let (mut urls, mut settings): (Vec<&Url>, Vec<&HostSettings>) =
            own_sections.map(|(url, settings)| (url, *settings)).unzip();
        // Without an explicit `server`, the URLs of the sections alone decide the scheme.
        if urls.is_empty() || file.server.is_some() {
            urls.push(server);
        }
        settings.push(&file.settings);
        let url = urls.iter().find(|url| url.origin.https).unwrap_or(&urls[0]);
        let mut registry = self.host((*url).clone(), &settings, dir, Some(domain))?;
        if urls.iter().any(|url| !url.origin.https) {
            registry.rules.plain_http = PlainHttp::Allowed;
        }
        Ok(registry)
    }

    /// The first `hosts.toml` for the registry, with its directory. Without one, both are empty.
    fn hosts_file(&self, domain: &str) -> Result<(PathBuf, HostsFile), Error> {
        let specific = self.dirs.iter().flat_map(|dir| domain_dirs(dir, domain));
        let default = self.dirs.iter().map(|dir| dir.join(DIR_DEFAULT));
        for dir in specific.chain(default) {
            if let Some(file) = HostsFile::read(&dir.join(FILE_NAME))? {
                return Ok((dir, file));
            }
        }
        Ok(Default::default())
    }

    /// The server at `url`. Earlier `sections` take precedence. `domain` is `None` for a
    /// mirror; for the registry itself, the certificates in the domain's directories apply too.
    fn host(
        &self,
        url: Url,
        sections: &[&HostSettings],
        dir: &Path,
        domain: Option<&str>,
    ) -> Result<Host, Error> {
        let invalid = |reason: String| Error::Settings { path: dir.join(FILE_NAME), reason };
        let mut dir_names = vec![url.origin.to_string()];
        dir_names.extend(domain.filter(|domain| *domain != dir_names[0]).map(str::to_owned));
        let mut certificates = Certificates::default();
        for name in &dir_names {
            for domain_dir in self.dirs.iter().flat_map(|dir| domain_dirs(dir, name)) {
                certificates.add_dir(&domain_dir)?;
            }
        }
        for settings in sections {
            certificates.add_settings(dir, settings)?;
        }
        let mut headers = HeaderMap::new();
        let mut timeout = self.connect_timeout;
        for settings in sections.iter().rev() {
            headers.extend(settings.headers().map_err(invalid)?);
            timeout = settings.dial_timeout().map_err(invalid)?.unwrap_or(timeout);
        }
        let is_insecure = insecure::is_listed(self.insecure, &url.origin, &dir_names);
        let skip_verify = is_insecure || sections.iter().any(|settings| settings.skip_verify);
        let allows = |capability| sections.iter().all(|settings| settings.allows(capability));
        Ok(Host {
            is_mirror: domain.is_none(),
            resolves: allows("resolve"),
            pulls: allows("pull"),
            headers,
            rules: Rules {
                tls: certificates.into_tls(self.system_certificates, skip_verify)?,
                plain_http: if is_insecure { PlainHttp::Allowed } else { PlainHttp::OnLoopback },
                // A configured server may have any address, even one of this host.
                closest_allowed: Zone::Host,
                timeout,
                pause_max: self.pause_max,
            },
            namespace: None,
            url,
        })
    }
}

/// Parses a configured server into the URL that precedes repository names. HTTPS is the default.
/// `path` is the file or option with the setting, for errors.
fn base_url(text: &str, settings: &HostSettings, path: &Path) -> Result<Url, Error> {
    let url = if text.contains("://") {
        Url::parse(text)
    } else {
        Url::parse(&format!("https://{text}"))
    };
    let mut url = url.filter(|url| !url.path.contains('?')).ok_or_else(|| Error::Settings {
        path: path.to_owned(),
        reason: format!("`{text}` is not the URL of a registry"),
    })?;
    url.path.truncate(url.path.trim_end_matches('/').len());
    if !settings.override_path && !url.path.ends_with("/v2") {
        url.path.push_str("/v2");
    }
    // Docker Hub serves the registry API under another name than these well-known ones.
    if [DOCKER_HUB, "index.docker.io"].contains(&url.origin.host.as_str()) {
        DOCKER_HUB_SERVER.clone_into(&mut url.origin.host);
    }
    Ok(url)
}

/// The directories in `certs.d` for a registry: containerd's `host_port_`, then `host:port`.
fn domain_dirs(dir: &Path, domain: &str) -> Vec<PathBuf> {
    let mut dirs = vec![dir.join(domain)];
    if let Some((host, port)) = domain.rsplit_once(':') {
        dirs.insert(0, dir.join(format!("{host}_{port}_")));
    }
    dirs
}

#[cfg(test)]
mod tests;
