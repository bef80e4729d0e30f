//! Networks, volumes, secrets and configs of a project.

use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::Path;

use types::docker_names::{BRIDGE_OPTIONS, COMMON_OPTIONS, HOST_ADDRESS_OPTION, VXLAN_IDS_OPTION};
use types::network::{AddressPool, NetworkDriver};
use types::secret::{CONFIG_BYTES_MAX, ContentSpec, Driver, SECRET_BYTES_MAX};
use types::stack::volumes::Derived;
use types::volume::DriverConfig;
use types::{Labels, NetworkSpec, SecretBytes};

use crate::context::PROJECT_NAME;
use crate::fields::{Fields, Item, parse_flag, parse_ip};
use crate::{mounts, user_path};

/// The driver option with which older files set `enable_ipv6`.
const IPV6_OPTION: &str = "com.docker.network.enable_ipv6";

/// A network, volume, secret or config.
#[derive(Clone, Debug)]
pub(crate) struct Object<T> {
    /// Its key in the files.
    pub(crate) key: String,
    /// The name that the files set, instead of one that is derived from the key.
    pub(crate) name: Option<String>,
    /// `None` if it is external: it exists already, and the project only uses it.
    pub(crate) spec: Option<T>,
}

impl<T> Object<T> {
    pub(crate) fn is_external(&self) -> bool {
        self.spec.is_none()
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Volume {
    pub(crate) driver: DriverConfig,
    pub(crate) labels: Labels,
    /// The path of the user that its options bind, in a stack with Compose's rules.
    pub(crate) bound_path: Option<String>,
}

/// A secret or config.
#[derive(Clone, Debug)]
pub(crate) struct Content {
    pub(crate) spec: ContentSpec,
    /// `None` if a driver provides it, if `path` is a directory, or if the command needs no data.
    pub(crate) data: Option<SecretBytes>,
    /// The file that contains it.
    pub(crate) path: Option<String>,
    /// The source of the mount that replaces it, if managers cannot store its file.
    pub(crate) mount_source: Option<String>,
}

/// A network. If the files set no `driver`, it is an overlay in a swarm, and a bridge locally.
#[derive(Clone, Debug, Default)]
pub(crate) struct Network {
    pub(crate) spec: NetworkSpec,
    pub(crate) driver: Option<NetworkDriver>,
    /// The default address of published ports, from a bridge that has become an overlay.
    pub(crate) port_address: Option<IpAddr>,
    /// Whether the files have an IPv6 subnet for it, but leave IPv6 off.
    pub(crate) has_unused_ipv6_subnet: bool,
}

/// Reads the objects of a top-level section whose keys pass `is_needed`.
pub(crate) fn read_section<'a, T>(
    root: &mut Fields<'a>,
    section: &'static str,
    is_needed: impl Fn(&str) -> bool,
    read_spec: impl Fn(&mut Fields<'a>) -> T,
) -> Vec<Object<T>> {
    let mut objects = vec![];
    for (key, item) in root.entries(section).into_iter().filter(|(key, _)| is_needed(key)) {
        let Some(mut fields) = item.fields() else { continue };
        let mut name = fields.optional_text("name");
        let is_external =
            fields.get("external").is_some_and(|flag| read_external(&flag, &mut name));
        let spec = if is_external {
            reject_external_settings(&item);
            if item.context.is_local() && matches!(section, "secrets" | "configs") {
                item.error("only services of a swarm can use external ones: use \"file\"");
            }
            None
        } else {
            let spec = read_spec(&mut fields);
            fields.report_unknown_keys();
            Some(spec)
        };
        objects.push(Object { key: key.to_owned(), name, spec });
    }
    objects
}

/// Reads the value of `external`: a boolean, or a map that means true and can supply the `name`.
fn read_external(item: &Item, name: &mut Option<String>) -> bool {
    if !item.is_map() {
        return item.parse(parse_flag).unwrap_or_default();
    }
    let Some(mut fields) = item.fields() else { return true };
    let external_name = fields.optional_text("name");
    fields.report_unknown_keys();
    if name.is_none() {
        *name = external_name;
    } else if external_name.is_some() {
        item.error("the name is set twice: remove \"external.name\"");
    }
    true
}

/// An external object exists already, so any key except its name would have no effect.
fn reject_external_settings(item: &Item) {
    for (key, value) in item.entries() {
        if !matches!(key, "name" | "external") && !key.starts_with("x-") {
            let message = "it has no effect on an external object: remove it or \"external\"";
            value.reject_unsupported(message);
        }
    }
}

pub(crate) fn read_network(fields: &mut Fields) -> Network {
    let mut options = fields.labels("driver_opts");
    // As in Docker, the option `encrypted` without a value means true.
    let encrypted = options.remove("encrypted");
    if let Some(value) = encrypted.as_deref()
        && !matches!(value, "" | "true" | "false")
    {
        fields.item.error(format_args!("driver option encrypted: {value:?} must be true or false"));
    }
    let driver = fields.parse("driver", parse_network_driver).flatten();
    let spec = NetworkSpec {
        labels: fields.labels("labels"),
        options,
        encrypted: encrypted.is_some_and(|value| value != "false"),
        ipv4: fields.flag("enable_ipv4").unwrap_or(true),
        ipv6: fields.flag("enable_ipv6").unwrap_or_default(),
        internal: fields.flag("internal").unwrap_or_default(),
        attachable: fields.flag("attachable").unwrap_or_default(),
        pools: fields.section("ipam").map_or_else(Vec::new, read_pools),
        ..NetworkSpec::default()
    };
    let mut network = Network { spec, driver, ..Network::default() };
    if fields.item.context.follows_compose() {
        select_ipv6(fields, &mut network);
        if matches!(driver, None | Some(NetworkDriver::Bridge)) {
            adapt_bridge(&fields.item, &mut network);
        }
    }
    network
}

/// Files often define an IPv6 subnet, and let a variable decide whether it is used.
fn select_ipv6(fields: &mut Fields, network: &mut Network) {
    let spec = &mut network.spec;
    let option = spec.options.remove(IPV6_OPTION);
    let from_option = option.and_then(|text| fields.item.ok_or_report(&text, parse_flag(&text)));
    spec.ipv6 = fields.flag("enable_ipv6").or(from_option).unwrap_or_default();
    let is_ipv4 = |pool: &AddressPool| pool.subnet.addr().is_ipv4();
    if !spec.ipv6 && !spec.pools.iter().all(is_ipv4) {
        fields.item.warning("IPv6 subnets and addresses have no effect without \"enable_ipv6\"");
        spec.pools.retain(is_ipv4);
        network.has_unused_ipv6_subnet = true;
    }
}

/// Removes the options that the network cannot have. In a stack, a bridge becomes an overlay.
fn adapt_bridge(item: &Item, network: &mut Network) {
    let is_local = item.context.is_local();
    if !is_local {
        network.driver = Some(NetworkDriver::Overlay);
        let address = network.spec.options.remove(HOST_ADDRESS_OPTION);
        network.port_address = address.and_then(|text| item.ok_or_report(&text, parse_ip(&text)));
    }
    network.spec.options.retain(|key, _| {
        let key = key.as_str();
        let (is_known, reason) = if is_local {
            (BRIDGE_OPTIONS.contains(&key) || COMMON_OPTIONS.contains(&key), "bridges lack it")
        } else {
            // The MTU of a bridge is dropped too, because it leaves no room for a tunnel.
            (key == VXLAN_IDS_OPTION, "the bridge becomes an overlay")
        };
        if !is_known {
            item.warning(format_args!("driver option {key:?} has no effect: {reason}"));
        }
        is_known
    });
}

/// Parses the name of a driver. `default` is valid, and means the same as no driver.
fn parse_network_driver(text: &str) -> Result<Option<NetworkDriver>, &'static str> {
    if text == "default" {
        return Ok(None);
    }
    let driver = NetworkDriver::ALL.into_iter().find(|driver| driver.to_string() == text);
    driver.map(Some).ok_or("use overlay, bridge, macvlan or ipvlan")
}

fn read_pools(mut ipam: Fields) -> Vec<AddressPool> {
    // There is only one driver, so the key is only validated.
    ipam.choice("driver", &["default"]);
    ipam.reject_if_set("options", "the default driver has none: remove it");
    let pools = ipam.items_or_text("config").iter().filter_map(read_pool).collect();
    ipam.report_unknown_keys();
    pools
}

fn read_pool(item: &Item) -> Option<AddressPool> {
    let mut fields = item.fields()?;
    let parse_subnet = |text: &str| {
        text.parse::<ipnet::IpNet>().map_err(|_| "it must be a subnet such as 10.1.0.0/24")
    };
    let aux_entries = fields.entries("aux_addresses").into_iter();
    let pool = AddressPool {
        range: fields.parse("ip_range", parse_subnet),
        gateway: fields.parse("gateway", parse_ip),
        aux: aux_entries
            .filter_map(|(name, ip)| Some((name.into(), ip.parse(parse_ip)?)))
            .collect(),
        subnet: fields.required("subnet")?.parse(parse_subnet)?,
    };
    fields.report_unknown_keys();
    Some(pool)
}

pub(crate) fn read_volume(fields: &mut Fields) -> Volume {
    let context = fields.item.context;
    let mut volume = Volume {
        driver: DriverConfig { name: fields.text("driver"), options: fields.labels("driver_opts") },
        labels: fields.labels("labels"),
        bound_path: None,
    };
    if context.is_compose_stack()
        && let Some(item) = fields.get("name")
        && let Some((stack, _)) = item.node.text().and_then(Derived::of)
        && context.variable(PROJECT_NAME).as_deref() == Some(stack)
    {
        item.error("the stack needs this name for a volume of its own: use a name without a dot");
    }
    let flags = volume.driver.options.get("o").map_or("", String::as_str);
    let is_bind = flags.split(',').any(|flag| matches!(flag, "bind" | "rbind"));
    if context.follows_compose()
        && is_bind
        && volume.driver.is_local()
        && let Some(device) = volume.driver.options.get_mut("device")
        && !device.is_empty()
        && !device.starts_with('/')
    {
        *device = mounts::host_path(&fields.item, device);
        if context.is_compose_stack() {
            let message = format!("services mount {device:?} instead, without their images' files");
            fields.item.warning(message);
            volume.bound_path = Some(device.clone());
        }
    }
    volume
}

pub(crate) fn read_secret(fields: &mut Fields) -> Content {
    let driver_name = fields.optional_text("driver");
    let options = fields.labels("driver_opts");
    let driver = driver_name.map(|name| Driver { name, options });
    if fields.item.context.is_local()
        && driver.is_some()
        && let Some(item) = fields.get("driver")
    {
        item.reject_unsupported("only services of a swarm get secrets from drivers: use \"file\"");
    }
    read_content(fields, SECRET_BYTES_MAX, driver)
}

pub(crate) fn read_config(fields: &mut Fields) -> Content {
    read_content(fields, CONFIG_BYTES_MAX, None)
}

/// The content of a secret or config, from a file, a variable or the value of a key. With a
/// `driver`, it has none of them.
fn read_content(fields: &mut Fields, bytes_max: usize, driver: Option<Driver>) -> Content {
    let sources = ["file", "environment", "content"].map(|key| fields.get(key));
    let expected_sources = if driver.is_some() { 0 } else { 1 };
    if sources.iter().flatten().count() != expected_sources {
        let message =
            "exactly one of \"file\", \"environment\", \"content\" and \"external\" is required";
        fields.item.error(message);
    }
    let context = fields.item.context;
    let [file, variable, inline] = &sources;
    let path = file.as_ref().and_then(|item| Some(item.resolve_path(item.text()?)));
    let from_file = || read_data(file.as_ref()?, path.as_ref()?, bytes_max);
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
    // Managers reject empty secrets and configs. Large files and directories have no data here.
    let needs_mount = context.is_compose_stack()
        && !context.input.skips_contents
        && data.as_ref().is_none_or(Vec::is_empty);
    let mount_source = file.as_ref().filter(|_| needs_mount).and_then(|item| {
        item.warning("it is empty, large or a directory, so it is sent and mounted like a path");
        Some(user_path::source(item, item.text()?))
    });
    if !context.is_local() && mount_source.is_none() && data.as_ref().is_some_and(Vec::is_empty) {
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
        mount_source,
    }
}

/// Reads the file of a secret or config, and reports a failure at `item`.
fn read_data(item: &Item, path: &Path, bytes_max: usize) -> Option<Vec<u8>> {
    let context = item.context;
    match context.read(path, bytes_max) {
        Ok(data) => Some(data),
        // A path that is mounted needs no data.
        Err(error) if context.follows_compose() && error.kind() == ErrorKind::IsADirectory => None,
        Err(error) if context.is_compose_stack() && error.kind() == ErrorKind::FileTooLarge => None,
        Err(error) => {
            item.error(format_args!("{}: {error}", path.display()));
            None
        }
    }
}
