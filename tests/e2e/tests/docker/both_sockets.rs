//! `swarmctl` and Docker's API answer the same questions about one machine in the same way.

use Kind::{Container, Image, Network, Volume};
use harness::Node;
use harness::docker::http::request;
use harness::image::ImageRecipe;
use serde_json::{Map, Value};

use crate::docker::containers::lab_for_containers;

/// The length of an abbreviated ID, in digits.
const SHORT_ID_LEN: usize = 12;

/// The names or the ID in an answer, or `None` if the request was refused.
type Answer = Option<String>;

#[derive(Clone, Copy, Debug)]
enum Kind {
    Container,
    Image,
    Volume,
    Network,
}

/// Commands that create the objects, in this order. `~` stands for a space inside an argument.
const OBJECTS: &[&str] = &[
    "run --name seed busybox:1 /bin/busybox true",
    "commit --change LABEL~team=shop seed shop/web:1",
    "commit --change LABEL~team=blog seed",
    "network create --label team=shop front",
    "network create idle",
    "volume create --label team=shop data",
    "volume create idle",
    "run -d --name web --network front -v data:/data -p 8080:80 --expose 90 \
     shop/web:1 /bin/busybox sleep 1000",
    "create --name new busybox:1",
];

/// Filters, and the names that they select, or `None` if they are invalid. `$web` and `$front`
/// stand for the IDs of that container and that network.
#[rustfmt::skip]
const LISTS: &[(Kind, &str, Option<&str>)] = &[
    (Container, "", Some("new seed web")),
    // `shop/web:1`, the image of `web`, was committed from a container of `busybox:1`.
    (Container, "ancestor=busybox:1", Some("new seed web")),
    (Container, "before=web", Some("seed")),
    (Container, "since=web", Some("new")),
    (Container, "exited=0", Some("seed")),
    (Container, "expose=90", Some("web")),
    (Container, "publish=8080", Some("web")),
    (Container, "health=none", Some("new seed web")),
    (Container, "id=$web", Some("web")),
    (Container, "is-task=true", Some("")),
    (Container, "label=team=shop", Some("web")),
    (Container, "name=^we name=eed", Some("seed web")),
    (Container, "network=front", Some("web")),
    (Container, "network=$front", Some("web")),
    (Container, "status=created", Some("new")),
    (Container, "volume=data", Some("web")),
    (Container, "volume=/data", Some("web")),
    (Container, "status=up", None),
    (Container, "since=nothing", None),
    (Container, "color=red", None),
    (Image, "", Some("<none>:<none> busybox:1 shop/web:1")),
    (Image, "before=shop/web:1", Some("busybox:1")),
    (Image, "since=shop/web:1", Some("<none>:<none>")),
    (Image, "dangling=true", Some("<none>:<none>")),
    (Image, "label=team=shop", Some("shop/web:1")),
    (Image, "label!=team", Some("busybox:1")),
    (Image, "reference=*", Some("busybox:1")),
    (Image, "reference=*/w?b:[0-9]", Some("shop/web:1")),
    (Image, "reference=docker.io/library/busybox", Some("busybox:1")),
    (Image, "label=team until=1h", Some("")),
    (Image, "label=team=shop until=2100-01-01", Some("shop/web:1")),
    (Image, "reference=[", None),
    (Image, "before=nothing", None),
    (Image, "until=soon", None),
    (Volume, "", Some("data idle")),
    (Volume, "dangling=true", Some("idle")),
    (Volume, "driver=local", Some("data idle")),
    (Volume, "label=team", Some("data")),
    (Volume, "name=dl", Some("idle")),
    (Volume, "dangling=maybe", None),
    (Network, "", Some("bridge front host idle none")),
    (Network, "dangling=true", Some("idle")),
    (Network, "driver=bridge", Some("bridge front idle")),
    (Network, "driver=null", Some("none")),
    (Network, "id=$front", Some("front")),
    // The predefined networks have fixed IDs, and that of `bridge` consists of zeros.
    (Network, "id=000000000000", Some("bridge")),
    (Network, "label=team", Some("front")),
    (Network, "name=ron", Some("front")),
    (Network, "scope=Local type=custom", Some("front idle")),
    (Network, "type=other", None),
];

/// Objects to look up by name, by ID and by short ID.
const NAMES: [(Kind, &str); 6] = [
    (Container, "web"),
    (Image, "shop/web:1"),
    (Volume, "data"),
    (Network, "front"),
    (Network, "bridge"),
    (Network, "host"),
];

/// Removals that fail: the object, the HTTP status of Docker's API, and a text in both errors.
const REMOVALS: [(Kind, &str, u16, &str); 9] = [
    (Container, "nothing", 404, "No such container"),
    (Container, "web", 409, "running"),
    (Image, "nothing", 404, "nothing"),
    (Image, "shop/web:1", 409, "web uses it"),
    (Volume, "nothing", 404, "nothing"),
    (Volume, "data", 409, "web"),
    (Network, "nothing", 404, "not found"),
    (Network, "front", 403, "front"),
    (Network, "bridge", 403, "pre-defined"),
];

struct Prune {
    kind: Kind,
    /// A command that creates an unused object.
    create: &'static str,
    /// Filters with which a prune keeps that object.
    keeping: &'static str,
    /// Filters with which a prune removes only that object.
    removing: &'static str,
}

#[rustfmt::skip]
const PRUNES: [Prune; 4] = [
    Prune { kind: Container, create: "create --name old --label old=1 busybox:1",
            keeping: "label=old until=1h", removing: "label=old" },
    Prune { kind: Image, create: "commit --change LABEL~old=1 seed old:1",
            keeping: "dangling=false label=old until=1h", removing: "dangling=false label=old" },
    Prune { kind: Volume, create: "volume create --label old=1 old",
            keeping: "all=true label=old label!=old=1", removing: "all=true label=old" },
    Prune { kind: Network, create: "network create --label old=1 old",
            keeping: "label=old until=1h", removing: "label=old until=2100-01-01" },
];

#[test]
fn both_sockets_give_the_same_answers() {
    let Some(mut lab) = lab_for_containers(&[]) else { return };
    lab.add_node().unwrap();
    let node = lab.node(0);
    node.start_daemon().unwrap();
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    for command in OBJECTS {
        ctl(node, command).unwrap();
    }
    let differences =
        [compare_lists(node), compare_lookups(node), compare_removals(node), compare_prunes(node)]
            .concat();
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

fn compare_lists(node: &Node) -> Vec<String> {
    let web = Container.id(node, "web");
    let front = Network.id(node, "front");
    let mut differences = vec![];
    for (kind, filters, expected) in LISTS {
        let filters = filters.replace("$web", &web).replace("$front", &front);
        let answers = kind.list(node, &filters);
        if answers.iter().any(|answer| answer.as_deref() != *expected) {
            differences.push(format!("{kind:?} {filters}: {answers:?} instead of {expected:?}"));
        }
    }
    differences
}

fn compare_lookups(node: &Node) -> Vec<String> {
    let mut differences = vec![];
    for (kind, name) in NAMES {
        let id = kind.id(node, name);
        let short_id: String =
            id.trim_start_matches("sha256:").chars().take(SHORT_ID_LEN).collect();
        let found = Some(id.clone());
        let lookups = [(name, &found), (&id, &found), (&short_id, &found), ("nothing", &None)];
        for (key, expected) in lookups {
            let answers = kind.find(node, key);
            if answers.iter().any(|answer| answer != expected) {
                differences.push(format!("{kind:?} {key}: {answers:?} instead of {expected:?}"));
            }
        }
        let listed = ctl(node, &format!("{} ls -q", kind.noun())).unwrap();
        if !listed.lines().any(|line| line == short_id) {
            differences.push(format!("{kind:?} {name}: {short_id} is not in {listed:?}"));
        }
    }
    differences
}

fn compare_removals(node: &Node) -> Vec<String> {
    let mut differences = vec![];
    for (kind, key, status, expected_text) in REMOVALS {
        let by_ctl = ctl(node, &format!("{} rm {key}", kind.noun()));
        let response = request(node, &format!("DELETE /{}s/{key}", kind.noun()), "").unwrap();
        let text = response.text();
        let is_refused = by_ctl.as_ref().is_err_and(|error| error.contains(expected_text));
        if !is_refused || response.status != status || !text.contains(expected_text) {
            differences.push(format!("rm {kind:?} {key}: {by_ctl:?}, {} {text}", response.status));
        }
    }
    differences
}

fn compare_prunes(node: &Node) -> Vec<String> {
    let mut differences = vec![];
    for Prune { kind, create, keeping, removing } in PRUNES {
        let lists_before = kind.list(node, "");
        for prune in [Kind::prune_by_ctl, Kind::prune_by_api] {
            ctl(node, create).unwrap();
            let lists_with_object = kind.list(node, "");
            assert_ne!(lists_with_object, lists_before, "{create}");
            for (filters, expected) in [(keeping, &lists_with_object), (removing, &lists_before)] {
                prune(kind, node, filters);
                let remaining = kind.list(node, "");
                if remaining != *expected {
                    differences.push(format!(
                        "prune {kind:?} {filters}: {remaining:?} instead of {expected:?}"
                    ));
                    // The objects now differ from what the later cases expect.
                    return differences;
                }
            }
        }
    }
    differences
}

impl Kind {
    fn noun(self) -> &'static str {
        match self {
            Container => "container",
            Image => "image",
            Volume => "volume",
            Network => "network",
        }
    }

    /// The sorted names in the lists of `swarmctl` and of Docker's API.
    fn list(self, node: &Node, filters: &str) -> [Answer; 2] {
        let (flags, path_prefix) = match self {
            Container => ("--format {{.Names}} --all", "/containers/json?all=1&"),
            Image => ("--format {{.Repository}}:{{.Tag}}", "/images/json?"),
            Volume => ("--format {{.Name}}", "/volumes?"),
            Network => ("--format {{.Name}}", "/networks?"),
        };
        let by_ctl = ctl(node, &format!("{} ls {flags}{}", self.noun(), filter_flags(filters)));
        let by_api = get(node, &format!("{path_prefix}{}", filter_parameter(filters)));
        [
            by_ctl.ok().map(|text| sorted_text(text.lines().collect())),
            by_api.map(|list| self.names_in(&list)),
        ]
    }

    /// The sorted names in a list of Docker's API, which only wraps the array for volumes.
    fn names_in(self, list: &Value) -> String {
        let objects = list.get("Volumes").unwrap_or(list).as_array().unwrap();
        let names = objects.iter().map(|object| match self {
            Container => object["Names"][0].as_str().unwrap().trim_start_matches('/'),
            Image => object["RepoTags"][0].as_str().unwrap_or("<none>:<none>"),
            Volume | Network => object["Name"].as_str().unwrap(),
        });
        sorted_text(names.collect())
    }

    /// The ID of an object according to `swarmctl` and to Docker's API.
    fn find(self, node: &Node, key: &str) -> [Answer; 2] {
        let (field, suffix) = match self {
            Container | Image => ("Id", "/json"),
            Volume => ("Name", ""),
            Network => ("Id", ""),
        };
        let noun = self.noun();
        let by_ctl = ctl(node, &format!("{noun} inspect --format {{{{.{field}}}}} {key}"));
        let by_api = get(node, &format!("/{noun}s/{key}{suffix}"));
        [
            by_ctl.ok().map(|id| id.trim().to_owned()),
            by_api.map(|object| object[field].as_str().unwrap().to_owned()),
        ]
    }

    /// The ID of an existing object, according to `swarmctl`.
    fn id(self, node: &Node, name: &str) -> String {
        let [by_ctl, _by_api] = self.find(node, name);
        by_ctl.unwrap()
    }

    fn prune_by_ctl(self, node: &Node, filters: &str) {
        ctl(node, &format!("{} prune --force{}", self.noun(), filter_flags(filters))).unwrap();
    }

    fn prune_by_api(self, node: &Node, filters: &str) {
        let call = format!("POST /{}s/prune?{}", self.noun(), filter_parameter(filters));
        let response = request(node, &call, "").unwrap();
        assert_eq!(response.status, 200, "{filters}: {}", response.text());
    }
}

/// Runs `swarmctl`, and returns its output or its error. `~` stands for a space inside an argument.
fn ctl(node: &Node, line: &str) -> Result<String, String> {
    let unescaped: Vec<String> = line.split(' ').map(|arg| arg.replace('~', " ")).collect();
    let args: Vec<&str> = unescaped.iter().map(String::as_str).collect();
    let output = node.ctl_command(&args).output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

/// The JSON at a path of Docker's API, or `None` if the request is refused.
fn get(node: &Node, path: &str) -> Option<Value> {
    let response = request(node, &format!("GET {path}"), "").unwrap();
    assert!(response.status < 500, "{path}: {}", response.text());
    (response.status == 200).then(|| response.json().unwrap())
}

fn filter_flags(filters: &str) -> String {
    filters.split_whitespace().flat_map(|filter| [" --filter ", filter]).collect()
}

/// The parameter `filters` of Docker's API: `label=a` becomes `{"label":{"a":true}}`, encoded.
fn filter_parameter(filters: &str) -> String {
    let mut keys = Map::new();
    for filter in filters.split_whitespace() {
        let (key, value) = filter.split_once('=').unwrap();
        keys.entry(key).or_insert(Value::Null)[value] = true.into();
    }
    let json = Value::Object(keys).to_string();
    let encoded: Vec<String> = json.bytes().map(|byte| format!("%{byte:02X}")).collect();
    format!("filters={}", encoded.concat())
}

fn sorted_text(mut names: Vec<&str>) -> String {
    names.sort_unstable();
    names.join(" ")
}
