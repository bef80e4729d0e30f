//! The usage of containers between two measurements, as a table.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use ctl_client::output::format::{Column, Row, hidden, row, shown};
use ctl_client::output::human::{memory, size};
use ctl_client::output::natural;
use proto::containers::ContainerStatistics;
use types::TaskId;
use types::id::short_id;
use types::task_key::CANDIDATE_SUFFIX;

const COLUMNS: [Column; 10] = [
    shown("ID", "CONTAINER ID"),
    shown("Name", "NAME"),
    shown("CPUPerc", "CPU %"),
    shown("MemUsage", "MEM USAGE / LIMIT"),
    shown("MemPerc", "MEM %"),
    shown("NetIO", "NET I/O"),
    shown("BlockIO", "BLOCK I/O"),
    shown("PIDs", "PIDS"),
    hidden("Node", "NODE"),
    hidden("Container", "CONTAINER"),
];

/// The latest usage of containers, by the hostname of their node.
pub(super) struct Table {
    nodes: BTreeMap<String, Vec<Usage>>,
    /// Containers of this node that do not run.
    stopped: Vec<Usage>,
    /// The tasks whose names end with [`CANDIDATE_SUFFIX`].
    pub(super) candidates: BTreeSet<TaskId>,
    no_trunc: bool,
}

struct Usage {
    latest: ContainerStatistics,
    /// Hundredths of a percent of one CPU. `None` before the second measurement.
    cpu_hundredths: Option<u64>,
}

impl Table {
    pub(super) fn new(no_trunc: bool) -> Self {
        Self { nodes: BTreeMap::new(), stopped: vec![], candidates: BTreeSet::new(), no_trunc }
    }

    pub(super) fn add_stopped(&mut self, containers: Vec<ContainerStatistics>) {
        let usage = |latest| Usage { latest, cpu_hundredths: Some(0) };
        self.stopped.extend(containers.into_iter().map(usage));
    }

    pub(super) fn update(&mut self, node: String, containers: Vec<ContainerStatistics>) {
        let old_usages = self.nodes.remove(&node).unwrap_or_default();
        let previous: BTreeMap<&str, &ContainerStatistics> =
            old_usages.iter().map(|usage| (usage.latest.id.as_str(), &usage.latest)).collect();
        let usage = |latest: ContainerStatistics| {
            let before = previous.get(latest.id.as_str());
            let cpu_hundredths = before.map(|before| {
                let used = latest.cpu_nanos.saturating_sub(before.cpu_nanos);
                hundredths_of_percent(used, latest.time.saturating_sub(before.time))
            });
            Usage { latest, cpu_hundredths }
        };
        let usages = containers.into_iter().map(usage).collect();
        self.nodes.insert(node, usages);
    }

    pub(super) fn remove_node(&mut self, node: &str) {
        self.nodes.remove(node);
    }

    /// The containers whose CPU usage is known, with their hostnames (empty for this node).
    fn usages(&self) -> impl Iterator<Item = (&str, &Usage)> {
        let running = self
            .nodes
            .iter()
            .flat_map(|(node, usages)| usages.iter().map(|usage| (node.as_str(), usage)))
            .filter(|(_, usage)| usage.cpu_hundredths.is_some());
        running.chain(self.stopped.iter().map(|usage| ("", usage)))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.usages().next().is_none()
    }

    /// The columns, which include the node only if the containers run on several nodes.
    pub(super) fn columns(&self) -> [Column; 10] {
        let mut nodes = self.usages().map(|(node, _)| node).filter(|node| !node.is_empty());
        let first = nodes.next();
        let has_several_nodes = nodes.any(|node| Some(node) != first);
        COLUMNS.map(|column| match column.name {
            "Node" if has_several_nodes => shown(column.name, column.header),
            _ => column,
        })
    }

    /// The rows, beginning with the highest use.
    pub(super) fn rows(&self) -> Vec<Row> {
        let mut usages: Vec<_> = self.usages().collect();
        let sort_key = |usage: &Usage| Reverse((usage.cpu_hundredths, usage.latest.memory_bytes));
        usages.sort_by(|(_, left), (_, right)| {
            let by_name = || natural::order(&left.latest.name, &right.latest.name);
            sort_key(left).cmp(&sort_key(right)).then_with(by_name)
        });
        usages.into_iter().map(|(node, usage)| self.row(node, usage)).collect()
    }

    /// The name of a task's container ends with the ID of the task.
    fn name(&self, container: &str) -> String {
        if self.no_trunc {
            return container.to_owned();
        }
        let task = container.rsplit('.').next().and_then(|id| id.parse().ok());
        let is_candidate = task.is_some_and(|task| self.candidates.contains(&task));
        short_name(container).to_owned() + if is_candidate { CANDIDATE_SUFFIX } else { "" }
    }

    fn row(&self, node: &str, usage: &Usage) -> Row {
        let latest = &usage.latest;
        let id = if self.no_trunc { latest.id.as_str() } else { short_id(&latest.id) };
        let name = &*self.name(&latest.name);
        let memory_hundredths =
            hundredths_of_percent(latest.memory_bytes, latest.memory_limit_bytes);
        let pair = |first: String, second: String| format!("{first} / {second}");
        let values = [
            id.into(),
            name.into(),
            percent(usage.cpu_hundredths.unwrap_or(0)).into(),
            pair(memory(latest.memory_bytes), memory(latest.memory_limit_bytes)).into(),
            percent(memory_hundredths).into(),
            pair(size(latest.received_bytes), size(latest.sent_bytes)).into(),
            pair(size(latest.read_bytes), size(latest.written_bytes)).into(),
            latest.processes.to_string().into(),
            node.into(),
            name.into(),
        ];
        row(&COLUMNS, values)
    }
}

fn short_name(name: &str) -> &str {
    match name.rsplit_once('.') {
        Some((task, id)) if id.parse::<TaskId>().is_ok() => task,
        Some(_) | None => name,
    }
}

/// `part / whole` in hundredths of a percent, or 0 if `whole` is 0.
fn hundredths_of_percent(part: u64, whole: u64) -> u64 {
    let hundredths = (u128::from(part) * 10_000).checked_div(whole.into());
    u64::try_from(hundredths.unwrap_or(0)).unwrap_or(u64::MAX)
}

fn percent(hundredths: u64) -> String {
    format!("{}.{:02}%", hundredths / 100, hundredths % 100)
}

#[cfg(test)]
mod tests {
    use ctl_client::output::format::list;

    use super::*;

    /// A measurement at the time `secs`, by which the container has used `cpu_millis` of CPU time.
    fn statistics(name: &str, secs: u64, cpu_millis: u64) -> ContainerStatistics {
        ContainerStatistics {
            id: format!("{name}-0123456789"),
            name: format!("{name}.{}", TaskId::from_number(7)),
            time: secs * 1_000_000_000,
            cpu_nanos: cpu_millis * 1_000_000,
            nano_cpus: 2_000_000_000, // The limit does not affect the share.
            memory_bytes: 3 << 20,
            memory_limit_bytes: 64 << 20,
            received_bytes: 1234,
            processes: 2,
            ..ContainerStatistics::default()
        }
    }

    #[test]
    fn candidate_has_a_name_of_its_own() {
        let [stable, candidate] = [1, 2].map(TaskId::from_number);
        let no_trunc = false;
        let table = Table { candidates: [candidate].into(), ..Table::new(no_trunc) };
        let names = [stable, candidate].map(|task| table.name(&format!("web.1.{task}")));
        assert_eq!(names, ["web.1", "web.1.candidate"]);
    }

    #[test]
    fn rows_show_usage_between_two_measurements_and_stopped_containers() {
        let no_trunc = false;
        let mut table = Table::new(no_trunc);
        let first = vec![statistics("web.1", 10, 500), statistics("web.2", 10, 0)];
        table.update("n1".to_owned(), first);
        assert!(table.is_empty());
        let second = vec![
            statistics("web.1", 12, 530),
            statistics("web.2", 12, 3000),
            // This container has no first measurement, so it is not shown.
            statistics("web.3", 12, 0),
        ];
        table.update("n1".to_owned(), second);
        let quiet = false;
        let show = |table: &Table| list(&table.columns(), table.rows(), None, quiet).unwrap();
        let expected = "\
CONTAINER ID   NAME      CPU %     MEM USAGE / LIMIT   MEM %     NET I/O       BLOCK I/O   PIDS
web.2-012345   web.2     150.00%   3MiB / 64MiB        4.68%     1.23kB / 0B   0B / 0B     2
web.1-012345   web.1     1.50%     3MiB / 64MiB        4.68%     1.23kB / 0B   0B / 0B     2
";
        assert_eq!(show(&table), expected);

        let stopped =
            ContainerStatistics { name: "old".to_owned(), ..ContainerStatistics::default() };
        table.add_stopped(vec![stopped]);
        let shown = show(&table);
        assert_eq!(shown.lines().count(), 4, "the header, web.1, web.2 and old");
        let last = shown.lines().last().unwrap();
        let words: Vec<&str> = last.split_ascii_whitespace().collect();
        assert_eq!(words.join(" "), "old 0.00% 0B / 0B 0.00% 0B / 0B 0B / 0B 0");
        // Only the stopped container remains without the node.
        table.remove_node("n1");
        assert_eq!(table.rows().len(), 1);
    }
}
