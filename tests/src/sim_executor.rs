//! The executor of the nodes in simulated clusters: it only pretends to run containers.

use std::collections::BTreeMap;
use std::sync::Arc;

use executor::LogStream;
use executor::testing::{NoNetworks, SimulatedContainers, SimulatedExecutor};
use futures::StreamExt as _;
use types::logs::{LogLine, LogOptions, LogStreamName};
use types::node::NodeDescription;
use types::resources::Resources;
use types::{Platform, TaskId, Timestamp};
use worker::Engine;

/// A machine whose simulated containers each log one line. Clones share the containers.
#[derive(Clone)]
pub struct SimExecutor {
    hostname: String,
    containers: SimulatedContainers,
}

impl SimExecutor {
    #[must_use]
    pub fn new(hostname: &str) -> Self {
        Self { hostname: hostname.to_owned(), containers: SimulatedContainers::default() }
    }

    /// The engine through which a worker runs these simulated tasks, without networks.
    pub fn engine(&self) -> Engine {
        Engine {
            executor: Arc::new(self.clone()),
            networks: Arc::new(NoNetworks::default()),
            containers: None,
            restic: None, // No local containers, builds or plugins.
            tools: None,
        }
    }

    /// The running containers with their numbers. Each start of a container gets a new number.
    pub fn running(&self) -> BTreeMap<TaskId, u32> {
        self.containers.running()
    }

    pub fn end(&self, task: TaskId, exit_code: i32) {
        self.containers.end(task, exit_code);
    }
}

impl SimulatedExecutor for SimExecutor {
    fn containers(&self) -> &SimulatedContainers {
        &self.containers
    }

    fn describe(&self) -> NodeDescription {
        NodeDescription {
            hostname: self.hostname.clone(),
            platform: Platform::new("linux", "x86_64"),
            resources: Resources {
                nano_cpus: 4_000_000_000,
                memory_bytes: 8 << 30,
                ..Resources::default()
            },
            engine_version: "simulated".to_owned(),
            ..NodeDescription::default()
        }
    }

    fn logs(&self, _: TaskId, options: LogOptions) -> LogStream {
        let line = LogLine {
            timestamp: Timestamp::now(),
            stream: LogStreamName::Stdout,
            text: format!("hello from {}", self.hostname).into_bytes(),
            is_partial: false,
            details: Default::default(),
        };
        let batch = options.stdout.then(|| Ok(vec![line]));
        let existing = futures::stream::iter(batch);
        if options.follow {
            // An empty batch marks the end of the existing lines.
            let caught_up = futures::stream::iter([Ok(vec![])]);
            let no_further_lines = futures::stream::pending();
            existing.chain(caught_up).chain(no_further_lines).boxed()
        } else {
            existing.boxed()
        }
    }
}
