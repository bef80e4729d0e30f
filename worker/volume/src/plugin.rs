//! Client of volume plugins: the protocol of Docker, HTTP with JSON on a Unix socket.
//!
//! A plugin can hang, disconnect or send anything. Each request therefore has limits for its time
//! and the size of its response, and no other volume waits for it.
//!
//! A *managed* plugin runs in a container of this node; any other is a program of the machine.

mod discovery;
mod managed;

use std::path::{Component, PathBuf};
use std::time::Duration;

use http::{Request, header};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::net::UnixStream;
use types::{Labels, escape};

use crate::{Error, Volume};
use managed::ManagedPlugins;
pub use managed::{ManagedPlugin, PluginState};

const MEDIA_TYPE: &str = "application/vnd.docker.plugins.v1.2+json";

const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// Longest part of an error of a plugin that users see, in characters.
const REASON_LEN_MAX: usize = 300;

/// Location and time limits of volume plugins.
#[derive(Clone, Debug)]
pub struct PluginOptions {
    /// Directory with the sockets `NAME.sock` or `NAME/NAME.sock`.
    pub dir: PathBuf,
    /// Directories with files `NAME.spec` or `NAME.json`, which name a socket.
    pub spec_dirs: Vec<PathBuf>,
    /// Time limit for creating, removing, mounting and unmounting volumes, as in Docker.
    pub change_timeout: Duration,
    /// Time limit for other requests.
    pub query_timeout: Duration,
}

impl Default for PluginOptions {
    fn default() -> Self {
        Self {
            dir: PathBuf::from("/run/docker/plugins"),
            spec_dirs: vec!["/etc/docker/plugins".into(), "/usr/lib/docker/plugins".into()],
            change_timeout: Duration::from_secs(120),
            query_timeout: Duration::from_secs(10),
        }
    }
}

#[derive(Debug)]
pub(crate) struct Plugins {
    options: PluginOptions,
    /// The state directory of the node. A plugin's mount point must neither contain it nor lie in
    /// it.
    state_dir: PathBuf,
    pub(crate) managed: ManagedPlugins,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct VolumeCall<'a> {
    name: &'a str,
    /// The task for which the volume is mounted or unmounted.
    #[serde(rename = "ID", skip_serializing_if = "Option::is_none")]
    task_id: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    opts: Option<&'a Labels>,
}

/// The response to any request, with keys in lower case: see [`lenient`]. The last four fields are
/// for `Mount`, `Capabilities`, `Get` and `List`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Response {
    err: Option<String>,
    /// The interfaces of the plugin, in the response to `Plugin.Activate`.
    implements: Vec<String>,
    mountpoint: Option<String>,
    capabilities: Capabilities,
    volume: Option<VolumeEntry>,
    volumes: Vec<VolumeEntry>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Capabilities {
    scope: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct VolumeEntry {
    name: String,
}

impl Plugins {
    pub(crate) fn new(options: PluginOptions, state_dir: PathBuf) -> Self {
        Self { options, state_dir, managed: ManagedPlugins::default() }
    }

    /// Creates a volume, unless the plugin has it: many plugins refuse to create a volume twice, or
    /// order a second disk. Returns whether other nodes reach the same data.
    pub(crate) async fn create(
        &self,
        driver: &str,
        name: &str,
        options: &Labels,
    ) -> Result<bool, Error> {
        let plugin = self.plugin(driver, "create a volume").await?;
        let no_args = Labels::new();
        let PluginOptions { change_timeout, query_timeout, .. } = self.options;
        // A managed plugin declares its interfaces in its configuration, so it need not support
        // `Plugin.Activate`.
        if plugin.managed.is_none() {
            let activated = plugin.call("Plugin.Activate", &no_args, query_timeout).await?;
            if !activated.implements.iter().any(|interface| interface == "VolumeDriver") {
                return Err(plugin.failed("it is not a volume driver"));
            }
        }
        let call = VolumeCall { name, task_id: None, opts: Some(options) };
        if !plugin.has_volume(name, query_timeout).await? {
            plugin.call("VolumeDriver.Create", &call, change_timeout).await?;
        }
        // Old plugins lack this request, so an error means that the volume is not shared.
        let capabilities = plugin.call("VolumeDriver.Capabilities", &no_args, query_timeout).await;
        Ok(capabilities.is_ok_and(|response| response.capabilities.scope == "global"))
    }

    /// Mounts a volume for the task `id`. Returns the directory with its files.
    pub(crate) async fn mount(&self, driver: &str, name: &str, id: &str) -> Result<PathBuf, Error> {
        let plugin = self.plugin(driver, "mount a volume").await?;
        let call = VolumeCall { name, task_id: Some(id), opts: None };
        let response =
            plugin.call("VolumeDriver.Mount", &call, self.options.change_timeout).await?;
        let path = PathBuf::from(response.mountpoint.unwrap_or_default());
        let reject = |reason: &str| Err(plugin.failed(&format!("{path:?} {reason}")));
        if !path.is_absolute()
            || path.components().any(|component| component == Component::ParentDir)
        {
            return reject("is not an absolute path");
        }
        if let Some(managed) = &plugin.managed {
            let found = managed.node_path(&path, self.options.query_timeout).await;
            return found.or_else(|reason| reject(&reason));
        }
        if self.state_dir.starts_with(&path) || path.starts_with(&self.state_dir) {
            return reject("contains the state of the node");
        }
        Ok(path)
    }

    pub(crate) async fn unmount(&self, driver: &str, name: &str, task: &str) -> Result<(), Error> {
        let plugin = self.plugin(driver, "unmount a volume").await?;
        let call = VolumeCall { name, task_id: Some(task), opts: None };
        plugin.call("VolumeDriver.Unmount", &call, self.options.change_timeout).await.map(drop)
    }

    pub(crate) async fn remove(&self, driver: &str, name: &str) -> Result<(), Error> {
        if self.managed.is_missing(driver) {
            // After `plugin rm --force`, only the name of the volume is left.
            return Ok(());
        }
        let plugin = self.plugin(driver, "remove a volume").await?;
        let call = VolumeCall { name, task_id: None, opts: None };
        plugin.call("VolumeDriver.Remove", &call, self.options.change_timeout).await.map(drop)
    }

    /// Makes a request. If it fails because a managed plugin has forgotten the volume, as after its
    /// reinstallation, creates the volume with its options and repeats the request. If the creation
    /// fails, the first error is returned. The futures are boxed because they are large.
    pub(crate) async fn call_or_recreate<T, F: Future<Output = Result<T, Error>>>(
        &self,
        volume: &Volume,
        request: impl Fn() -> F,
    ) -> Result<T, Error> {
        let driver = &volume.driver;
        let name = &volume.name;
        let error = match Box::pin(request()).await {
            Err(error) if self.managed.is_ready(driver) => error,
            result => return result,
        };
        let recreate = Box::pin(async {
            self.is_unknown(driver, name).await
                && self.create(driver, name, &volume.options).await.is_ok()
        });
        if !recreate.await {
            return Err(error);
        }
        tracing::warn!(
            volume = name,
            driver,
            "created a volume again that its plugin did not know"
        );
        Box::pin(request()).await
    }

    /// Whether a plugin responds that it does not have a volume.
    async fn is_unknown(&self, driver: &str, name: &str) -> bool {
        let Ok(plugin) = self.plugin(driver, "find a volume").await else { return false };
        matches!(plugin.has_volume(name, self.options.query_timeout).await, Ok(false))
    }

    /// Finds a plugin, and waits if it is starting. `operation` follows "failed to" in errors.
    async fn plugin<'a>(
        &self,
        name: &'a str,
        operation: &'static str,
    ) -> Result<Plugin<'a>, Error> {
        let to_error = |reason: String| failed(name, operation, &reason);
        let managed = self.managed.wait_ready(name).await.map_err(to_error)?;
        let socket = match &managed {
            Some(managed) => managed.socket.clone(),
            None => discovery::socket(&self.options, name).map_err(to_error)?,
        };
        Ok(Plugin { name, operation, socket, managed })
    }
}

/// A plugin. Each request uses its own connection, so that a restarted plugin is found.
struct Plugin<'a> {
    name: &'a str,
    operation: &'static str,
    socket: PathBuf,
    managed: Option<ManagedPlugin>,
}

impl Plugin<'_> {
    /// Sends a request and returns the response, unless it contains an error.
    async fn call(
        &self,
        method: &str,
        request: &impl Serialize,
        limit: Duration,
    ) -> Result<Response, Error> {
        let body = serde_json::to_vec(request).expect("names and options become JSON");
        let response =
            self.send_within(limit, method, body).await.map_err(|reason| self.failed(&reason))?;
        match response.err.as_deref() {
            None | Some("") => Ok(response),
            Some(reason) => Err(self.failed(reason)),
        }
    }

    /// Whether the plugin has a volume. An error in its response counts as `false`, so this fails
    /// only without a valid response.
    async fn has_volume(&self, name: &str, limit: Duration) -> Result<bool, Error> {
        let body = serde_json::json!({"Name": name}).to_string().into_bytes();
        let response = self
            .send_within(limit, "VolumeDriver.Get", body)
            .await
            .map_err(|reason| failed(self.name, "find a volume", &reason))?;
        Ok(response.volume.is_some() && response.err.is_none_or(|reason| reason.is_empty()))
    }

    async fn send_within(
        &self,
        limit: Duration,
        method: &str,
        body: Vec<u8>,
    ) -> Result<Response, String> {
        let response = tokio::time::timeout(limit, self.send(method, body)).await;
        response.unwrap_or_else(|_| Err(format!("no response within {} s", limit.as_secs_f32())))
    }

    async fn send(&self, method: &str, body: Vec<u8>) -> Result<Response, String> {
        let stream = UnixStream::connect(&self.socket)
            .await
            .map_err(|error| format!("{}: {error}", self.socket.display()))?;
        let request = Request::post(format!("/{method}"))
            .header(header::HOST, "plugin")
            .header(header::ACCEPT, MEDIA_TYPE)
            .header(header::CONTENT_TYPE, MEDIA_TYPE)
            .body(body.into())
            .map_err(|error| error.to_string())?;
        let response = http_once::send(Box::new(stream), request, RESPONSE_BYTES_MAX)
            .await
            .map_err(|error| error.to_string())?;
        let status = response.status();
        let is_success = status.is_success();
        match decode(response.body()) {
            Ok(response) if is_success || response.err.is_some() => Ok(response),
            Err(error) if is_success => Err(format!("invalid response: {error}")),
            // An HTTP error without an `Err` field: its status and body become the reason.
            _ => Ok(Response {
                err: Some(format!("{status}: {}", String::from_utf8_lossy(response.body()))),
                ..Response::default()
            }),
        }
    }

    fn failed(&self, reason: &str) -> Error {
        failed(self.name, self.operation, reason)
    }
}

fn failed(driver: &str, operation: &'static str, reason: &str) -> Error {
    let reason: String = reason.chars().take(REASON_LEN_MAX).collect();
    Error::Plugin {
        driver: driver.to_owned(),
        operation,
        // Docker's client prints errors as they are, so control characters must be escaped here.
        reason: escape::text(&reason).into_owned(),
    }
}

/// Some plugins respond with nothing or `null` to requests without a result.
fn decode(body: &[u8]) -> serde_json::Result<Response> {
    match body.trim_ascii() {
        b"" | b"null" => Ok(Response::default()),
        body => serde_json::from_value(lenient(serde_json::from_slice(body)?)),
    }
}

/// Converts keys to lower case and drops `null` fields. Plugins are written for Go's decoder, which
/// ignores the case of keys and treats `null` like a missing value.
fn lenient(value: Value) -> Value {
    match value {
        Value::Object(fields) => {
            let fields = fields.into_iter().filter(|(_, value)| !value.is_null());
            fields.map(|(key, value)| (key.to_lowercase(), lenient(value))).collect()
        }
        Value::Array(items) => items.into_iter().map(lenient).collect(),
        other => other,
    }
}

#[cfg(test)]
mod tests;
