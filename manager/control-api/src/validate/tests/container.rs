//! Tests for the texts, placeholders, DNS settings, resources and log drivers of containers.
//! `outcome` and `container_outcome` change a valid spec, and return `ok` or the error message.

use super::*;

#[test]
fn container_texts() {
    for (actual, expected) in [
        (container_outcome(|c| c.env = vec!["A=".into(), "A=b=c".into(), "B".into()]), "ok"),
        (
            container_outcome(|c| c.env = vec!["A=1".into(), "=x".into()]),
            "ContainerSpec.Env[1]: \"=x\" is not a valid environment variable: it must be NAME=value, \
             or NAME to remove a variable of the image",
        ),
        (
            container_outcome(|c| c.args = vec!["a\0b".into()]),
            "ContainerSpec.Args[0]: must not contain a NUL character",
        ),
        (
            container_outcome(|c| c.dir = "srv".into()),
            "ContainerSpec.Dir: the working directory \"srv\" is invalid: it must be an absolute \
             path",
        ),
        (
            container_outcome(|c| {
                c.capability_add = ["net_admin".into(), "CAP_NOPE".into()].into()
            }),
            "ContainerSpec.CapabilityAdd[1]: \"CAP_NOPE\" is not a valid capability: use a name such as \
             CAP_NET_ADMIN, or ALL",
        ),
        (container_outcome(|c| c.capability_drop = ["all".into()].into()), "ok"),
        (
            container_outcome(|c| c.groups = vec!["a b".into()]),
            "ContainerSpec.Groups[0]: \"a b\" is not a valid group name or GID",
        ),
        (
            container_outcome(|c| drop(c.labels.insert(String::new(), "x".into()))),
            "ContainerSpec.Labels: the label with value \"x\" has no name",
        ),
    ] {
        assert_eq!(actual, expected);
    }
}

#[test]
fn placeholders_must_be_known() {
    let task_outcome = |change: fn(&mut types::TaskSpec)| {
        outcome(|spec| {
            spec.labels.insert("tier".into(), "db".into());
            change(Arc::make_mut(&mut spec.task));
        })
    };
    for (actual, expected) in [
        (
            task_outcome(|task| {
                task.container.hostname = "{{.Service.Name}}-{{.Task.Slot}}".into()
            }),
            "ok",
        ),
        (
            task_outcome(|task| {
                task.container.env = vec!["A={{.Service.Labels.tier}}{{\"{{\"}}".into()]
            }),
            "ok",
        ),
        (
            task_outcome(|task| task.container.hostname = "{{.Task.Nme}}".into()),
            "ContainerSpec.Hostname: expanding hostname failed: unknown placeholder {{.Task.Nme}}",
        ),
        (
            task_outcome(|task| task.container.hostname = "{{.Task.Slot}}!".into()),
            "ContainerSpec.Hostname: invalid hostname \"1!\": it must consist of letters, digits, '-', \
             '_' and dots, with 64 characters or fewer",
        ),
        (
            task_outcome(|task| {
                task.container.env = vec!["A=1".into(), "B={{.Service.Labels.zone}}".into()]
            }),
            "ContainerSpec.Env[1]: the service has no label \"zone\": set it with --label",
        ),
        (
            task_outcome(|task| task.container.env = vec!["A={{".into()]),
            "ContainerSpec.Env[0]: template: \"{{\" is not closed by \"}}\" (at character 1)",
        ),
        (
            task_outcome(|task| {
                task.container.mounts = vec![Mount {
                    kind: MountKind::Volume,
                    source: "db-{{.Nope}}".into(),
                    target: "/data".into(),
                    ..Mount::default()
                }];
            }),
            "ContainerSpec.Mounts[0].Source: unknown placeholder {{.Nope}}",
        ),
        (
            task_outcome(|task| {
                task.log_driver = Some(types::LogDriver {
                    name: "journald".into(),
                    options: [("tag".into(), "{{.ImageName}}/{{.Nope}}".into())].into(),
                });
            }),
            "LogDriver.Options.tag: unknown placeholder {{.Nope}}",
        ),
    ] {
        assert_eq!(actual, expected);
    }
}

#[test]
fn dns_and_hosts() {
    let alias =
        |name: &str| HostAlias { address: "10.0.0.5".parse().unwrap(), name: name.to_owned() };
    let server = |text: &str| text.parse::<std::net::IpAddr>().unwrap();
    let servers = |texts: &[&str]| {
        let servers: Vec<_> = texts.iter().map(|text| server(text)).collect();
        container_outcome(|c| c.dns.nameservers = servers)
    };
    assert_eq!(servers(&["10.0.0.53", "fd00::53"]), "ok");
    let many = servers(&["10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4"]);
    assert!(many.contains("4 servers exceed the limit of 3"), "{many}");
    let any = servers(&["0.0.0.0"]);
    assert!(any.contains("Nameservers[0]: 0.0.0.0 is not a valid DNS server"), "{any}");
    let search = |text: &str| container_outcome(|c| c.dns.search = vec![text.to_owned()]);
    assert_eq!((&*search("."), &*search("corp.example.")), ("ok", "ok"));
    for text in ["", "a b", "a..b", "x\nnameserver 1.2.3.4"] {
        assert!(search(text).contains("Search[0]"), "{text:?}");
    }
    let option = |text: &str| container_outcome(|c| c.dns.options = vec![text.to_owned()]);
    assert_eq!(option("ndots:2"), "ok");
    assert!(option("a b").contains("use an option such as ndots:2"));
    assert!(option("").contains("Options[0]"));
    let host = |text: &str| container_outcome(|c| c.hosts = vec![alias(text)]);
    assert_eq!(host("db_1.corp"), "ok");
    assert!(host("db 1").contains("Hosts[0]: \"db 1\" is not a valid DNS name"));
    let named = |name: &str| container_outcome(|c| c.hostname = name.to_owned());
    assert_eq!(
        named("{{.Node.Hostname}}-{{.Task.Slot}}"),
        "ok",
        "the node validates the expanded template"
    );
    assert!(named("a b").contains("is not a valid hostname"));
}

#[test]
fn swap_processors_and_block_io() {
    type Change = fn(&mut ResourceRequirements);
    let cases: [(Change, &str); 10] = [
        (|r| r.swap_bytes = Some(5), "a swap limit requires a memory limit"),
        (|r| r.swap_bytes = Some(-2), "use -1 for unlimited"),
        (|r| r.memory_swappiness = Some(101), "is not between 0 and 100"),
        (|r| r.cpu.shares = 1, "1 is not between 2 and 262144"),
        (|r| r.cpu.cpuset_cpus = "0-2,4".to_owned(), "ok"),
        (|r| r.cpu.cpuset_cpus = "2-0".to_owned(), "use a list such as 0-2,4"),
        (|r| r.cpu.cpuset_mems = "a".to_owned(), "Resources.CPU.CpusetMems"),
        (|r| r.block_io.weight = 5, "5 is not between 10 and 1000"),
        (
            |r| r.block_io.limits = vec![BlockIoLimit::default()],
            "must be the absolute path of a device",
        ),
        (
            |r| r.reservations.generic.0 = [("a b".to_owned(), 1)].into(),
            "use a kind and a number such as gpu=2",
        ),
    ];
    for (change, expected) in cases {
        let outcome = outcome(|spec| change(&mut Arc::make_mut(&mut spec.task).resources));
        assert!(outcome.contains(expected), "{expected}: {outcome}");
    }
}

#[test]
fn log_drivers() {
    let log = |name: &str, key: &str| {
        outcome(|spec| {
            let options = [(key.to_owned(), "10m".to_owned())].into();
            let name = name.to_owned();
            Arc::make_mut(&mut spec.task).log_driver = Some(LogDriver { name, options });
        })
    };
    assert_eq!(log("json-file", "max-size"), "ok");
    let unknown = log("gelf", "max-size");
    let expected = "LogDriver.Name: \"gelf\" is not a log driver: use json-file, ";
    assert!(unknown.starts_with(expected), "{unknown}");
    let option = log("journald", "max-size");
    let expected = "LogDriver.Options[\"max-size\"]: is not an option of the log driver journald";
    assert!(option.starts_with(expected), "{option}");
}
