//! Compares what a step has done with its price. Each function returns the broken promises.

use std::collections::{BTreeMap, BTreeSet};

use super::table::Price;
use crate::check::durability;
use crate::history::{Outcome, Request, RequestKind, Time};

/// The name of each task's service, by the ID of the task.
pub(super) type Tasks = BTreeMap<String, String>;

/// Visitors store numbers as rows and uploads in the forum, and as photos in the album.
pub(super) fn kind_of_write(number: u64) -> &'static str {
    match number % 4 {
        0 => "photos",
        2 => "uploads",
        _ => "rows",
    }
}

pub(super) fn errors(requests: &[Request], price: &Price) -> Option<String> {
    let failed = requests.iter().filter(|request| request.outcome != Outcome::Done);
    let failed = Vec::from_iter(failed.skip(price.cuts.into()));
    let first = failed.first()?;
    let length = failed.last()?.span.end.saturating_sub(first.span.start);
    (price.errors.is_zero() || length > price.errors).then(|| {
        format!(
            "{} requests have failed within {length:.1?}, and the price is {:?}: {:?}",
            failed.len(),
            price.errors,
            first.outcome
        )
    })
}

/// The services of the tasks that are in `before`, but not in `after`.
pub(super) fn missing<'a>(before: &'a Tasks, after: &Tasks) -> BTreeSet<&'a str> {
    let gone = before.iter().filter(|(id, _)| !after.contains_key(*id));
    gone.map(|(_, service)| service.as_str()).collect()
}

pub(super) fn restarts(before: &Tasks, after: &Tasks, price: &Price) -> Option<String> {
    let mut stopped = missing(before, after);
    stopped.retain(|service| !is_listed(&price.restarts, service));
    (!stopped.is_empty()).then(|| format!("tasks of {stopped:?} have stopped"))
}

/// The table names services without their stack.
fn is_listed(names: &[String], service: &str) -> bool {
    names.iter().any(|name| service.split_once('_').is_some_and(|(_stack, short)| short == name))
}

/// A plan has lines such as `forum_web.1  stop  machine-2`. Only services in `before` count.
pub(super) fn plan(output: &str, before: &Tasks, after: &Tasks, price: &Price) -> Option<String> {
    let stops = output.lines().filter_map(|line| match harness::words(line)[..] {
        [task, "stop", ..] => task.split('.').next(),
        _ => None,
    });
    let stopped = missing(before, after);
    let mut planned: BTreeSet<&str> =
        stops.filter(|service| before.values().any(|name| name == service)).collect();
    planned.retain(|service| stopped.contains(service) || !is_listed(&price.spares, service));
    (planned != stopped).then(|| format!("the plan stops {planned:?}, but the command {stopped:?}"))
}

/// `requests` had ended before `stored` was read. The last backup has begun at `saved`.
pub(super) fn data(
    requests: &[Request],
    stored: &BTreeSet<u64>,
    saved: Time,
    price: &Price,
) -> Option<String> {
    let is_lost_row = |request: &Request| {
        matches!(request.kind, RequestKind::Write(number) if kind_of_write(number) == "rows" && !stored.contains(&number))
            && request.outcome == Outcome::Done
    };
    let ends =
        requests.iter().filter(|request| is_lost_row(request)).map(|request| request.span.end);
    let last_lost = ends.max().filter(|_| price.loses_second);
    let mut attempts = BTreeMap::new();
    for request in requests {
        let RequestKind::Write(number) = request.kind else { continue };
        if is_lost_row(request)
            && last_lost.is_some_and(|last| last - request.span.end <= Time::from_secs(1))
        {
            continue;
        }
        let may_be_lost = price.loses.iter().any(|kind| kind == kind_of_write(number));
        if !may_be_lost || request.span.end < saved {
            attempts.insert(number, (request.span, &request.outcome));
        }
    }
    let relevant = stored.iter().filter(|number| attempts.contains_key(number)).copied().collect();
    let problems = durability::compare("the site", &attempts, &relevant);
    let (_, first) = problems.first()?;
    Some(format!("{first}, and {} others", problems.len() - 1))
}

/// The warnings, errors and news of releases in a text that contain none of the `allowed` texts.
/// Each has its indented lines.
pub(super) fn alarms(text: &str, allowed: &[String]) -> Vec<String> {
    let mut messages: Vec<String> = Vec::new();
    for line in text.lines() {
        match messages.last_mut() {
            Some(last) if line.starts_with(' ') => *last += &format!("\n{line}"),
            _ => messages.push(line.to_owned()),
        }
    }
    messages.retain(|message| {
        ["warning:", "error:", "release:"].iter().any(|level| message.starts_with(level))
            && !allowed.iter().any(|part| message.contains(part))
    });
    messages
}

/// Like [`alarms`], for the receiver. A message about failing requests also names their cause, so the
/// price of those includes the missing tasks of their service in the same message.
pub(super) fn notifications(text: &str, allowed: &[String]) -> Vec<String> {
    let of_message = |message: &str| {
        let is_allowed = |line: &&str| allowed.iter().any(|part| line.contains(part));
        let requests = message.lines().filter(is_allowed);
        let services = requests.filter_map(|line| line.split_once(": requests: "));
        let causes = services.map(|(service, _)| format!("{service}: tasks: "));
        alarms(message, &Vec::from_iter(causes.chain(allowed.iter().cloned())))
    };
    text.split("Swarm forum:").flat_map(of_message).collect()
}

/// The first command in a message that a user can paste.
pub(super) fn first_command(message: &str) -> Option<&str> {
    let mut quoted = message.split('`').skip(1).step_by(2);
    quoted.find(|text| text.starts_with("swarmctl "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::testing::{failed, secs};
    use crate::history::Span;

    fn write(number: u64, at: u64, outcome: Outcome) -> Request {
        let span = Span::instant(secs(at));
        Request { node: 0, kind: RequestKind::Write(number), span, outcome }
    }

    fn tasks(list: &[(&str, &str)]) -> Tasks {
        list.iter().map(|(id, service)| ((*id).to_owned(), (*service).to_owned())).collect()
    }

    #[test]
    fn errors_and_restarts_beyond_the_price_are_rejected() {
        let requests = [write(1, 1, failed()), write(2, 5, Outcome::Done), write(3, 9, failed())];
        let price = |seconds| Price { errors: secs(seconds), ..Price::default() };
        assert!(errors(&requests[..1], &price(0)).is_some());
        assert!(errors(&requests, &price(7)).is_some());
        assert_eq!(errors(&requests, &price(8)), None);

        let before = tasks(&[("a", "forum_web"), ("b", "forum_db")]);
        let price = Price { restarts: vec!["web".to_owned()], ..Price::default() };
        assert_eq!(restarts(&before, &tasks(&[("b", "forum_db")]), &price), None);
        assert!(restarts(&before, &tasks(&[("c", "forum_db")]), &price).is_some());
    }

    #[test]
    fn only_writes_since_the_backup_may_be_lost_and_only_at_that_price() {
        let requests = [1, 3, 4].map(|number| write(number, number, Outcome::Done));
        let restore = Price { loses: vec!["rows".to_owned()], ..Price::default() };
        assert_eq!(data(&requests, &[1, 4].into(), secs(2), &restore), None);
        assert!(data(&requests, &[1, 4].into(), secs(2), &Price::default()).is_some());
        assert!(data(&requests, &[3, 4].into(), secs(2), &restore).is_some());
        assert!(data(&requests, &[1, 3].into(), secs(2), &restore).is_some());
        let of_node = Price { loses_second: true, ..Price::default() };
        assert_eq!(data(&requests, &[1, 4].into(), secs(0), &of_node), None);
        assert!(data(&requests, &[4].into(), secs(0), &of_node).is_some());
        let of_album = Price { loses: vec!["photos".to_owned()], ..Price::default() };
        assert_eq!(data(&requests, &[1, 3].into(), secs(2), &of_album), None);
    }

    #[test]
    fn plan_must_name_exactly_the_services_that_stop() {
        let before = tasks(&[("a", "forum_web"), ("b", "forum_db")]);
        let after = tasks(&[("c", "forum_web"), ("b", "forum_db")]);
        let is_true = |output, spared: &str| {
            let price = Price { spares: vec![spared.to_owned()], ..Price::default() };
            plan(output, &before, &after, &price).is_none()
        };
        assert!(is_true("forum_web.1  stop  n1\nforum_db.1  continue", "web"));
        assert!(!is_true("forum_web.1  stop  n1\nforum_db.1  stop  n1", "web"));
        assert!(is_true("forum_web.1  stop  n1\nforum_db.1  stop  n1", "db"));
        assert!(!is_true("", "web"));
    }

    #[test]
    fn allowed_requests_only_excuse_their_own_cause() {
        let text = "Swarm forum:\nerror: web: tasks: a\nerror: db: tasks: b\nerror: web: requests: www\n\
                    Swarm forum:\nerror: web: tasks: c";
        let found = notifications(text, &["www".to_owned()]);
        assert_eq!(found, ["error: db: tasks: b", "error: web: tasks: c"]);
        assert_eq!(notifications(text, &[]).len(), 4);
    }

    #[test]
    fn alarms_outside_of_the_price_are_rejected() {
        let text = "Updating\nwarning: no backup\nerror: down\n  see `x`, or `swarmctl doctor`\nok";
        let found = alarms(text, &["no backup".to_owned()]);
        assert_eq!(found, ["error: down\n  see `x`, or `swarmctl doctor`"]);
        assert_eq!(first_command(&found[0]), Some("swarmctl doctor"));
    }
}
