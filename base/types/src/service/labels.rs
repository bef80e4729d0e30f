//! Settings of a service that Docker has no field for. They are labels, which every client writes and keeps.

use super::ServiceSpec;
use crate::autoscale::Autoscale;
use crate::trial::{self, Step};

pub const UPDATE_STEPS: &str = "swarm.update-steps";
pub const AUTOSCALE: &str = "swarm.autoscale";
pub const REBALANCE: &str = "swarm.rebalance";

/// Checks the value of a label. An empty one is the same as none, and other labels can have any value.
pub fn check(key: &str, value: &str) -> Result<(), String> {
    match key {
        _ if value.trim().is_empty() => Ok(()),
        UPDATE_STEPS => trial::steps(value).map(drop),
        AUTOSCALE => Autoscale::parse(value).map(drop),
        REBALANCE => boolean(value).map(drop),
        _ => Ok(()),
    }
}

fn boolean(text: &str) -> Result<bool, String> {
    let parsed = text.trim().to_ascii_lowercase().parse();
    parsed.map_err(|_| "it must be true or false".to_owned())
}

/// Invalid values, which earlier versions may have stored for other programs, have no effect.
impl ServiceSpec {
    /// The steps of its trials; empty if updates have no trial.
    #[must_use]
    pub fn update_steps(&self) -> Vec<Step> {
        self.setting(UPDATE_STEPS, trial::steps).unwrap_or_default()
    }

    #[must_use]
    pub fn autoscale(&self) -> Option<Autoscale> {
        self.setting(AUTOSCALE, Autoscale::parse)
    }

    /// Whether its tasks move without a request.
    #[must_use]
    pub fn rebalances(&self) -> bool {
        self.setting(REBALANCE, boolean) == Some(true)
    }

    fn setting<T>(&self, key: &str, parse: fn(&str) -> Result<T, String>) -> Option<T> {
        parse(self.labels.get(key)?).ok()
    }
}
