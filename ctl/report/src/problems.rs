//! Groups findings by their cause, so that one lost node is one problem.

use std::collections::HashSet;

use findings::{NamedFinding, Subject};
use types::NodeId;
use types::host_check::{Check, Finding};

use crate::Snapshot;

/// The checks that fail for a node because it is lost.
const CHECKS_OF_LOSS: [Check; 4] = [Check::Managers, Check::Ports, Check::Routes, Check::Volumes];

/// A finding that one or more objects have, with those that follow from it.
pub struct Problem<'a> {
    pub subjects: Vec<&'a Subject>,
    pub finding: &'a Finding,
    pub consequences: Vec<&'a NamedFinding>,
}

impl Snapshot {
    /// The problems behind these findings, errors first.
    #[must_use]
    pub fn problems<'a>(&self, mut found: Vec<&'a NamedFinding>) -> Vec<Problem<'a>> {
        found.sort_by_key(|(_, finding)| (!finding.is_error, &finding.check, &finding.problem));
        let of_nodes =
            found.extract_if(.., |(_, finding)| finding.check == Check::Node).collect::<Vec<_>>();
        let mut problems = merge_equal(&of_nodes);
        let stranded = self.stranded_services();
        found.retain(|named| {
            let node = of_nodes.iter().find(|node| follows_from(named, node, &stranded));
            let cause = node.and_then(|(_, loss)| {
                problems.iter_mut().find(|problem| reads_the_same(problem.finding, loss))
            });
            let Some(cause) = cause else { return true };
            cause.consequences.push(named);
            false
        });
        problems.extend(merge_equal(&found));
        problems
    }

    /// The services that only lack tasks because their nodes are down, each with such a node.
    fn stranded_services(&self) -> HashSet<(&str, NodeId)> {
        let restarting = self.tasks.iter().filter(|task| self.restarting.contains(&task.id));
        let failing: HashSet<_> = restarting.map(|task| task.service_id).collect();
        let lost = self
            .tasks
            .iter()
            .filter(|task| self.is_lost(task) && !failing.contains(&task.service_id));
        lost.filter_map(|task| Some((task.service_name.as_str(), task.node_id?))).collect()
    }
}

/// Whether a finding is a consequence of the loss of a node.
fn follows_from(
    (subject, finding): &NamedFinding,
    (node, loss): &NamedFinding,
    stranded: &HashSet<(&str, NodeId)>,
) -> bool {
    if subject == node {
        return CHECKS_OF_LOSS.contains(&finding.check);
    }
    loss.cause.iter().any(|id| {
        finding.cause.contains(id)
            || (finding.check == Check::Tasks && stranded.contains(&(subject.name(), *id)))
    })
}

/// Whether two findings differ at most in their cause, which is not shown.
fn reads_the_same(left: &Finding, right: &Finding) -> bool {
    let Finding { is_error, check, problem, remedy, cause: _ } = left;
    (is_error, check, problem, remedy)
        == (&right.is_error, &right.check, &right.problem, &right.remedy)
}

/// Gives adjacent, equal findings one problem.
fn merge_equal<'a>(found: &[&'a NamedFinding]) -> Vec<Problem<'a>> {
    let groups = found.chunk_by(|(_, left), (_, right)| reads_the_same(left, right));
    let problems = groups.map(|group| Problem {
        subjects: group.iter().map(|(subject, _)| subject).collect(),
        finding: &group[0].1,
        consequences: vec![],
    });
    problems.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_node_is_one_problem_with_its_consequences() {
        let node = |name: &str| Subject::Node(name.to_owned());
        let service = |name: &str| Subject::Service(name.to_owned());
        let error = |check, problem| Finding::error(check, problem, "");
        let id = NodeId::from_number;
        let found = [
            (service("db"), error(Check::Tasks, "its volume is away").caused_by([id(2)])),
            (node("n2"), error(Check::Volumes, "only this node has volume data")),
            (node("n2"), error(Check::Node, "the node is down").caused_by([id(2)])),
            (node("n3"), error(Check::Node, "the node is down").caused_by([id(3)])),
            (service("a"), error(Check::Job, "the last run has failed")),
            (service("b"), error(Check::Job, "the last run has failed")),
            // Neither the output of an application nor the name of a service refers to the node.
            (service("web"), error(Check::Tasks, "web.1 failed: cannot reach n2")),
            (service("n2"), error(Check::Volumes, "two tasks write")),
        ];
        let problems = Snapshot::default().problems(found.iter().collect());
        let shown = problems.iter().map(|problem| {
            let names: Vec<_> = problem.subjects.iter().map(|subject| subject.name()).collect();
            format!("{} {}", names.join(","), problem.consequences.len())
        });
        assert_eq!(Vec::from_iter(shown), ["n2,n3 2", "a,b 0", "web 0", "n2 0"]);
    }
}
