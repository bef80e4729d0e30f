//! `swarmctl stack move`

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::flags::node;
use ctl_client::flags::wait_timeout::WaitTimeout;
use ctl_client::output;
use ctl_client::output::change_plan::PlanFlags;
use proto::control::{MoveStackRequest, MovedPath};
use types::change_plan::{ObjectEffect, ObjectPlan};
use types::stack::home::FoundPaths;
use types::{ChangePlan, Node};

use super::all_services;
use super::files::StackName;
use super::progress::WaitFlags;
use super::survey::find_paths;
use crate::commands::service::Operation;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The time in which the managers must have replaced the tasks that a move has stopped.
const REPLACEMENT_WAIT_MAX: Duration = Duration::from_secs(30);

/// Move a stack with its volumes to another node
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl stack move --to n3
  swarmctl stack move shop --to n3

The services stop only while the last changes are copied. Absolute paths and devices are not copied,
so the node must have them. Replicas without data, members of sets, and services whose constraints
exclude the node stay where they are.")]
// The plan hides no values.
#[command(mut_arg("show_values", |flag| flag.hide(true)))]
pub(crate) struct Move {
    #[command(flatten)]
    stack: StackName,
    /// Node that receives the stack
    #[arg(long, value_name = "NODE")]
    to: String,
    /// Do not ask whether the node has a current copy of the paths to which the stack writes
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    timeout: WaitTimeout,
    #[command(flatten)]
    plan: PlanFlags,
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
}

impl Move {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let name = self.stack.clone().resolve(host).await?;
        let connection = host.connect().await?;
        let request = MoveStackRequest {
            name: name.clone(),
            to: self.to.clone(),
            from: String::new(),
            with_plan: self.plan.plan,
        };
        let mut plan = connection.control().move_stack(request.clone()).await?;
        let nodes = node::nodes(&connection).await?;
        let target = nodes.iter().find(|node| node.id.as_str() == plan.to);
        let target =
            target.ok_or_else(|| Error::Failed(format!("node {} was removed", self.to)))?;
        if self.plan.plan {
            self.check_paths(&connection, &nodes, target, &plan.paths).await?;
            return self.plan.print(&plan.into_plan()?);
        }
        output::warnings(&plan.warnings);
        self.check_paths(&connection, &nodes, target, &plan.paths).await?;
        let mut emptied = BTreeSet::new();
        let mut deadline = tokio::time::Instant::now();
        while !plan.sources.is_empty() {
            if let Some(from) = plan.sources.iter().find(|from| !emptied.contains(*from)) {
                let step = MoveStackRequest { from: from.clone(), ..request.clone() };
                let id = connection.control().move_stack(step).await?.id;
                ctl_local::volume::mv::finish(&connection, id).await?;
                emptied.insert(from.clone());
                deadline = tokio::time::Instant::now() + REPLACEMENT_WAIT_MAX;
            } else if tokio::time::Instant::now() < deadline {
                tokio::time::sleep(POLL_INTERVAL).await;
            } else {
                break;
            }
            plan = connection.control().move_stack(request.clone()).await?;
        }
        Box::pin(self.wait(&connection, &name)).await?;
        // A task without data takes another node if it cannot run on the target.
        if let Some(other) = connection.control().move_stack(request.clone()).await?.sources.first()
        {
            return Err(Error::Failed(format!(
                "a part of stack {name} is still on node {}: see `swarmctl stack ps {name}`",
                hostname(&nodes, other)
            )));
        }
        Ok(output::line(format!("Stack {name} is on node {}.", target.hostname()))?)
    }

    /// Waits until all services of the stack run.
    async fn wait(&self, connection: &Connection, name: &str) -> Result<(), Error> {
        let objects = all_services(connection, name).await?.into_iter().map(|view| ObjectPlan {
            kind: "service".to_owned(),
            name: view.service.spec.name,
            effect: ObjectEffect::Keep,
            fields: vec![],
        });
        let plan = ChangePlan { objects: objects.collect(), ..ChangePlan::default() };
        let flags = WaitFlags::waiting(self.timeout, self.quiet);
        flags.wait(connection, name, &plan, Operation::Unchanged).await
    }

    /// Fails unless the target has each path that has content now, and the user vouches for the copies.
    async fn check_paths(
        &self,
        connection: &Connection,
        nodes: &[Node],
        target: &Node,
        paths: &[MovedPath],
    ) -> Result<(), Error> {
        if paths.is_empty() {
            return Ok(());
        }
        let name = target.hostname();
        let asked = BTreeSet::from_iter(paths.iter().map(|moved| moved.path.clone()));
        let on_target = find_paths(connection, target, &asked).await.map_err(|problem| {
            Error::Failed(format!("cannot ask node {name} for paths: {problem}"))
        })?;
        let mut on_sources = BTreeMap::new();
        for node in
            nodes.iter().filter(|node| paths.iter().any(|moved| moved.node == node.id.as_str()))
        {
            if let Ok(found) = find_paths(connection, node, &asked).await {
                on_sources.insert(node.id.as_str(), found);
            }
        }
        let mut missing = BTreeSet::new();
        let mut copied = BTreeSet::new();
        for moved in paths {
            let text = format!("{} of node {}", moved.path, hostname(nodes, &moved.node));
            match compare(moved, on_sources.get(moved.node.as_str()), &on_target) {
                Verdict::Fine => {}
                Verdict::Missing => drop(missing.insert(text)),
                Verdict::Copied => drop(copied.insert(text)),
            }
        }
        if !missing.is_empty() {
            let has_writer = paths
                .iter()
                .any(|moved| moved.is_written && on_sources.contains_key(moved.node.as_str()));
            let stop = if has_writer {
                "stop the services that write there with `swarmctl service scale SERVICE=0`, "
            } else {
                ""
            };
            return Err(Error::Failed(format!(
                "nothing was moved, because node {name} lacks {}: {stop}copy the files with their \
                 owners or attach the device, and repeat the command",
                Vec::from_iter(missing).join(", ")
            )));
        }
        if copied.is_empty() || self.yes || self.plan.plan {
            return Ok(());
        }
        let effect = format!(
            "The stack will use the files of node {name} instead of {}, without any changes since you \
             copied them.",
            Vec::from_iter(copied).join(", ")
        );
        if output::confirm_or_recommend(&effect, "--yes").await? {
            return Ok(());
        }
        Err(Error::Failed("canceled: nothing was moved".to_owned()))
    }
}

fn hostname(nodes: &[Node], id: &str) -> String {
    nodes.iter().find(|node| node.id.as_str() == id).map_or_else(|| id.to_owned(), Node::hostname)
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Fine,
    Missing,
    /// The target has other files there, and only the user knows whether they are current.
    Copied,
}

/// A source that has not answered counts as one with content.
fn compare(moved: &MovedPath, source: Option<&FoundPaths>, target: &FoundPaths) -> Verdict {
    let path = &moved.path;
    let old = source.map(|found| found.content(path));
    match target.content(path) {
        None if old == Some(None) && (moved.is_created || target.paths.contains_key(path)) => {
            Verdict::Fine
        }
        None => Verdict::Missing,
        new if moved.is_written && old != Some(new) => Verdict::Copied,
        Some(_) => Verdict::Fine,
    }
}

#[cfg(test)]
mod tests {
    use types::stack::home::FoundPath;

    use super::*;

    #[test]
    fn stack_only_moves_to_a_node_that_has_its_paths() {
        // The number 0 is an empty directory, and any other one the identity of one with files.
        let found = |identity: u64| FoundPaths {
            paths: [("/srv".to_owned(), FoundPath { is_empty: identity == 0, identity })].into(),
        };
        for (is_written, source, target, expected) in [
            (true, Some(0), 0, Verdict::Fine),
            (true, Some(1), 1, Verdict::Fine),
            (false, Some(1), 2, Verdict::Fine),
            (false, Some(1), 0, Verdict::Missing),
            (true, None, 0, Verdict::Missing),
            (true, Some(1), 2, Verdict::Copied),
            (true, None, 2, Verdict::Copied),
        ] {
            let moved = MovedPath { path: "/srv".to_owned(), is_written, ..MovedPath::default() };
            let verdict = compare(&moved, source.map(found).as_ref(), &found(target));
            assert_eq!(verdict, expected, "{is_written} {source:?} {target}");
        }
    }
}
