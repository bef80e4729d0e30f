//! The container of a service: program, environment and restrictions.

use std::collections::BTreeMap;
use std::fmt::Display;

use syntax::security::{SecurityOption, UNCONFINED_PATHS, security_option};
use types::ContainerSpec;
use types::container_spec::{
    DOMAIN_NAME, Device, DnsConfig, Healthcheck, HostAlias, Privileges, Sysctl, Ulimit,
};
use types::text::{Text, Value};

use crate::environment;
use crate::fields::{Fields, Item};
use crate::mounts;
use crate::source::Dialect;

pub(crate) fn container(fields: &mut Fields) -> ContainerSpec {
    let mut spec = ContainerSpec {
        image: fields.valid("image"),
        command: entrypoint(fields),
        args: command(fields, "command").unwrap_or_default(),
        hostname: fields.text("hostname"),
        env: environment::environment(fields),
        labels: environment::labels(fields),
        dir: fields.valid("working_dir"),
        user: fields.text("user"),
        groups: fields.texts("group_add"),
        stop_signal: fields.valid("stop_signal"),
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
    // A capability that is both added and dropped counts as added.
    spec.capability_drop.retain(|dropped| !spec.capability_add.contains(dropped));
    spec
}

/// The items of a list that are a valid `T`. The others are reported as errors.
fn valid_items<T: Value<Err: Display>>(
    fields: &mut Fields,
    key: &'static str,
) -> impl Iterator<Item = Text<T>> {
    fields.items(key).into_iter().filter_map(|item| item.valid())
}

/// Splits a text like a shell, and returns a list as it is. `None` if there is no value.
fn command(fields: &mut Fields, key: &'static str) -> Option<Vec<String>> {
    let item = fields.get(key)?;
    if item.node.text().is_some() {
        return item.parse(syntax::words::words);
    }
    let items = item.items();
    Some(items.iter().filter_map(Item::text).map(str::to_owned).collect())
}

/// An empty entrypoint removes the image's entrypoint. A spec expresses this with one empty word.
fn entrypoint(fields: &mut Fields) -> Vec<String> {
    match command(fields, "entrypoint") {
        Some(words) if words.is_empty() => vec![String::new()],
        words => words.unwrap_or_default(),
    }
}

fn healthcheck(fields: &mut Fields) -> Option<Healthcheck> {
    let mut fields = fields.get("healthcheck")?.fields()?;
    let test = fields.get("test").map(|item| match item.node.text() {
        Some(text) => vec!["CMD-SHELL".to_owned(), text.to_owned()],
        None => {
            let items = item.items();
            let words: Vec<String> =
                items.iter().filter_map(Item::text).map(str::to_owned).collect();
            let kind = words.first().map(String::as_str);
            if !matches!(kind, None | Some("NONE" | "CMD" | "CMD-SHELL")) {
                item.error("the list must start with CMD, CMD-SHELL or NONE");
            }
            words
        }
    });
    // With `disable`, a later file turns off the test of an earlier one, so it wins over `test`.
    let is_disabled = fields.flag("disable").unwrap_or_default();
    let check = Healthcheck {
        test: if is_disabled { vec!["NONE".to_owned()] } else { test.unwrap_or_default() },
        interval: fields.duration("interval").unwrap_or_default(),
        timeout: fields.duration("timeout").unwrap_or_default(),
        start_period: fields.duration("start_period").unwrap_or_default(),
        start_interval: fields.duration("start_interval").unwrap_or_default(),
        retries: fields.number("retries").unwrap_or_default(),
    };
    fields.finish();
    (check != Healthcheck::default()).then_some(check)
}

/// Reads the keys `devices` and `gpus`; a GPU is a device too.
fn devices(fields: &mut Fields) -> Vec<Device> {
    let mut devices = vec![];
    for item in fields.items("devices") {
        devices.extend(match item.node.map() {
            None => item.parse(syntax::device::device),
            Some(_) => item.fields().map(|mut fields| {
                let device = Device {
                    path_on_host: fields.text("source"),
                    path_in_container: fields.text("target"),
                    cgroup_permissions: fields.text("permissions"),
                };
                fields.finish();
                device
            }),
        });
    }
    let Some(item) = fields.get("gpus") else { return devices };
    match item.node.text() {
        Some(_) => devices.extend(item.parse(syntax::device::gpus).unwrap_or_default()),
        None => devices.extend(item.items().iter().flat_map(gpus)),
    }
    devices
}

/// Reads an item of `gpus` or of `deploy.resources.reservations.devices`, which requests GPUs.
pub(crate) fn gpus(item: &Item) -> Vec<Device> {
    let Some(mut fields) = item.fields() else { return vec![] };
    fields.choice("driver", &["nvidia"]);
    let capabilities = fields.texts("capabilities");
    if !capabilities.is_empty() && !capabilities.iter().any(|capability| capability == "gpu") {
        item.error("only GPUs can be requested by capability: use \"devices\" for other devices");
    }
    let ids = fields.texts("device_ids");
    let count = fields.text("count");
    fields.unsupported("options", &[], "GPUs have no options: remove it");
    fields.finish();
    let request = match (ids.is_empty(), count.as_str()) {
        (false, _) => format!("device={}", ids.join(",")),
        // As in Docker, a missing count or -1 requests all GPUs.
        (true, "" | "-1") => "all".to_owned(),
        (true, count) => count.to_owned(),
    };
    item.check(&request, syntax::device::gpus(&request)).unwrap_or_default()
}

fn ulimits(fields: &mut Fields) -> Vec<Ulimit> {
    let entries = fields.get("ulimits").map_or_else(Vec::new, |item| item.entries());
    let mut limits: Vec<Ulimit> = entries
        .into_iter()
        .filter_map(|(name, item)| {
            let (soft, hard) = match item.node.map() {
                None => {
                    let value = item.parse(str::parse::<i64>)?;
                    (value, value)
                }
                Some(_) => {
                    let mut fields = item.fields()?;
                    let [soft, hard] =
                        ["soft", "hard"].map(|key| fields.required(key)?.parse(str::parse::<i64>));
                    fields.finish();
                    (soft?, hard?)
                }
            };
            let name = Text::from(name);
            let limit = Ulimit { name, soft, hard };
            if let Err(error) = limit.name.value() {
                item.error(error);
            } else if let Err(error) = limit.limits() {
                item.error(error);
            }
            Some(limit)
        })
        .collect();
    limits.sort_by(|a, b| a.name.cmp(&b.name));
    limits
}

/// Entries for `/etc/hosts`: a list of `NAME:IP`, or a map with one or more addresses for each name.
fn hosts(fields: &mut Fields) -> Vec<HostAlias> {
    let Some(item) = fields.get("extra_hosts") else { return vec![] };
    if item.node.map().is_none() {
        let items = item.items();
        return items.iter().filter_map(|item| item.parse(syntax::host::host)).collect();
    }
    let entries = item.entries().into_iter();
    let hosts = entries.flat_map(|(name, item)| {
        let addresses = item.items_or_text();
        let hosts = addresses.iter().filter_map(|item| {
            item.parse(|address| syntax::host::host(&format!("{name}={address}")))
        });
        hosts.collect::<Vec<_>>()
    });
    hosts.collect()
}

fn dns_config(fields: &mut Fields) -> DnsConfig {
    let servers = fields.items("dns");
    let address =
        |item: &Item| item.parse(|text| text.parse().map_err(|_| "it must be an IP address"));
    DnsConfig {
        nameservers: servers.iter().filter_map(address).collect(),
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
    let domain = fields.text("domainname");
    if !domain.is_empty() {
        sysctls.insert(DOMAIN_NAME.into(), domain);
    }
    sysctls
}

fn privileges(fields: &mut Fields) -> Privileges {
    let mut privileges = Privileges::default();
    for item in fields.items("security_opt") {
        let read_profile = |path: &str| {
            let path = item.context.resolve(&item.node.position.file, path);
            let text = item.context.read_text(&path);
            text.map_err(|error| format!("{}: {error}", path.display()))
        };
        let option = item.parse(|text| match text {
            // Only a local container can expose the masked paths of `/proc` and `/sys`.
            UNCONFINED_PATHS if item.context.input.dialect == Dialect::Compose => {
                Ok(SecurityOption::UnconfinedPaths)
            }
            text => security_option(text, read_profile),
        });
        if let Some(option) = option {
            option.apply(&mut privileges);
        }
    }
    privileges
}
