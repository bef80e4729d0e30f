//! Tables of valid and invalid values.

use types::container_spec::{
    AppArmorMode, AppArmorOptions, BindOptions, BindRecursive, Mount, MountKind, Propagation,
    Relabel, SeccompMode, SeccompOptions, SelinuxContext, Ulimit,
};

use super::amount::{bytes, nano_cpus};
use super::device::{byte_rate, device, generic_resource, gpus};
use super::mount::mount;
use super::security::{LabelPart, SecurityOption, security_option};
use super::ulimit::ulimit;
use super::words::words;
use super::{count, csv, key_value};

#[test]
fn sizes_have_binary_units() {
    for (text, expected) in [
        ("0", 0),
        ("512", 512),
        ("512b", 512),
        ("4k", 4096),
        ("64M", 64 << 20),
        ("64mb", 64 << 20),
        ("64MiB", 64 << 20),
        ("1.5g", 1536 << 20),
        ("1 g", 1 << 30),
    ] {
        assert_eq!(bytes(text), Ok(expected), "{text}");
    }
    for text in ["", "m", "-1", "1x", "1..5g", "1gg", "99999999999999t", "99999999.5p"] {
        assert!(bytes(text).is_err(), "{text}");
    }
}

#[test]
fn cpus_are_decimal_numbers() {
    for (text, expected) in [
        ("1", 1_000_000_000),
        ("0.5", 500_000_000),
        (".25", 250_000_000),
        ("0.001", 1_000_000),
        ("2.", 2_000_000_000),
        ("0.1000000000", 100_000_000),
    ] {
        assert_eq!(nano_cpus(text), Ok(expected), "{text}");
    }
    for text in ["", ".", "-1", "a", "1e3", "0.0000000001", "99999999999999999999"] {
        assert!(nano_cpus(text).is_err(), "{text}");
    }
}

#[test]
fn words_are_split_as_by_a_shell() {
    for (text, expected) in [
        ("", vec![]),
        ("  nginx  -g 'daemon off;' ", vec!["nginx", "-g", "daemon off;"]),
        (r#"sh -c "echo \"a b\" \n""#, vec!["sh", "-c", r#"echo "a b" \n"#]),
        (r"a\ b ''", vec!["a b", ""]),
    ] {
        assert_eq!(words(text).unwrap(), expected, "{text}");
    }
    for text in ["'a", "\"a", "a\\"] {
        assert!(words(text).is_err(), "{text}");
    }
}

#[test]
fn values_follow_the_first_equals_sign() {
    assert_eq!(key_value("a=b=c"), Ok(("a".into(), "b=c".into())));
    assert_eq!(key_value("a"), Ok(("a".into(), String::new())));
    assert!(key_value("=a").is_err());
}

#[test]
fn counts_are_whole_numbers() {
    assert_eq!(count("5"), Ok(5));
    assert_eq!(count("-5").unwrap_err(), "it cannot be negative");
    assert_eq!(count("5.5").unwrap_err(), "it must be a whole number");
}

#[test]
fn ulimits_have_one_or_two_limits() {
    let limit = |soft, hard| Ulimit { name: "nofile".into(), soft, hard };
    assert_eq!(ulimit("nofile=5"), Ok(limit(5, 5)));
    assert_eq!(ulimit("nofile=5:-1"), Ok(limit(5, -1)));
    for text in ["nofile", "=5", "nofile=", "nofile=a", "nofile=1:2:3"] {
        assert!(ulimit(text).is_err(), "{text}");
    }
}

#[test]
fn quoted_fields_can_contain_commas() {
    assert_eq!(csv::fields("a,b=c,").unwrap(), ["a", "b=c", ""]);
    assert_eq!(csv::fields("\"a,b\",\"c\"\"d\"").unwrap(), ["a,b", "c\"d"]);
    for text in ["\"a", "a\"b", "\"a\"b"] {
        assert!(csv::fields(text).is_err(), "{text}");
    }
}

#[test]
fn mounts_are_read_as_by_docker() {
    // The default kind of `Mount` is `Bind`.
    let bind = Mount { source: "/a".into(), target: "/b".into(), ..Mount::default() };
    let tmpfs = Mount { kind: MountKind::Tmpfs, target: "/t".into(), ..Mount::default() };
    for (text, expected) in [
        ("type=bind,source=/a,target=/b", bind.clone()),
        ("TYPE=Bind,src=/a,dst=/b", bind.clone()),
        ("type=bind,source=/a,destination=/b,ro", Mount { read_only: true, ..bind.clone() }),
        ("type=bind,src=/a,dst=/b,readonly=false,bind-propagation=rprivate", bind.clone()),
        (
            "type=bind,src=/a,dst=/b,bind-propagation=rslave,bind-recursive=disabled,relabel=shared,bind-create-src",
            Mount {
                bind: BindOptions {
                    propagation: Propagation::Rslave,
                    recursive: BindRecursive::Disabled,
                    create_mountpoint: true,
                    relabel: Relabel::Shared,
                },
                ..bind.clone()
            },
        ),
        ("type=bind,\"source=/a,b\",target=/b", Mount { source: "/a,b".into(), ..bind.clone() }),
        ("type=tmpfs,target=/t", tmpfs.clone()),
        (
            "type=tmpfs,dst=/t,tmpfs-size=64m,tmpfs-mode=1770,tmpfs-exec",
            Mount {
                tmpfs_exec: true,
                tmpfs_size_bytes: 64 << 20,
                tmpfs_mode: 0o1770,
                ..tmpfs.clone()
            },
        ),
    ] {
        assert_eq!(mount(text), Ok(expected), "{text}");
    }
    // A relative source starts in the working directory.
    let here = std::env::current_dir().unwrap();
    let relative = mount("type=bind,src=./x,dst=/b").unwrap();
    assert_eq!(relative.source, here.join("x").to_string_lossy());
}

#[test]
fn invalid_mounts_are_rejected() {
    for (text, message_part) in [
        ("type=cluster,source=a,target=/b", "\"cluster\" is not supported"),
        ("type=floppy,target=/b", "unknown mount type \"floppy\""),
        ("type=bind,source=/a", "target is required"),
        (
            "type=bind,src=/a,dst=/b,tmpfs-size=1m",
            "cannot mix option tmpfs-size with mount type \"bind\"",
        ),
        ("type=tmpfs,dst=/b,bind-propagation=rprivate", "cannot mix option bind-propagation"),
        ("type=bind,src=/a,dst=/b,bind-propagation=loud", "unknown bind-propagation \"loud\""),
        ("type=tmpfs,dst=/b,tmpfs-mode=99", "is not an octal file mode"),
        ("type=tmpfs,dst=/b,tmpfs-size=x", "invalid value for tmpfs-size"),
        ("type=bind,src=/a,dst=/b,ro=maybe", "invalid value for ro"),
        ("type=bind,src=/a,dst=/b,color=red", "unexpected key \"color\""),
        ("type=bind,src=/a,dst=/b,loud", "invalid field \"loud\""),
        (
            "type=bind,volume-nocopy,src=/a,dst=/b",
            "cannot mix option volume-nocopy with mount type \"bind\"",
        ),
        ("", "invalid field \"\""),
    ] {
        let problem = mount(text).unwrap_err();
        assert!(problem.contains(message_part), "{text}: {problem}");
    }
}

#[test]
fn security_options_are_read_as_by_docker() {
    let read = |path: &str| match path {
        "profile.json" => Ok("{\n  \"defaultAction\": \"SCMP_ACT_ALLOW\"\n}".to_owned()),
        _ => Err(format!("{path} does not exist")),
    };
    let apparmor = |mode, profile: &str| {
        let profile = profile.to_owned();
        SecurityOption::AppArmor(AppArmorOptions { mode, profile })
    };
    let seccomp = |mode, profile: &str| {
        SecurityOption::Seccomp(SeccompOptions { mode, profile: profile.to_owned() })
    };
    for (text, expected) in [
        ("no-new-privileges", SecurityOption::NoNewPrivileges(true)),
        ("no-new-privileges=true", SecurityOption::NoNewPrivileges(true)),
        ("no-new-privileges:true", SecurityOption::NoNewPrivileges(true)),
        ("no-new-privileges=false", SecurityOption::NoNewPrivileges(false)),
        ("seccomp=unconfined", seccomp(SeccompMode::Unconfined, "")),
        ("seccomp=builtin", seccomp(SeccompMode::Default, "")),
        (
            "seccomp=profile.json",
            seccomp(SeccompMode::Custom, r#"{"defaultAction":"SCMP_ACT_ALLOW"}"#),
        ),
        ("apparmor=docker-default", apparmor(AppArmorMode::Default, "")),
        ("apparmor:/bin/web", apparmor(AppArmorMode::Default, "/bin/web")),
        ("apparmor=unconfined", apparmor(AppArmorMode::Disabled, "")),
        (
            "label=level:s0:c1,c2",
            SecurityOption::LabelPart(LabelPart::Level, "s0:c1,c2".to_owned()),
        ),
        (
            "label:disable",
            SecurityOption::Label(SelinuxContext { disable: true, ..SelinuxContext::default() }),
        ),
    ] {
        assert_eq!(security_option(text, read), Ok(expected), "{text}");
    }
}

#[test]
fn invalid_security_options_are_rejected() {
    let read = |path: &str| Err(format!("{path} does not exist"));
    for text in [
        "no-new-privileges=maybe",
        "seccomp=/nonexistent",
        "apparmor=",
        "apparmor=a\nb",
        "label=x",
        "label=file:x",
        "label",
        "",
    ] {
        assert!(security_option(text, read).is_err(), "{text}");
    }
}

#[test]
fn devices_are_read_as_by_docker() {
    for (text, expected_fields) in [
        ("/dev/fuse", ["/dev/fuse", "", ""]),
        ("/dev/sda:/dev/xvda", ["/dev/sda", "/dev/xvda", ""]),
        ("/dev/sda:r", ["/dev/sda", "", "r"]),
        ("/dev/sda:/dev/xvda:rw", ["/dev/sda", "/dev/xvda", "rw"]),
        ("nvidia.com/gpu=all", ["nvidia.com/gpu=all", "", ""]),
    ] {
        let parsed = device(text).unwrap();
        let fields = [parsed.path_on_host, parsed.path_in_container, parsed.cgroup_permissions];
        assert_eq!(fields, expected_fields, "{text}");
    }
    assert!(device("fuse").is_err());
    assert!(device("/a:/b:r:w").is_err());
}

#[test]
fn gpus_become_cdi_devices() {
    for (text, ids) in
        [("all", &["all"][..]), ("2", &["0", "1"]), ("device=0,GPU-7", &["0", "GPU-7"])]
    {
        let expected: Vec<_> = ids.iter().map(|id| format!("nvidia.com/gpu={id}")).collect();
        let names: Vec<_> = gpus(text).unwrap().into_iter().map(|gpu| gpu.path_on_host).collect();
        assert_eq!(names, expected, "{text}");
    }
    assert!(gpus("0").is_err());
    assert!(gpus("some").is_err());
}

#[test]
fn resources_and_rates_have_a_name_and_a_number() {
    assert_eq!(generic_resource("gpu=2"), Ok(("gpu".to_owned(), 2)));
    for text in ["gpu", "gpu=0", "=1", "gpu=x"] {
        assert!(generic_resource(text).is_err(), "{text}");
    }
    assert_eq!(byte_rate("/dev/sda:1m"), Ok(("/dev/sda".to_owned(), 1 << 20)));
    assert!(byte_rate("sda:1m").is_err());
    assert!(byte_rate("/dev/sda").is_err());
}
