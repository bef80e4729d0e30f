//! A request, and how its parts are read.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use control_api::ControlApi;
use http::{HeaderMap, StatusCode, header};
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use hyper::body::Incoming;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use transport::authorize::Origin;
use types::Version as ObjectVersion;

use crate::api::Parts;
use crate::daemon::LocalState;
use crate::filters::Filters;
use crate::version::Version;
use crate::{Error, json};

/// Maximum size of a JSON document in bytes. The largest is that of `docker config create`.
const JSON_BYTES_MAX: usize = 4 << 20;
const JSON_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct Request {
    pub(crate) api: Arc<Parts>,
    /// The version of Docker's API that the client uses.
    pub(crate) version: Version,
    /// Method and path pattern, which name the call in authorization rules and the audit log.
    pub(crate) operation: &'static str,
    /// The authenticated caller.
    pub(crate) origin: Origin,
    pub(crate) query: Query,
    pub(crate) headers: HeaderMap,
    /// Values of the parameters in its path.
    pub(crate) params: Vec<String>,
    pub(crate) body: Incoming,
    /// The result of [`Self::object`], if the body was already read for the audit log.
    pub(crate) read_ahead: Option<Result<Map<String, Value>, Error>>,
    /// The connection after a response with status 101, if the client has requested it.
    pub(crate) upgrade: Option<hyper::upgrade::OnUpgrade>,
}

impl Request {
    /// The name or ID in the path; empty if the path has no parameter.
    pub(crate) fn key(&self) -> &str {
        self.params.first().map_or("", String::as_str)
    }

    pub(crate) fn is_of_reader(&self) -> bool {
        self.origin.peer.caller() == transport::authorize::Caller::Reader
    }

    /// The description of an image or a volume. For a reader, it lacks what can be a password.
    pub(crate) fn shown(&self, description: &impl serde::Serialize) -> Value {
        let mut document = serde_json::json!(description);
        if self.is_of_reader() {
            types::hidden::hide_in_document(&mut document);
        }
        document
    }

    /// The cluster's API on behalf of the caller, with all changes that any manager has accepted.
    ///
    /// # Errors
    /// Docker's texts if this machine is not a manager, or no quorum confirms its state.
    pub(crate) async fn cluster(&self) -> Result<ControlApi, Error> {
        let cluster = self.api.daemon.started_cluster().await.ok_or_else(|| self.no_manager())?;
        // Docker's clients cannot mark an answer as stale, so a missing quorum is an error.
        cluster.catch_up().await?;
        Ok(cluster.on_behalf_of(&self.origin, self.operation))
    }

    /// Like [`Self::cluster`], but `None` on a machine that is not a manager.
    pub(crate) async fn cluster_if_manager(&self) -> Result<Option<ControlApi>, Error> {
        let daemon = &self.api.daemon;
        let node = daemon.node();
        let is_up = matches!(node.state, LocalState::Pending | LocalState::Active);
        let is_running_manager = node.is_manager && is_up;
        // A machine whose control API is available also counts, whatever its reported state is.
        if is_running_manager || daemon.cluster().is_some() {
            self.cluster().await.map(Some)
        } else {
            Ok(None)
        }
    }

    /// Like [`Self::cluster_if_manager`], but does not wait, and the state can be old.
    pub(crate) fn unconfirmed_cluster(&self) -> Option<ControlApi> {
        let cluster = self.api.daemon.cluster()?;
        Some(cluster.on_behalf_of(&self.origin, self.operation))
    }

    fn no_manager(&self) -> Error {
        let node = self.api.daemon.node();
        let text = no_manager_text(node.state, node.is_manager);
        Error::new(StatusCode::SERVICE_UNAVAILABLE, text)
    }

    /// Reads the body as a JSON object; an empty body is an empty object.
    pub(crate) async fn object(&mut self) -> Result<Map<String, Value>, Error> {
        if let Some(object) = self.read_ahead.take() {
            return object;
        }
        parse_object(&self.document().await?)
    }

    /// Reads the body as a JSON array; an empty body is an empty array.
    pub(crate) async fn json_array<T: DeserializeOwned>(&mut self) -> Result<Vec<T>, Error> {
        let value = serde_json::from_slice(&self.document().await?).map_err(invalid_json)?;
        json::convert(value).map_err(invalid_json)
    }

    /// Reads a body that is declared as JSON; an empty body is `null`.
    async fn document(&mut self) -> Result<Bytes, Error> {
        let reading = Limited::new(&mut self.body, JSON_BYTES_MAX).collect();
        let received = tokio::time::timeout(JSON_TIMEOUT, reading).await.map_err(|_| {
            Error::new(StatusCode::REQUEST_TIMEOUT, "the request body did not arrive in time")
        })?;
        let body: Bytes = match received {
            Ok(collected) => collected.to_bytes(),
            Err(error) if error.is::<LengthLimitError>() => {
                let text = format!("the request body exceeds {JSON_BYTES_MAX} bytes");
                return Err(Error::new(StatusCode::PAYLOAD_TOO_LARGE, text));
            }
            Err(error) => return Err(Error::invalid(format!("failed to read the body: {error}"))),
        };
        if body.is_empty() {
            return Ok(Bytes::from_static(b"null"));
        }
        // The error shows a missing header as empty, and one that is not ASCII as `?`.
        let declared = self.headers.get(header::CONTENT_TYPE);
        let content_type = declared.map_or("", |value| value.to_str().unwrap_or("?"));
        let media_type = content_type.split(';').next().unwrap_or_default().trim();
        if !media_type.eq_ignore_ascii_case("application/json") {
            return Err(Error::invalid(format!(
                "unsupported Content-Type header ({content_type}): must be 'application/json'"
            )));
        }
        Ok(body)
    }

    /// Reads the body as a struct.
    pub(crate) async fn json<T: DeserializeOwned>(&mut self) -> Result<T, Error> {
        decode(self.object().await?)
    }
}

/// Parses a JSON object or `null`. Skips a byte order mark, which tools on Windows write.
pub(crate) fn parse_object(body: &[u8]) -> Result<Map<String, Value>, Error> {
    let byte_order_mark = "\u{feff}".as_bytes();
    let body = body.strip_prefix(byte_order_mark).unwrap_or(body);
    match serde_json::from_slice(body) {
        Ok(Value::Object(object)) => Ok(object),
        Ok(Value::Null) => Ok(Map::new()),
        Ok(_) => Err(Error::invalid("invalid JSON: an object is required")),
        Err(error) => Err(invalid_json(error)),
    }
}

/// Converts an object as Docker does: keys in any case, and `null` for every empty value.
pub(crate) fn decode<T: DeserializeOwned>(object: Map<String, Value>) -> Result<T, Error> {
    json::convert(Value::Object(object)).map_err(invalid_json)
}

fn invalid_json(error: impl std::fmt::Display) -> Error {
    Error::invalid(format!("invalid JSON: {error}"))
}

/// Docker's explanations why a machine cannot act as a manager.
pub(crate) fn no_manager_text(state: LocalState, is_manager: bool) -> &'static str {
    match state {
        LocalState::Inactive => {
            "This node is not a swarm manager. Use \"docker swarm init\" or \"docker swarm join\" to \
             connect this node to swarm and try again."
        }
        LocalState::Locked => {
            "Swarm is encrypted and needs to be unlocked before it can be used. Please use \"docker swarm \
             unlock\" to unlock it."
        }
        LocalState::Active if !is_manager => {
            "This node is not a swarm manager. Worker nodes can't be used to view or modify cluster state. \
             Please run this command on a manager node or promote the current node to a manager."
        }
        LocalState::Pending | LocalState::Active | LocalState::Error => {
            "This node is not a swarm manager. Manager is being prepared or has trouble connecting to the \
             cluster."
        }
    }
}

/// The parameters after the path.
#[derive(Clone, Debug, Default)]
pub(crate) struct Query(Vec<(String, String)>);

impl Query {
    pub(crate) fn parse(text: &str) -> Self {
        Self(form_urlencoded::parse(text.as_bytes()).into_owned().collect())
    }

    /// The value of a parameter; empty without one, because Docker treats both alike.
    pub(crate) fn get(&self, name: &str) -> &str {
        self.all(name).next().unwrap_or_default()
    }

    pub(crate) fn all(&self, name: &str) -> impl Iterator<Item = &str> {
        let found = self.0.iter().filter(move |(key, _)| key == name);
        found.map(|(_, value)| value.as_str())
    }

    pub(crate) fn remove(&mut self, name: &str) {
        self.0.retain(|(key, _)| key != name);
    }

    /// A boolean parameter. As in Docker, every value is true except for a few words for false.
    pub(crate) fn flag(&self, name: &str) -> bool {
        let value = self.get(name).to_ascii_lowercase();
        !["", "0", "no", "false", "none"].contains(&value.as_str())
    }

    /// Like [`Self::flag`], for parameters where Docker rejects a value that is not a boolean.
    pub(crate) fn strict_flag(&self, name: &str) -> Result<bool, Error> {
        match self.get(name).to_ascii_lowercase().as_str() {
            "" => Ok(false),
            text => syntax::boolean(text)
                .map_err(|_| Error::field(name, format!("{text:?} is not true or false"))),
        }
    }

    pub(crate) fn filters(&self) -> Result<Filters, Error> {
        Filters::parse(self.get("filters"))
    }

    /// The version on which an update is based. The error is Docker's text for this `kind`.
    pub(crate) fn object_version(&self, kind: &str) -> Result<ObjectVersion, Error> {
        let text = self.get("version");
        let index = text.parse().map_err(|_| {
            Error::invalid(format!(
                "invalid {kind} version '{text}': strconv.ParseUint: parsing {text:?}: invalid syntax"
            ))
        })?;
        Ok(ObjectVersion { index })
    }
}
