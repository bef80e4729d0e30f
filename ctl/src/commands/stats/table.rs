//! The usage of containers between two measurements, as a table.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use proto::containers::ContainerStatistics;
use types::TaskId;
use types::id::short_id;

use crate::output::format::{Column, Row, hidden, row, shown};
use crate::output::human::{memory, size};
use crate::output::natural;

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

/// The position of the column `Node` in [`COLUMNS`].
const NODE_COLUMN: usize = 8;

/// The latest usage of containers, by the hostname of their node.
pub(super) struct Table {
    nodes: BTreeMap<String, Vec<Usage>>,
    /// Containers of this node that do not run.
    stopped: Vec<Usage>,
    is_truncated: bool,
}

struct Usage {
    latest: ContainerStatistics,
    /// Hundredths of a percent of one CPU. `None` before the second measurement.
    cpu_share: Option<u64>,
}

impl Table {
    pub(super) fn new(no_trunc: bool) -> Self {
        Self { nodes: BTreeMap::new(), stopped: vec![], is_truncated: !no_trunc }
    }

    pub(super) fn add_stopped(&mut self, containers: Vec<ContainerStatistics>) {
        let usage = |latest| Usage { latest, cpu_share: Some(0) };
        self.stopped.extend(containers.into_iter().map(usage));
    }

    /// Adds a measurement of all containers of a node.
    pub(super) fn update(&mut self, node: String, containers: Vec<ContainerStatistics>) {
        let previous = self.nodes.remove(&node).unwrap_or_default();
        let previous: BTreeMap<&str, &ContainerStatistics> =
            previous.iter().map(|usage| (usage.latest.id.as_str(), &usage.latest)).collect();
        let usage = |latest: ContainerStatistics| {
            let before = previous.get(latest.id.as_str());
            let cpu_share = before.map(|before| {
                let used = latest.cpu_nanos.saturating_sub(before.cpu_nanos);
                share(used, latest.time.saturating_sub(before.time))
            });
            Usage { latest, cpu_share }
        };
        let usages = containers.into_iter().map(usage).collect();
        self.nodes.insert(node, usages);
    }

    /// Removes the rows of a node whose stream has ended. With `no_stream`, they are the result of
    /// the command, so they stay.
    pub(super) fn end_stream(&mut self, node: &str, no_stream: bool) {
        if !no_stream {
            self.nodes.remove(node);
        }
    }

    /// The containers whose CPU usage is known, with their hostnames (empty for this node).
    fn usages(&self) -> impl Iterator<Item = (&str, &Usage)> {
        let nodes = self.nodes.iter();
        let running = nodes
            .flat_map(|(node, usages)| usages.iter().map(|usage| (node.as_str(), usage)))
            .filter(|(_, usage)| usage.cpu_share.is_some());
        running.chain(self.stopped.iter().map(|usage| ("", usage)))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.usages().next().is_none()
    }

    /// The columns, which include the node only if the containers run on several nodes.
    pub(super) fn columns(&self) -> [Column; 10] {
        let mut columns = COLUMNS;
        let mut nodes = self.usages().map(|(node, _)| node).filter(|node| !node.is_empty());
        let first = nodes.next();
        if nodes.any(|node| Some(node) != first) {
            columns[NODE_COLUMN] = shown("Node", "NODE");
        }
        columns
    }

    /// The rows, beginning with the highest use.
    pub(super) fn rows(&self) -> Vec<Row> {
        let mut usages: Vec<_> = self.usages().collect();
        let sort_key = |usage: &Usage| Reverse((usage.cpu_share, usage.latest.memory_bytes));
        usages.sort_by(|(_, a), (_, b)| {
            let by_name = || natural::order(&a.latest.name, &b.latest.name);
            sort_key(a).cmp(&sort_key(b)).then_with(by_name)
        });
        usages.into_iter().map(|(node, usage)| self.row(node, usage)).collect()
    }

    fn row(&self, node: &str, usage: &Usage) -> Row {
        let latest = &usage.latest;
        let (id, name) = if self.is_truncated {
            (short_id(&latest.id).to_owned(), short_name(&latest.name))
        } else {
            (latest.id.clone(), &*latest.name)
        };
        let memory_share = share(latest.memory_bytes, latest.memory_limit_bytes);
        let pair = |a: String, b: String| format!("{a} / {b}");
        let values = [
            id.into(),
            name.into(),
            percent(usage.cpu_share.unwrap_or(0)).into(),
            pair(memory(latest.memory_bytes), memory(latest.memory_limit_bytes)).into(),
            percent(memory_share).into(),
            pair(size(latest.received_bytes), size(latest.sent_bytes)).into(),
            pair(size(latest.read_bytes), size(latest.written_bytes)).into(),
            latest.processes.to_string().into(),
            node.into(),
            name.into(),
        ];
        row(&COLUMNS, values)
    }
}

/// The name of a container without the ID of its task.
fn short_name(name: &str) -> &str {
    match name.rsplit_once('.') {
        Some((task, id)) if id.parse::<TaskId>().is_ok() => task,
        Some(_) | None => name,
    }
}

/// `part / whole` in hundredths of a percent, or 0 if `whole` is 0.
fn share(part: u64, whole: u64) -> u64 {
    let share = (u128::from(part) * 10_000).checked_div(whole.into());
    u64::try_from(share.unwrap_or(0)).unwrap_or(u64::MAX)
}

fn percent(hundredths: u64) -> String {
    format!("{}.{:02}%", hundredths / 100, hundredths % 100)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::format::list;

    /// A measurement at the time `secs`, by which the container has used `cpu_millis` of CPU time.
    fn statistics(name: &str, secs: u64, cpu_millis: u64) -> ContainerStatistics {
        ContainerStatistics {
            id: format!("{name}-0123456789"),
            name: format!("{name}.{}", TaskId::from_number(7)),
            time: secs * 1_000_000_000,
            cpu_nanos: cpu_millis * 1_000_000,
            nano_cpus: 2_000_000_000,
            memory_bytes: 3 << 20,
            memory_limit_bytes: 64 << 20,
            received_bytes: 1234,
            processes: 2,
            ..ContainerStatistics::default()
        }
    }

    #[test]
    fn usage_is_that_between_two_measurements() {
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
        let no_stream = true;
        table.end_stream("n1", no_stream);
        let shown = show(&table);
        assert_eq!(shown.lines().count(), 4, "the header, web.1, web.2 and old");
        let last = shown.lines().last().unwrap();
        let words: Vec<&str> = last.split_ascii_whitespace().collect();
        assert_eq!(words.join(" "), "old 0.00% 0B / 0B 0.00% 0B / 0B 0B / 0B 0");
        // In a live view, only the stopped container remains after the end of the stream.
        table.end_stream("n1", !no_stream);
        assert_eq!(table.rows().len(), 1);
    }
}
