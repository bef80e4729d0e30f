//! Groups findings by their cause, so that one lost node is one problem.

use types::finding::{Check, Finding};

use crate::{NamedFinding, Subject};

/// The checks that fail for a node because it is lost.
const CHECKS_OF_LOSS: [Check; 4] = [Check::Managers, Check::Ports, Check::Routes, Check::Volumes];

/// A finding that one or more objects have, with those that follow from it.
pub struct Problem<'a> {
    pub subjects: Vec<&'a Subject>,
    pub finding: &'a Finding,
    pub consequences: Vec<&'a NamedFinding>,
}

/// The problems behind these findings, errors first.
#[must_use]
pub fn problems(mut found: Vec<&NamedFinding>) -> Vec<Problem<'_>> {
    found.sort_by_key(|(_, finding)| (!finding.is_error, &finding.check, &finding.problem));
    found.dedup();
    found.sort_by_key(|(_, finding)| finding.check != Check::Node);
    let causes = Causes::among(found.iter().copied());
    let effects: Vec<_> = found.extract_if(.., |named| causes.of(named).is_some()).collect();
    let mut problems = merge_equal(&found);
    for effect in effects {
        let Some((subject, cause)) = causes.of(effect) else { continue };
        let is_cause = |problem: &&mut Problem<'_>| {
            reads_the_same(problem.finding, cause) && problem.subjects.contains(&subject)
        };
        if let Some(problem) = problems.iter_mut().find(is_cause) {
            problem.consequences.push(effect);
        }
    }
    problems
}

/// The findings from which others can follow.
struct Causes<'a> {
    of_nodes: Vec<&'a NamedFinding>,
    of_tasks: Vec<&'a NamedFinding>,
}

impl<'a> Causes<'a> {
    fn among(found: impl Iterator<Item = &'a NamedFinding> + Clone) -> Self {
        let errors = |check: Check| {
            found
                .clone()
                .filter(|(_, finding)| finding.is_error && finding.check == check)
                .collect()
        };
        Self { of_nodes: errors(Check::Node), of_tasks: errors(Check::Tasks) }
    }

    /// The first cause of a finding. Requests can fail because tasks do, whose node is lost.
    fn of(&self, effect: &NamedFinding) -> Option<&'a NamedFinding> {
        let (subject, finding) = effect;
        if finding.check == Check::Requests {
            let tasks = *self.of_tasks.iter().find(|(service, _)| service == subject)?;
            return self.of(tasks).or(Some(tasks));
        }
        let mut losses = self.of_nodes.iter().copied();
        losses.find(|loss| finding.check != Check::Node && follows_from(effect, loss))
    }
}

/// Whether a finding is a consequence of the loss of a node.
fn follows_from((subject, finding): &NamedFinding, (node, loss): &NamedFinding) -> bool {
    if subject == node {
        return CHECKS_OF_LOSS.contains(&finding.check);
    }
    loss.cause.iter().any(|id| finding.cause.contains(id))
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
    use types::NodeId;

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
            (service("db"), error(Check::Requests, "all requests have failed")),
            (service("web"), error(Check::Requests, "all requests have failed")),
        ];
        let problems = problems(found.iter().collect());
        let shown = problems.iter().map(|problem| {
            let names: Vec<_> = problem.subjects.iter().map(|subject| subject.name()).collect();
            format!("{} {}", names.join(","), problem.consequences.len())
        });
        assert_eq!(Vec::from_iter(shown), ["n2,n3 3", "a,b 0", "web 1", "n2 0"]);
    }
}
