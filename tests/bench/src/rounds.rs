//! Compares our results with Docker Swarm's over several rounds, each of which measures both once.

use std::collections::BTreeMap;

/// Our values and Docker's from all rounds, each in ascending order, by the name of the result.
#[derive(Default)]
pub(crate) struct Rounds(BTreeMap<String, Pair>);

#[derive(Default)]
struct Pair {
    unit: String,
    ours: Vec<f64>,
    docker: Vec<f64>,
}

/// Whether a larger result is better.
pub(crate) fn is_rate(unit: &str) -> bool {
    unit.ends_with("/s") || unit == "times"
}

impl Rounds {
    pub(crate) fn add(&mut self, name: &str, unit: &str, ours: f64, docker: f64) {
        let pair = self.0.entry(name.to_owned()).or_default();
        unit.clone_into(&mut pair.unit);
        for (values, value) in [(&mut pair.ours, ours), (&mut pair.docker, docker)] {
            values.insert(values.partition_point(|other| *other < value), value);
        }
    }

    /// Prints medians and ranges to standard error, and marks results that are worse than Docker's by more
    /// than the larger range.
    pub(crate) fn summary(&self) {
        for (name, Pair { unit, ours, docker }) in &self.0 {
            let median_min_max =
                |values: &[f64]| (values[values.len() / 2], values[0], values[values.len() - 1]);
            let (ours, min, max) = median_min_max(ours);
            let (docker, docker_min, docker_max) = median_min_max(docker);
            let loss = if is_rate(unit) { docker - ours } else { ours - docker };
            let is_slower = loss > (max - min).max(docker_max - docker_min);
            eprintln!(
                "# {name:<36} {ours:.3} ({min:.3} to {max:.3}), Docker {docker:.3} \
                 ({docker_min:.3} to {docker_max:.3}) {unit}{}",
                if is_slower { "  SLOWER" } else { "" }
            );
        }
    }
}
