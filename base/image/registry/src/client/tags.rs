//! Lists of tags, and the paging that they share with the lists of repositories and referrers.

use std::ops::ControlFlow;

use http::header::LINK;
use http::{HeaderMap, Method};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use types::image::{Reference, check_tag};

use super::Client;
use super::access::Access;
use super::hosts::{Host, Purpose};
use super::transport::Request;
use super::url::Url;
use crate::{Credentials, Error};

/// Maximum size of a page. Some registries ignore the requested number of tags.
const PAGE_BYTES_MAX: u64 = 8 << 20;
/// Requests 100 entries per page.
pub(super) const PAGE_SIZE_QUERY: &str = "n=100";
const PAGES_MAX: usize = 1000;

#[derive(Deserialize)]
struct TagsPage {
    /// Some registries send `null` here or in the list.
    tags: Option<Vec<Option<String>>>,
}

impl Client {
    /// Lists the tags of a repository in the order of the registry.
    pub async fn tags(
        &self,
        repository: &Reference,
        credentials: Option<&Credentials>,
    ) -> Result<Vec<String>, Error> {
        let access = Access::pull(repository, credentials);
        let first_url = |host: &Host| {
            host.object_url(&access.repository, "tags/list").with_query(PAGE_SIZE_QUERY)
        };
        let mut tags = Vec::new();
        let add = |page: TagsPage| {
            let listed = page.tags.unwrap_or_default().into_iter().flatten();
            // Some registries also list digests.
            tags.extend(listed.filter(|tag| check_tag(tag).is_ok()));
            ControlFlow::Continue(())
        };
        self.pages(&access, first_url, add).await?;
        Ok(tags)
    }

    /// Gets the pages of a list until it ends or `add` breaks. Each page has its own retries.
    pub(super) async fn pages<P: DeserializeOwned>(
        &self,
        access: &Access,
        first_url: impl Fn(&Host) -> Url,
        mut add: impl FnMut(P) -> ControlFlow<()>,
    ) -> Result<(), Error> {
        let mut servers = self.select_servers(access, Purpose::RegistryOnly)?;
        let mut url = first_url(servers.host());
        let mut page_count = 0;
        loop {
            let (page, next) = match self.page(servers.host(), access, &url).await {
                Ok(received) => received,
                Err(error) => {
                    servers.retry_or_fail(error).await?;
                    continue;
                }
            };
            let is_enough = add(page).is_break();
            let Some(next_url) = next.filter(|_| !is_enough) else { return Ok(()) };
            page_count += 1;
            if page_count >= PAGES_MAX || next_url == url {
                return Err(access.invalid(servers.host(), "the list has no end".to_owned()));
            }
            url = next_url;
            servers.on_progress();
        }
    }

    /// Gets a page, and the URL of the next one.
    pub(super) async fn page<P: DeserializeOwned>(
        &self,
        host: &Host,
        access: &Access,
        url: &Url,
    ) -> Result<(P, Option<Url>), Error> {
        let response = self.send(host, access, &Request::new(Method::GET, url.clone())).await?;
        let response = access.require_success(host, response).await?;
        let next = next_page(&response.headers, url);
        let unreachable = |failure| access.unreachable(&host.url.origin.to_string(), failure);
        let content = response.read(PAGE_BYTES_MAX).await.map_err(unreachable)?;
        // A page above the size limit has no content, and so is invalid too.
        let page = content.and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let invalid = || access.invalid(host, "it is not the requested list".to_owned());
        Ok((page.ok_or_else(invalid)?, next))
    }
}

/// The URL of the next page, from the `Link` header. The host in the link is ignored, because a
/// registry behind a reverse proxy may not know its public name.
fn next_page(headers: &HeaderMap, url: &Url) -> Option<Url> {
    let values = headers.get_all(LINK).iter().filter_map(|value| value.to_str().ok());
    let mut links = values.flat_map(|value| value.split('<').skip(1));
    links.find_map(|link| {
        let (target, parameters) = link.split_once('>')?;
        let parameters = parameters.to_ascii_lowercase().replace(['"', ' '], "");
        if !parameters.contains("rel=next") {
            return None;
        }
        Some(Url { origin: url.origin.clone(), path: url.join(target)?.path })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_pages_stay_at_the_registry() {
        let url = Url::parse("https://reg.example/v2/a/tags/list?n=100").unwrap();
        let next = |link: &str| {
            let headers = [(LINK, link.parse().unwrap())].into_iter().collect();
            next_page(&headers, &url).map(|next| next.to_string())
        };
        let expected = Some("https://reg.example/v2/a/tags/list?last=x,y&n=100".to_owned());
        for link in [
            r#"</v2/a/tags/list?last=x,y&n=100>; rel="next""#,
            "<http://internal:80/v2/a/tags/list?last=x,y&n=100>;rel=next",
            r#"</v2/>; rel="first", <list?last=x,y&n=100>; Rel = "next""#,
        ] {
            assert_eq!(next(link), expected, "{link}");
        }
        for link in ["", "</v2/>", r#"</v2/a>; rel="prev""#, "<<<>"] {
            assert_eq!(next(link), None, "{link}");
        }
    }
}
