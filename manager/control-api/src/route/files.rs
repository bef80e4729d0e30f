//! Checks the secrets with the passwords of routes, and the configs with their error pages.

use seal::StoreKey;
use store::State;
use types::route::{PAGE_BYTES_MAX, Route};
use types::secret::{Content, ContentId, ContentKey};
use types::stack::STACK_LABEL;
use types::{Service, ServiceSpec, text_file};

use crate::Invalid;

/// The problem with the files of the routes in `spec`. A file that the `stored` service already uses
/// is not checked again: it must not block other updates if it is missing after a rollback.
pub(crate) fn problem(
    state: &State,
    stored: Option<&Service>,
    spec: &ServiceSpec,
) -> Option<String> {
    let known = stored.map(|stored| stored.spec.routes()).unwrap_or_default();
    let check = |route: &Route| {
        if let Some(name) = &route.auth
            && known.iter().all(|old| old.auth != route.auth)
        {
            check_secret(state, spec, name).map_err(|problem| format!("secret {name}{problem}"))?;
        }
        if let Some(name) = &route.error_page
            && known.iter().all(|old| old.error_page != route.error_page)
        {
            newest(state.config_by_name(name).map(AsRef::as_ref), spec)
                .and_then(|(_, data)| check_page(data).map_err(|problem| format!(": {problem}")))
                .map_err(|problem| format!("config {name}{problem}"))?;
        }
        Ok(())
    };
    spec.routes().iter().try_for_each(check).err()
}

/// The error continues a sentence that begins with the name of the secret.
fn check_secret(state: &State, spec: &ServiceSpec, name: &str) -> Result<(), String> {
    let (key, sealed) = newest(state.secret_by_name(name).map(AsRef::as_ref), spec)?;
    let content_key = state.cluster().map(|cluster| cluster.content_key.bytes());
    // In the dry run of the first stack with a secret, the cluster has no key yet.
    let Some(Ok(store_key)) = content_key.map(StoreKey::try_from) else { return Ok(()) };
    let plain = store_key.open(&key.context(), sealed).map_err(|error| format!(": {error}"))?;
    check_passwords(&plain).map_err(|problem| format!(": {problem}"))
}

/// The newest version of a secret or config. The error is like that of [`check_secret`].
fn newest<'c, Id: Copy + Into<ContentId>>(
    found: Option<&'c Content<Id>>,
    spec: &ServiceSpec,
) -> Result<(ContentKey, &'c [u8]), String> {
    let content = found.ok_or_else(|| match spec.labels.get(STACK_LABEL) {
        Some(stack) => format!(
            " not found: declare it at the top level of the Compose file; Docker's clients need \
             its full name, which starts with {stack}_"
        ),
        None => " not found".to_owned(),
    })?;
    let stored = content.versions.last().filter(|_| !content.spec.templated);
    let version = stored.ok_or(" has a driver or a template, but routes need stored content")?;
    let key = ContentKey { id: content.id.into(), version: version.number, task: None };
    Ok((key, version.data.bytes()))
}

/// Checks new content of a secret or config against the routes that use it for these files.
pub(crate) fn check_new_content(state: &State, id: ContentId, data: &[u8]) -> Result<(), Invalid> {
    let (user, check): (_, fn(&[u8]) -> _) = match id {
        ContentId::Config(_) => (state.routes_with(id).next(), check_page),
        ContentId::Secret(secret) => {
            let name = state.secret(secret).map(|secret| secret.spec.name.to_lowercase());
            (state.routes_with(id).find(|(route, _)| route.auth == name), check_passwords)
        }
    };
    let Some((route, service)) = user else { return Ok(()) };
    check(data).map_err(|reason| {
        let name = &service.spec.name;
        let problem = format!("route {} of service {name} cannot use it: {reason}", route.name());
        Invalid::new("Data", problem)
    })
}

fn check_passwords(data: &[u8]) -> Result<(), String> {
    passwords::parse(data).map(drop).map_err(|error| error.to_string())
}

fn check_page(data: &[u8]) -> Result<(), String> {
    if data.len() > PAGE_BYTES_MAX {
        return Err(format!(
            "it is too large: an error page can have at most {} KiB, and this one has {} bytes",
            PAGE_BYTES_MAX >> 10,
            data.len()
        ));
    }
    let text = text_file::decode(data);
    text_file::check_value(&text)?;
    let is_empty = text.trim().is_empty();
    if is_empty { Err("it is empty, but an error page needs HTML".to_owned()) } else { Ok(()) }
}
