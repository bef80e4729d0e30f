//! Lists of tags, and their pages.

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
const PAGE_LEN_MAX: u64 = 8 << 20;
/// Maximum number of pages, usually of 100 tags.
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
        let url = |host: &Host| {
            let url = host.object(&access.repository, "tags/list");
            url.with_query("n=100")
        };
        let mut tags = Vec::new();
        let add = |page: TagsPage| {
            let page = page.tags.unwrap_or_default().into_iter().flatten();
            // Some registries also list digests.
            tags.extend(page.filter(|tag| check_tag(tag).is_ok()));
            ControlFlow::Continue(())
        };
        self.pages(&access, url, add).await?;
        Ok(tags)
    }

    /// Gets the pages of a list until it ends or `add` breaks.
    pub(super) async fn pages<P: DeserializeOwned>(
        &self,
        access: &Access,
        first_url: impl Fn(&Host) -> Url,
        mut add: impl FnMut(P) -> ControlFlow<()>,
    ) -> Result<(), Error> {
        let mut sources = self.sources(access, Purpose::Registry)?;
        let mut url = first_url(sources.host());
        let mut page_count = 0;
        loop {
            match self.page(sources.host(), access, &url).await {
                Ok((page, next)) => {
                    if add(page).is_break() {
                        return Ok(());
                    }
                    page_count += 1;
                    match next {
                        Some(next) if page_count < PAGES_MAX && next != url => url = next,
                        None => return Ok(()),
                        Some(_) => {
                            let reason = "the list has no end".to_owned();
                            return Err(access.invalid(sources.host(), reason));
                        }
                    }
                    sources.on_progress();
                }
                Err(error) => sources.prepare_retry(error).await?,
            }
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
        let response = access.check(host, response).await?;
        let next = next_page(&response.headers, url);
        let content = response.read(PAGE_LEN_MAX).await;
        let registry = host.url.origin.to_string();
        let content = content.map_err(|failure| access.unreachable(&registry, failure))?;
        // A page above the size limit becomes empty, and so is invalid.
        let page = serde_json::from_slice(&content.unwrap_or_default());
        let invalid = |_| access.invalid(host, "it is not the requested list".to_owned());
        Ok((page.map_err(invalid)?, next))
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
        let url = Url::parse("https://reg.example/v2/a/tags/list?n=100").expect("valid");
        let next = |link: &str| {
            let headers = [(LINK, link.parse().expect("valid"))].into_iter().collect();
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
