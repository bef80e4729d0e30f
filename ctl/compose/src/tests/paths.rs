//! Under Compose's rules, paths beside the files become volumes.

use types::ServiceSpec;
use types::container_spec::{BindOptions, Mount, MountKind};
use types::secret::CONFIG_BYTES_MAX;
use types::stack::volumes::unnamed_volume;

use super::*;
use crate::Deployed;

/// A project whose service mounts `sources`, which spaces separate. Only `conf/a.conf` exists.
fn mounting(sources: &str) -> FakeSource {
    let entries = sources.split(' ').enumerate();
    let mounts: Vec<_> = entries.map(|(index, source)| format!("{source}:/{index}:z")).collect();
    FakeSource::new(&format!("services: {{a: {{image: x, volumes: {mounts:?}}}}}"))
        .with_file("conf/a.conf", "")
        .with_variable("HOME", "/home/me")
        .with_variable("HOME_ON_NODE", "/home/me")
        .with_variable("PWD", WORKING_DIRECTORY)
}

/// The mounts as `SOURCE[:SUBPATH]`, separated by spaces.
fn sources(spec: &ServiceSpec) -> String {
    let describe = |mount: &Mount| {
        format!("{}:{}", mount.source, mount.volume.subpath).trim_end_matches(':').to_owned()
    };
    spec.task.container.mounts.iter().map(describe).collect::<Vec<_>>().join(" ")
}

#[test]
fn each_outermost_directory_is_a_volume() {
    for (written, expected) in [
        ("./a ./b/c/ ./b/../a", "app.dir.a app.dir.b.c app.dir.a"),
        ("./a/b/c ./a ./ab", "app.dir.a:b/c app.dir.a app.dir.ab"),
        ("./conf/a.conf", "app.files:dir/conf/a.conf"),
        ("./conf/a.conf .", "app.dir:conf/a.conf app.dir"),
        ("../a ~/a", "app.up1.a app.home.a"),
        (".. ./a", "app.up1 app.up1:app/a"),
        ("${PWD}/a ${NO:-$PWD/b} $HOME/a", "app.dir.a app.dir.b app.home.a"),
        ("/srv/a /app/a $HOME_ON_NODE/a", "/srv/a /app/a /home/me/a"),
    ] {
        let spec = mounting(written).load(COMPOSE_STACK).unwrap().stack().services.remove(0);
        assert_eq!(sources(&spec), expected, "{written}");
        for mount in &spec.task.container.mounts {
            if mount.source.starts_with('/') {
                assert!(mount.kind == MountKind::Bind && mount.bind.create_mountpoint, "{mount:?}");
            } else {
                assert!(mount.kind == MountKind::Volume && mount.volume.no_copy, "{mount:?}");
                assert_eq!(mount.bind, BindOptions::default());
            }
        }
    }
}

#[test]
fn paths_of_included_files_are_listed_with_those_of_the_project() {
    let main = "{include: [db/c.yaml], services: {a: {image: x, volumes: ['./db:/d']}}}";
    let included = "services: {b: {image: x, volumes: ['.:/d', './e:/e', '../../f:/f']}}";
    let project =
        FakeSource::new(main).with_file("db/c.yaml", included).load(COMPOSE_STACK).unwrap();
    let listed = project
        .mounted_paths()
        .iter()
        .map(|path| (path.local.to_str().unwrap(), path.services.len(), path.is_outside));
    assert_eq!(
        listed.collect::<Vec<_>>(),
        [("/app/db", 2, false), ("/app/db/e", 1, false), ("/f", 1, true)]
    );
}

#[test]
fn deployed_data_stays_at_its_path() {
    let first = mounting("./data ./key").with_file("key", "").load(COMPOSE_STACK).unwrap();
    let volumes = ["app.dir.data".to_owned()].into();
    let deployed = Deployed { services: first.stack().services, volumes, ..Deployed::default() };
    let input = Input { deployed, ..default_input(COMPOSE_STACK) };
    // This checkout lacks the file `key`.
    let project = load(&input, &mounting("./data/db ./key")).unwrap();
    assert_eq!(sources(&project.stack().services[0]), "app.dir.data:db app.files:dir/key");
    let errors = load(&input, &mounting(".. ./data")).unwrap_err().to_string();
    assert!(errors.contains("hide the data of volume app.dir.data"), "{errors}");
}

#[test]
fn leftover_volume_of_another_directory_hides_no_data() {
    for (earlier, expected) in
        [("./data", "app.dir.data"), (".", "app.dir:data"), ("/srv", "app.dir.data")]
    {
        let services = mounting(earlier).load(COMPOSE_STACK).unwrap().stack().services;
        let volumes = ["app.dir", "app.dir.data"].map(str::to_owned).into();
        let input = Input {
            deployed: Deployed { services, volumes, ..Deployed::default() },
            ..default_input(COMPOSE_STACK)
        };
        let project = load(&input, &mounting("./data")).unwrap();
        assert_eq!(sources(&project.stack().services[0]), expected, "{earlier}");
    }
}

#[test]
fn bound_volumes_and_files_that_managers_cannot_store_are_paths() {
    let text = "services: {a: {image: x, volumes: ['v:/v'], secrets: [empty], configs: [large]}}\n\
        volumes: {v: {driver_opts: {type: none, o: bind, device: ./data}}}\n\
        secrets: {empty: {file: empty}}\nconfigs: {large: {file: large}}";
    let large = vec![b'a'; CONFIG_BYTES_MAX + 1];
    let source = FakeSource::new(text).with_file("empty", "").with_file("large", large);
    let stack = source.load(COMPOSE_STACK).unwrap().stack();
    assert_eq!(sources(&stack.services[0]), "app.dir.data app.files:dir/empty app.files:dir/large");
    let container = &stack.services[0].task.container;
    assert_eq!(container.mounts[1].target, "/run/secrets/empty");
    assert_eq!(container.contents().count() + stack.secrets.len() + stack.configs.len(), 0);
}

#[test]
fn volumes_from_passes_mounts_on() {
    let text = "volumes: {v: }\nservices: {a: {image: x, volumes_from: ['b:ro']}, \
        b: {image: x, volumes_from: [c], volumes: ['./b:/p']}, \
        c: {image: x, tmpfs: /t, volumes: ['./c:/p', 'v:/v', /u]}}";
    let spec = FakeSource::new(text).load(COMPOSE_STACK).unwrap().stack().services.remove(0);
    assert_eq!(sources(&spec), format!("app.dir.b app_v {}", unnamed_volume("app", "app_c", "/u")));
    assert!(spec.task.container.mounts.iter().all(|mount| mount.read_only));
}

#[test]
fn mounts_without_a_safe_volume_are_refused() {
    let service = |keys: &str| {
        FakeSource::new(&format!("services: {{a: {{image: x, {keys}}}, b: {{image: x}}}}"))
    };
    for (source, expected) in [
        (mounting("~/../other"), "leaves the home"),
        (service("volumes: ['~/a:/a']"), "HOME is not set"),
        (service("volumes_from: [b]"), "only shared if"),
        (service("volumes_from: [a]"), "wait for each other"),
        (service("volumes_from: [c]"), "does not exist"),
        (FakeSource::new("volumes: {v: {name: app.dir.data}}"), "needs this name"),
    ] {
        let errors = source.errors(COMPOSE_STACK);
        assert!(errors.contains(expected), "{expected}: {errors}");
    }
}

#[test]
fn files_of_overridden_secrets_and_of_includes_are_known() {
    use crate::FileRole::{Dotenv, IncludedValues, Secret};
    let main = "include: [{path: c.yaml, env_file: shared}]\nsecrets: {pw: {file: dev}}";
    let source = FakeSource::new(main)
        .with_file("compose.override.yaml", "secrets: {pw: {file: prod}}")
        .with_file("c.yaml", "services: {a: {image: x, command: 'run --token=${TOKEN}'}}")
        .with_file("shared", "TOKEN=4711\nUNUSED=run\nEMPTY=");
    let mut files = source.load(COMPOSE_STACK).unwrap().used_files;
    files.retain(|file| file.role != Dotenv);
    let found = Vec::from_iter(files.iter().map(|file| (file.local.to_str().unwrap(), &file.role)));
    let secret = Secret("pw".to_owned());
    let values = IncludedValues(vec!["4711".to_owned()]);
    assert_eq!(found, [("/app/dev", &secret), ("/app/shared", &values), ("/app/prod", &secret)]);
}

/// The members `a` to `c` each have a directory with data, and mount `shared`, as `proxy` does.
fn set_mounting(shared: &str, image: &str) -> FakeSource {
    let members = ["a", "b", "c"]
        .map(|name| format!("{name}: {{{image}, volumes: ['./{name}:/data', '{shared}']}}"));
    let proxy = format!("proxy: {{image: proxy, volumes: ['{shared}']}}");
    FakeSource::new(&format!("services: {{{}, {proxy}}}", members.join(", ")))
        .with_file("conf/a.conf", "")
}

#[test]
fn members_get_their_own_copies_of_paths_that_nobody_writes() {
    for (shared, image, member, proxy) in [
        (
            "./conf/a.conf:/c:ro",
            "image: x",
            "app.dir.for--b.files:dir/conf/a.conf",
            "app.files:dir/conf/a.conf",
        ),
        ("./conf:/c:ro", "image: x", "app.dir.for--b.dir.conf", "app.dir.conf"),
        ("./conf:/c:ro", "build: .", "app.dir.for--b.dir.conf", "app.dir.conf"),
        ("./conf:/c", "image: x", "app.dir.conf", "app.dir.conf"),
        ("./conf/a.conf:/c", "image: x", "app.files:dir/conf/a.conf", "app.files:dir/conf/a.conf"),
    ] {
        let services = set_mounting(shared, image).load(COMPOSE_STACK).unwrap().stack().services;
        assert_eq!(sources(&services[1]), format!("app.dir.b {member}"), "{shared}");
        assert_eq!(sources(&services[3]), proxy, "{shared}");
    }
}

#[test]
fn deployed_members_keep_their_volumes() {
    let load_after = |earlier: &str, files: &FakeSource| {
        let services =
            set_mounting(earlier, "image: x").load(COMPOSE_STACK).unwrap().stack().services;
        let deployed = Deployed { services, ..Deployed::default() };
        let input = Input { deployed, ..default_input(COMPOSE_STACK) };
        sources(&load(&input, files).unwrap().stack().services[0])
    };
    let read_only = "./conf/a.conf:/c:ro";
    let unchanged = load_after("./conf/a.conf:/c", &set_mounting(read_only, "image: x"));
    assert_eq!(unchanged, "app.dir.a app.files:dir/conf/a.conf");
    // The set is gone, and this checkout lacks the file.
    let alone =
        FakeSource::new(&format!("services: {{a: {{image: x, volumes: ['{read_only}']}}}}"));
    assert_eq!(load_after(read_only, &alone), "app.dir.for--a.files:dir/conf/a.conf");
}
