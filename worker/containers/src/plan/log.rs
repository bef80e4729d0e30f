//! Plans the destinations of a container's output.

use std::net::{SocketAddr, ToSocketAddrs as _};
use std::path::Path;

use image::ImageConfig;
use runtime::log::check_tls;
use runtime::spec::{LogAddress, LogFormat, LogOptions, LogReceiver};
use template::task::{self, TaskNode};
use types::id::short_id;
use types::log_driver::{self, LogSettings, SyslogAddress};
use types::{Labels, LogDriver, Task};

use super::{Error, Plan};
use crate::records::LogRecord;

/// Socket of journald for messages.
const JOURNAL_PATH: &str = "/run/systemd/journal/socket";

/// Default tag, which is the name of a container in journald and syslog.
const TAG_DEFAULT: &str = "{{.ID}}";

/// Adds the destinations of the output to a plan. Returns the settings that readers of the log
/// need. `default_driver` is that of the node. Blocks to resolve the name of a syslog server.
pub(crate) fn plan_log(
    plan: &mut Plan,
    task: &Task,
    node: TaskNode<'_>,
    image: &ImageConfig,
    image_id: &str,
    default_driver: &LogDriver,
) -> Result<LogRecord, Error> {
    let driver = LogDriver::of_task(task.spec.log_driver.as_ref(), default_driver);
    let settings = driver.parse().map_err(|error| Error::Log(error.to_string()))?;
    let mut details = details(plan, image, &settings);
    let expand_tag = |tag: &str| {
        let field = "log-opt tag";
        task::tag(tag, task, node, image_id).map_err(|source| Error::Template { field, source })
    };
    let explicit_tag = settings.tag.as_deref().map(expand_tag).transpose()?;
    let plan_with_tag = |requested: &log_driver::LogReceiver| {
        let tag = explicit_tag.clone().map_or_else(|| expand_tag(TAG_DEFAULT), Ok)?;
        plan_receiver(requested, tag, &details, task, node)
    };
    let receiver = settings.receiver.as_ref().map(plan_with_tag).transpose()?;
    // For the runtime, limits of zero mean that no files are kept.
    let (file_bytes_max, files_max, compress) = match settings.files {
        Some(files) => (files.size_max, files.count_max, files.compress),
        None => (0, 0, false),
    };
    let buffer_bytes = settings.buffer_bytes;
    plan.spec.log = LogOptions { file_bytes_max, files_max, compress, receiver, buffer_bytes };
    // Like the labels and variables, the tag accompanies the lines only if the user has set it.
    details.extend(explicit_tag.map(|tag| ("tag".to_owned(), tag)));
    Ok(LogRecord { unreadable_driver: settings.files.is_none().then_some(driver.name), details })
}

/// The labels and environment variables that the driver's options select to accompany each line.
fn details(plan: &Plan, image: &ImageConfig, settings: &LogSettings) -> Labels {
    // Labels of the container replace those of the image.
    let labels = image
        .labels
        .iter()
        .chain(&plan.labels)
        .filter(|(name, _)| settings.labels.selects(name))
        .map(|(name, value)| (name.clone(), value.clone()));
    let variables = plan
        .spec
        .env
        .iter()
        .filter_map(|entry| entry.split_once('='))
        .filter(|(name, _)| settings.env.selects(name))
        .map(|(name, value)| (name.to_owned(), value.to_owned()));
    labels.chain(variables).collect()
}

fn plan_receiver(
    receiver: &log_driver::LogReceiver,
    tag: String,
    details: &Labels,
    task: &Task,
    node: TaskNode<'_>,
) -> Result<LogReceiver, Error> {
    match receiver {
        log_driver::LogReceiver::Journald => {
            if !Path::new(JOURNAL_PATH).exists() {
                let reason =
                    format!("journald does not run on this node: {JOURNAL_PATH} is missing");
                return Err(Error::Log(reason));
            }
            let mut fields = [
                ("CONTAINER_ID", short_id(task.id.as_str()).to_owned()),
                ("CONTAINER_ID_FULL", task.id.to_string()),
                ("CONTAINER_NAME", task.container_name()),
                ("CONTAINER_TAG", tag.clone()),
                ("IMAGE_NAME", task.spec.container.image.to_string()),
                ("SYSLOG_IDENTIFIER", tag),
            ]
            .map(|(name, value)| (name.to_owned(), value))
            .to_vec();
            for (name, value) in details {
                fields.extend(journald_name(name).map(|name| (name, value.clone())));
            }
            Ok(LogReceiver {
                address: LogAddress::Unix(JOURNAL_PATH.into()),
                format: LogFormat::Journald { fields },
            })
        }
        log_driver::LogReceiver::Syslog { address, facility, format } => Ok(LogReceiver {
            address: match address {
                SyslogAddress::Unix(path) => LogAddress::Unix(path.into()),
                SyslogAddress::Udp(host, port) => LogAddress::Udp(resolve(host, *port)?),
                SyslogAddress::Tcp(host, port) => LogAddress::Tcp(resolve(host, *port)?),
                SyslogAddress::Tls(host, port, options) => {
                    // The shim reads the TLS files too, but cannot report an error to the user.
                    check_tls(host, options).map_err(|reason| syslog_error(host, reason))?;
                    LogAddress::Tls {
                        address: resolve(host, *port)?,
                        host: host.clone(),
                        options: options.clone(),
                    }
                }
            },
            format: LogFormat::Syslog {
                version: *format,
                facility: *facility,
                hostname: node.hostname.to_owned(),
                tag,
            },
        }),
    }
}

/// Converts a name to upper case letters, digits and underscores. Journald ignores fields that
/// start with an underscore.
fn journald_name(name: &str) -> Option<String> {
    let convert = |character: char| {
        if character.is_ascii_alphanumeric() { character.to_ascii_uppercase() } else { '_' }
    };
    let converted: String = name.chars().map(convert).collect();
    let trimmed = converted.trim_start_matches('_');
    (!trimmed.is_empty()).then(|| trimmed.to_owned())
}

fn resolve(host: &str, port: u16) -> Result<SocketAddr, Error> {
    let mut found =
        (host, port).to_socket_addrs().map_err(|error| syslog_error(host, error.to_string()))?;
    found.next().ok_or_else(|| syslog_error(host, "it has no address".to_owned()))
}

fn syslog_error(host: &str, reason: String) -> Error {
    Error::Log(format!("syslog server {host}: {reason}"))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use types::Platform;
    use types::log_driver::SyslogFormat;

    use super::*;
    use crate::plan::{plan, tests::task};

    /// Plans the logs of a task of the service `web` with this log driver and its options.
    fn plan_with(
        driver: &str,
        options: &[(&str, &str)],
    ) -> Result<(LogOptions, LogRecord), String> {
        let mut task = task();
        let spec = Arc::make_mut(&mut task.spec);
        spec.container.image = "web:1".into();
        spec.container.env = vec!["A=1".to_owned(), "B=2".to_owned()];
        spec.container.labels = [("team.name".to_owned(), "x".to_owned())].into();
        let pair = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
        spec.log_driver = Some(LogDriver {
            name: driver.to_owned(),
            options: options.iter().map(pair).collect(),
        });
        let platform = Platform::default();
        let node = TaskNode { hostname: "m1", platform: &platform };
        let image = ImageConfig {
            cmd: vec!["serve".to_owned()],
            labels: [("vendor".to_owned(), "v".to_owned())].into(),
            ..ImageConfig::default()
        };
        let mut plan = plan(&task, node, &image, vec![]).map_err(|error| error.to_string())?;
        let image_id = "sha256:0123456789abcdef";
        let outcome = plan_log(&mut plan, &task, node, &image, image_id, &LogDriver::default());
        outcome.map(|record| (plan.spec.log, record)).map_err(|error| error.to_string())
    }

    #[test]
    fn details_are_selected_labels_variables_and_a_valid_tag() {
        let options = [
            ("labels", "team.name,vendor,missing"),
            ("env", "B,C"),
            ("tag", "{{.Service.Name}}/{{.ID}}"),
        ];
        let (log_options, record) = plan_with("local", &options).unwrap();
        assert_eq!(log_options, LogOptions::default());
        // `{{.ID}}` is the short form of the ID of task 1, which begins with zeros.
        let expected =
            [("B", "2"), ("tag", "web/000000000000"), ("team.name", "x"), ("vendor", "v")]
                .map(|(name, value)| (name.to_owned(), value.to_owned()));
        assert_eq!(record.details, Labels::from(expected));
        assert_eq!(record.unreadable_driver, None);
        let options = [("labels-regex", "^(team|vend)"), ("env-regex", "[AX]")];
        let (_, record) = plan_with("json-file", &options).unwrap();
        assert!(record.details.keys().eq(["A", "team.name", "vendor"]));
        let (_, record) = plan_with("local", &[("tag", "{{.ImageID}}|{{.ImageFullID}}")]).unwrap();
        assert_eq!(record.details["tag"], "0123456789ab|sha256:0123456789abcdef");
        let error = plan_with("local", &[("tag", "{{.Nope}}")]).unwrap_err();
        assert_eq!(error, "expanding log-opt tag failed: unknown placeholder {{.Nope}}");
    }

    #[test]
    fn driver_determines_receiver_and_files_and_needs_its_tls_files() {
        let options = [
            ("syslog-address", "udp://127.0.0.1:5514"),
            ("syslog-format", "rfc5424"),
            ("tag", "{{.ImageName}}"),
            ("cache-disabled", "true"),
        ];
        let (log_options, record) = plan_with("syslog", &options).unwrap();
        assert_eq!(log_options.files_max, 0);
        assert_eq!(record.unreadable_driver.as_deref(), Some("syslog"));
        let expected = LogReceiver {
            address: LogAddress::Udp("127.0.0.1:5514".parse().unwrap()),
            format: LogFormat::Syslog {
                version: SyslogFormat::Rfc5424,
                // `daemon`, the default.
                facility: 3,
                hostname: "m1".to_owned(),
                tag: "web:1".to_owned(),
            },
        };
        assert_eq!(log_options.receiver, Some(expected));
        let options = [
            ("syslog-address", "tcp+tls://127.0.0.1"),
            ("syslog-tls-ca-cert", "/nonexistent/ca.pem"),
        ];
        let error = plan_with("syslog", &options).unwrap_err();
        assert!(
            error.contains("syslog server 127.0.0.1: /nonexistent/ca.pem: No such file"),
            "{error}"
        );
        let (log_options, record) = plan_with("none", &[]).unwrap();
        assert_eq!((log_options.files_max, log_options.receiver), (0, None));
        assert_eq!(record.unreadable_driver.as_deref(), Some("none"));
    }

    #[test]
    fn journald_fields_have_valid_names() {
        for (name, expected) in
            [("team.name", Some("TEAM_NAME")), ("_private", Some("PRIVATE")), ("__", None)]
        {
            assert_eq!(journald_name(name).as_deref(), expected, "{name}");
        }
    }
}
