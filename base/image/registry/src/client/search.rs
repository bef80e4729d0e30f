//! Search for repositories.

use std::ops::ControlFlow;

use oci::manifest::null_as_default;
use serde::Deserialize;

use super::Client;
use super::access::Access;
use super::hosts::{DOCKER_HUB, Host, Purpose};
use super::tags::PAGE_SIZE_QUERY;
use super::url::{Url, encode_query};
use crate::{Credentials, Error};

/// The server with the search of Docker Hub.
const HUB_SEARCH_HOST: &str = "index.docker.io";

/// A repository that a search has found.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct FoundRepository {
    /// The name without the registry.
    pub name: String,
    #[serde(deserialize_with = "null_as_default")]
    pub description: String,
    pub star_count: u64,
    pub is_official: bool,
}

#[derive(Deserialize)]
struct SearchPage {
    #[serde(default, deserialize_with = "null_as_default")]
    results: Vec<FoundRepository>,
}

#[derive(Deserialize)]
struct CatalogPage {
    #[serde(default, deserialize_with = "null_as_default")]
    repositories: Vec<String>,
}

impl Client {
    /// Searches a registry for repositories. Docker Hub and some other registries have a search of
    /// their own. For the rest, the text is looked up in their list of all names, `_catalog`.
    pub async fn search(
        &self,
        registry: &str,
        text: &str,
        count_max: usize,
        credentials: Option<&Credentials>,
    ) -> Result<Vec<FoundRepository>, Error> {
        let access = Access::search(registry, credentials);
        let mut found = match self.search_v1(&access, text, count_max).await {
            Err(error) if error.is_not_found() && registry != DOCKER_HUB => {
                self.search_catalog(&access, text, count_max).await?
            }
            result => result?,
        };
        found.truncate(count_max);
        Ok(found)
    }

    /// Uses the registry's own search. Docker Hub serves it on another host than its images.
    async fn search_v1(
        &self,
        access: &Access,
        text: &str,
        count_max: usize,
    ) -> Result<Vec<FoundRepository>, Error> {
        let query = encode_query(&[("q", text), ("n", &count_max.to_string())]);
        let mut servers = self.select_servers(access, Purpose::RegistryOnly)?;
        loop {
            let mut host = servers.host().clone();
            let is_hub_itself = host.url.origin.host.ends_with(DOCKER_HUB);
            if access.registry == DOCKER_HUB && is_hub_itself {
                HUB_SEARCH_HOST.clone_into(&mut host.url.origin.host);
            }
            let url = search_url(&host.url).with_query(&query);
            match self.page::<SearchPage>(&host, access, &url).await {
                Ok((page, _next_url)) => return Ok(page.results),
                Err(error) => servers.retry_or_fail(error).await?,
            }
        }
    }

    async fn search_catalog(
        &self,
        access: &Access,
        text: &str,
        count_max: usize,
    ) -> Result<Vec<FoundRepository>, Error> {
        let mut found = Vec::new();
        let add_page = |page: CatalogPage| {
            let names = page.repositories.into_iter().filter(|name| name.contains(text));
            found.extend(names.map(|name| FoundRepository { name, ..FoundRepository::default() }));
            if found.len() < count_max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        };
        self.pages(access, catalog_url, add_page).await?;
        Ok(found)
    }
}

/// The URL of the first page of all repository names.
fn catalog_url(host: &Host) -> Url {
    let path = format!("{}/_catalog", host.url.path);
    Url { path, ..host.url.clone() }.with_query(PAGE_SIZE_QUERY)
}

/// The URL of the search, which only exists in version 1 of the registry API.
fn search_url(registry: &Url) -> Url {
    let mut url = registry.clone();
    let path = url.path.strip_suffix("/v2").unwrap_or(&url.path);
    url.path = format!("{path}/v1/search");
    url
}
