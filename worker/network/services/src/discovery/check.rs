//! Compares the DNS records of the datapath process with the desired ones.

use std::collections::{BTreeMap, BTreeSet};

use datapath_client::{Datapath, NetworkRecords, Status};
use types::network_check::NetworkDifference;
use types::{NetworkId, TaskId};

const DIFFERENCE_KIND: &str = "dns";

#[derive(Debug, Default)]
pub(crate) struct Checked {
    /// Differences found before the repair.
    pub(crate) differences: Vec<NetworkDifference>,
    /// Differences that remain after the repair, or the reason why the comparison failed.
    pub(crate) unrepaired: Vec<String>,
}

/// Compares the records, sends everything again if they differ, and compares once more.
/// `desired_tasks` are the tasks whose containers must have DNS.
pub(crate) async fn check(
    datapath: &Datapath,
    desired_records: &BTreeMap<NetworkId, NetworkRecords>,
    desired_tasks: &BTreeSet<TaskId>,
) -> Checked {
    let found = match differences(datapath, desired_records, desired_tasks).await {
        Ok(list) if list.is_empty() => return Checked::default(),
        Ok(list) => list,
        Err(problem) => return Checked { unrepaired: vec![problem], ..Checked::default() },
    };
    for difference in &found {
        tracing::warn!(what = difference.description, "repairing DNS records");
    }
    // This sends the complete configuration again.
    if let Err(error) = datapath.repeat().await {
        tracing::warn!(%error, "failed to resend DNS records");
    }
    let unrepaired = match differences(datapath, desired_records, desired_tasks).await {
        Ok(remaining) => remaining.into_iter().map(|difference| difference.description).collect(),
        Err(problem) => vec![problem],
    };
    Checked { differences: found, unrepaired }
}

async fn differences(
    datapath: &Datapath,
    desired_records: &BTreeMap<NetworkId, NetworkRecords>,
    desired_tasks: &BTreeSet<TaskId>,
) -> Result<Vec<NetworkDifference>, String> {
    match datapath.status().await {
        Ok(Some(status)) => Ok(compare(&status, desired_records, desired_tasks)),
        Ok(None) if desired_tasks.is_empty() => Ok(Vec::new()), // The process need not run.
        Ok(None) => Err("the DNS server for containers is not running".to_owned()),
        Err(error) => Err(format!("failed to read the DNS records: {error}")),
    }
}

fn compare(
    status: &Status,
    desired_records: &BTreeMap<NetworkId, NetworkRecords>,
    desired_tasks: &BTreeSet<TaskId>,
) -> Vec<NetworkDifference> {
    let mut found = Vec::new();
    let mut report = |network, description| {
        found.push(NetworkDifference { kind: DIFFERENCE_KIND.to_owned(), network, description });
    };
    let configured: BTreeSet<&str> = status.sandboxes.iter().map(|id| id.as_str()).collect();
    let wanted: BTreeSet<&str> = desired_tasks.iter().map(TaskId::as_str).collect();
    for task in wanted.difference(&configured) {
        report(None, format!("start DNS in task {task}"));
    }
    for task in configured.difference(&wanted) {
        report(None, format!("stop DNS in task {task}"));
    }
    // The process reports a hash (fingerprint) of the records of each service or container (owner).
    let reported = &status.networks;
    for network in reported.keys().filter(|network| !desired_records.contains_key(network)) {
        report(Some(*network), format!("remove DNS records of network {network}"));
    }
    for (network, records) in desired_records {
        let name = &records.name;
        let mut fingerprints = reported.get(network).cloned().unwrap_or_default();
        for set in &records.sets {
            if fingerprints.remove(&set.owner) != Some(set.fingerprint()) {
                let owner = &set.owner;
                report(Some(*network), format!("send DNS records of {owner} on {name}"));
            }
        }
        for owner in fingerprints.into_keys() {
            report(Some(*network), format!("remove DNS records of {owner} on {name}"));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use datapath_client::RecordSet;

    use super::*;

    fn records(owners_and_names: &[(&str, &str)]) -> NetworkRecords {
        let set = |(owner, name): &(&str, &str)| RecordSet {
            owner: (*owner).to_owned(),
            version: 0,
            names: vec![(*name).to_owned()],
            virtual_ips: Vec::new(),
            tasks: Vec::new(),
        };
        NetworkRecords {
            network: NetworkId::from_number(1),
            name: "front".to_owned(),
            sets: owners_and_names.iter().map(set).collect(),
        }
    }

    fn status_of(networks: &[NetworkRecords], sandboxes: &[TaskId]) -> Status {
        let fingerprints = |records: &NetworkRecords| {
            let sets = records.sets.iter().map(|set| (set.owner.clone(), set.fingerprint()));
            (records.network, sets.collect())
        };
        Status {
            sandboxes: sandboxes.iter().map(|task| task.as_str().parse().unwrap()).collect(),
            networks: networks.iter().map(fingerprints).collect(),
            ..Status::default()
        }
    }

    #[test]
    fn every_difference_is_named() {
        let wanted_task = TaskId::from_number(1);
        let stale_task = TaskId::from_number(2);
        let front = records(&[("a", "web"), ("b", "db")]);
        let desired_records = BTreeMap::from([(front.network, front.clone())]);
        let find = |status: &Status| -> Vec<String> {
            let found = compare(status, &desired_records, &[wanted_task].into());
            found.into_iter().map(|difference| difference.description).collect()
        };
        assert_eq!(find(&status_of(&[front], &[wanted_task])), [] as [String; 0]);
        let outdated = records(&[("a", "www"), ("c", "old")]);
        let mut unknown = records(&[]);
        unknown.network = NetworkId::from_number(2);
        let expected = [
            format!("start DNS in task {wanted_task}"),
            format!("stop DNS in task {stale_task}"),
            format!("remove DNS records of network {}", unknown.network),
            "send DNS records of a on front".to_owned(),
            "send DNS records of b on front".to_owned(),
            "remove DNS records of c on front".to_owned(),
        ];
        assert_eq!(find(&status_of(&[outdated, unknown], &[stale_task])), expected);
    }
}
