//! Weights that give the candidates of a trial their share of new connections.

use std::collections::BTreeMap;

use nft::SLOTS_MAX;
use types::endpoint_table::{EndpointTable, TaskEndpoint};
use types::{NetworkId, ServiceId};

/// The largest deviation from the share, in millionths, that is accepted to keep weights small.
/// Larger weights need more slots in the load balancer table of every container.
const ERROR_TOLERATED: u64 = 500;

/// The weights of a stable task and of a candidate, for services whose candidates have a share.
pub(super) struct Shares(BTreeMap<(ServiceId, NetworkId), [u32; 2]>);

impl Shares {
    pub(super) fn new(
        endpoints: &EndpointTable,
        is_lost: impl Fn(&TaskEndpoint, NetworkId) -> bool,
    ) -> Self {
        let mut counts: BTreeMap<_, [u64; 2]> = BTreeMap::new();
        let tasks = endpoints.tasks.values();
        for task in tasks.filter(|task| task.serving && share(endpoints, task.service) > 0) {
            for attachment in
                task.attachments.iter().filter(|attachment| !is_lost(task, attachment.network))
            {
                let sides = counts.entry((task.service, attachment.network)).or_default();
                sides[usize::from(task.is_candidate)] += 1;
            }
        }
        let weigh = |((service, network), sides)| {
            ((service, network), weights(sides, share(endpoints, service)))
        };
        Self(counts.into_iter().map(weigh).collect())
    }

    pub(super) fn weight(&self, task: &TaskEndpoint, network: NetworkId) -> u32 {
        let weights = self.0.get(&(task.service, network));
        weights.map_or(task.weight.into(), |weights| weights[usize::from(task.is_candidate)])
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
/// ones that give `share` percent, or else the closest ones that fit into [`SLOTS_MAX`] slots.
fn weights([stable, candidates]: [u64; 2], share: u64) -> [u32; 2] {
    if stable == 0 || candidates == 0 {
        return [1, 1];
    }
    if share >= 100 {
        return [0, 1];
    }
    let slots = |[old, new]: [u64; 2]| old * stable + new * candidates;
    let error =
        |pair: [u64; 2]| (pair[1] * candidates * 1_000_000 / slots(pair)).abs_diff(share * 10_000);
    // For each weight `old` of a stable task, the rounded weight of a candidate that gives the
    // share.
    let divisor = (100 - share) * candidates;
    let pair = |old: u64| [old, ((old * stable * share + divisor / 2) / divisor).max(1)];
    let fitting = (1..).map(pair).take_while(|pair| slots(*pair) <= SLOTS_MAX as u64);
    let best = fitting.min_by_key(|pair| error(*pair).max(ERROR_TOLERATED));
    best.unwrap_or(pair(1)).map(|weight| u32::try_from(weight).unwrap_or(u32::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn side_without_tasks_leaves_everything_to_the_other() {
        // Both pairs are `[stable, candidate]`: first the numbers of tasks, then their weights.
        assert_eq!(weights([3, 1], 5), [19, 3]);
        assert_eq!(weights([3, 3], 100), [0, 1]);
        assert_eq!(weights([3, 0], 100), [1, 1]);
        assert_eq!(weights([0, 1], 5), [1, 1]);
    }

    #[test]
    fn shares_are_within_one_point_up_to_a_hundred_replicas() {
        for (stable, share) in
            (1..=100_u64).flat_map(|count| (1..100).map(move |percent| (count, percent)))
        {
            let candidates = (stable * share).div_ceil(100);
            let [old, new] = weights([stable, candidates], share).map(u64::from);
            let thousandths = new * candidates * 1000 / (old * stable + new * candidates);
            assert!(thousandths.abs_diff(share * 10) <= 10, "{share}% of {stable}: {thousandths}");
        }
    }
}
