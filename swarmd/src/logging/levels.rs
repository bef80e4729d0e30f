//! The log levels, which a filter such as `info,swarm_raft=debug` sets, also at run time.

use std::sync::Arc;

use parking_lot::Mutex;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::{Registry, reload};

/// The present log levels. Clones share them.
#[derive(Clone, Default)]
pub struct LogLevels {
    /// `None` if the program does not write logs, as in tests.
    handle: Option<reload::Handle<Targets, Registry>>,
    text: Arc<Mutex<String>>,
}

impl LogLevels {
    /// Parses a filter, and also returns the layer that applies it.
    pub fn new(filter: &str) -> Result<(Self, reload::Layer<Targets, Registry>), String> {
        let (layer, handle) = reload::Layer::new(parse(filter)?);
        Ok((Self { handle: Some(handle), text: Arc::new(Mutex::new(filter.to_owned())) }, layer))
    }

    pub fn get(&self) -> String {
        self.text.lock().clone()
    }

    /// Replaces the filter until the daemon restarts.
    ///
    /// # Errors
    /// If it is invalid. The previous one stays in force.
    pub fn set(&self, filter: &str) -> Result<(), String> {
        let targets = parse(filter)?;
        let mut current = self.text.lock();
        if let Some(handle) = &self.handle {
            handle
                .reload(targets)
                .map_err(|error| format!("failed to replace the log filter: {error}"))?;
        }
        filter.clone_into(&mut current);
        Ok(())
    }
}

fn parse(filter: &str) -> Result<Targets, String> {
    // The directive quiets the Raft library. The user's filter comes last, and can override it.
    format!("{},{filter}", manager::raft::LOG_DIRECTIVE).parse::<Targets>().map_err(|error| {
        format!(
            "invalid log filter {filter:?}: {error}; use a level (off, error, warn, info, debug, \
             trace) or TARGET=LEVEL, separated by commas"
        )
    })
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::layer::SubscriberExt as _;

    use super::*;

    #[test]
    fn filter_changes_at_run_time() {
        let (levels, layer) = LogLevels::new("info").unwrap();
        let subscriber = tracing_subscriber::registry().with(layer);
        tracing::subscriber::with_default(subscriber, || {
            assert!(!tracing::enabled!(tracing::Level::DEBUG));
            levels.set("warn,swarmd=debug").unwrap();
            assert!(tracing::enabled!(tracing::Level::DEBUG));
            let error = levels.set("loud=yes").unwrap_err();
            assert!(error.starts_with("invalid log filter \"loud=yes\""), "{error}");
            assert!(tracing::enabled!(tracing::Level::DEBUG));
        });
        assert_eq!(levels.get(), "warn,swarmd=debug");
    }
}
