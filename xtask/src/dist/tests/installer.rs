//! Tests of a *site*, the directory of a release that a web server serves, and of its installer.

use std::os::unix::fs::PermissionsExt as _;

use super::site::{self, Site};
use super::*;

#[test]
fn release_needs_a_plain_https_url() {
    let (url, key) = site::parse(&["--key=k", "--url", "https://example.org/v1/"]).unwrap();
    assert_eq!(url, "https://example.org/v1");
    assert_eq!(key, Some("k"));
    assert!(site::parse(&["--url=http://127.0.0.1:8000"]).is_ok());
    for (options, message) in [
        (&[][..], "needs --url"),
        (&["--url"], "needs a value"),
        (&["aarch64"], "unknown option"),
        (&["--url", "https://"], "not valid"),
        (&["--url", "http://example.org"], "not valid"),
        (&["--url", "http://127.0.0.1.example.org"], "not valid"),
        (&["--url", "https://example.org/a?b"], "not valid"),
        (&["--url", "https://example.org/it's"], "not valid"),
    ] {
        let error = site::parse(options).unwrap_err().to_string();
        assert!(error.contains(message), "{options:?}: {error}");
    }
}

#[test]
fn release_is_signed_and_lists_licenses() {
    if !has_tool("openssl") {
        return;
    }
    let directory = TempDir::new("site");
    let key = directory.join("key");
    let files = directory.join("files");
    assert!(site::create_key(&key).unwrap(), "the key is new");
    assert!(!site::create_key(&key).unwrap(), "an existing key is kept");
    assert_eq!(key.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    let publisher = Site::new("https://example.org/v1", &key).unwrap();
    let publish = |file: &str| {
        publisher.write(&files, |staging| tree::create(&staging.join(file), b"a", 0o644))
    };
    // A new release replaces the old one completely, and a failed one changes nothing.
    publish("old.deb").unwrap();
    publish("new.deb").unwrap();
    assert!(publisher.write(&files, |_| bail!("the build failed")).is_err());

    let verify = "openssl dgst -sha256 -verify release.pub -signature SHA256SUMS.sig SHA256SUMS
                  LC_ALL=C sha256sum --check SHA256SUMS";
    let verified = output(Command::new("sh").args(["-ec", verify]).current_dir(&files)).unwrap();
    let checked_files = "DEPENDENCIES.txt: OK\ninstall.sh: OK\nnew.deb: OK\nrelease.pub: OK\n";
    assert_eq!(verified, format!("Verified OK\n{checked_files}"));
    let read = |name: &str| std::fs::read_to_string(files.join(name)).unwrap();
    assert!(read("install.sh").contains("RELEASE_URL='https://example.org/v1'"));
    assert!(read("install.sh").contains(read("release.pub").trim()));
    let dependencies = read("DEPENDENCIES.txt");
    let is_tokio = |line: &str| line.starts_with("tokio v1.") && line.ends_with(": MIT");
    assert!(dependencies.lines().any(is_tokio), "{dependencies}");
    // The list has neither our own crates nor the mark of `cargo tree` for repeated crates.
    assert!(!dependencies.contains("swarm") && !dependencies.contains("(*)"), "{dependencies}");
    // A public key cannot sign.
    assert!(Site::new("https://example.org", &files.join("release.pub")).is_err());
    let mut create = Command::new("openssl");
    create.args(["genpkey", "-algorithm", "EC", "-pkeyopt", "ec_paramgen_curve:P-384", "-out"]);
    output(create.arg(&key)).unwrap();
    let refusal = Site::new("https://example.org", &key).err().unwrap().to_string();
    assert!(refusal.contains("P-256"), "{refusal}");
}

/// An interrupted `curl | sh` gives the shell a truncated script. Braces around the script make it
/// a syntax error; otherwise the shell would run the fragment, or a truncated word such as `w`.
#[test]
fn incomplete_installer_runs_nothing() {
    let script = release().installer;
    let opening_brace = script.find("\n{\n").unwrap() + 1;
    assert!(script[..opening_brace].lines().all(|line| line.starts_with('#')));
    let end = script.trim_end().len();
    let line_ends = script.match_indices('\n').map(|(index, _)| index);
    // Truncates the script at each line, and at each of its last 20 bytes.
    let lengths = line_ends.chain(end - 20..=end).filter(|&length| length > opening_brace);
    for length in lengths {
        // The shell runs nothing with -n.
        let mut shell = Command::new("sh");
        let is_valid = output(shell.args(["-n", "-c", &script[..length]])).is_ok();
        assert_eq!(is_valid, length >= end, "after {length} bytes");
    }
}
