//! The HTTP settings of trials (canary and blue-green): the requests that always reach the
//! candidates, which are the tasks with the new spec, and the limit for their error rate.

use std::str::FromStr;

use crate::route::RequestCounts;

const MATCHES_MAX: usize = 10;
/// Minimum number of requests to candidates before their error rate is judged.
pub const REQUESTS_MIN: u64 = 100;
/// Candidates with fewer errors never fail, whatever their error rate.
const ERRORS_MIN: u64 = 5;

/// A condition: a cookie or header with which a request always reaches the candidates.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{}:{name}={value}", if *is_cookie { "cookie" } else { "header" })]
pub struct Match {
    /// Whether `name` is a cookie; otherwise it is a header.
    pub is_cookie: bool,
    pub name: String,
    pub value: String,
}

/// Parses up to `MATCHES_MAX` matches, separated by white space. A request must meet one of them.
pub fn parse_matches(text: &str) -> Result<Vec<Match>, String> {
    if text.split_whitespace().count() > MATCHES_MAX {
        return Err(format!("it can have at most {MATCHES_MAX} conditions"));
    }
    text.split_whitespace().map(str::parse).collect()
}

impl FromStr for Match {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        const SYNTAX_ERROR: &str =
            "it must be cookie:NAME=VALUE or header:NAME=VALUE, such as cookie:beta=1";
        let (kind, rest) = text.split_once(':').ok_or(SYNTAX_ERROR)?;
        let (name, value) = rest.split_once('=').ok_or(SYNTAX_ERROR)?;
        let is_valid = matches!(kind, "cookie" | "header")
            && !name.is_empty()
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
            && value.bytes().all(|byte| byte.is_ascii_graphic() && byte != b';');
        if !is_valid {
            return Err(SYNTAX_ERROR.to_owned());
        }
        Ok(Self { is_cookie: kind == "cookie", name: name.to_owned(), value: value.to_owned() })
    }
}

/// Parses the percentage points by which the candidates' error rate may exceed the stable tasks'.
pub fn parse_error_margin(text: &str) -> Result<f64, String> {
    let number = text.trim().strip_suffix('%').and_then(|rest| rest.trim_end().parse().ok());
    let rate = number.filter(|rate| (0.0..100.0).contains(rate));
    rate.ok_or_else(|| "it must be a percentage below 100%, such as 2% or 0.5%".to_owned())
}

/// The judgment of candidates by the requests of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    TooFewRequests,
    Good,
    Bad,
}

impl RequestCounts {
    /// The error rates of the candidates and of the stable tasks, in percent.
    #[must_use]
    #[expect(clippy::cast_precision_loss, reason = "a ratio, not a count")]
    pub fn error_rates(&self) -> (f64, f64) {
        let rate = |errors: u64, requests: u64| 100.0 * errors as f64 / requests.max(1) as f64;
        (rate(self.candidate_errors, self.candidate), rate(self.stable_errors, self.stable))
    }

    /// `margin` is the percentage points by which the candidates' rate may exceed the stable one.
    #[must_use]
    pub fn verdict(&self, margin: f64) -> Verdict {
        let (candidate_rate, stable_rate) = self.error_rates();
        if self.candidate < REQUESTS_MIN {
            Verdict::TooFewRequests
        } else if self.candidate_errors >= ERRORS_MIN && candidate_rate > stable_rate + margin {
            Verdict::Bad
        } else {
            Verdict::Good
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn candidates_fail_with_enough_errors_above_the_stable_rate() {
        let margin = 2.0;
        for (candidate, candidate_errors, stable, stable_errors, verdict) in [
            (0, 0, 0, 0, Verdict::TooFewRequests),
            (99, 99, 900, 0, Verdict::TooFewRequests),
            (100, 4, 900, 0, Verdict::Good),
            (100, 5, 900, 0, Verdict::Bad),
            (100, 5, 0, 0, Verdict::Bad),
            (100, 100, 900, 900, Verdict::Good),
            (1000, 120, 1000, 100, Verdict::Good),
            (1000, 121, 1000, 100, Verdict::Bad),
        ] {
            let counts = RequestCounts { stable, stable_errors, candidate, candidate_errors };
            assert_eq!(counts.verdict(margin), verdict, "{counts:?}");
        }
    }

    #[test]
    fn invalid_settings_are_rejected() {
        for text in
            ["beta=1", "cookie:beta", "query:a=1", "header:=1", "cookie:a=1;b=2", "header:ä=1"]
        {
            assert!(parse_matches(text).is_err(), "{text}");
        }
        for text in ["2", "-1%", "100%", "NaN%", "%"] {
            assert!(parse_error_margin(text).is_err(), "{text}");
        }
    }
}
