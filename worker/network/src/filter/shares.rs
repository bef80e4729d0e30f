//! Weights for a canary or blue-green deployment. They give the tasks of the new version, the
//! candidates, their share of new connections. The tasks of the old version are called stable.

use std::collections::BTreeMap;

use nft::SLOTS_MAX;
use types::endpoint_table::{EndpointTable, TaskEndpoint};
use types::{NetworkId, ServiceId};

/// The largest deviation from the share that is accepted to keep weights small. Each unit of weight
/// takes an entry in the load balancer table of every container, which has [`SLOTS_MAX`] entries.
const ERROR_TOLERATED_PPM: u64 = 500;
/// Shares are compared in parts per million (ppm).
const PPM_PER_PERCENT: u64 = 10_000;

/// A number of tasks, or the weight of one task, for each of the two versions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Sides {
    stable: u64,
    candidate: u64,
}

/// The weights of a stable task and of a candidate, for services whose candidates have a share.
pub(super) struct Weights(BTreeMap<(ServiceId, NetworkId), Sides>);

impl Weights {
    /// `is_omitted` returns whether the load balancer leaves out a task on a network.
    pub(super) fn new(
        endpoints: &EndpointTable,
        is_omitted: impl Fn(&TaskEndpoint, NetworkId) -> bool,
    ) -> Self {
        let mut counts: BTreeMap<_, Sides> = BTreeMap::new();
        let tasks = endpoints.tasks.values();
        for task in tasks.filter(|task| task.serving && share(endpoints, task.service) > 0) {
            let networks = task.attachments.iter().map(|attachment| attachment.network);
            for network in networks.filter(|network| !is_omitted(task, *network)) {
                let sides = counts.entry((task.service, network)).or_default();
                let count =
                    if task.is_candidate { &mut sides.candidate } else { &mut sides.stable };
                *count += 1;
            }
        }
        let mut by_service = BTreeMap::new();
        for ((service, network), tasks) in counts {
            by_service.insert((service, network), weights(tasks, share(endpoints, service)));
        }
        Self(by_service)
    }

    /// The weight of a task's side, or its own weight if no candidate of its service has a share.
    pub(super) fn weight(&self, task: &TaskEndpoint, network: NetworkId) -> u32 {
        let Some(weights) = self.0.get(&(task.service, network)) else { return task.weight.into() };
        let weight = if task.is_candidate { weights.candidate } else { weights.stable };
        u32::try_from(weight).unwrap_or(u32::MAX)
    }
}

/// Whether a task gets new connections. A candidate with share 0 does not, even as the last task.
pub(super) fn may_serve(endpoints: &EndpointTable, task: &TaskEndpoint) -> bool {
    task.serving && (!task.is_candidate || share(endpoints, task.service) > 0)
}

/// The percentage of new connections that the candidates of a service receive.
fn share(endpoints: &EndpointTable, service: ServiceId) -> u64 {
    endpoints.services.get(&service).map_or(0, |service| service.candidate_share.into())
}

/// Returns the weights of a stable task and of a candidate, given the numbers of both: the smallest
/// ones that give `share` percent, or else the closest ones that fit into [`SLOTS_MAX`] entries.
fn weights(tasks: Sides, share: u64) -> Sides {
    if tasks.stable == 0 || tasks.candidate == 0 {
        return Sides { stable: 1, candidate: 1 }; // Any weight gives the only side everything.
    }
    if share >= 100 {
        return Sides { stable: 0, candidate: 1 };
    }
    let entries = |weight: Sides| weight.stable * tasks.stable + weight.candidate * tasks.candidate;
    let error_ppm = |weight: Sides| {
        let actual = weight.candidate * tasks.candidate * 100 * PPM_PER_PERCENT / entries(weight);
        actual.abs_diff(share * PPM_PER_PERCENT)
    };
    // Solves `candidate entries / stable entries = share / (100 - share)`; `divisor / 2` rounds.
    let divisor = (100 - share) * tasks.candidate;
    let for_stable = |stable: u64| Sides {
        stable,
        candidate: ((stable * tasks.stable * share + divisor / 2) / divisor).max(1),
    };
    let smallest = for_stable(1);
    // All tolerated errors tie, so the first such weights win. If none fit, `smallest` is used.
    let fitting = (1..).map(for_stable).take_while(|weight| entries(*weight) <= SLOTS_MAX as u64);
    fitting.min_by_key(|weight| error_ppm(*weight).max(ERROR_TOLERATED_PPM)).unwrap_or(smallest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn weights_follow_the_share_unless_a_side_has_no_tasks() {
        // The argument has the numbers of tasks, and the result their weights.
        let sides = |stable, candidate| Sides { stable, candidate };
        assert_eq!(weights(sides(3, 1), 5), sides(19, 3));
        assert_eq!(weights(sides(3, 3), 100), sides(0, 1));
        assert_eq!(weights(sides(3, 0), 100), sides(1, 1));
        assert_eq!(weights(sides(0, 1), 5), sides(1, 1));
    }

    #[test]
    fn shares_are_within_one_point_up_to_a_hundred_replicas() {
        for stable in 1..=100_u64 {
            for share in 1..100_u64 {
                let candidates = (stable * share).div_ceil(100);
                let weight = weights(Sides { stable, candidate: candidates }, share);
                let of_candidates = weight.candidate * candidates;
                let permille = of_candidates * 1000 / (weight.stable * stable + of_candidates);
                assert!(permille.abs_diff(share * 10) <= 10, "{share}% of {stable}: {permille}");
            }
        }
    }
}
