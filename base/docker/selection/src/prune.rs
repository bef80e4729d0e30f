//! The filters that select objects by their labels and their age.

use types::filter::Filters;
use types::{Labels, Timestamp, timestamp};

use crate::{Error, invalid};

/// Keys of the filters that prune containers, images and networks.
pub const KEYS: &[&str] = &["label", "label!", "until"];

/// The filters `label` (has it), `label!` (does not have it) and `until` (was created before).
#[derive(Debug)]
pub struct Selection<'a> {
    filters: Filters<'a>,
    until: Option<Timestamp>,
}

impl<'a> Selection<'a> {
    /// Ignores filters with other keys. A duration such as `until=1m` is counted back from `now`.
    pub fn new(filters: Filters<'a>, now: Timestamp) -> Result<Self, Error> {
        Ok(Self { until: until(filters.values("until"), now)?, filters })
    }

    pub fn filters(&self) -> &Filters<'a> {
        &self.filters
    }

    /// Whether an object has all labels of `label`, none of `label!`, and is older than `until`.
    pub fn matches(&self, labels: &Labels, created: Timestamp) -> bool {
        self.filters.labels("label", labels)
            && self.filters.no_labels("label!", labels)
            && self.until.is_none_or(|limit| created < limit)
    }
}

/// The earliest of the values of the filter `until`: dates, Unix times or durations before `now`.
pub fn until<'a>(
    values: impl IntoIterator<Item = &'a str>,
    now: Timestamp,
) -> Result<Option<Timestamp>, Error> {
    let parse =
        |text| timestamp::point(text, now).map_err(|problem| invalid("until", text, &problem));
    Ok(values.into_iter().map(parse).collect::<Result<Vec<_>, _>>()?.into_iter().min())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_labels_and_times_must_match() {
        let labels = Labels::from([("team".to_owned(), "shop".to_owned())]);
        // The object was created at the Unix time 100, and now is 200. `101` is such a time too.
        for (texts, expected) in [
            ("label=team", true),
            ("label=team=blog", false),
            ("label!=team=blog", true),
            ("label!=team", false),
            ("until=101", true),
            ("until=100", false),
            ("until=1m", true),
            ("until=1m until=2m", false),
        ] {
            let parsed = crate::parse_filters(texts);
            let filters = Filters::new(&parsed, KEYS).unwrap();
            let selection = Selection::new(filters, Timestamp::from_secs(200)).unwrap();
            let found = selection.matches(&labels, Timestamp::from_secs(100));
            assert_eq!(found, expected, "{texts}");
        }
    }
}
