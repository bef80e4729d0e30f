//! One sentence for each kind of event, and for each entry of the audit log.

use itertools::Itertools as _;
use types::id::short_id;
use types::task::TaskCause;
use types::{Event, EventKind};

use crate::changes::{abbreviated, image_change, key, snake_case};
use crate::tasks::ending;
use crate::without_digest;

/// The label by which the events of a task's container are recognized.
const TASK_LABEL: &str = "com.docker.swarm.task.id";
/// The IDs of containers and images have 64 digits.
const LONG_ID_LEN: usize = 64;

/// The requests whose names alone would not describe them well.
const REQUESTS: [(&str, &str); 14] = [
    ("Backup", "saved the swarm to a file"),
    ("FetchSwarm", "read a backup of the swarm"),
    ("ForceNewCluster", "forced a new swarm"),
    ("GetUnlockKey", "read the unlock key"),
    ("Init", "created a swarm"),
    ("Join", "joined a swarm"),
    ("Leave", "left the swarm"),
    ("LoginRegistry", "stored a registry login"),
    ("LogoutRegistry", "removed a registry login"),
    ("Reboot", "rebooted a node"),
    ("RotateRoot", "rotated the root certificate"),
    ("RunBackup", "started a backup"),
    ("Setup", "set up backups"),
    ("VerifyNetworks", "checked the nodes and their networks"),
];

const DEPLOYING_REQUESTS: [&str; 5] =
    ["CreateService", "DeployStack", "RollbackStack", "RollbackStackData", "UpdateService"];

/// The verbs whose past tense does not simply end in `ed`.
const PAST_TENSES: [(&str, &str); 12] = [
    ("build", "built"),
    ("commit", "committed"),
    ("delete", "removed"),
    ("destroy", "removed"),
    ("get", "read"),
    ("login", "logged in to"),
    ("read", "read"),
    ("run", "ran"),
    ("set", "set"),
    ("stop", "stopped"),
    ("tag", "tagged"),
    ("untag", "untagged"),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Weight {
    /// One of the many steps of a normal operation, such as the start of a task.
    Routine,
    Notable,
    Failure,
}

/// The sentence for an event, without the node of a task, so that repetitions are equal.
#[must_use]
pub fn sentence(event: &Event) -> (Weight, String) {
    let name = object_name(event);
    match (event.kind, event.action.as_str()) {
        (_, "missed") => {
            (Weight::Failure, format!("events are missing: {}", event.attribute("cause")))
        }
        (EventKind::Audit, _) => of_audit(event),
        (_, "backup_ok") => (Weight::Notable, format!("the backups of {name} work again")),
        (_, "backup_late") => failure(format!("the backup of {name} is late"), event),
        (_, "backup_failed") => failure(format!("the backup of {name} failed"), event),
        (_, "restore_failed") => failure(format!("the restore of {name} failed"), event),
        (_, "failover") => (Weight::Failure, format!("{name} fails over to its last backup")),
        (_, "certificate") => {
            let host = event.attribute("host");
            match event.attribute("error") {
                "" => (Weight::Notable, format!("{host} received a certificate")),
                _ => failure(format!("{host} received no certificate"), event),
            }
        }
        (EventKind::Task, _) => of_task(event, name),
        (EventKind::Service, "update") => of_service(event, name),
        // A node only reports its hostname afterward.
        (EventKind::Node, "create") => (Weight::Notable, "a node joined the swarm".to_owned()),
        (EventKind::Node, "update") => of_node(event, name),
        (EventKind::Container, _) => of_container(event, name),
        (kind, "prune") => (Weight::Notable, format!("unused {kind}s were removed")),
        (kind, action) => {
            let is_step = matches!(action, "connect" | "disconnect" | "mount" | "unmount");
            let weight = if is_step { Weight::Routine } else { Weight::Notable };
            (weight, format!("{kind} {name} was {}", past(action)))
        }
    }
}

/// The name of a user in the audit log: `root` for `user 0`, and `ada` for `user 1000 (ada)`.
#[must_use]
pub fn user_name(user: &str) -> &str {
    let name =
        user.strip_prefix("user ").and_then(|rest| rest.split_once(" (")?.1.strip_suffix(')'));
    if user == "user 0" { "root" } else { name.unwrap_or(user) }
}

fn object_name(event: &Event) -> &str {
    let name = Some(event.attribute("name")).filter(|name| !name.is_empty()).unwrap_or(&event.id);
    let id = name.trim_start_matches("sha256:");
    if id.len() == LONG_ID_LEN && id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return short_id(id);
    }
    // The name of a task's container ends with its ID, whose start tells the tasks of a slot apart.
    match name.rsplit_once('.').filter(|(_, id)| id.parse::<types::TaskId>().is_ok()) {
        Some((task, id)) => &name[..task.len() + 1 + short_id(id).len()],
        None => without_digest(name),
    }
}

fn failure(text: String, event: &Event) -> (Weight, String) {
    let error = event.attribute("error");
    (Weight::Failure, if error.is_empty() { text } else { format!("{text}: {error}") })
}

fn past(verb: &str) -> String {
    if let Some((_, past)) = PAST_TENSES.iter().find(|(present, _)| *present == verb) {
        return (*past).to_owned();
    }
    match verb.strip_suffix('y').filter(|stem| !stem.ends_with('o')) {
        Some(stem) => format!("{stem}ied"),
        None => format!("{}ed", verb.trim_end_matches('e')),
    }
}

fn of_task(event: &Event, task: &str) -> (Weight, String) {
    let is_candidate = event.attribute("trial.side") == "candidate";
    let name =
        format!("{task}{}", if is_candidate { types::task_key::CANDIDATE_SUFFIX } else { "" });
    match event.attribute("state.new") {
        "failed" => {
            // As in Docker, an event only has texts.
            let error = event.attribute("error");
            (Weight::Failure, format!("{name} {}", ending(TaskCause::of_error(error), error)))
        }
        "rejected" => failure(format!("{name} could not start"), event),
        "complete" => (Weight::Notable, format!("{name} completed")),
        "running" => (Weight::Routine, format!("{name} started")),
        "shutdown" => (Weight::Routine, format!("{name} stopped")),
        state => (Weight::Routine, format!("{name} was {state}")),
    }
}

fn of_service(event: &Event, name: &str) -> (Weight, String) {
    let get = |attribute| event.attribute(attribute);
    let text = match (get("updatestate.new"), get("trial.state")) {
        ("paused", _) => return (Weight::Failure, format!("the update of {name} is paused")),
        ("rollback_paused", _) => {
            return (Weight::Failure, format!("the rollback of {name} is paused"));
        }
        ("rollback_started", _) => format!("{name} is rolling back"),
        ("rollback_completed", _) => format!("the rollback of {name} completed"),
        ("completed", _) => format!("the update of {name} completed"),
        _ if !get("image.new").is_empty() => {
            let [old, new] = image_change(get("image.old"), get("image.new"));
            format!("{name} is updating: {old} → {new}")
        }
        _ if !get("replicas.new").is_empty() => {
            let scaled =
                format!("{name} was scaled: {} → {}", get("replicas.old"), get("replicas.new"));
            let reason = get("autoscale.reason");
            if reason.is_empty() { scaled } else { format!("{scaled} ({reason})") }
        }
        (_, "running" | "waiting") => format!(
            "the candidates of {name} reached step {} with {}% of the traffic",
            get("trial.step"),
            get("trial.share")
        ),
        ("updating", _) => format!("{name} is updating"),
        (_, "") if !get("rebalance.slots").is_empty() => format!("{name} is rebalancing"),
        (_, "") => format!("service {name} was changed"),
        _ => return (Weight::Routine, format!("the update of {name} advanced")),
    };
    (Weight::Notable, text)
}

fn of_node(event: &Event, name: &str) -> (Weight, String) {
    let get = |attribute| event.attribute(attribute);
    let (weight, change) = match (get("state.new"), get("availability.new"), get("role.new")) {
        (state @ ("down" | "disconnected"), ..) => (Weight::Failure, format!("is {state}")),
        ("unknown", ..) => (Weight::Routine, "has not reported to this leader".to_owned()),
        ("", "", "") => (Weight::Notable, "was changed".to_owned()),
        ("", "", role) => (Weight::Notable, format!("became a {role}")),
        ("", availability, _) => (Weight::Notable, format!("was set to {availability}")),
        (state, ..) => (Weight::Notable, format!("is {state}")),
    };
    (weight, format!("node {name} {change}"))
}

fn of_container(event: &Event, name: &str) -> (Weight, String) {
    let (action, detail) = event.action.split_once(": ").unwrap_or((&event.action, ""));
    let code = event.attribute("exitCode");
    let (weight, change) = match action {
        "prune" => return (Weight::Notable, "stopped containers were removed".to_owned()),
        "die" if code == "0" => (Weight::Notable, "exited with code 0".to_owned()),
        "die" => (Weight::Failure, format!("exited with code {code}")),
        "oom" => (Weight::Failure, "ran out of memory".to_owned()),
        "health_status" if detail == "unhealthy" => (Weight::Failure, "is unhealthy".to_owned()),
        "health_status" => (Weight::Notable, format!("is {detail}")),
        "exec_create" => (Weight::Routine, format!("prepares to run `{detail}`")),
        "exec_start" => (Weight::Routine, format!("runs `{detail}`")),
        "exec_die" => (Weight::Routine, format!("has run a command, with exit code {code}")),
        "archive-path" => (Weight::Routine, "sent files".to_owned()),
        "extract-to-dir" => (Weight::Routine, "received files".to_owned()),
        "kill" => (Weight::Routine, format!("received signal {}", event.attribute("signal"))),
        "create" | "attach" | "detach" | "stop" => {
            (Weight::Routine, format!("was {}", past(action)))
        }
        _ => (Weight::Notable, format!("was {}", past(action))),
    };
    // The event of the task says the same.
    let is_of_task = event.attributes.contains_key(TASK_LABEL);
    (if is_of_task { Weight::Routine } else { weight }, format!("container {name} {change}"))
}

fn of_audit(event: &Event) -> (Weight, String) {
    let get = |attribute| event.attribute(attribute);
    let user = user_name(get("user"));
    let name = if get("name").is_empty() { "" } else { object_name(event) };
    let subject = get("subject");
    let (weight, deed) = match event.action.as_str() {
        "refuse" => return failure(format!("{user} was refused"), event),
        "fail" => return failure(format!("{user} {}, but it failed", request(event, name)), event),
        "request" => (Weight::Notable, request(event, name)),
        "exec_start" => (Weight::Notable, format!("ran `{subject}` in {name}")),
        "attach" => (Weight::Notable, format!("attached to {name}")),
        "forward_start" => (Weight::Notable, format!("forwarded {subject} to {name}")),
        "copy_from_start" => (Weight::Notable, format!("copied {subject} from {name}")),
        "copy_to_start" => (Weight::Notable, format!("copied files to {subject} in {name}")),
        "build_end" => (Weight::Routine, "ended a build".to_owned()),
        "build_start" => (Weight::Notable, format!("built {subject}")),
        // Such a request can also raise the feature level, and its objects have their own entries.
        "update" if get("type") == "cluster" && DEPLOYING_REQUESTS.contains(&get("request")) => {
            (Weight::Routine, "changed the swarm for a deployment".to_owned())
        }
        "create" | "update" | "remove" => (Weight::Notable, change(event, name)),
        _ => (Weight::Routine, format!("ended a session in {name}")),
    };
    (weight, format!("{user} {}", deed.trim_end()))
}

/// Describes a change of an object of the swarm.
fn change(event: &Event, name: &str) -> String {
    let get = |attribute| event.attribute(attribute);
    let kind = get("type");
    let object = format!("{kind} {name}");
    // Each move is `VOLUME:NODE_ID`.
    let volumes = get("moved").split(", ").filter_map(|moved| Some(moved.split_once(':')?.0));
    let volumes = abbreviated(volumes.map(str::to_owned).collect());
    let keys = get("changed")
        .split(", ")
        .filter(|path| !path.is_empty())
        .filter_map(|path| key(kind, path));
    let keys = abbreviated(keys.collect());
    let values = values(event);
    match (get("request"), event.action.as_str()) {
        ("RollbackStackData", _) if kind == "stack" => {
            format!("rolled back {object} with its data")
        }
        _ if !get("restores").is_empty() => format!("rolled back {object}{values}"),
        ("RollbackStack", "update") => format!("rolled back {object}"),
        ("DeployStack", _) if kind == "stack" => format!("deployed {object}"),
        ("StopStack", _) => format!("stopped {object}"),
        ("StartStack", _) => format!("started {object}"),
        ("Promote", _) => format!("promoted {object}"),
        ("Rebalance", _) => format!("rebalanced {object}"),
        ("RunJob", _) => format!("ran job {name}"),
        ("RestoreService", _) if !volumes.is_empty() => format!("restored volume {volumes}"),
        _ if !volumes.is_empty() => format!("moved volume {volumes}"),
        _ if !get("abandoned").is_empty() => format!("abandoned volume {}", get("abandoned")),
        (_, "update") if keys == "restarts" => format!("restarted {object}"),
        (_, "update") if keys == "deploy.replicas" => format!("scaled {object}{values}"),
        (_, "update") if !keys.is_empty() => format!("changed {keys} of {object}{values}"),
        _ if kind == "cluster" => request(event, name),
        (_, action) => format!("{} {object}", past(action)),
    }
}

/// The old and new values in an entry of the audit log, such as ` (web:1 → web:2)`, or nothing.
fn values(event: &Event) -> String {
    let pairs = ["image", "replicas", "availability", "role"].into_iter().filter_map(|name| {
        let [old, new] = ["old", "new"].map(|side| event.attribute(&format!("{name}.{side}")));
        (!new.is_empty()).then(|| image_change(old, new).join(" → "))
    });
    let pairs: Vec<_> = pairs.collect();
    if pairs.is_empty() { String::new() } else { format!(" ({})", pairs.join(", ")) }
}

/// Describes a request by its name: an RPC such as `CreateJoinToken`, or a call of Docker's API such
/// as `POST /containers/{id}/start`.
fn request(event: &Event, name: &str) -> String {
    let request = event.attribute("request");
    if let Some((_, deed)) = REQUESTS.iter().find(|(known, _)| *known == request) {
        return (*deed).to_owned();
    }
    // These requests get a further entry for each volume that they have changed.
    match (request, event.attribute("volume")) {
        ("RemoveOfStack", "") => return format!("asked a node to remove the volumes of {name}"),
        ("RemoveOfStack", volume) => return format!("removed volume {volume} of stack {name}"),
        ("RestoreFromTrash", "") => return format!("asked for entry {name} of the trash"),
        ("RestoreFromTrash", volume) => return format!("restored volume {volume} from the trash"),
        _ => {}
    }
    let words = match request.split_once(" /") {
        Some(("POST", path)) => path.rsplit('/').next().unwrap_or(path).to_owned(),
        Some((method, _)) => method.to_lowercase(),
        None => snake_case(request),
    };
    let kind = event.attribute("type");
    let (verb, noun) = words.split_once('_').unwrap_or((&words, kind));
    let noun = match noun {
        _ if verb == "prune" => format!("{noun}s"),
        "cluster" | "daemon" if name.is_empty() => "the swarm".to_owned(),
        "daemon" => String::new(),
        _ => noun.replace('_', " "),
    };
    let deed = past(verb);
    [&deed, &noun, name].into_iter().filter(|part| !part.is_empty()).join(" ")
}

#[cfg(test)]
mod tests {
    use types::Timestamp;

    use super::*;

    /// Each line has the kind and the action, the attributes, and the weight with the sentence.
    const TABLE: &str = "\
audit update | type=service;name=web;restores=2;changed=Labels | Notable root rolled back service web
audit update | type=service;name=web;changed=TaskTemplate.ContainerSpec.Image, Labels.com.docker.stack.image | Notable root changed image of service web
audit update | type=service;name=web;changed=Mode.Replicated.Replicas;user=user 7 (ada) | Notable ada scaled service web
audit update | type=service;name=web;request=Promote;user=client ci | Notable client ci promoted service web
audit update | type=node;name=n2;changed=Availability | Notable root changed availability of node n2
audit update | type=cluster;request=MoveVolume;moved=data:abc | Notable root moved volume data
audit update | type=service;name=web;changed=Mode.Replicated.Replicas;replicas.old=1;replicas.new=3 | Notable root scaled service web (1 → 3)
audit update | type=cluster;name=ci;request=CreateClient | Notable root created client ci
audit update | type=cluster;request=CreateJoinToken | Notable root created join token
audit update | type=stack;name=shop;request=DeployStack | Notable root deployed stack shop
audit remove | type=secret;name=key | Notable root removed secret key
audit request | type=daemon;request=VerifyNetworks | Notable root checked the nodes and their networks
audit request | type=container;name=db;request=Start | Notable root started container db
audit request | type=container;name=db;request=POST /containers/{id}/stop | Notable root stopped container db
audit request | type=image;name=web:1;request=DELETE /images/{name} | Notable root removed image web:1
audit request | type=volume;name=wiki;request=RemoveOfStack | Notable root asked a node to remove the volumes of wiki
audit request | type=volume;name=wiki;request=RemoveOfStack;volume=wiki_db | Notable root removed volume wiki_db of stack wiki
audit request | type=volume;name=7f6c;request=RestoreFromTrash;volume=db | Notable root restored volume db from the trash
audit fail | type=volume;name=a;request=Remove;error=in use | Failure root removed volume a, but it failed: in use
audit exec_start | name=web.1.0000000000000000000000001;subject=sh | Notable root ran `sh` in web.1.000000000000
task update | name=a.1;state.new=failed;error=task: non-zero exit (1) | Failure a.1 exited with code 1
task update | name=a.1;state.new=assigned | Routine a.1 was assigned
service update | name=web;image.old=web:1@sha256:0;image.new=web:2 | Notable web is updating: web:1 → web:2
service update | name=web;updatestate.new=paused | Failure the update of web is paused
service backup_failed | name=db.1;error=full | Failure the backup of db.1 failed: full
node update | name=n2;state.new=down | Failure node n2 is down
container die | name=solo;exitCode=3 | Failure container solo exited with code 3
container die | name=a.1;exitCode=3;com.docker.swarm.task.id=x | Routine container a.1 exited with code 3
volume destroy | name=data | Notable volume data was removed";

    #[test]
    fn each_kind_of_event_has_a_sentence() {
        for line in TABLE.lines() {
            let [start, attributes, expected] = line.split(" | ").collect::<Vec<_>>()[..] else {
                panic!("{line} must have three columns");
            };
            let (kind, action) = start.split_once(' ').unwrap();
            let event = Event::local(Timestamp(1), kind.parse().unwrap(), action, "id");
            let pairs = attributes.split(';').map(|pair| pair.split_once('=').unwrap());
            let event = pairs
                .fold(event.with("user", "user 0"), |event, (name, value)| event.with(name, value));
            let (weight, text) = sentence(&event);
            assert_eq!(format!("{weight:?} {text}"), expected);
        }
    }
}
