//! Tests for the texts, placeholders, DNS settings, resources and log drivers of containers.
//! `outcome` and `container_outcome` change a valid spec, and return `VALID` or the error message.

use types::container_spec::{HostAlias, Mount, MountKind};
use types::resources::{BlockIoLimit, ResourceRequirements};

use super::*;

#[test]
fn texts_of_containers_must_be_well_formed() {
    let env = |entries: &[&str]| {
        container_outcome(|container| {
            container.env = entries.iter().map(ToString::to_string).collect();
        })
    };
    assert_eq!(env(&["A=", "A=b=c", "B"]), VALID);
    assert_eq!(
        env(&["A=1", "=x"]),
        "ContainerSpec.Env[1]: \"=x\" is not a valid environment variable: it must be NAME=value, \
         or NAME to remove a variable of the image"
    );
    let args = container_outcome(|container| container.args = vec!["a\0b".into()]);
    assert_eq!(args, "ContainerSpec.Args[0]: must not contain a NUL character");
    assert_eq!(
        container_outcome(|container| container.dir = "srv".into()),
        "ContainerSpec.Dir: the working directory \"srv\" is invalid: it must be an absolute path"
    );
    assert_eq!(
        container_outcome(
            |container| container.capability_add = ["net_admin".into(), "CAP_NOPE".into()].into()
        ),
        "ContainerSpec.CapabilityAdd[1]: \"CAP_NOPE\" is not a valid capability: use a name such \
         as CAP_NET_ADMIN, or ALL"
    );
    assert_eq!(
        container_outcome(|container| container.capability_drop = ["all".into()].into()),
        VALID
    );
    let groups = container_outcome(|container| container.groups = vec!["a b".into()]);
    assert_eq!(groups, "ContainerSpec.Groups[0]: \"a b\" is not a valid group name or GID");
    let unnamed =
        container_outcome(|container| container.labels = [(String::new(), "x".into())].into());
    assert_eq!(unnamed, "ContainerSpec.Labels: the label with value \"x\" has no name");
}

#[test]
fn placeholders_must_be_known() {
    let task_outcome = |change: &dyn Fn(&mut types::TaskSpec)| {
        outcome(|spec| {
            spec.labels.insert("tier".into(), "db".into());
            change(Arc::make_mut(&mut spec.task));
        })
    };
    let hostname = |text: &str| task_outcome(&|task| task.container.hostname = text.into());
    assert_eq!(hostname("{{.Service.Name}}-{{.Task.Slot}}"), VALID);
    assert_eq!(
        hostname("{{.Task.Nme}}"),
        "ContainerSpec.Hostname: expanding hostname failed: unknown placeholder {{.Task.Nme}}"
    );
    assert_eq!(
        hostname("{{.Task.Slot}}!"),
        "ContainerSpec.Hostname: invalid hostname \"1!\": it must consist of letters, digits, '-', \
         '_' and dots, with 64 characters or fewer"
    );
    let env = |entries: &[&str]| {
        task_outcome(&|task| task.container.env = entries.iter().map(ToString::to_string).collect())
    };
    assert_eq!(env(&["A={{.Service.Labels.tier}}{{\"{{\"}}"]), VALID);
    assert_eq!(
        env(&["A=1", "B={{.Service.Labels.zone}}"]),
        "ContainerSpec.Env[1]: the service has no label \"zone\": set it with --label"
    );
    assert_eq!(
        env(&["A={{"]),
        "ContainerSpec.Env[0]: template: \"{{\" is not closed by \"}}\" (at character 1)"
    );
    let mount = Mount {
        kind: MountKind::Volume,
        source: "db-{{.Nope}}".into(),
        target: "/data".into(),
        ..Mount::default()
    };
    let source = task_outcome(&|task| task.container.mounts = vec![mount.clone()]);
    assert_eq!(source, "ContainerSpec.Mounts[0].Source: unknown placeholder {{.Nope}}");
    let options = [("tag".into(), "{{.ImageName}}/{{.Nope}}".into())].into();
    let driver = LogDriver { name: "journald".into(), options };
    let tag = task_outcome(&|task| task.log_driver = Some(driver.clone()));
    assert_eq!(tag, "LogDriver.Options.tag: unknown placeholder {{.Nope}}");
}

#[test]
fn dns_settings_and_host_names_must_be_well_formed() {
    let alias =
        |name: &str| HostAlias { address: "10.0.0.5".parse().unwrap(), name: name.to_owned() };
    let servers = |texts: &[&str]| {
        let addresses = texts.iter().map(|text| text.parse::<std::net::IpAddr>().unwrap());
        container_outcome(|container| container.dns.nameservers = addresses.collect())
    };
    assert_eq!(servers(&["10.0.0.53", "fd00::53"]), VALID);
    let many = servers(&["10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4"]);
    assert!(many.contains("4 servers exceed the limit of 3"), "{many}");
    let any = servers(&["0.0.0.0"]);
    assert!(any.contains("Nameservers[0]: 0.0.0.0 is not a valid DNS server"), "{any}");
    let search =
        |text: &str| container_outcome(|container| container.dns.search = vec![text.to_owned()]);
    assert_eq!(search("."), VALID);
    assert_eq!(search("corp.example."), VALID);
    for text in ["", "a b", "a..b", "x\nnameserver 1.2.3.4"] {
        assert!(search(text).contains("Search[0]"), "{text:?}");
    }
    let option =
        |text: &str| container_outcome(|container| container.dns.options = vec![text.to_owned()]);
    assert_eq!(option("ndots:2"), VALID);
    assert!(option("a b").contains("use an option such as ndots:2"));
    assert!(option("").contains("Options[0]"));
    let host = |text: &str| container_outcome(|container| container.hosts = vec![alias(text)]);
    assert_eq!(host("db_1.corp"), VALID);
    assert!(host("db 1").contains("Hosts[0]: \"db 1\" is not a valid DNS name"));
    let named = |name: &str| container_outcome(|container| container.hostname = name.to_owned());
    assert_eq!(named("{{.Node.Hostname}}-{{.Task.Slot}}"), VALID, "the node checks the result");
    assert!(named("a b").contains("is not a valid hostname"));
}

#[test]
fn swap_processors_and_block_io_must_be_in_range() {
    type Change = fn(&mut ResourceRequirements);
    let cases: [(Change, &str); 10] = [
        (|resources| resources.swap_bytes = Some(5), "a swap limit requires a memory limit"),
        (|resources| resources.swap_bytes = Some(-2), "use -1 for unlimited"),
        (|resources| resources.memory_swappiness = Some(101), "is not between 0 and 100"),
        (|resources| resources.cpu.shares = 1, "1 is not between 2 and 262144"),
        (|resources| resources.cpu.cpuset_cpus = "0-2,4".to_owned(), VALID),
        (|resources| resources.cpu.cpuset_cpus = "2-0".to_owned(), "use a list such as 0-2,4"),
        (|resources| resources.cpu.cpuset_mems = "a".to_owned(), "Resources.CPU.CpusetMems"),
        (|resources| resources.block_io.weight = 5, "5 is not between 10 and 1000"),
        (
            |resources| resources.block_io.limits = vec![BlockIoLimit::default()],
            "must be the absolute path of a device",
        ),
        (
            |resources| resources.reservations.generic.0 = [("a b".to_owned(), 1)].into(),
            "use a kind and a number such as gpu=2",
        ),
    ];
    for (change, expected) in cases {
        let message = outcome(|spec| change(&mut Arc::make_mut(&mut spec.task).resources));
        assert!(message.contains(expected), "{expected}: {message}");
    }
}

#[test]
fn log_drivers_and_their_options_must_be_known() {
    let log = |name: &str, key: &str| {
        outcome(|spec| {
            let options = [(key.to_owned(), "10m".to_owned())].into();
            let name = name.to_owned();
            Arc::make_mut(&mut spec.task).log_driver = Some(LogDriver { name, options });
        })
    };
    assert_eq!(log("json-file", "max-size"), VALID);
    let unknown = log("gelf", "max-size");
    let expected = "LogDriver.Name: \"gelf\" is not a log driver: use json-file, ";
    assert!(unknown.starts_with(expected), "{unknown}");
    let option = log("journald", "max-size");
    let expected = "LogDriver.Options[\"max-size\"]: is not an option of the log driver journald";
    assert!(option.starts_with(expected), "{option}");
}
