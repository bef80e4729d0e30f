//! Secret drivers: programs on the managers that provide the content of secrets.
//!
//! Drivers are configured in the daemon's options, so users can only choose from those that the
//! operators permit. A driver runs for each task: it reads a JSON object from standard input and
//! writes one to standard output.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use seal::{Plain, Zeroizing};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::Command;
use types::secret::SECRET_BYTES_MAX;
use types::{Labels, Secret, Service, Task};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum length of a response in bytes: the largest secret in base64 and some text.
const RESPONSE_BYTES_MAX: usize = SECRET_BYTES_MAX / 3 * 4 + 4096;
/// Search path for programs that the driver starts.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Drivers by name.
pub type SecretDrivers = BTreeMap<String, PathBuf>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Request {
    secret_name: String,
    secret_labels: Labels,
    options: Labels,
    #[serde(rename = "ServiceID")]
    service_id: String,
    service_name: String,
    service_labels: Labels,
    #[serde(rename = "TaskID")]
    task_id: String,
    task_name: String,
    task_image: String,
    #[serde(rename = "NodeID")]
    node_id: String,
}

/// Output of a driver. The field `DoNotReuse` of Docker's secret plugins is ignored: every task
/// receives its own secret.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Response {
    /// Content in base64.
    value: String,
    /// Empty on success, as in Docker's format.
    err: String,
}

impl Request {
    pub(crate) fn new(secret: &Secret, service: Option<&Service>, task: &Task) -> Self {
        let driver = secret.spec.driver.as_ref();
        Self {
            secret_name: secret.spec.name.clone(),
            secret_labels: secret.spec.labels.clone(),
            options: driver.map(|driver| driver.options.clone()).unwrap_or_default(),
            service_id: task.service_id.to_string(),
            service_name: task.service_name.clone(),
            service_labels: service.map(|service| service.spec.labels.clone()).unwrap_or_default(),
            task_id: task.id.to_string(),
            task_name: task.name(),
            task_image: task.spec.container.image.to_string(),
            node_id: task.node_id.map(|id| id.to_string()).unwrap_or_default(),
        }
    }
}

/// Runs a driver and returns the secret, in a buffer that is wiped on drop.
pub(crate) async fn call(
    drivers: &SecretDrivers,
    driver: &str,
    request: &Request,
) -> Result<Plain, String> {
    let program = drivers
        .get(driver)
        .ok_or_else(|| format!("secret driver {driver:?} is not configured on this manager"))?;
    let with_name = |problem: String| format!("secret driver {driver}: {problem}");
    let response = tokio::time::timeout(RESPONSE_TIMEOUT, run(program, request))
        .await
        .map_err(|_| {
            let seconds = RESPONSE_TIMEOUT.as_secs();
            format!("secret driver {driver} did not respond within {seconds} s")
        })?
        .map_err(with_name)?;
    parse_response(&response).map_err(with_name)
}

/// Returns the JSON response of the program. Its error output is discarded: it could quote secrets.
async fn run(program: &Path, request: &Request) -> Result<Plain, String> {
    let mut child = Command::new(program)
        .env_clear()
        .env("PATH", PATH)
        .current_dir("/")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .map_err(|error| format!("failed to start {}: {error}", program.display()))?;
    let request_json = serde_json::to_vec(request).map_err(|error| error.to_string())?;
    let mut stdin = child.stdin.take().expect("stdin is piped");
    let mut stdout = child.stdout.take().expect("stdout is piped");
    let write_request = async {
        // A driver does not have to read its input.
        drop(stdin.write_all(&request_json).await);
        drop(stdin);
    };
    // Allocated with the final size, because growing would leave copies of the secret in memory.
    // The extra byte reveals a response that is too long.
    let mut response = Zeroizing::new(vec![0; RESPONSE_BYTES_MAX + 1]);
    let read_response = async {
        let mut length = 0;
        loop {
            // A read returns 0 at the end of the output, and also when the buffer is full.
            let result = stdout.read(&mut response[length..]).await;
            match result.map_err(|error| format!("failed to read its response: {error}"))? {
                0 => return Ok::<usize, String>(length),
                count => length += count,
            }
        }
    };
    let ((), length) = tokio::join!(write_request, read_response);
    let length = length?;
    if length > RESPONSE_BYTES_MAX {
        return Err(format!("its response is longer than {RESPONSE_BYTES_MAX} bytes"));
    }
    response.truncate(length);
    let status = child.wait().await.map_err(|error| error.to_string())?;
    if status.success() { Ok(response) } else { Err(format!("it failed with {status}")) }
}

fn parse_response(response: &[u8]) -> Result<Plain, String> {
    // The parser's error is discarded, because it could quote the secret.
    let Response { value, err } =
        serde_json::from_slice(response).map_err(|_| "its response is not valid JSON")?;
    let value = Zeroizing::new(value);
    if !err.is_empty() {
        return Err(err);
    }
    let length = base64::decoded_len_estimate(value.len());
    let mut plain = Zeroizing::new(vec![0; length]);
    let decoded = STANDARD.decode_slice(value.as_bytes(), &mut plain);
    plain.truncate(decoded.map_err(|_| "its Value is not valid base64")?);
    if plain.is_empty() || plain.len() > SECRET_BYTES_MAX {
        return Err(format!(
            "its Value has {} bytes: a secret must have 1 to {SECRET_BYTES_MAX}",
            plain.len()
        ));
    }
    Ok(plain)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn request() -> Request {
        let secret = Secret {
            id: types::SecretId::from_number(1),
            meta: types::Meta::default(),
            spec: types::SecretSpec { name: "db".into(), ..types::SecretSpec::default() },
            versions: vec![],
        };
        let task = crate::tests::fixture::task(1, 1, types::TaskState::Assigned);
        Request::new(&secret, None, &task)
    }

    async fn call_script(script: &str) -> Result<Vec<u8>, String> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("driver");
        std::fs::write(&path, format!("#!/bin/sh\n{script}\n")).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
        let drivers = SecretDrivers::from([("vault".to_owned(), path)]);
        let content = call(&drivers, "vault", &request()).await;
        content.map(|plain| plain.to_vec())
    }

    #[tokio::test]
    async fn driver_reads_request_and_returns_content() {
        // "aHVudGVyMg==" is "hunter2" in base64, and "eA==" is "x".
        let reads_input = "grep -q '\"SecretName\":\"db\"' && echo '{\"Value\":\"aHVudGVyMg==\"}'";
        assert_eq!(call_script(reads_input).await.unwrap(), b"hunter2");
        let ignores_input = "echo '{\"Value\":\"eA==\",\"DoNotReuse\":true}'";
        assert_eq!(call_script(ignores_input).await.unwrap(), b"x");
    }

    #[tokio::test]
    async fn errors_do_not_contain_the_response() {
        for (script, problem) in [
            ("echo '{\"Err\":\"sealed\"}'", "secret driver vault: sealed"),
            ("echo hunter2", "its response is not valid JSON"),
            ("echo '{\"Value\":\"?\"}'", "not valid base64"),
            ("echo '{}'", "has 0 bytes"),
            ("exit 3", "it failed"),
            ("yes | head -c 2000000", "longer than"),
        ] {
            let error = call_script(script).await.unwrap_err();
            assert!(error.contains(problem), "{script}: {error}");
            assert!(!error.contains("hunter2"), "{error}");
        }
        let unconfigured = call(&SecretDrivers::new(), "vault", &request()).await;
        assert!(unconfigured.unwrap_err().contains("is not configured on this manager"));
    }
}
