//! Checks the firewall rules that the documentation promises, and that they are restored.

use std::collections::BTreeSet;
use std::path::Path;

use test_machine::{TIMEOUT, has_namespaces, has_program, missing};

use crate::firewall::datagram_arrives;
use crate::lab::{ANY_ADDRESS, Lab, Underlay, eventually};

/// Heading of the section that lists the rules.
const SECTION: &str = "\n## Firewall\n";

/// Directories with the tests that the section names.
const TEST_DIRS: [&str; 3] = ["tests/nodes", "nft/tests/kernel", "../../tests/e2e/tests/network"];

/// A table and one of its chains.
type Chain = (String, String);

/// The contents of all files below a directory.
fn read_files(path: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(path).unwrap();
    let read = |path: std::path::PathBuf| {
        if path.is_dir() { read_files(&path) } else { vec![std::fs::read_to_string(path).unwrap()] }
    };
    entries.flat_map(|entry| read(entry.unwrap().path())).collect()
}

/// The texts between backticks in Markdown.
fn code_spans(text: &str) -> Vec<String> {
    text.split('`').skip(1).step_by(2).map(str::to_owned).collect()
}

/// The chains of our tables that filter packets, from the output of `nft list chains`.
fn filter_chains(ruleset: &str) -> BTreeSet<Chain> {
    let mut table = String::new();
    let mut chain = String::new();
    let mut chains = BTreeSet::new();
    for line in ruleset.lines() {
        let words: Vec<&str> = line.split_ascii_whitespace().collect();
        match words[..] {
            ["table", _, name, "{"] => table = name.to_owned(),
            ["chain", name, "{"] => chain = name.to_owned(),
            ["type", "filter", "hook", ..] if table.starts_with("swarm-") => {
                chains.insert((table.clone(), chain.clone()));
            }
            _ => {}
        }
    }
    chains
}

/// Whether `nft` is installed. If not, prints why the test is skipped.
pub(crate) fn has_nft() -> bool {
    let is_installed = has_program("nft");
    if !is_installed {
        missing("needs the nft program (package nftables)");
    }
    is_installed
}

/// Every rule in the documentation exists and has a test, every chain that can drop packets is
/// documented, and every paragraph that promises a rule names its chain.
#[tokio::test]
async fn documented_firewall_rules_exist() {
    if !has_namespaces() || !has_nft() {
        return;
    }
    let mut lab = Lab::with_nodes(1, Underlay::DualStack);
    // A published port and an encrypted network make the node create all its chains.
    let ingress = lab.add_overlay_with(&["10.0.9.0/24"], |spec| spec.ingress = true);
    lab.add_overlay_with(&["10.0.1.0/24"], |spec| spec.encrypted = true);
    lab.run_task(0, &[(ingress, "10.0.9.5/24")]).await;
    lab.publish_service(&[(ingress, "10.0.9.2/24")]);
    lab.send_table_and_converge().await;
    let node = &lab.nodes[0].namespace;
    let actual = filter_chains(&node.run("nft", "list chains"));

    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let docs = root.join("../../docs");
    let page = std::fs::read_to_string(docs.join("design/networks.md")).unwrap();
    let (_, after_heading) = page.split_once(SECTION).unwrap();
    let section = after_heading.split("\n## ").next().unwrap();
    let test_sources: String =
        TEST_DIRS.iter().flat_map(|dir| read_files(&root.join(dir))).collect();
    let mut documented = BTreeSet::new();
    // The first row of the table is its header.
    for row in section.lines().filter(|line| line.starts_with("| ")).skip(1) {
        let cells: Vec<&str> = row.split('|').collect();
        let [_, _rule, chain_cell, test_cell, _] = cells[..] else {
            panic!("a row with other columns: {row}")
        };
        let [table, chains @ ..] = &code_spans(chain_cell)[..] else {
            panic!("a rule without a table: {row}")
        };
        documented.extend(chains.iter().map(|chain| (table.clone(), chain.clone())));
        let tests = code_spans(test_cell);
        assert!(!tests.is_empty(), "a rule without a test: {row}");
        for test in tests {
            assert!(test_sources.contains(&format!("fn {test}(")), "no test {test}");
        }
    }
    assert_eq!(documented, actual, "documented and actual chains");

    for text in read_files(&docs.join("design")) {
        for paragraph in text.split("\n\n") {
            let promises_rule = paragraph.contains("rule") && paragraph.contains("drops");
            let names = code_spans(paragraph);
            let mentions_chain =
                actual.iter().any(|(table, chain)| names.contains(table) && names.contains(chain));
            assert!(!promises_rule || mentions_chain, "names no chain: {paragraph}");
        }
    }
}

/// Reloading a firewall often starts with `flush ruleset`.
#[tokio::test]
async fn removed_rules_are_restored_immediately() {
    if !has_namespaces() || !has_nft() {
        return;
    }
    let mut lab = Lab::with_nodes(1, Underlay::Ipv4);
    lab.stop_daemon(0);
    // No periodic repair follows, so only the notification of the kernel can cause the repair.
    lab.start_with_pass_period(0, TIMEOUT * 10);
    lab.add_overlay_with(&["10.0.9.0/24"], |spec| spec.ingress = true);
    lab.add_overlay_with(&["10.0.1.0/24"], |spec| spec.encrypted = true);
    lab.send_table_and_converge().await;
    let node = &lab.nodes[0].namespace;
    let before = node.run("nft", "list chains");
    assert!(!filter_chains(&before).is_empty());
    node.run("nft", "flush ruleset");
    eventually("restored rules", || {
        (filter_chains(&node.run("nft", "list chains")) == filter_chains(&before)).then_some(())
    });
}

/// For published ports at 127.0.0.1, the node sets `route_localnet`. Without a rule, that would let
/// containers reach programs that listen at 127.0.0.1 only.
#[tokio::test]
async fn containers_do_not_reach_loopback_addresses_of_the_node() {
    if !has_namespaces() || !has_nft() {
        return;
    }
    let mut lab = Lab::with_nodes(1, Underlay::Ipv4);
    let local = lab.add_bridge();
    let container_position = lab.run_task(0, &[(local, ANY_ADDRESS)]).await;
    lab.await_converged(0).await;
    let node = &lab.nodes[0].namespace;
    let container = lab.container(container_position);
    let gateway = container.default_gateway();
    // The container sends packets for 127.0.0.1 to its gateway instead of to itself.
    for route in ["local 127.0.0.0/8", "local 127.0.0.1"] {
        container.ip(&format!("route del {route} dev lo table local"));
    }
    container.ip(&format!("route add 127.0.0.1 via {gateway}"));
    let target = "127.0.0.1:9999".parse().unwrap();
    assert!(!datagram_arrives(container, node, target));
    // Without the rule, which a running daemon would restore, the packet arrives.
    lab.stop_daemon(0);
    let node = &lab.nodes[0].namespace;
    let container = lab.container(container_position);
    node.run("nft", "delete table ip swarm-mesh");
    eventually("a packet", || datagram_arrives(container, node, target).then_some(()));
}
