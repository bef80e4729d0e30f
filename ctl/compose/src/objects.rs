//! Networks, volumes, secrets and configs of an application.

use types::network::{AddressPool, NetworkDriver};
use types::secret::{CONFIG_BYTES_MAX, ContentSpec, Driver, SECRET_BYTES_MAX};
use types::volume::DriverConfig;
use types::{Labels, NetworkSpec, SecretBytes};

use crate::fields::{Fields, Item};
use crate::source::Dialect;

/// A network, volume, secret or config.
#[derive(Clone, Debug)]
pub(crate) struct Object<T> {
    /// Its key in the files.
    pub(crate) key: String,
    pub(crate) name: Option<String>,
    /// `None` if it is external: it exists already, and the application only uses it.
    pub(crate) spec: Option<T>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Volume {
    pub(crate) driver: DriverConfig,
    pub(crate) labels: Labels,
}

/// A secret or config.
#[derive(Clone, Debug)]
pub(crate) struct Content {
    pub(crate) spec: ContentSpec,
    /// `None` if a driver provides it, if `path` is a directory, or if the command needs no data.
    pub(crate) data: Option<SecretBytes>,
    /// The file that contains it.
    pub(crate) path: Option<String>,
}

/// A network. If the files set no `driver`, it is an overlay in a swarm, and a bridge locally.
#[derive(Clone, Debug, Default)]
pub(crate) struct Network {
    pub(crate) spec: NetworkSpec,
    pub(crate) driver: Option<NetworkDriver>,
}

/// Reads the objects of a top-level section whose keys pass `is_needed`.
pub(crate) fn objects<'a, T>(
    root: &mut Fields<'a>,
    section: &'static str,
    is_needed: impl Fn(&str) -> bool,
    read_spec: impl Fn(&mut Fields<'a>) -> T,
) -> Vec<Object<T>> {
    let entries = root.get(section).map_or_else(Vec::new, |item| item.entries());
    let needed = entries.into_iter().filter(|(key, _)| is_needed(key));
    let objects = needed.filter_map(|(key, item)| {
        let mut fields = item.fields()?;
        let name = fields.text("name");
        let (is_external, name) = external(&mut fields, name);
        let spec = if is_external {
            reject_external_settings(&item);
            let is_local = item.context.input.dialect == Dialect::Compose;
            if is_local && matches!(section, "secrets" | "configs") {
                item.error("only services of a swarm can use external ones: use \"file\"");
            }
            None
        } else {
            let spec = read_spec(&mut fields);
            fields.finish();
            Some(spec)
        };
        Some(Object { key: key.to_owned(), name: Some(name).filter(|name| !name.is_empty()), spec })
    });
    objects.collect()
}

/// Returns whether an object is external, and its name: `name`, or else `external.name`, or empty.
fn external(fields: &mut Fields, name: String) -> (bool, String) {
    let Some(item) = fields.get("external") else { return (false, name) };
    if item.node.map().is_none() {
        return (item.flag().unwrap_or_default(), name);
    }
    let Some(mut inner) = item.fields() else { return (true, name) };
    let inner_name = inner.text("name");
    inner.finish();
    if !name.is_empty() && !inner_name.is_empty() {
        item.error("the name is set twice: remove \"external.name\"");
    }
    (true, if name.is_empty() { inner_name } else { name })
}

/// An external object exists already, so any key except its name would have no effect.
fn reject_external_settings(item: &Item) {
    for (key, value) in item.entries() {
        if !matches!(key, "name" | "external") && !key.starts_with("x-") {
            let message = "it has no effect on an external object: remove it or \"external\"";
            value.unsupported(message);
        }
    }
}

pub(crate) fn network(fields: &mut Fields) -> Network {
    let mut options = fields.labels("driver_opts");
    let encrypted = options.remove("encrypted");
    if let Some(other) =
        encrypted.as_deref().filter(|value| !matches!(*value, "" | "true" | "false"))
    {
        let message = format!("driver option encrypted: {other:?} must be true or false");
        fields.item.error(message);
    }
    let driver = fields.parse("driver", network_driver).flatten();
    let spec = NetworkSpec {
        labels: fields.labels("labels"),
        options,
        encrypted: encrypted.is_some_and(|value| value != "false"),
        ipv4: fields.flag("enable_ipv4").unwrap_or(true),
        ipv6: fields.flag("enable_ipv6").unwrap_or_default(),
        internal: fields.flag("internal").unwrap_or_default(),
        attachable: fields.flag("attachable").unwrap_or_default(),
        pools: fields.get("ipam").map_or_else(Vec::new, |item| pools(&item)),
        ..NetworkSpec::default()
    };
    Network { spec, driver }
}

/// Parses the name of a driver. `default` is valid, and means the same as no driver.
fn network_driver(text: &str) -> Result<Option<NetworkDriver>, &'static str> {
    match NetworkDriver::ALL.into_iter().find(|driver| driver.to_string() == text) {
        None if text != "default" => Err("use overlay, bridge, macvlan or ipvlan"),
        driver => Ok(driver),
    }
}

fn pools(item: &Item) -> Vec<AddressPool> {
    let Some(mut fields) = item.fields() else { return vec![] };
    fields.choice("driver", &["default"]);
    fields.unsupported("options", &[], "the default driver has none: remove it");
    let pools = fields
        .items("config")
        .into_iter()
        .filter_map(|item| {
            let mut fields = item.fields()?;
            let subnet = |text: &str| {
                let subnet = text.parse::<ipnet::IpNet>();
                subnet.map_err(|_| "it must be a subnet such as 10.1.0.0/24")
            };
            let address = |text: &str| text.parse().map_err(|_| "it must be an IP address");
            let auxiliary = fields
                .get("aux_addresses")
                .map_or_else(Vec::new, |item| item.entries())
                .into_iter();
            let pool = AddressPool {
                range: fields.parse("ip_range", subnet),
                gateway: fields.parse("gateway", address),
                aux: auxiliary
                    .filter_map(|(name, item)| Some((name.to_owned(), item.parse(address)?)))
                    .collect(),
                subnet: fields.required("subnet")?.parse(subnet)?,
            };
            fields.finish();
            Some(pool)
        })
        .collect();
    fields.finish();
    pools
}

pub(crate) fn volume(fields: &mut Fields) -> Volume {
    Volume {
        driver: DriverConfig { name: fields.text("driver"), options: fields.labels("driver_opts") },
        labels: fields.labels("labels"),
    }
}

pub(crate) fn secret(fields: &mut Fields) -> Content {
    let driver = Driver { name: fields.text("driver"), options: fields.labels("driver_opts") };
    if fields.item.context.input.dialect == Dialect::Compose
        && !driver.name.is_empty()
        && let Some(item) = fields.get("driver")
    {
        item.unsupported("only services of a swarm get secrets from drivers: use \"file\"");
    }
    content(fields, SECRET_BYTES_MAX, Some(driver).filter(|driver| !driver.name.is_empty()))
}

pub(crate) fn config(fields: &mut Fields) -> Content {
    content(fields, CONFIG_BYTES_MAX, None)
}

/// The content of a secret or config, from a file, a variable or the value of a key. With a
/// `driver`, it has none of them.
fn content(fields: &mut Fields, bytes_max: usize, driver: Option<Driver>) -> Content {
    let sources = ["file", "environment", "content"].map(|key| fields.get(key));
    let expected_sources = if driver.is_some() { 0 } else { 1 };
    if sources.iter().flatten().count() != expected_sources {
        let message =
            "exactly one of \"file\", \"environment\", \"content\" and \"external\" is required";
        fields.item.error(message);
    }
    let context = fields.item.context;
    let is_local = context.input.dialect == Dialect::Compose;
    let [file, variable, inline] = &sources;
    let path = file
        .as_ref()
        .and_then(|item| Some(context.resolve(&item.node.position.file, item.text()?)));
    let from_file = || {
        let item = file.as_ref()?;
        let path = path.as_ref()?;
        let read = context.read(path, bytes_max);
        let report = |error: std::io::Error| {
            // A local container can bind-mount a directory, so it needs no data.
            if !is_local || error.kind() != std::io::ErrorKind::IsADirectory {
                item.error(format_args!("{}: {error}", path.display()));
            }
        };
        read.map_err(report).ok()
    };
    let from_variable = || {
        let item = variable.as_ref()?;
        let name = item.text()?;
        let value = context.variable(name);
        if value.is_none() {
            item.error(format_args!("variable {name} is not set"));
        }
        value.map(String::into_bytes)
    };
    let from_inline = || Some(inline.as_ref()?.text()?.as_bytes().to_vec());
    let data = if context.input.skips_contents {
        None
    } else {
        from_file().or_else(from_variable).or_else(from_inline)
    };
    // Managers reject empty secrets and configs.
    if !is_local && data.as_ref().is_some_and(Vec::is_empty) {
        fields.item.error("the content is empty");
    }
    let template = fields.choice("template_driver", &["golang"]);
    Content {
        spec: ContentSpec {
            labels: fields.labels("labels"),
            templated: template.is_some(),
            driver,
            ..ContentSpec::default()
        },
        data: data.map(SecretBytes::new),
        path: path.map(|path| path.to_string_lossy().into_owned()),
    }
}
