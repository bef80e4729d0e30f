//! `swarmctl network verify`. Each node reports *stale* records, its copies of network data that
//! differed from the managers', and *differences* between its actual and desired networks.

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output;
use ctl_client::output::format::{Column, Format, Row, hidden, json, print_rows, row, shown};
use proto::control::VerifyNetworksRequest;
use serde_json::{Value, json};
use types::network_check::NodeCheck;

const COLUMNS: [Column; 14] = [
    shown("Node", "NODE"),
    shown("State", "STATE"),
    shown("Differences", "DIFFERENCES"),
    shown("Unrepaired", "UNREPAIRED"),
    shown("Stale", "STALE"),
    shown("Records", "RECORDS"),
    shown("Repairs", "REPAIRS"),
    hidden("NodeID", "NODE ID"),
    hidden("Problem", "PROBLEM"),
    hidden("Fingerprint", "FINGERPRINT"),
    hidden("Passes", "PASSES"),
    hidden("PassLastUs", "PASS LAST"),
    hidden("FailedChanges", "FAILED CHANGES"),
    hidden("Details", "DETAILS"),
];

/// Verify and repair the networks of all nodes
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl network verify
  swarmctl network verify web
  swarmctl network verify --format '{{.Node}}: {{.State}}'

Each node compares its network state with the desired state and repairs it. The exit code is 1 if a
node did not respond or had differences.")]
pub struct Verify {
    /// Network name, ID or unique ID prefix [default: all networks]
    #[arg(value_name = "NETWORK")]
    network: Option<String>,
    /// Format output as table, json or a Go template such as {{.Node}} {{.State}}
    #[arg(long)]
    format: Option<Format>,
}

impl Verify {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let control = host.connect().await?.control();
        // An empty key selects all networks.
        let request = VerifyNetworksRequest {
            key: self.network.unwrap_or_default(),
            ..VerifyNetworksRequest::default()
        };
        let response = control.verify_networks(request).await?;
        let reports =
            response.nodes.into_iter().map(NodeCheck::try_from).collect::<Result<Vec<_>, _>>()?;
        let rows = reports.iter().map(table_row).collect();
        print_rows(&COLUMNS, rows, self.format.as_ref())?;
        if matches!(self.format, None | Some(Format::Table(_))) {
            for line in reports.iter().flat_map(detail_lines) {
                output::line(line)?;
            }
        }
        exit_result(&reports)
    }
}

fn table_row(report: &NodeCheck) -> Row {
    let result = &report.check;
    let has_responded = report.problem.is_empty();
    let state = match (has_responded, report.is_good()) {
        (false, _) => "no response",
        (true, true) => "good",
        (true, false) if result.unrepaired.is_empty() => "repaired",
        (true, false) => "differs",
    };
    let repairs: u64 = result.repairs.values().sum();
    let cells = [
        report.hostname.as_str().into(),
        state.into(),
        result.differences.len().into(),
        result.unrepaired.len().into(),
        report.stale.len().into(),
        report.records.into(),
        repairs.into(),
        report.node.to_string().into(),
        report.problem.as_str().into(),
        format!("{:016x}", report.fingerprint).into(),
        result.passes.into(),
        result.pass_last_us.into(),
        result.failed_changes.into(),
        details_json(report),
    ];
    row(&COLUMNS, cells)
}

fn details_json(report: &NodeCheck) -> Value {
    json!({
        "Differences": json(&report.check.differences),
        "Unrepaired": report.check.unrepaired,
        "Stale": report.stale,
        "Repairs": report.check.repairs,
    })
}

/// One line for each difference or error.
fn detail_lines(report: &NodeCheck) -> Vec<String> {
    let name = &report.hostname;
    let has_problem = !report.problem.is_empty();
    let problem = has_problem.then(|| format!("{name}: {}", report.problem));
    let stale = report.stale.iter().map(|text| format!("{name}: missed update: {text}"));
    let found = &report.check.differences;
    let differences =
        found.iter().map(|item| format!("{name}: {}: {}", item.kind, item.description));
    let unrepaired =
        report.check.unrepaired.iter().map(|text| format!("{name}: not repaired: {text}"));
    problem.into_iter().chain(stale).chain(differences).chain(unrepaired).collect()
}

fn exit_result(reports: &[NodeCheck]) -> Result<(), Error> {
    let failed = reports.iter().filter(|report| !report.is_good());
    let failed_hosts: Vec<&str> = failed.map(|report| report.hostname.as_str()).collect();
    if failed_hosts.is_empty() {
        return Ok(());
    }
    Err(Error::Failed(format!(
        "{} of {} nodes had differences: {}",
        failed_hosts.len(),
        reports.len(),
        failed_hosts.join(", ")
    )))
}

#[cfg(test)]
mod tests {
    use ctl_client::output::format::list;
    use types::NodeId;
    use types::host_check::HostCheck;
    use types::network_check::{NetworkCheck, NetworkDifference};

    use super::*;

    fn check(hostname: &str) -> NodeCheck {
        NodeCheck {
            node: NodeId::from_number(1),
            hostname: hostname.to_owned(),
            problem: String::new(),
            stale: vec![],
            records: 12,
            fingerprint: 1,
            check: NetworkCheck::default(),
            host: HostCheck::default(),
        }
    }

    #[test]
    fn differences_are_listed_and_fail() {
        let good = check("n1");
        let mut repaired = check("n2");
        repaired.check.differences = vec![NetworkDifference {
            kind: "link".to_owned(),
            network: None,
            description: "add link sw-x4096".to_owned(),
        }];
        repaired.check.repairs = [("link".to_owned(), 3)].into();
        let mut stuck = check("n3");
        stuck.check.unrepaired = vec!["add link sw-x1: EPERM".to_owned()];
        stuck.stale = vec!["service abc".to_owned()];
        let mut unreachable = check("n4");
        unreachable.problem = "the node is down".to_owned();
        assert!(exit_result(std::slice::from_ref(&good)).is_ok());
        let reports = [good, repaired, stuck, unreachable];
        let rows = reports.iter().map(table_row).collect();
        let table = list(&COLUMNS, rows, None, false).unwrap();
        let expected = [
            "NODE      STATE         DIFFERENCES   UNREPAIRED   STALE     RECORDS   REPAIRS",
            "n1        good          0             0            0         12        0",
            "n2        repaired      1             0            0         12        3",
            "n3        differs       0             1            1         12        0",
            "n4        no response   0             0            0         12        0",
        ];
        assert_eq!(table.lines().collect::<Vec<_>>(), expected);
        let lines: Vec<String> = reports.iter().flat_map(detail_lines).collect();
        let expected = [
            "n2: link: add link sw-x4096",
            "n3: missed update: service abc",
            "n3: not repaired: add link sw-x1: EPERM",
            "n4: the node is down",
        ];
        assert_eq!(lines, expected);
        assert_eq!(
            exit_result(&reports).unwrap_err().to_string(),
            "3 of 4 nodes had differences: n2, n3, n4"
        );
    }
}
