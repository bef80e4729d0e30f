//! The AppArmor profile of containers. The host must have loaded it.

use runtime::RuntimeSpec;
use test_machine::{skip, with_timeout};

use crate::harness::{Host, add_capability, exec_script};

/// Returns `None`, which skips the test, unless the kernel enforces the default profile.
fn host_with_profile() -> Option<Host> {
    let profiles = std::fs::read_to_string("/sys/kernel/security/apparmor/profiles");
    if !profiles.is_ok_and(|profiles| profiles.contains("swarmd-container (enforce)")) {
        skip("the AppArmor profile swarmd-container is not loaded");
        return None;
    }
    Host::new()
}

#[tokio::test]
async fn all_programs_are_confined() {
    let Some(host) = host_with_profile() else { return };
    let script = "cat /proc/self/attr/current";
    for init in [false, true] {
        let spec = RuntimeSpec { init, ..host.sh(script) };
        let run = host.run(&spec).await;
        assert_eq!(run.stdout, "swarmd-container (enforce)\n", "init {init}");
    }
    let container = host.start("c", &host.sh("sleep 1000")).await;
    assert_eq!(exec_script(&container, script).await.output, "swarmd-container (enforce)\n");
    with_timeout(container.remove()).await.unwrap();
    let unconfined = RuntimeSpec { without_apparmor: true, ..host.sh(script) };
    assert_eq!(host.run(&unconfined).await.stdout, "unconfined\n");
}

/// A named profile takes precedence over `without_apparmor`. Also runs on kernels without AppArmor.
#[tokio::test]
async fn containers_do_not_start_without_their_named_profile() {
    let Some(host) = Host::new() else { return };
    let spec = RuntimeSpec {
        apparmor_profile: "not-loaded".to_owned(),
        without_apparmor: true,
        ..host.sh("true")
    };
    let error = host.try_run(&spec).await.unwrap_err().to_string();
    assert!(error.contains("AppArmor profile not-loaded"), "{error}");
}

#[tokio::test]
async fn named_profile_confines_all_programs() {
    let Some(host) = host_with_profile() else { return };
    let name = format!("swarmd-test-{}", std::process::id());
    let apparmor_parser = |action: &str| {
        let profile = format!(
            "profile {name} flags=(attach_disconnected) {{ file, signal, deny /denied w, }}"
        );
        let script = format!("echo '{profile}' | /sbin/apparmor_parser --skip-cache {action}");
        test_machine::run(std::process::Command::new("sh").args(["-c", &script])).unwrap();
    };
    apparmor_parser("--replace");
    let script = "cat /proc/self/attr/current; touch /denied 2> /dev/null || echo denied";
    let with_profile = |script| RuntimeSpec { apparmor_profile: name.clone(), ..host.sh(script) };
    let run = host.run(&with_profile(script)).await;
    let container = host.start("c", &with_profile("sleep 1000")).await;
    let executed = exec_script(&container, script).await;
    with_timeout(container.remove()).await.unwrap();
    apparmor_parser("--remove");
    let expected = format!("{name} (enforce)\ndenied\n");
    assert_eq!(run.stdout, expected, "{run:?}");
    assert_eq!(executed.output, expected);
}

/// The profile protects the host without the other defenses: the container has all capabilities,
/// and nothing in `/proc` is masked or read-only.
#[tokio::test]
async fn profile_protects_the_kernel() {
    let Some(host) = host_with_profile() else { return };
    let setting = "/proc/sys/vm/swappiness";
    let before = std::fs::read_to_string(setting).unwrap();
    let script = format!(
        "mkdir /x; mount -t tmpfs tmpfs /x && echo mounted; mount -t proc proc /x && echo mounted
         echo 1 > {setting} && echo changed; head -c 1 /proc/kcore && echo read; id -u"
    );
    let spec = RuntimeSpec {
        capabilities: add_capability("ALL"),
        masked_paths: vec![],
        readonly_paths: vec![],
        ..host.sh(&script)
    };
    let run = host.run(&spec).await;
    // Only `id` succeeds. Both mounts, the write and the read are denied, even for root.
    assert_eq!(run.stdout, "0\n", "{run:?}");
    assert_eq!(run.stderr.to_lowercase().matches("permission denied").count(), 4, "{run:?}");
    assert_eq!(std::fs::read_to_string(setting).unwrap(), before);
}

/// Since Linux 6.17, AppArmor can restrict Unix sockets, so the profile must permit them.
#[tokio::test]
async fn programs_can_create_unix_sockets() {
    let Some(host) = host_with_profile() else { return };
    // syslogd creates the Unix socket `/dev/log`.
    let script = "/bin/busybox syslogd -n &
        while kill -0 $! && ! [ -S /dev/log ]; do sleep 0.1; done
        [ -S /dev/log ] && echo created; kill $!";
    let run = host.run(&host.sh(script)).await;
    assert_eq!(run.stdout, "created\n", "{run:?}");
}

/// The profile must reject these families, because seccomp cannot see them in 32-bit `socketcall`.
#[cfg(target_arch = "x86_64")]
#[tokio::test]
async fn dangerous_address_families_are_rejected() {
    let Some(host) = host_with_profile() else { return };
    let output = std::process::Command::new("/sbin/apparmor_parser").arg("--version").output();
    // AppArmor 2, as in Debian 11, does not support the network rules of current kernels. The test
    // does not call `skip`, because that counts as a failure in the virtual machines.
    if String::from_utf8_lossy(&output.unwrap().stdout).contains("version 2.") {
        return;
    }
    for (family, errno) in
        [(libc::AF_INET, 0), (libc::AF_ALG, libc::EACCES), (libc::AF_VSOCK, libc::EACCES)]
    {
        // The script exits with the error number of creating the socket, or with 0.
        let run = host.run(&host.sh(&crate::harness::socketcall_script(family))).await;
        assert_eq!(run.status.code, errno, "family {family}: {run:?}");
    }
}
