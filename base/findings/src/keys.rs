//! The keys of remote clients that expire soon. Nothing renews them automatically.

use std::time::Duration;

use syntax::human;
use types::Timestamp;
use types::access::Client;
use types::finding::{Check, Finding};

use crate::{NamedFinding, Subject};

const WARNING_TIME: Duration = Duration::from_hours(14 * 24);
/// A key that no one has renewed by then is no longer in use.
const ERROR_TIME: Duration = Duration::from_hours(24);

/// The rest of a sentence about a key that expires soon, or has just expired.
#[must_use]
pub fn expiry(expires_at: Timestamp, now: Timestamp) -> Option<String> {
    if expires_at <= now {
        let time = human::ago(now, expires_at).to_lowercase();
        return (now.since(expires_at) < ERROR_TIME).then(|| format!("expired {time}"));
    }
    let rest = expires_at.since(now);
    (rest < WARNING_TIME).then(|| format!("expires in {}", human::duration(rest).to_lowercase()))
}

pub(crate) fn findings(clients: &[Client], now: Timestamp) -> Vec<NamedFinding> {
    // A client that is locked out needs a new key anyway, and has a finding for that.
    let found = clients.iter().filter(|client| !client.is_locked_out).filter_map(|client| {
        let name = &client.name;
        let problem = format!("the key of client {name} {}", expiry(client.expires_at, now)?);
        let remedy = format!(
            "run `swarmctl client renew {name}` on a manager and import its new context, or remove \
             it with `swarmctl client rm {name}`"
        );
        let warning = Finding::warning(Check::Key, problem, remedy);
        Some((
            Subject::Client(name.clone()),
            Finding { is_error: client.expires_at <= now, ..warning },
        ))
    });
    found.collect()
}

#[cfg(test)]
mod tests {
    use types::access::ClientRole;

    use super::*;

    #[test]
    fn key_is_a_warning_for_two_weeks_and_an_error_for_a_day() {
        let hour = |number: u64| Timestamp::from_secs(number * 3600);
        let clients = [Client {
            name: "ci".to_owned(),
            role: ClientRole::Operator,
            created_at: hour(0),
            expires_at: hour(1000),
            confinement: None,
            is_locked_out: false,
        }];
        for (now, expected) in [
            (664, None),
            (665, Some((false, "the key of client ci expires in 13 days"))),
            (1002, Some((true, "the key of client ci expired 2 hours ago"))),
            (1024, None),
        ] {
            let found = findings(&clients, hour(now));
            let shown = found.first().map(|(_, found)| (found.is_error, found.problem.as_str()));
            assert_eq!(shown, expected);
        }
    }
}
