//! Tests with configuration files and helper scripts in temporary directories. In Base64, `YTpi` is
//! `a:b` and `Yzpk` is `c:d`.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};

use parking_lot::{Mutex, MutexGuard};

use super::*;

fn config(dir: &Path, json: &Value) -> DockerConfig {
    fs::write(dir.join("config.json"), json.to_string()).expect("written");
    DockerConfig::load_from(dir).expect("a valid file")
}

fn password(username: &str, password: &str) -> Credentials {
    Credentials::Password { username: username.to_owned(), password: password.to_owned() }
}

/// Serializes tests that run helpers. A child forked by another test briefly inherits the open
/// script file, and executing the script then fails with `ETXTBSY`.
static RUNS_PROGRAMS: Mutex<()> = Mutex::new(());

fn run_alone() -> MutexGuard<'static, ()> {
    RUNS_PROGRAMS.lock()
}

fn install_helper(config: &mut DockerConfig, dir: &Path, name: &str, script: &str) {
    let file = dir.join(format!("docker-credential-{name}"));
    fs::write(&file, format!("#!/bin/sh\ncd '{}'\n{script}", dir.display())).expect("written");
    fs::set_permissions(&file, Permissions::from_mode(0o700)).expect("permitted");
    config.search_path = dir.into();
}

/// A helper script that keeps one entry in the file `entry`, and logs its calls in `calls`.
const WORKING_HELPER: &str = r#"
input=$(cat)
echo "$1 $input" >> calls
case $1 in
    get) test -e entry && cat entry || { echo "credentials not found in native keychain"; exit 1; } ;;
    store) echo "$input" > entry ;;
    erase) rm -f entry ;;
esac
"#;

#[test]
fn entries_have_many_forms() {
    let dir = tempfile::tempdir().expect("a directory");
    let encode = |text: &str| BASE64_STANDARD.encode(text);
    let config = config(
        dir.path(),
        &json!({"auths": {
            "https://index.docker.io/v1/": {"auth": encode("a:b:c\0\0")},
            "reg.example:5000": {"username": "a", "password": "b"},
            "https://old.example/v1/": {"auth": encode("old:x")},
            "ns.example/team": {"auth": encode("podman:x")},
            "empty.example": {},
            "token.example": {"auth": encode("a:"), "identitytoken": "t"},
            "registry.example": {"registrytoken": "t"},
            "broken.example": {"auth": "?"},
            "lines.example": {"auth": "YWxpY2U6\nc2Vj\r\ncmV0\n"},
            "anonymous.example": {"auth": encode("a:")},
            "null.example": null,
        }}),
    );
    let identity = Credentials::IdentityToken { username: "a".to_owned(), token: "t".to_owned() };
    for (registry, expected) in [
        ("docker.io", Some(password("a", "b:c"))),
        ("reg.example:5000", Some(password("a", "b"))),
        ("reg.example", None),
        ("old.example", Some(password("old", "x"))),
        ("ns.example", None),
        ("empty.example", None),
        ("lines.example", Some(password("alice", "secret"))),
        ("anonymous.example", None),
        ("null.example", None),
        ("token.example", Some(identity)),
        ("registry.example", Some(Credentials::RegistryToken("t".to_owned()))),
    ] {
        assert_eq!(config.credentials(registry).expect("valid"), expected, "{registry}");
    }
    let error = config.credentials("broken.example").expect_err("not base64");
    assert!(error.to_string().contains("broken.example"), "{error}");
}

#[test]
fn files_are_replaced_and_keep_unknown_settings() {
    let dir = tempfile::tempdir().expect("a directory");
    let target = dir.path().join("real.json");
    fs::write(&target, r#"{"psFormat":"x","auths":{"http://reg.example":{"auth":"YTpi"}}}"#)
        .expect("written");
    symlink("real.json", dir.path().join("config.json")).expect("linked");
    let mut config = DockerConfig::load_from(dir.path()).expect("valid");
    config.store("reg.example", &password("c", "d")).expect("stored");
    config.store("docker.io", &Credentials::RegistryToken("t".to_owned())).expect("stored");
    let written: Value = serde_json::from_slice(&fs::read(&target).expect("read")).expect("JSON");
    let auths = json!({"reg.example": {"auth": "Yzpk"}, HUB_KEY: {"registrytoken": "t"}});
    assert_eq!(written, json!({"psFormat": "x", "auths": auths}));
    let mode = fs::metadata(&target).expect("exists").permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    assert!(config.erase("docker.io").expect("erased"));
    assert!(!config.erase("docker.io").expect("nothing to erase"));
    let written: Value = serde_json::from_slice(&fs::read(&target).expect("read")).expect("JSON");
    let auths = json!({"reg.example": {"auth": "Yzpk"}});
    assert_eq!(written, json!({"psFormat": "x", "auths": auths}));
    let reloaded = DockerConfig::load_from(dir.path()).expect("valid");
    assert_eq!(reloaded.credentials("docker.io").expect("valid"), None);
    // Only the link and its target exist: no temporary file is left.
    assert_eq!(fs::read_dir(dir.path()).expect("listed").count(), 2);
}

#[test]
fn helpers_come_before_the_file_and_after_the_environment() {
    let _alone = run_alone();
    let dir = tempfile::tempdir().expect("a directory");
    let settings = json!({
        "credHelpers": {"reg.example": "own"},
        "auths": {"reg.example": {"auth": "YTpi"}, "x.example": {"auth": "YTpi"}},
    });
    let mut config = config(dir.path(), &settings);
    install_helper(&mut config, dir.path(), "own", WORKING_HELPER);
    assert_eq!(config.credentials("reg.example").expect("valid"), None);
    assert_eq!(config.credentials("x.example").expect("valid"), Some(password("a", "b")));
    config.store("reg.example", &password("c", "d")).expect("stored");
    assert_eq!(config.credentials("reg.example").expect("valid"), Some(password("c", "d")));
    let file = fs::read_to_string(dir.path().join("config.json")).expect("read");
    assert!(!file.contains("Yzpk"), "{file}");
    // As the content of `DOCKER_AUTH_CONFIG`, the initial `auths` take precedence over the helper.
    config.environment = settings.as_object().expect("an object").clone();
    assert_eq!(config.credentials("reg.example").expect("valid"), Some(password("a", "b")));
    assert!(config.erase("reg.example").expect("erased"));
    let calls = fs::read_to_string(dir.path().join("calls")).expect("read");
    assert!(
        calls.ends_with("erase reg.example\nerase http://reg.example\nerase https://reg.example\n")
    );
}

#[test]
fn helpers_return_identity_tokens() {
    let _alone = run_alone();
    let dir = tempfile::tempdir().expect("a directory");
    let mut config = config(dir.path(), &json!({"credsStore": "all"}));
    install_helper(&mut config, dir.path(), "all", WORKING_HELPER);
    let token = Credentials::IdentityToken { username: String::new(), token: "t".to_owned() };
    config.store("docker.io", &token).expect("stored");
    assert_eq!(config.credentials("docker.io").expect("valid"), Some(token));
    let calls = fs::read_to_string(dir.path().join("calls")).expect("read");
    assert!(calls.contains("get https://index.docker.io/v1/\n"), "{calls}");
}

#[test]
fn files_of_other_programs_are_read() {
    let dir = tempfile::tempdir().expect("a directory");
    let podman =
        json!({"auths": {"docker.io": {"auth": "YTpi"}, "reg.example/team": {"auth": "YTpi"}}});
    let empty = json!({"auths": null, "credsStore": null, "credHelpers": null});
    for (settings, expected) in [(podman, Some(password("a", "b"))), (empty, None)] {
        let text = serde_json::to_string_pretty(&settings).expect("JSON");
        // As on Windows, the file has a byte order mark and CRLF line endings.
        let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        fs::write(dir.path().join("config.json"), text).expect("written");
        let mut config = DockerConfig::load_from(dir.path()).expect("valid");
        assert_eq!(config.credentials("docker.io").expect("valid"), expected);
        config.store("reg.example", &password("c", "d")).expect("such a file can be updated");
    }
}

#[test]
fn empty_answers_of_helpers_mean_no_credentials() {
    let _alone = run_alone();
    let dir = tempfile::tempdir().expect("a directory");
    let mut config = config(dir.path(), &json!({"credsStore": "desktop.exe"}));
    for answer in [
        r#"{"ServerURL":"","Username":"","Secret":""}"#,
        r#"{"Username":"a","Secret":""}"#,
        r#"{"Username":"<token>","Secret":""}"#,
    ] {
        let script = format!("cat > input; printf '%s\\r\\n' '{answer}'");
        install_helper(&mut config, dir.path(), "desktop.exe", &script);
        assert_eq!(config.credentials("reg.example").expect("valid"), None);
    }
}

#[test]
fn failing_helpers_are_errors() {
    let _alone = run_alone();
    let dir = tempfile::tempdir().expect("a directory");
    let mut config = config(dir.path(), &json!({"credsStore": "bad"}));
    config.search_path = dir.path().into();
    let message = |config: &DockerConfig| {
        let error = config.credentials("reg.example").expect_err("fails");
        error.to_string()
    };
    assert!(message(&config).contains("docker-credential-bad: the program is not installed"));
    install_helper(&mut config, dir.path(), "bad", "printf 'locked\\033[2J'; exit 1");
    assert!(message(&config).ends_with(r"locked\u{1b}[2J"));
    config.settings.insert("credsStore".to_owned(), json!("../bad"));
    assert!(message(&config).contains("not valid"));
}

#[test]
fn invalid_files_do_not_leak_into_errors() {
    let dir = tempfile::tempdir().expect("a directory");
    fs::write(dir.path().join("config.json"), "{\"auths\": secret}").expect("written");
    let error = DockerConfig::load_from(dir.path()).expect_err("invalid").to_string();
    assert!(error.contains("config.json") && error.contains("line 1"), "{error}");
    assert!(!error.contains("secret"), "{error}");
}
