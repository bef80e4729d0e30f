//! Metric families: each defines name, help, labels and source of a metric. The response to
//! Prometheus and the reference page are both created from these definitions.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use itertools::Itertools as _;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use types::escape;

use super::GROUPS;
use super::scrape::Scrape;

/// Maximum number of time series per metric. Protects Prometheus from clusters with more objects
/// than expected.
const SERIES_MAX: u64 = 10_000;

/// Families with the same source.
pub(super) struct Group {
    pub(super) title: &'static str,
    /// Which nodes have these metrics.
    pub(super) about: &'static str,
    pub(super) families: &'static [Family],
}

pub(super) struct Family {
    /// The name, without the suffix `_total` of counters.
    pub(super) name: &'static str,
    pub(super) help: &'static str,
    pub(super) kind: Kind,
    pub(super) labels: &'static [&'static str],
    /// Adds the samples of this metric, from the data that was collected for a response.
    pub(super) read: fn(&Scrape, &mut Samples<'_>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Counter,
    Gauge,
    Histogram,
}

/// Defines a value that can decrease.
pub(super) const fn gauge(
    name: &'static str,
    help: &'static str,
    labels: &'static [&'static str],
    read: fn(&Scrape, &mut Samples<'_>),
) -> Family {
    Family { name, help, kind: Kind::Gauge, labels, read }
}

/// Defines a value that only increases, until the daemon restarts.
pub(super) const fn counter(
    name: &'static str,
    help: &'static str,
    labels: &'static [&'static str],
    read: fn(&Scrape, &mut Samples<'_>),
) -> Family {
    Family { kind: Kind::Counter, ..gauge(name, help, labels, read) }
}

impl Family {
    /// The name in queries.
    pub(super) fn full_name(&self) -> String {
        let suffix = match self.kind {
            Kind::Counter => "_total",
            Kind::Gauge | Kind::Histogram => "",
        };
        format!("{}{suffix}", self.name)
    }

    /// Writes the family, and adds the number of its series beyond [`SERIES_MAX`] to `dropped`.
    pub(super) fn encode(
        &self,
        scrape: &Scrape,
        dropped: &AtomicU64,
        encoder: &mut DescriptorEncoder<'_>,
    ) -> fmt::Result {
        let kind = match self.kind {
            Kind::Counter => MetricType::Counter,
            Kind::Gauge => MetricType::Gauge,
            Kind::Histogram => MetricType::Histogram,
        };
        let mut samples = Samples {
            family: self,
            encoder: encoder.encode_descriptor(self.name, self.help, None, kind)?,
            count: 0,
            result: Ok(()),
        };
        (self.read)(scrape, &mut samples);
        dropped.fetch_add(samples.count.saturating_sub(SERIES_MAX), Ordering::Relaxed);
        samples.result
    }
}

/// Receives the samples of a family.
pub(super) struct Samples<'a> {
    family: &'a Family,
    encoder: MetricEncoder<'a>,
    /// Number of added series, including those beyond [`SERIES_MAX`].
    count: u64,
    /// The first error of the encoder, after which nothing more is written.
    result: fmt::Result,
}

impl Samples<'_> {
    /// Adds the value of a family without labels.
    pub(super) fn set(&mut self, value: impl Value) {
        self.add([], value);
    }

    /// Like [`Self::set`], but omits the metric if the value is unknown.
    pub(super) fn set_some(&mut self, value: Option<impl Value>) {
        if let Some(value) = value {
            self.set(value);
        }
    }

    /// Adds a value of a counter or gauge with its labels, in the order of the definition.
    pub(super) fn add<const N: usize>(&mut self, labels: [&str; N], value: impl Value) {
        let kind = self.family.kind;
        self.write(&labels, |encoder| match kind {
            Kind::Counter => {
                encoder.encode_counter::<NoLabelSet, f64, f64>(&value.into_f64(), None)
            }
            Kind::Gauge | Kind::Histogram => encoder.encode_gauge(&value.into_f64()),
        });
    }

    /// Adds a histogram. A bucket is an upper bound and a count, which is not cumulative.
    pub(super) fn add_histogram(&mut self, labels: &[&str], sum: f64, buckets: &[(f64, u64)]) {
        let count = buckets.iter().map(|(_, count)| *count).fold(0, u64::saturating_add);
        self.write(labels, |encoder| {
            encoder.encode_histogram::<NoLabelSet>(sum, count, buckets, None)
        });
    }

    fn write(
        &mut self,
        values: &[&str],
        encode: impl FnOnce(&mut MetricEncoder<'_>) -> fmt::Result,
    ) {
        debug_assert_eq!(values.len(), self.family.labels.len(), "{}", self.family.name);
        self.count += 1;
        if self.count > SERIES_MAX || self.result.is_err() {
            return;
        }
        let names = self.family.labels.iter().copied();
        let labels: Vec<(&str, String)> =
            names.zip(values.iter().copied().map(escape_label)).collect();
        self.result = if labels.is_empty() {
            encode(&mut self.encoder)
        } else {
            self.encoder.encode_family(&labels).and_then(|mut encoder| encode(&mut encoder))
        };
    }
}

/// Escapes control characters and quotes. Users choose names, which must not forge other samples.
fn escape_label(text: &str) -> String {
    escape::value(text).replace('\\', r"\\").replace('"', "\\\"")
}

/// The value of a sample. Times are converted to seconds.
pub(super) trait Value {
    fn into_f64(self) -> f64;
}

impl Value for f64 {
    fn into_f64(self) -> f64 {
        self
    }
}

impl Value for bool {
    fn into_f64(self) -> f64 {
        f64::from(u8::from(self))
    }
}

impl Value for u64 {
    #[expect(clippy::cast_precision_loss, reason = "samples are floating-point numbers")]
    fn into_f64(self) -> f64 {
        self as f64
    }
}

impl Value for usize {
    fn into_f64(self) -> f64 {
        (self as u64).into_f64()
    }
}

impl Value for std::time::Duration {
    fn into_f64(self) -> f64 {
        self.as_secs_f64()
    }
}

impl Value for types::Timestamp {
    fn into_f64(self) -> f64 {
        std::time::Duration::from_nanos(self.0).as_secs_f64()
    }
}

/// The text of `docs/reference/metrics.md`.
#[must_use]
pub fn reference() -> String {
    let mut text = include_str!("reference.txt").to_owned();
    for group in GROUPS {
        let Group { title, about, .. } = group;
        text += &format!("\n## {title}\n\n{about}\n\n| metric, labels | value |\n|---|---|\n");
        for family in group.families {
            let labels = family.labels.iter().map(ToString::to_string);
            let names = std::iter::once(family.full_name()).chain(labels);
            let quoted = names.map(|name| format!("`{name}`")).join(", ");
            text += &format!("| {quoted} | {} |\n", family.help);
        }
    }
    text
}
