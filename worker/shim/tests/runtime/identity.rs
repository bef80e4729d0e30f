//! User IDs, capabilities and other privileges of containers, their ulimits and their environment.

use runtime::spec::{CapabilityChanges, Rlimit, Seccomp};
use runtime::{RuntimeSpec, Step};

use crate::harness::{Host, add_capability};

// Sets of capabilities, as the bit masks of `/proc/self/status`. The default is Docker's.
const DEFAULT_CAPABILITIES: &str = "00000000a80425fb";
const NO_CAPABILITIES: &str = "0000000000000000";
const ONLY_NET_ADMIN: &str = "0000000000001000";

fn strings(texts: &[&str]) -> Vec<String> {
    texts.iter().map(|text| String::from(*text)).collect()
}

/// A field of `/proc/self/status` in a container's output.
fn field<'a>(status: &'a str, name: &str) -> &'a str {
    let line = status.lines().find(|line| line.starts_with(name));
    line.unwrap_or_else(|| panic!("no {name} in {status}"))[name.len()..].trim()
}

#[tokio::test]
async fn user_and_groups_are_read_from_the_image() {
    let Some(host) = Host::new() else { return };
    // In the image, `web` is user 1000 with group 1001, and a member of `www`. "" selects root.
    for (user, additional, expected) in [
        ("", &[][..], "uid=0(root) gid=0(root) groups=0(root)\n/root\n"),
        ("web", &[], "uid=1000(web) gid=1001(web) groups=33(www),1001(web)\n/srv\n"),
        ("1000", &[], "uid=1000(web) gid=1001(web) groups=33(www),1001(web)\n/srv\n"),
        ("web:www", &[], "uid=1000(web) gid=33(www) groups=33(www)\n/srv\n"),
        ("4242:77", &["www"], "uid=4242 gid=77 groups=33(www),77\n/\n"),
    ] {
        let spec = RuntimeSpec {
            user: user.into(),
            additional_groups: strings(additional),
            ..host.sh("id; echo $HOME")
        };
        assert_eq!(host.run(&spec).await.stdout, expected, "{user}");
    }
    let spec = RuntimeSpec { user: "not-in-the-image".into(), ..host.sh("id") };
    assert_eq!(host.failed_step(&spec).await, Step::User);
    assert!(host.runtime.list().unwrap().is_empty(), "a failure leaves no resources");
}

#[tokio::test]
async fn capabilities_seccomp_and_privileges_match_the_spec() {
    let Some(host) = Host::new() else { return };
    let script = "cat /proc/self/status";
    let run = host.run(&host.sh(script)).await;
    for set in ["CapPrm:", "CapEff:", "CapBnd:"] {
        assert_eq!(field(&run.stdout, set), DEFAULT_CAPABILITIES, "{set}");
    }
    for set in ["CapInh:", "CapAmb:"] {
        assert_eq!(field(&run.stdout, set), NO_CAPABILITIES, "{set}");
    }
    assert_eq!(field(&run.stdout, "NoNewPrivs:"), "0");
    assert_eq!(field(&run.stdout, "Seccomp:"), "2", "filter mode");

    let changed = RuntimeSpec {
        capabilities: CapabilityChanges { add: strings(&["NET_ADMIN"]), drop: strings(&["ALL"]) },
        no_new_privileges: true,
        seccomp: Seccomp::Unconfined,
        ..host.sh(script)
    };
    let run = host.run(&changed).await;
    assert_eq!(field(&run.stdout, "CapEff:"), ONLY_NET_ADMIN);
    assert_eq!(field(&run.stdout, "CapBnd:"), ONLY_NET_ADMIN);
    assert_eq!(field(&run.stdout, "NoNewPrivs:"), "1");
    assert_eq!(field(&run.stdout, "Seccomp:"), "0");

    let unprivileged = RuntimeSpec { user: "web".into(), ..host.sh(script) };
    let run = host.run(&unprivileged).await;
    assert_eq!(field(&run.stdout, "CapPrm:"), NO_CAPABILITIES);
    assert_eq!(field(&run.stdout, "CapEff:"), NO_CAPABILITIES);
    assert_eq!(field(&run.stdout, "CapBnd:"), DEFAULT_CAPABILITIES);
}

#[cfg(target_arch = "x86_64")]
#[tokio::test]
async fn old_32_bit_programs_have_network() {
    let Some(host) = Host::new() else { return };
    let run = host.run(&host.sh(&crate::harness::socketcall_script(libc::AF_INET))).await;
    // The script exits with the error number of creating a socket through `socketcall`.
    assert_eq!(run.status.code, 0, "{run:?}");
}

#[tokio::test]
async fn seccomp_profile_follows_capabilities() {
    let Some(host) = Host::new() else { return };
    // The seccomp filter permits `mount` and `sethostname` only with CAP_SYS_ADMIN, which is
    // missing. `mknod` needs CAP_MKNOD, which is a default capability.
    let script = "mount -t tmpfs none /bin && echo mounted; mknod /n c 1 3 && echo made; \
                  hostname other && echo renamed";
    let run = host.run(&host.sh(script)).await;
    assert!(!run.stdout.contains("mounted") && !run.stdout.contains("renamed"), "{run:?}");
    assert!(run.stdout.contains("made"), "{run:?}");
    let admin = RuntimeSpec {
        capabilities: add_capability("SYS_ADMIN"),
        // The AppArmor profile forbids mounts.
        without_apparmor: true,
        ..host.sh("mkdir /x && mount -t tmpfs none /x && echo mounted; hostname other && hostname")
    };
    let run = host.run(&admin).await;
    assert_eq!(run.stdout, "mounted\nother\n", "{run:?}");
}

#[tokio::test]
async fn devices_outside_the_list_cannot_be_opened() {
    let Some(host) = Host::new() else { return };
    // Character device 1:1 is `/dev/mem`. A container can create its node but not open it, even
    // with all capabilities.
    let spec = RuntimeSpec {
        capabilities: add_capability("ALL"),
        ..host.sh("mknod /mem c 1 1 && echo made; head -c 1 /mem && echo read; \
                   head -c 1 /dev/zero >/dev/null && echo zero")
    };
    let run = host.run(&spec).await;
    assert_eq!(run.stdout, "made\nzero\n", "{run:?}");
    assert!(run.stderr.contains("Operation not permitted"), "{run:?}");
}

#[tokio::test]
async fn ulimits_are_set_and_invalid_ones_rejected() {
    let Some(host) = Host::new() else { return };
    let limit = |name: &str, soft, hard| Rlimit { name: name.into(), soft, hard };
    let spec = RuntimeSpec {
        rlimits: vec![limit("nofile", 100, 200), limit("core", 0, u64::MAX)],
        ..host.sh("ulimit -Sn; ulimit -Hn; ulimit -Sc; ulimit -Hc")
    };
    assert_eq!(host.run(&spec).await.stdout, "100\n200\n0\nunlimited\n");
    for bad in [limit("speed", 1, 1), limit("nofile", 2, 1)] {
        let spec = RuntimeSpec { rlimits: vec![bad], ..host.sh("true") };
        assert_eq!(host.failed_step(&spec).await, Step::Rlimit);
    }
}

#[tokio::test]
async fn environment_directory_and_hostname_are_set() {
    let Some(host) = Host::new() else { return };
    let spec = RuntimeSpec {
        env: strings(&["A=1", "A=2", "B=x y"]),
        cwd: "/made/for/it".into(),
        hostname: "box".into(),
        ..host.sh("env | sort; pwd; hostname; cat /etc/hostname; grep box /etc/hosts")
    };
    let run = host.run(&spec).await;
    let path = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
    let expected = format!(
        "A=2\nB=x y\nHOME=/root\nHOSTNAME=box\nPATH={path}\nPWD=/made/for/it\nSHLVL=1\n\
         /made/for/it\nbox\nbox\n127.0.0.1\tbox\n"
    );
    assert_eq!(run.stdout, expected);
}
