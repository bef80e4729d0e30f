//! The container of a service: program, environment and restrictions. The accessors of [`Fields`]
//! report an invalid value and treat it as absent, so that the user gets all errors at once.

use std::collections::BTreeMap;
use std::fmt::Display;

use syntax::security::{SecurityOption, UNCONFINED_PATHS, security_option};
use types::ContainerSpec;
use types::container_spec::{
    DOMAIN_NAME, Device, DnsConfig, Healthcheck, HostAlias, Privileges, Sysctl, Ulimit,
};
use types::text::{Text, Value};

use crate::fields::{Fields, Item, parse_ip};
use crate::{command, environment, mounts};

pub(crate) fn read(fields: &mut Fields) -> ContainerSpec {
    let mut spec = ContainerSpec {
        image: fields.valid_text("image"),
        // As in Docker's API, the key `entrypoint` is the command, and `command` its arguments.
        command: entrypoint(fields),
        args: words(fields, "command").unwrap_or_default(),
        hostname: fields.text("hostname"),
        env: environment::environment(fields),
        labels: environment::labels(fields),
        dir: optional(fields, "working_dir"),
        user: fields.text("user"),
        groups: fields.texts("group_add"),
        stop_signal: optional(fields, "stop_signal"),
        stop_grace_period: fields.duration("stop_grace_period"),
        mounts: mounts::mounts(fields),
        read_only: fields.flag("read_only").unwrap_or_default(),
        healthcheck: healthcheck(fields),
        init: fields.flag("init").unwrap_or_default(),
        tty: fields.flag("tty").unwrap_or_default(),
        open_stdin: fields.flag("stdin_open").unwrap_or_default(),
        oom_score_adj: fields.number("oom_score_adj").unwrap_or_default(),
        shm_size_bytes: fields.bytes("shm_size").unwrap_or_default(),
        devices: devices(fields),
        ulimits: ulimits(fields),
        hosts: hosts(fields),
        device_cgroup_rules: valid_items(fields, "device_cgroup_rules").collect(),
        dns: dns_config(fields),
        capability_add: valid_items(fields, "cap_add").collect(),
        capability_drop: valid_items(fields, "cap_drop").collect(),
        sysctls: sysctls(fields),
        privileges: privileges(fields),
        // These refer to top-level objects, so they are added once the whole project is known.
        secrets: vec![],
        configs: vec![],
        // Compose files have no key for it.
        stop_delay: None,
    };
    // As in Docker, a capability that is both added and dropped counts as added.
    spec.capability_drop.retain(|dropped| !spec.capability_add.contains(dropped));
    spec
}

/// `${NAME:-}` leaves an empty text, which means to Docker Compose that the value is not set.
fn is_set(item: &Item) -> bool {
    item.node.text() != Some("") || !item.context.follows_compose()
}

fn optional<T: Value<Err: Display>>(fields: &mut Fields, key: &'static str) -> Text<T> {
    fields.get(key).filter(is_set).and_then(|item| item.valid_text()).unwrap_or_default()
}

/// The items of a list that parse as a `T`, still as texts. The others are reported as errors.
fn valid_items<T: Value<Err: Display>>(
    fields: &mut Fields,
    key: &'static str,
) -> impl Iterator<Item = Text<T>> {
    fields.items_or_text(key).into_iter().filter_map(|item| item.valid_text())
}

/// Splits a text into words, and returns a list as it is. `None` if there is no value.
pub(crate) fn words(fields: &mut Fields, key: &'static str) -> Option<Vec<String>> {
    let item = fields.get(key)?;
    if item.node.text().is_none() {
        return Some(texts(&item));
    }
    if !item.context.is_compose_stack() {
        return item.parse(syntax::words::words);
    }
    let command = item.parse(command::split)?;
    if let Some(operator) = command.operator {
        item.error(format_args!(
            "no shell runs the command, so it would end before \"{operator}\": pass the whole \
             command to \"sh -c\", or quote that character"
        ));
    }
    Some(command.words)
}

fn texts(list: &Item) -> Vec<String> {
    list.items().iter().filter_map(Item::text).map(str::to_owned).collect()
}

/// An empty entrypoint removes the image's entrypoint. A spec expresses this with one empty word.
fn entrypoint(fields: &mut Fields) -> Vec<String> {
    match words(fields, "entrypoint") {
        Some(words) if words.is_empty() => vec![String::new()],
        words => words.unwrap_or_default(),
    }
}

/// Returns `None` if the files change nothing, so that the health check of the image applies.
fn healthcheck(service: &mut Fields) -> Option<Healthcheck> {
    let mut fields = service.section("healthcheck")?;
    let test = fields.get("test").as_ref().map(health_test);
    // `disable` wins, so that a file can turn off the `test` of an earlier file that it overrides.
    let is_disabled = fields.flag("disable").unwrap_or_default();
    let check = Healthcheck {
        test: if is_disabled { vec!["NONE".to_owned()] } else { test.unwrap_or_default() },
        interval: fields.duration("interval").unwrap_or_default(),
        timeout: fields.duration("timeout").unwrap_or_default(),
        start_period: fields.duration("start_period").unwrap_or_default(),
        start_interval: fields.duration("start_interval").unwrap_or_default(),
        retries: fields.number("retries").unwrap_or_default(),
    };
    fields.report_unknown_keys();
    (check != Healthcheck::default()).then_some(check)
}

/// Reads a command for the shell, or a list whose first word is the kind of the test.
fn health_test(item: &Item) -> Vec<String> {
    if let Some(text) = item.node.text() {
        return vec!["CMD-SHELL".to_owned(), text.to_owned()];
    }
    let test = texts(item);
    if !matches!(test.first().map(String::as_str), None | Some("NONE" | "CMD" | "CMD-SHELL")) {
        item.error("the list must start with CMD, CMD-SHELL or NONE");
    }
    test
}

/// Reads the keys `devices` and `gpus`; a GPU is a device too.
fn devices(fields: &mut Fields) -> Vec<Device> {
    let mut devices: Vec<Device> =
        fields.items_or_text("devices").iter().filter_map(device).collect();
    let Some(item) = fields.get("gpus") else { return devices };
    match item.node.text() {
        Some(_) => devices.extend(item.parse(syntax::device::gpus).unwrap_or_default()),
        None => devices.extend(item.items().iter().flat_map(requested_gpus)),
    }
    devices
}

fn device(item: &Item) -> Option<Device> {
    if !item.is_map() {
        return item.parse(syntax::device::device);
    }
    let mut fields = item.fields()?;
    let path_on_host = fields.text("source");
    let path_in_container = fields.text("target");
    let cgroup_permissions = fields.text("permissions");
    fields.report_unknown_keys();
    Some(Device { path_on_host, path_in_container, cgroup_permissions })
}

/// Reads an item of `gpus` or of `deploy.resources.reservations.devices`, which requests GPUs.
pub(crate) fn requested_gpus(item: &Item) -> Vec<Device> {
    let Some(mut fields) = item.fields() else { return vec![] };
    // There is only one driver, so the key is only validated.
    fields.choice("driver", &["nvidia"]);
    let capabilities = fields.texts("capabilities");
    if !capabilities.is_empty() && !capabilities.iter().any(|capability| capability == "gpu") {
        item.error("only GPUs can be requested by capability: use \"devices\" for other devices");
    }
    let ids = fields.texts("device_ids");
    // As in Docker, a missing count or -1 requests all GPUs.
    let count = fields.optional_text("count").filter(|count| count != "-1");
    fields.reject_if_set("options", "GPUs have no options: remove it");
    fields.report_unknown_keys();
    let request = if ids.is_empty() {
        count.unwrap_or_else(|| "all".to_owned())
    } else {
        format!("device={}", ids.join(","))
    };
    item.ok_or_report(&request, syntax::device::gpus(&request)).unwrap_or_default()
}

/// The limits are sorted, so that another order in the files does not change the spec.
fn ulimits(fields: &mut Fields) -> Vec<Ulimit> {
    let mut limits: Vec<Ulimit> =
        fields.entries("ulimits").iter().filter_map(|(name, item)| ulimit(name, item)).collect();
    limits.sort_by(|left, right| left.name.cmp(&right.name));
    limits
}

/// Reads a map with `soft` and `hard`, or a single number for both.
fn ulimit(name: &str, item: &Item) -> Option<Ulimit> {
    let (soft, hard) = if item.is_map() {
        let mut fields = item.fields()?;
        let soft = fields.required("soft").and_then(|limit| limit.parse(str::parse::<i64>));
        let hard = fields.required("hard").and_then(|limit| limit.parse(str::parse::<i64>));
        fields.report_unknown_keys();
        soft.zip(hard)?
    } else {
        let both = item.parse(str::parse::<i64>)?;
        (both, both)
    };
    let limit = Ulimit { name: Text::from(name), soft, hard };
    // The spec stores the name and the numbers unchecked. These calls only validate them.
    if let Err(error) = limit.name.value() {
        item.error(error);
    } else if let Err(error) = limit.limits() {
        item.error(error);
    }
    Some(limit)
}

/// Entries for `/etc/hosts`: a list of `NAME:IP`, or a map with one or more addresses per name.
fn hosts(fields: &mut Fields) -> Vec<HostAlias> {
    let Some(item) = fields.get("extra_hosts") else { return vec![] };
    if !item.is_map() {
        return item.items().iter().filter_map(|entry| entry.parse(syntax::host::host)).collect();
    }
    let mut aliases = vec![];
    for (name, addresses) in item.entries() {
        for address in addresses.items_or_text() {
            aliases.extend(address.parse(|ip| syntax::host::host(&format!("{name}={ip}"))));
        }
    }
    aliases
}

fn dns_config(fields: &mut Fields) -> DnsConfig {
    let servers = fields.items_or_text("dns").into_iter().filter(is_set);
    DnsConfig {
        nameservers: servers.filter_map(|server| server.parse(parse_ip)).collect(),
        search: fields.texts("dns_search"),
        options: fields.texts("dns_opt"),
    }
}

fn sysctls(fields: &mut Fields) -> BTreeMap<Text<Sysctl>, String> {
    let mut sysctls = BTreeMap::new();
    if let Some(item) = fields.get("sysctls") {
        for (name, value) in item.pairs() {
            let name = Text::<Sysctl>::from(name);
            if let Err(error) = name.value() {
                item.error(format_args!("{name} {error}"));
            }
            sysctls.insert(name, value.unwrap_or_default());
        }
    }
    // A spec has no field for the domain name, and stores it as a sysctl.
    if let Some(domain) = fields.optional_text("domainname") {
        sysctls.insert(DOMAIN_NAME.into(), domain);
    }
    sysctls
}

fn privileges(fields: &mut Fields) -> Privileges {
    let mut privileges = Privileges::default();
    for item in fields.items_or_text("security_opt") {
        let read_profile = |name: &str| {
            let path = item.resolve_path(name);
            let text = item.context.read_text(&path);
            text.map_err(|error| format!("{}: {error}", path.display()))
        };
        let option = item.parse(|text| match text {
            // Only a local container can expose the masked paths of `/proc` and `/sys`.
            UNCONFINED_PATHS if item.context.is_local() => Ok(SecurityOption::UnconfinedPaths),
            text => security_option(text, read_profile),
        });
        if let Some(option) = option {
            option.apply(&mut privileges);
        }
    }
    privileges
}
