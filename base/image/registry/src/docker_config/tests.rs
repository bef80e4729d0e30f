//! Tests with configuration files and helper scripts in temporary directories.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};

use parking_lot::Mutex;

use super::*;

fn write_and_load(dir: &Path, json: &Value) -> DockerConfig {
    fs::write(dir.join("config.json"), json.to_string()).unwrap();
    DockerConfig::load_from(dir).unwrap()
}

fn password(username: &str, password: &str) -> Credentials {
    Credentials::Password { username: username.to_owned(), password: password.to_owned() }
}

/// Serializes tests that run helpers. A child forked by another test briefly inherits the open
/// script file, and executing the script then fails with `ETXTBSY`.
static HELPER_LOCK: Mutex<()> = Mutex::new(());

fn encode(text: &str) -> String {
    BASE64_STANDARD.encode(text)
}

/// Writes a helper script into `dir`, and makes that the search path.
fn install_helper(config: &mut DockerConfig, dir: &Path, name: &str, script: &str) {
    let file = dir.join(format!("docker-credential-{name}"));
    fs::write(&file, format!("#!/bin/sh\ncd '{}'\n{script}", dir.display())).unwrap();
    fs::set_permissions(&file, Permissions::from_mode(0o700)).unwrap();
    config.search_path = dir.into();
}

/// A helper script that keeps one entry in the file `entry`, and logs its calls in `calls`.
const WORKING_HELPER: &str = r#"
input=$(cat)
echo "$1 $input" >> calls
case $1 in
    get) cat entry || { echo "credentials not found in native keychain"; exit 1; } ;;
    store) echo "$input" > entry ;;
    erase) rm -f entry ;;
esac
"#;

#[test]
fn entries_have_many_forms() {
    let dir = tempfile::tempdir().unwrap();
    let config = write_and_load(
        dir.path(),
        &json!({"auths": {
            // NULs after the password are ignored.
            "https://index.docker.io/v1/": {"auth": encode("a:b:c\0\0")},
            "reg.example:5000": {"username": "a", "password": "b"},
            "https://old.example/v1/": {"auth": encode("old:x")},
            "ns.example/team": {"auth": encode("podman:x")}, // It covers only a namespace.
            "empty.example": {},
            "token.example": {"auth": encode("a:"), "identitytoken": "t"},
            "direct.example": {"registrytoken": "t"},
            "broken.example": {"auth": "?"},
            "lines.example": {"auth": "YWxpY2U6\nc2Vj\r\ncmV0\n"}, // `alice:secret` in lines.
            "anonymous.example": {"auth": encode("a:")}, // It lacks a password.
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
        ("direct.example", Some(Credentials::RegistryToken("t".to_owned()))),
    ] {
        assert_eq!(config.credentials(registry).unwrap(), expected, "{registry}");
    }
    let error = config.credentials("broken.example").expect_err("not base64");
    assert!(error.to_string().contains("broken.example"), "{error}");
}

#[test]
fn files_are_replaced_and_keep_unknown_settings() {
    let dir = tempfile::tempdir().unwrap();
    let target = dir.path().join("real.json");
    // The login below replaces this other spelling of its key.
    let old = json!({"psFormat": "x", "auths": {"http://reg.example": {"auth": encode("a:b")}}});
    fs::write(&target, old.to_string()).unwrap();
    symlink("real.json", dir.path().join("config.json")).unwrap();
    let mut config = DockerConfig::load_from(dir.path()).unwrap();
    config.store("reg.example", &password("c", "d")).unwrap();
    config.store("docker.io", &Credentials::RegistryToken("t".to_owned())).unwrap();
    let read_target = || serde_json::from_slice::<Value>(&fs::read(&target).unwrap()).unwrap();
    let auths = json!({"reg.example": {"auth": encode("c:d")}, HUB_KEY: {"registrytoken": "t"}});
    assert_eq!(read_target(), json!({"psFormat": "x", "auths": auths}));
    let mode = fs::metadata(&target).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    assert!(config.erase("docker.io").unwrap(), "the login was present");
    assert!(!config.erase("docker.io").unwrap(), "nothing is left to erase");
    let auths = json!({"reg.example": {"auth": encode("c:d")}});
    assert_eq!(read_target(), json!({"psFormat": "x", "auths": auths}));
    let reloaded = DockerConfig::load_from(dir.path()).unwrap();
    assert_eq!(reloaded.credentials("docker.io").unwrap(), None);
    // Only the link and its target exist: no temporary file is left.
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2);
}

#[test]
fn environment_overrides_helper_and_helper_overrides_file() {
    let _alone = HELPER_LOCK.lock();
    let dir = tempfile::tempdir().unwrap();
    let settings = json!({
        "credHelpers": {"reg.example": "own"},
        "auths": {"reg.example": {"auth": encode("a:b")}, "x.example": {"auth": encode("a:b")}},
    });
    let mut config = write_and_load(dir.path(), &settings);
    install_helper(&mut config, dir.path(), "own", WORKING_HELPER);
    assert_eq!(config.credentials("reg.example").unwrap(), None, "the helper hides the file");
    assert_eq!(config.credentials("x.example").unwrap(), Some(password("a", "b")));
    config.store("reg.example", &password("c", "d")).unwrap();
    assert_eq!(config.credentials("reg.example").unwrap(), Some(password("c", "d")));
    let file = fs::read_to_string(dir.path().join("config.json")).unwrap();
    assert!(!file.contains(&encode("c:d")), "{file}");
    // The same `auths` in `DOCKER_AUTH_CONFIG` take precedence over the helper.
    config.variable_settings = settings.as_object().unwrap().clone();
    assert_eq!(config.credentials("reg.example").unwrap(), Some(password("a", "b")));
    assert!(config.erase("reg.example").expect("erased"));
    let calls = fs::read_to_string(dir.path().join("calls")).unwrap();
    // Older Dockers stored logins under URLs, so these are erased too.
    let erased = "erase reg.example\nerase http://reg.example\nerase https://reg.example\n";
    assert!(calls.ends_with(erased), "{calls}");
}

#[test]
fn helpers_return_identity_tokens() {
    let _alone = HELPER_LOCK.lock();
    let dir = tempfile::tempdir().unwrap();
    let mut config = write_and_load(dir.path(), &json!({"credsStore": "all"}));
    install_helper(&mut config, dir.path(), "all", WORKING_HELPER);
    let token = Credentials::IdentityToken { username: String::new(), token: "t".to_owned() };
    config.store("docker.io", &token).unwrap();
    assert_eq!(config.credentials("docker.io").unwrap(), Some(token));
    let calls = fs::read_to_string(dir.path().join("calls")).unwrap();
    assert!(calls.contains("get https://index.docker.io/v1/\n"), "{calls}");
}

#[test]
fn files_of_other_programs_are_read() {
    let dir = tempfile::tempdir().unwrap();
    let login = json!({"auth": encode("a:b")});
    let podman = json!({"auths": {"docker.io": login, "reg.example/team": login}});
    let empty = json!({"auths": null, "credsStore": null, "credHelpers": null});
    for (settings, expected) in [(podman, Some(password("a", "b"))), (empty, None)] {
        let text = serde_json::to_string_pretty(&settings).unwrap();
        // As on Windows, the file has a byte order mark and CRLF line endings.
        let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        fs::write(dir.path().join("config.json"), text).unwrap();
        let mut config = DockerConfig::load_from(dir.path()).unwrap();
        assert_eq!(config.credentials("docker.io").unwrap(), expected);
        config.store("reg.example", &password("c", "d")).expect("such a file can be updated");
    }
}

#[test]
fn empty_answers_of_helpers_mean_no_credentials() {
    let _alone = HELPER_LOCK.lock();
    let dir = tempfile::tempdir().unwrap();
    let mut config = write_and_load(dir.path(), &json!({"credsStore": "desktop.exe"}));
    for answer in [
        r#"{"ServerURL":"","Username":"","Secret":""}"#,
        r#"{"Username":"a","Secret":""}"#,
        r#"{"Username":"<token>","Secret":""}"#, // This name marks an identity token.
    ] {
        let script = format!("cat > input; printf '%s\\r\\n' '{answer}'");
        install_helper(&mut config, dir.path(), "desktop.exe", &script);
        assert_eq!(config.credentials("reg.example").unwrap(), None);
    }
}

#[test]
fn missing_failing_and_misnamed_helpers_are_errors_with_escaped_output() {
    let _alone = HELPER_LOCK.lock();
    let dir = tempfile::tempdir().unwrap();
    let mut config = write_and_load(dir.path(), &json!({"credsStore": "bad"}));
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
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("config.json"), "{\"auths\": secret}").unwrap();
    let error = DockerConfig::load_from(dir.path()).expect_err("invalid").to_string();
    assert!(error.contains("config.json") && error.contains("line 1"), "{error}");
    assert!(!error.contains("secret"), "{error}");
}
