//! Compares our results with Docker Swarm's over several rounds, each of which measures both once.

use std::collections::BTreeMap;

/// Our values and Docker's from all rounds, each in ascending order, by the name of the result.
#[derive(Default)]
pub(crate) struct Rounds(BTreeMap<String, Comparison>);

#[derive(Default)]
struct Comparison {
    unit: String,
    ours: Vec<f64>,
    docker: Vec<f64>,
}

/// Whether a unit is a rate, or `times` as good as another product.
pub(crate) fn is_larger_better(unit: &str) -> bool {
    unit.ends_with("/s") || unit == "times"
}

pub(crate) fn insert_sorted(values: &mut Vec<f64>, value: f64) {
    values.insert(values.partition_point(|other| *other < value), value);
}

pub(crate) fn median(sorted_values: &[f64]) -> f64 {
    sorted_values[sorted_values.len() / 2]
}

impl Rounds {
    pub(crate) fn add(&mut self, name: &str, unit: &str, ours: f64, docker: f64) {
        let comparison = self.0.entry(name.to_owned()).or_default();
        unit.clone_into(&mut comparison.unit);
        insert_sorted(&mut comparison.ours, ours);
        insert_sorted(&mut comparison.docker, docker);
    }

    /// Prints medians and ranges to standard error, and marks results that are worse than Docker's
    /// by more than the larger of the two ranges.
    pub(crate) fn print_summary(&self) {
        let max = |values: &[f64]| values[values.len() - 1];
        let range = |values: &[f64]| max(values) - values[0];
        let describe = |values: &[f64]| {
            format!("{:.3} ({:.3} to {:.3})", median(values), values[0], max(values))
        };
        for (name, Comparison { unit, ours, docker }) in &self.0 {
            let excess = median(ours) - median(docker);
            let loss = if is_larger_better(unit) { -excess } else { excess };
            let noise = range(ours).max(range(docker));
            let marker = if loss > noise { "  SLOWER" } else { "" };
            let ranges = format!("{}, Docker {}", describe(ours), describe(docker));
            eprintln!("# {name:<36} {ranges} {unit}{marker}");
        }
    }
}
