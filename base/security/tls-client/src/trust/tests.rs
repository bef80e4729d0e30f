//! Tests of server and client certificates as users create them with OpenSSL.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use super::*;
use crate::{PemFile, client_certificate};

const HOUR: Duration = Duration::from_hours(1);
const VALID_DAYS: u64 = 9;
/// The extension that names the host for which all tests verify.
const HOST_NAME: &str = "subjectAltName=DNS:reg.example\n";
const NEW_KEY: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";

/// A directory in which OpenSSL writes certificates and keys.
struct Files(tempfile::TempDir);

impl Files {
    /// Returns `None` if OpenSSL is not installed.
    fn new() -> Option<Self> {
        if Command::new("openssl").arg("version").output().is_err() {
            test_machine::missing("openssl is not installed");
            return None;
        }
        Some(Self(tempfile::tempdir().expect("a directory")))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        std::fs::write(self.path(name), content).expect("written");
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(name)).expect("read")
    }

    fn openssl(&self, args: &str) {
        let mut command = Command::new("openssl");
        command.args(args.split_whitespace()).current_dir(&self.0);
        let output = command.output().expect("openssl runs");
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "openssl {args}: {errors}");
    }

    /// Writes a self-signed `NAME.crt` and `NAME.key`, as the manuals of registries recommend.
    fn self_sign(&self, name: &str, common_name: &str) {
        self.openssl(&format!(
            "req -x509 {NEW_KEY} -days {VALID_DAYS} -keyout {name}.key -out {name}.crt \
             -subj /CN={common_name} -addext subjectAltName=DNS:{common_name}"
        ));
    }

    /// Writes `NAME.crt` and `NAME.key`, signed by `issuer`. Empty `extensions` give X.509 v1.
    fn issue(&self, name: &str, issuer: &str, extensions: &str) {
        self.write("extensions", extensions);
        self.openssl(&format!("req {NEW_KEY} -keyout {name}.key -out request -subj /CN={name}"));
        let extension_option = if extensions.is_empty() { "" } else { "-extfile extensions" };
        self.openssl(&format!(
            "x509 -req -days {VALID_DAYS} -in request -CA {issuer}.crt -CAkey {issuer}.key \
             -CAcreateserial -out {name}.crt {extension_option}"
        ));
    }

    /// Verifies the chain in the file `server` for the host `reg.example`, trusting the
    /// certificates in the file `trusted`. The error is the message of the verifier.
    fn verify_at(&self, server: &str, trusted: &str, now: UnixTime) -> Result<(), String> {
        let mut certificates = TrustedCertificates::default();
        let file = PemFile::read(&self.path(trusted)).expect("read");
        file.add_to(&mut certificates).expect("valid certificates");
        let verifier = Verifier {
            algorithms: crate::crypto_provider().signature_verification_algorithms,
            trusted: Some(certificates.into()),
        };
        let server_file = PemFile::read(&self.path(server)).expect("read");
        let sent = server_file.certificates().expect("valid certificates");
        let name = ServerName::try_from("reg.example").expect("a name");
        let result = verifier.verify_server_cert(&sent[0], &sent[1..], &name, &[], now);
        result.map(drop).map_err(|error| error.to_string())
    }

    fn verify(&self, server: &str, trusted: &str) -> Result<(), String> {
        self.verify_at(server, trusted, UnixTime::now())
    }
}

#[test]
fn self_signed_certificates_are_trusted_only_if_listed() {
    let Some(files) = Files::new() else { return };
    files.self_sign("own", "reg.example");
    files.self_sign("same-names", "reg.example");
    files.self_sign("other", "other.example");
    assert_eq!(files.verify("own.crt", "own.crt"), Ok(()));
    let error = files.verify("same-names.crt", "own.crt").unwrap_err();
    assert!(error.ends_with("UnknownIssuer"), "{error}");
    let error = files.verify("other.crt", "other.crt").unwrap_err();
    assert!(error.contains("not valid for name"), "{error}");
    let now = UnixTime::now().as_secs();
    let after_expiry = now + (VALID_DAYS + 1) * 24 * HOUR.as_secs();
    for (seconds, problem) in [(now - HOUR.as_secs(), "not valid yet"), (after_expiry, "expired")] {
        let at = UnixTime::since_unix_epoch(Duration::from_secs(seconds));
        let error = files.verify_at("own.crt", "own.crt", at).unwrap_err();
        assert!(error.contains(problem), "{error}");
    }
}

#[test]
fn certificates_of_servers_only_vouch_for_themselves() {
    let Some(files) = Files::new() else { return };
    files.self_sign("ca", "Lab");
    let not_a_ca = format!("{HOST_NAME}basicConstraints=CA:FALSE");
    files.issue("own", "ca", &not_a_ca);
    files.issue("sibling", "ca", &not_a_ca);
    files.issue("issued-by-own", "own", HOST_NAME);
    files.issue("client", "ca", &format!("{HOST_NAME}extendedKeyUsage=clientAuth"));
    assert_eq!(files.verify("own.crt", "own.crt"), Ok(()));
    for server in ["sibling.crt", "issued-by-own.crt"] {
        let error = files.verify(server, "own.crt").unwrap_err();
        assert!(error.ends_with("UnknownIssuer"), "{server}: {error}");
    }
    // A certificate that is only for clients is refused, even if it is listed itself.
    for trusted in ["client.crt", "ca.crt"] {
        assert!(files.verify("client.crt", trusted).is_err(), "{trusted}");
    }
}

#[test]
fn chains_are_verified() {
    const CA: &str = "basicConstraints=critical,CA:TRUE\n";
    let Some(files) = Files::new() else { return };
    files.self_sign("root", "Root");
    files.self_sign("impostor", "Root");
    files.issue("middle", "root", CA);
    files.issue("server", "middle", HOST_NAME);
    files.write("chain.crt", files.read("server.crt") + &files.read("middle.crt"));
    assert_eq!(files.verify("chain.crt", "root.crt"), Ok(()));
    assert_eq!(files.verify("server.crt", "middle.crt"), Ok(()));
    assert_eq!(files.verify("server.crt", "chain.crt"), Ok(()));
    for (server, trusted) in [("server.crt", "root.crt"), ("chain.crt", "impostor.crt")] {
        let error = files.verify(server, trusted).unwrap_err();
        assert!(error.ends_with("UnknownIssuer"), "{server}: {error}");
    }
    // As an exception, a server may use a CA certificate, which `openssl req -x509 -CA` creates.
    files.issue("as-ca", "root", &format!("{CA}{HOST_NAME}"));
    assert_eq!(files.verify("as-ca.crt", "root.crt"), Ok(()));
    assert!(files.verify("as-ca.crt", "impostor.crt").is_err());
    // That exception must not bypass the name constraints of the issuer.
    let restricted = format!("{CA}nameConstraints=permitted;DNS:other.example");
    files.issue("restricted", "root", &restricted);
    files.issue("outside", "restricted", &format!("{CA}{HOST_NAME}"));
    assert!(files.verify("outside.crt", "restricted.crt").is_err());
}

#[test]
fn certificates_without_names_are_explained() {
    let Some(files) = Files::new() else { return };
    files.self_sign("ca", "Lab");
    files.issue("reg.example", "ca", "");
    let error = files.verify("reg.example.crt", "ca.crt").unwrap_err();
    assert!(error.contains("not valid for any names"), "{error}");
}

#[test]
fn files_have_many_forms() {
    let Some(files) = Files::new() else { return };
    files.self_sign("own", "reg.example");
    files.self_sign("other", "other.example");
    let own = files.read("own.crt");
    let other = files.read("other.crt");
    for (form, content) in [
        ("byte order mark", format!("\u{feff}{own}")),
        ("CRLF", own.replace('\n', "\r\n")),
        ("byte order mark and CRLF", format!("\u{feff}{}", own.replace('\n', "\r\n"))),
        ("description first", format!("Certificate:\n    Data:\n        Version: 3 (0x2)\n{own}")),
        ("no line break between blocks", format!("{}{own}", other.trim_end())),
        ("key first", format!("{}{own}", files.read("other.key"))),
    ] {
        files.write("ca.crt", &content);
        assert_eq!(files.verify("own.crt", "ca.crt"), Ok(()), "{form}: {content}");
    }
}

#[test]
fn client_certificates_of_version_1_are_used() {
    let Some(files) = Files::new() else { return };
    files.self_sign("ca", "Lab");
    files.issue("client", "ca", "");
    let combine = |certificate: &str, key: &str| {
        let [certificate, key] =
            [certificate, key].map(|name| PemFile::read(&files.path(name)).expect("read"));
        client_certificate(&certificate, &key).map(drop).map_err(|error| error.reason)
    };
    assert_eq!(combine("client.crt", "client.key"), Ok(()));
    assert_eq!(combine("ca.crt", "ca.key"), Ok(()));
    let error = combine("client.crt", "ca.key").unwrap_err();
    assert!(error.contains("does not belong to the key"), "{error}");
    let error = combine("client.crt", "client.crt").unwrap_err();
    assert!(error.contains("no unencrypted key"), "{error}");
}
