//! The section `deploy`: number of tasks, updates, restarts and placement. It applies to a service
//! in a swarm, and in part to a local container.

use types::deployment::release::UpdateDefaults;
use types::network::EndpointMode;
use types::platform::same_architecture;
use types::preference::Preference;
use types::service::{ServiceMode, labels};
use types::task::{Placement, RestartCondition, RestartPolicy, TaskSpec};
use types::update::{FailureAction, UpdateConfig, UpdateOrder};
use types::{Platform, ServiceSpec, local};

use crate::fields::{Fields, Item};
use crate::limits;

/// Reads `deploy`, and the keys with the same meaning outside of it, into `spec` and `task`.
/// Returns the restart policy for a local container.
pub(crate) fn read_into(
    fields: &mut Fields,
    spec: &mut ServiceSpec,
    task: &mut TaskSpec,
) -> local::RestartPolicy {
    let scale = fields.number::<u64>("scale");
    let restart = fields.parse("restart", syntax::restart::restart_policy);
    let is_compose_stack = fields.item.context.is_compose_stack();
    let mut has_condition = false;
    let mut has_update_settings = false;
    let mut service_restart = None;
    let mut local_restart = None;
    if let Some(mut deploy) = fields.section("deploy") {
        spec.labels = deploy.labels("labels");
        crate::own_labels::check_deploy_labels(&deploy.item, &spec.labels);
        spec.mode = mode(&mut deploy, scale);
        spec.schedule = crate::own_labels::read_schedule(&deploy.item, spec);
        if deploy.choice("endpoint_mode", &["vip", "dnsrr"]) == Some("dnsrr") {
            spec.endpoint.mode = EndpointMode::Dnsrr;
        }
        let update = deploy.get("update_config");
        has_update_settings = update.is_some() || spec.labels.contains_key(labels::UPDATE_STEPS);
        if let Some(update) = &update
            && spec.mode.is_job()
        {
            update.error("a job has no updates: every change starts it again");
        }
        spec.update_config = update.as_ref().and_then(update_config).unwrap_or_default();
        spec.rollback_config =
            deploy.get("rollback_config").as_ref().and_then(update_config).unwrap_or_default();
        let (resources, devices) = limits::read_deploy_resources(&mut deploy);
        task.resources = resources;
        task.container.devices.extend(devices);
        let policy = deploy.get("restart_policy");
        (service_restart, local_restart) = policy.as_ref().and_then(restart_policy).unzip();
        // A policy without a condition only sets delays, so local containers prefer `restart`.
        has_condition = policy.is_some_and(|item| item.node.get("condition").is_some());
        if !has_condition && restart.is_some() {
            local_restart = None;
        }
        task.placement = deploy.section("placement").map(placement).unwrap_or_default();
        deploy.report_unknown_keys();
    } else {
        spec.mode = ServiceMode::Replicated { replicas: scale.unwrap_or(1) };
    }
    limits::apply_container_keys(fields, &mut task.resources);
    let platform = fields.get("platform");
    // An empty platform is ignored, because it usually comes from a variable that is not set.
    if let Some(item) = platform.filter(|item| item.node.text() != Some("")) {
        select_platform(&item, &mut task.placement);
    }
    // `deploy.restart_policy` takes precedence over `restart`.
    task.restart_policy =
        service_restart.or_else(|| restart.as_ref().map(service_policy)).unwrap_or_default();
    if is_compose_stack && !has_condition {
        // Without `restart`, a migration must be able to end, and a crashed server must return.
        let written = restart.as_ref().map(|policy| service_policy(policy).condition);
        task.restart_policy.condition = written.unwrap_or(RestartCondition::OnFailure);
    }
    if is_compose_stack && is_single(spec) && !has_update_settings {
        // A program often fails once while its database restarts, and a pause would protect no
        // other task. If it keeps failing, its release returns.
        spec.update_config.failure_action = FailureAction::Continue;
    }
    local_restart.or(restart).unwrap_or_default()
}

/// The settings of updates that a service of a stack with Compose's rules does not have itself.
pub(crate) fn update_defaults(item: &Item, spec: &ServiceSpec) -> UpdateDefaults {
    let has = |section: &str, key: &str| {
        let section = item.node.get("deploy").and_then(|deploy| deploy.get(section));
        section.and_then(|section| section.get(key)).and_then(|value| value.text()).is_some()
    };
    let rolls_back = spec.update_config.failure_action == FailureAction::Rollback;
    let selects_order = !has("update_config", "order");
    UpdateDefaults {
        returns: rolls_back || !has("update_config", "failure_action"),
        selects_order,
        selects_rollback_order: selects_order && !has("rollback_config", "order"),
    }
}

fn is_single(spec: &ServiceSpec) -> bool {
    matches!(spec.mode, ServiceMode::Replicated { replicas: 1 })
}

fn mode(deploy: &mut Fields, scale: Option<u64>) -> ServiceMode {
    let mode = deploy.choice("mode", &["replicated", "global", "replicated-job", "global-job"]);
    let replicas = deploy.number::<u64>("replicas");
    if let (Some(replicas), Some(scale)) = (replicas, scale)
        && replicas != scale
    {
        let message = "\"scale\" and \"deploy.replicas\" have different values: remove one of them";
        deploy.item.error(message);
    }
    let explicit_count = replicas.or(scale);
    let count = explicit_count.unwrap_or(1);
    if let Some(global @ ("global" | "global-job")) = mode
        && explicit_count.is_some()
    {
        let message = format!("a {global} service runs once on each node: remove \"replicas\"");
        deploy.item.error(message);
    }
    match mode {
        Some("replicated-job") => {
            ServiceMode::ReplicatedJob { max_concurrent: count, total_completions: count }
        }
        Some("global") => ServiceMode::Global {},
        Some("global-job") => ServiceMode::GlobalJob {},
        _ => ServiceMode::Replicated { replicas: count },
    }
}

fn update_config(item: &Item) -> Option<UpdateConfig> {
    let mut fields = item.fields()?;
    let default = UpdateConfig::default();
    let config = UpdateConfig {
        parallelism: fields.number("parallelism").unwrap_or(default.parallelism),
        delay: fields.duration("delay").unwrap_or_default(),
        failure_action: match fields.choice("failure_action", &["pause", "continue", "rollback"]) {
            Some("continue") => FailureAction::Continue,
            Some("rollback") => FailureAction::Rollback,
            _ => FailureAction::Pause,
        },
        // As in Docker, zero selects the default, which for `monitor` is not zero.
        monitor: fields
            .duration("monitor")
            .filter(|time| !time.is_zero())
            .unwrap_or(default.monitor),
        max_failure_ratio: fields.parse("max_failure_ratio", ratio).unwrap_or_default(),
        order: match fields.choice("order", &["stop-first", "start-first"]) {
            Some("start-first") => UpdateOrder::StartFirst,
            _ => UpdateOrder::StopFirst,
        },
    };
    fields.report_unknown_keys();
    Some(config)
}

fn ratio(text: &str) -> Result<f32, &'static str> {
    let ratio = text.parse::<f32>().ok().filter(|ratio| (0.0..=1.0).contains(ratio));
    ratio.ok_or("it must be a number from 0 to 1")
}

/// Reads `restart_policy`, and returns it in two forms: for a service and for a local container.
fn restart_policy(item: &Item) -> Option<(RestartPolicy, local::RestartPolicy)> {
    let mut fields = item.fields()?;
    let default = RestartPolicy::default();
    // Docker Compose also takes the values of `restart`.
    let conditions: &[&str] = if item.context.follows_compose() {
        &["any", "on-failure", "none", "always", "unless-stopped", "no"]
    } else {
        &["any", "on-failure", "none"]
    };
    let condition = fields.choice("condition", conditions);
    let policy = RestartPolicy {
        condition: match condition {
            Some("none" | "no") => RestartCondition::None,
            Some("on-failure") => RestartCondition::OnFailure,
            _ => RestartCondition::Any,
        },
        delay: fields.duration("delay").unwrap_or(default.delay),
        max_attempts: fields.number("max_attempts").unwrap_or_default(),
        window: fields.duration("window").unwrap_or_default(),
    };
    fields.report_unknown_keys();
    let local_condition = match policy.condition {
        _ if condition == Some("unless-stopped") => local::RestartCondition::UnlessStopped,
        RestartCondition::None => local::RestartCondition::No,
        RestartCondition::OnFailure => local::RestartCondition::OnFailure,
        RestartCondition::Any => local::RestartCondition::Always,
    };
    let max_retries = match policy.condition {
        RestartCondition::OnFailure => u32::try_from(policy.max_attempts).unwrap_or(u32::MAX),
        RestartCondition::None | RestartCondition::Any => 0,
    };
    Some((policy, local::RestartPolicy { condition: local_condition, max_retries }))
}

fn service_policy(policy: &local::RestartPolicy) -> RestartPolicy {
    RestartPolicy {
        condition: match policy.condition {
            local::RestartCondition::No => RestartCondition::None,
            local::RestartCondition::OnFailure => RestartCondition::OnFailure,
            local::RestartCondition::Always | local::RestartCondition::UnlessStopped => {
                RestartCondition::Any
            }
        },
        max_attempts: policy.max_retries.into(),
        ..RestartPolicy::default()
    }
}

fn placement(mut fields: Fields) -> Placement {
    let constraints = fields.items_or_text("constraints");
    let preferences = fields.items_or_text("preferences");
    let placement = Placement {
        constraints: constraints.iter().filter_map(Item::valid_text).collect(),
        preferences: preferences.iter().filter_map(spread_preference).collect(),
        max_replicas: fields.number("max_replicas_per_node").unwrap_or_default(),
        platforms: vec![],
    };
    fields.report_unknown_keys();
    placement
}

/// Reads `spread: LABEL`. It is dropped with a warning if it does not name a label of nodes.
fn spread_preference(item: &Item) -> Option<Preference> {
    let mut fields = item.fields()?;
    let spread = fields.required("spread")?;
    fields.report_unknown_keys();
    let preference = Preference::from(spread.text()?);
    if let Err(error) = preference.value() {
        spread.warn_ineffective(format_args!("it has no effect: {error}"));
        return None;
    }
    Some(preference)
}

/// Applies the key `platform`. A stack gets constraints, because managers overwrite the platforms
/// of a placement with those of the image. A local container must match this machine.
fn select_platform(item: &Item, placement: &mut Placement) {
    let Some(Platform { os, architecture, .. }) = item.parse(parse_platform) else { return };
    let host = Platform::current();
    if !item.context.is_local() {
        placement.constraints.extend([
            format!("node.platform.os=={os}").into(),
            format!("node.platform.arch=={architecture}").into(),
        ]);
    } else if os != host.os || !same_architecture(&architecture, &host.architecture) {
        item.reject_unsupported(format_args!(
            "this machine runs images for {}/{}: remove it",
            host.os, host.architecture
        ));
    }
}

/// Parses `linux/arm64`. A third part, as in `linux/arm64/v8`, is ignored.
fn parse_platform(text: &str) -> Result<Platform, &'static str> {
    let mut parts = text.split('/');
    match (parts.next(), parts.next()) {
        (Some(os), Some(architecture)) if !os.is_empty() && !architecture.is_empty() => {
            Ok(Platform::new(os, architecture))
        }
        _ => Err("it must be OS/ARCHITECTURE, such as linux/arm64"),
    }
}
