//! Creates, changes and removes local containers, which belong to no service. A `key` is a name, an
//! ID or an ID prefix. It never selects the container of a task here.

use local::{Created, RemoveOptions, StopOptions};
use types::container_spec::{ContainerSpec, Signal, clean_path};
use types::filter::Filter;
use types::local::{LocalSpec, OWN_HASH_LABEL, Requested, RestartPolicy};
use types::resources::ResourceRequirements;
use types::volume_layout::data_binds;
use types::{Event, EventKind, Timestamp};

use super::Containers;
use crate::{Error, ErrorKind};

impl Containers {
    /// Creates a container. An empty name selects a random one.
    pub async fn create(&self, name: &str, mut spec: LocalSpec) -> Result<Created, Error> {
        // This records the mode in the spec, for `inspect` to show after other networks connect.
        containers::inspect::keep_network_mode(&mut spec);
        let warnings = self.bind_warnings(&spec.task.container).await;
        let mut created = self.local()?.create(name, spec).await;
        if let Ok(created) = &mut created {
            created.warnings.extend(warnings);
        }
        created.map_err(|error| match error {
            // During a creation, these errors mean that the spec is invalid. The last arm would
            // report them as internal, while a volume error on its own converts to `Invalid`.
            local::Error::Executor(executor::Error::Fatal(problem)) => {
                ErrorKind::Invalid.error(problem)
            }
            local::Error::Volume(
                cause @ (volume::Error::InvalidName(_) | volume::Error::InvalidDriver { .. }),
            ) => cause.into(),
            error => error.into(),
        })
    }

    /// Names the paths to which both a new container and a task write.
    async fn bind_warnings(&self, new: &ContainerSpec) -> Vec<String> {
        // `swarmctl compose` warns by itself, also if its containers already exist.
        if data_binds(new).next().is_none() || new.labels.contains_key(OWN_HASH_LABEL) {
            return vec![];
        }
        let mut tasks = self.tasks().await;
        tasks.retain(|task| !task.status.state.is_terminal());
        let warnings = data_binds(new).filter_map(|mount| {
            let path = clean_path(&mount.source);
            let writer = tasks.iter().find(|task| {
                data_binds(&task.spec.container).any(|used| clean_path(&used.source) == path)
            })?;
            Some(format!(
                "service {} writes to bind mount {path}, and a second writer can corrupt its data: \
                 mount it read-only, or keep the service scaled to 0 while this container runs",
                writer.service_name
            ))
        });
        warnings.collect()
    }

    /// Starts a container. Returns false if it already runs.
    pub async fn start(&self, key: &str) -> Result<bool, Error> {
        Ok(self.local()?.start(key).await?)
    }

    /// Stops a container. Returns false if it does not run.
    pub async fn stop(&self, key: &str, options: StopOptions) -> Result<bool, Error> {
        Ok(self.local()?.stop(key, options).await?)
    }

    pub async fn restart(&self, key: &str, options: StopOptions) -> Result<(), Error> {
        Ok(self.local()?.restart(key, options).await?)
    }

    pub async fn kill(&self, key: &str, signal: Signal) -> Result<(), Error> {
        Ok(self.local()?.kill(key, signal).await?)
    }

    /// Pauses a container, or unpauses it if `is_paused` is false.
    pub async fn pause(&self, key: &str, is_paused: bool) -> Result<(), Error> {
        Ok(self.local()?.set_paused(key, is_paused).await?)
    }

    pub async fn rename(&self, key: &str, name: &str) -> Result<(), Error> {
        Ok(self.local()?.rename(key, name).await?)
    }

    /// Updates a container. `change` edits its resources and its CPU period in microseconds, and
    /// `restart` replaces its restart policy.
    pub async fn update(
        &self,
        key: &str,
        restart: Option<RestartPolicy>,
        change: impl FnOnce(&mut ResourceRequirements, &mut Option<u64>) + Send + 'static,
    ) -> Result<(), Error> {
        Ok(self.local()?.update(key, restart, change).await?)
    }

    /// Stores fields of Docker's API as the client wrote them, for `inspect` to show unchanged.
    pub async fn note_requested(&self, key: &str, fields: Requested) -> Result<(), Error> {
        Ok(self.local()?.note_requested(key, fields).await?)
    }

    /// Removes a `--link`, given as `CONTAINER/ALIAS`. Both containers remain.
    pub async fn unlink(&self, link: &str) -> Result<(), Error> {
        Ok(self.local()?.unlink(link).await?)
    }

    /// Removes a container. `force` kills a running one; `with_volumes` removes anonymous volumes.
    pub async fn remove(&self, key: &str, force: bool, with_volumes: bool) -> Result<(), Error> {
        Ok(self.local()?.remove(key, RemoveOptions { force, with_volumes }).await?)
    }

    /// Removes the stopped containers that match the filters. Returns their IDs and the number of
    /// bytes that became free.
    pub async fn prune(&self, filters: &[Filter]) -> Result<(Vec<String>, u64), Error> {
        let (ids, bytes) = self.local()?.prune(filters, Timestamp::now()).await?;
        let event = Event::local(Timestamp::now(), EventKind::Container, "prune", "");
        self.events.report(event.with("reclaimed", bytes));
        Ok((ids, bytes))
    }
}
