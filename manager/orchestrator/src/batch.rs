//! Packs groups of related actions into as few transactions as possible.

use store::{Action, Object, TRANSACTION_ACTIONS_MAX, TRANSACTION_BYTES_MAX};

/// Estimated size in bytes of an action without a spec.
const ACTION_BYTES: usize = 256;

/// Packs the groups in order. A group is only split if it has more actions than a transaction.
pub(crate) fn pack(groups: Vec<Vec<Action>>) -> Vec<Vec<Action>> {
    let mut sizes = SizeEstimator::default();
    let mut transactions = Vec::new();
    let mut current: Vec<Action> = Vec::new();
    let mut current_bytes = 0;
    for group in groups {
        let bytes: usize = group.iter().map(|action| sizes.estimate(action)).sum();
        let overflows = current.len() + group.len() > TRANSACTION_ACTIONS_MAX
            || current_bytes + bytes > TRANSACTION_BYTES_MAX;
        if overflows && !current.is_empty() {
            transactions.push(std::mem::take(&mut current));
            current_bytes = 0;
        }
        current.extend(group);
        current_bytes += bytes;
        while current.len() > TRANSACTION_ACTIONS_MAX {
            let rest = current.split_off(TRANSACTION_ACTIONS_MAX);
            transactions.push(std::mem::replace(&mut current, rest));
        }
    }
    if !current.is_empty() {
        transactions.push(current);
    }
    transactions
}

/// Estimates encoded sizes. Stores the size of the last spec, because consecutive tasks usually
/// share it.
#[derive(Default)]
struct SizeEstimator {
    /// The address of the spec, which is only compared, and its size in bytes.
    last_spec: Option<(*const types::TaskSpec, usize)>,
}

impl SizeEstimator {
    fn estimate(&mut self, action: &Action) -> usize {
        let Action::Create(Object::Task(task)) = action else { return ACTION_BYTES };
        let spec = std::sync::Arc::as_ptr(&task.spec);
        let bytes = match self.last_spec {
            Some((last, bytes)) if last == spec => bytes,
            // The debug output contains all fields with their names, so it is never shorter than
            // the encoded spec.
            Some(_) | None => format!("{:?}", task.spec).len(),
        };
        self.last_spec = Some((spec, bytes));
        bytes + ACTION_BYTES
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use types::{Task, TaskId, TaskSpec, TaskState, Version};

    use super::*;

    fn shutdown(number: u128) -> Action {
        Action::TaskDesired { task: TaskId::from_number(number), desired: TaskState::Shutdown }
    }

    #[test]
    fn groups_are_not_split_and_transactions_are_limited() {
        // A transaction has at most 200 actions.
        let groups: Vec<_> = (0..150).map(|n| vec![shutdown(n), shutdown(n)]).collect();
        let transactions = pack(groups);
        assert_eq!(transactions.iter().map(Vec::len).collect::<Vec<_>>(), [200, 100]);

        let groups = vec![vec![shutdown(1); 150], vec![shutdown(2); 100]];
        assert_eq!(pack(groups).iter().map(Vec::len).collect::<Vec<_>>(), [150, 100]);
        assert_eq!(pack(vec![vec![shutdown(1); 450]]).iter().map(Vec::len).max(), Some(200));
        assert!(pack(vec![]).is_empty());
    }

    #[test]
    fn large_specs_result_in_small_transactions() {
        let mut spec = TaskSpec::default();
        spec.container.env = vec![format!("A={}", "x".repeat(100_000))];
        let spec = Arc::new(spec);
        let create = |number| {
            Action::Create(Object::from(Task {
                spec: spec.clone(),
                spec_version: Version { index: 1 },
                ..types::testing::task(number)
            }))
        };
        let transactions = pack((0..30).map(|n| vec![create(n)]).collect());
        assert_eq!(transactions.iter().map(Vec::len).sum::<usize>(), 30);
        let largest = transactions.iter().map(Vec::len).max().unwrap();
        assert!(largest <= 15, "15 × 100 kB fit into 1.5 MiB");
        assert_eq!(transactions.len(), 2);
    }
}
