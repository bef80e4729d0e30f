//! Decides which side of a trial (a canary or blue-green deployment) receives a request. A cookie
//! gives each visitor a number below 100. At a share of 30 %, 0 to 29 reach the candidates.

use http::HeaderMap;
use http::header::{COOKIE, SET_COOKIE};
use proxy_client::{Match, Trial};

use crate::caching;
use crate::headers::elements;

const COOKIE_NAME: &str = "swarm-trial";

/// The tasks of the old version of a service, or those of the new version in a trial.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Side {
    Stable,
    Candidate,
}

#[derive(Default)]
pub(crate) struct PerSide<T> {
    pub(crate) stable: T,
    pub(crate) candidate: T,
}

impl<T> PerSide<T> {
    pub(crate) fn get(&self, side: Side) -> &T {
        match side {
            Side::Stable => &self.stable,
            Side::Candidate => &self.candidate,
        }
    }
}

/// Where a request goes. The default is for services without a trial.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Decision {
    pub is_candidate: bool,
    /// Whether the other side may answer if this one cannot.
    pub falls_back: bool,
    /// Whether a candidate receives a shadow copy, whose response is discarded.
    pub is_copied: bool,
    /// The number that the client receives as a cookie.
    pub new_cookie: Option<u32>,
}

impl Decision {
    pub(crate) fn side(self) -> Side {
        if self.is_candidate { Side::Candidate } else { Side::Stable }
    }

    /// The sides that may answer.
    pub(crate) fn sides(self) -> impl Iterator<Item = Side> {
        let both = [Side::Stable, Side::Candidate].into_iter();
        both.filter(move |side| self.falls_back || *side == self.side())
    }
}

/// Decides by the headers, or else by `random_percent`, which is below 100.
pub fn decide(trial: &Trial, headers: &HeaderMap, random_percent: u32) -> Decision {
    let to_candidate = Decision { is_candidate: true, falls_back: true, ..Decision::default() };
    if trial.matches.iter().any(|wanted| has_match(headers, wanted)) {
        return to_candidate;
    }
    // With mirroring or a share of 0, candidates must not answer, not even as a fallback. The share
    // then is that of the requests that are copied.
    if trial.is_shadow || trial.share == 0 {
        return Decision { is_copied: random_percent < trial.share, ..Decision::default() };
    }
    if trial.share >= 100 {
        return to_candidate;
    }
    let cookie_number = cookies(headers, COOKIE_NAME)
        .filter_map(|value| str::from_utf8(value).ok()?.parse().ok())
        .find(|&number: &u32| number < 100);
    Decision {
        new_cookie: cookie_number.is_none().then_some(random_percent),
        is_candidate: cookie_number.unwrap_or(random_percent) < trial.share,
        falls_back: true,
        is_copied: false,
    }
}

/// Sets the cookie, and keeps shared caches from giving it to other clients.
pub fn set_cookie(headers: &mut HeaderMap, number: u32, is_tls: bool) {
    let secure = if is_tls { "; Secure" } else { "" };
    let cookie = format!("{COOKIE_NAME}={number}; Path=/; HttpOnly; SameSite=Lax{secure}");
    headers.append(SET_COOKIE, cookie.try_into().expect("it is printable"));
    caching::make_private(headers);
}

fn has_match(headers: &HeaderMap, wanted: &Match) -> bool {
    let value = wanted.value.as_bytes();
    if wanted.is_cookie {
        cookies(headers, &wanted.name).any(|sent| sent == value)
    } else {
        headers.get_all(&wanted.name).iter().any(|sent| sent == value)
    }
}

fn cookies<'a>(headers: &'a HeaderMap, name: &'a str) -> impl Iterator<Item = &'a [u8]> {
    elements(headers, &COOKIE, b';')
        .filter_map(|pair| pair.strip_prefix(name.as_bytes())?.strip_prefix(b"="))
}
