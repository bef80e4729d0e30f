//! The ACME test server pebble and its DNS server, on the hub (the host outside of a lab's swarm).

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use serde_json::json;

use crate::server::Server;
use crate::{Lab, eventually, has_package, run, words};

const ACME_PORT: u16 = 14000;
const MANAGEMENT_PORT: u16 = 15000;
const DNS_MANAGEMENT_API: &str = "127.0.0.1:8055";

/// A certificate authority (CA): pebble and its DNS server. Both stop when it is dropped.
pub struct Authority {
    pebble: Server,
    _dns: Server,
    /// Arguments of `swarmctl` with which the user agrees to order certificates from this CA.
    pub consent: String,
    /// The file with the root of the certificates that this CA issues.
    pub root: PathBuf,
}

impl Authority {
    /// Whether the required programs are installed. If not, prints why the test is skipped.
    #[must_use]
    pub fn is_installed() -> bool {
        ["pebble", "openssl", "curl"].iter().all(|program| has_package(program, program))
    }

    /// Starts both servers. The DNS server resolves only `hosts`, all of them to `address`.
    pub fn start(lab: &Lab, hosts: &[&str], address: IpAddr) -> Result<Self> {
        // The empty values disable the default answers, and the servers for other challenges.
        let dns_command = format!(
            "pebble-challtestsrv -dns01={}:53 \
             -defaultIPv4= -defaultIPv6= -http01= -https01= -tlsalpn01=",
            lab.dns_server()
        );
        let authority = Self::with_dns_server(lab, &dns_command, None)?;
        hosts.iter().try_for_each(|host| Self::point(lab, host, address))?;
        Ok(authority)
    }

    /// Starts pebble, and a DNS server with this shell command. Without a `lifetime`, certificates
    /// last for years.
    pub(crate) fn with_dns_server(
        lab: &Lab,
        dns_command: &str,
        lifetime: Option<Duration>,
    ) -> Result<Self> {
        let dir = lab.dir();
        let [hub_address, _ipv6] = lab.outside_addresses();
        let dns = lab.dns_server();
        let acme = format!("{hub_address}:{ACME_PORT}");
        let management = format!("{hub_address}:{MANAGEMENT_PORT}");
        // Unlike `root`, this certificate only protects pebble's own HTTPS API.
        let api_certificate = self_signed(dir, "pebble", &format!("IP:{hub_address}"))?;
        let config = json!({"pebble": {
            "listenAddress": acme,
            "managementListenAddress": management,
            "certificate": "pebble.crt",
            "privateKey": "pebble.key",
            "httpPort": 80,
            "certificateValidityPeriod": lifetime.unwrap_or_default().as_secs(),
        }});
        std::fs::write(dir.join("pebble.json"), config.to_string())?;
        // The variables disable pebble's random delays and its random rejection of nonces.
        let pebble_command = format!(
            "PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 \
             pebble -config pebble.json -dnsserver {dns}:53"
        );
        let authority = Self {
            pebble: lab.outside(|| Server::start(dir, "pebble", &pebble_command))?,
            _dns: lab.outside(|| Server::start(dir, "dns", dns_command))?,
            consent: format!(
                "update --acme https://{acme}/dir --acme-root {}",
                api_certificate.display()
            ),
            root: dir.join("root.crt"),
        };
        // Saves the root certificate, and waits until the ACME directory responds too.
        curl(lab, &format!("-o root.crt https://{management}/roots/0 https://{acme}/dir"))?;
        Ok(authority)
    }

    /// Makes the DNS server resolve `host` to `address`, and no longer to an earlier address.
    pub fn point(lab: &Lab, host: &str, address: IpAddr) -> Result<()> {
        let record = json!({"host": host, "addresses": [address.to_string()]});
        // The JSON has no spaces, so it stays one argument. curl posts it to both URLs.
        curl(lab, &format!("-d {record} {DNS_MANAGEMENT_API}/clear-a {DNS_MANAGEMENT_API}/add-a"))
    }

    /// The number of times that pebble has logged a text.
    #[must_use]
    pub fn count(&self, text: &str) -> usize {
        self.pebble.output().matches(text).count()
    }

    /// The number of certificates that pebble has issued.
    #[must_use]
    pub fn issued(&self) -> usize {
        self.count("Issued certificate")
    }
}

/// Repeats a call of curl on the hub until it succeeds, because the servers may still be starting.
fn curl(lab: &Lab, line: &str) -> Result<()> {
    let mut curl = Command::new("curl");
    curl.current_dir(lab.dir())
        .args(words("-fsS --fail-early --noproxy * --cacert pebble.crt"))
        .args(words(line));
    lab.outside(|| eventually(line, || run(&mut curl).map(|_output| true)))
}

/// Writes `NAME.crt`, `NAME.key`, and both as `NAME.pem`, for a subject such as `DNS:example.com`.
/// Returns the path of `NAME.crt`.
pub fn self_signed(dir: &Path, name: &str, subject: &str) -> Result<PathBuf> {
    let script = format!(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name} \
         -days 3650 -addext 'subjectAltName={subject}' -addext basicConstraints=CA:FALSE \
         -keyout {name}.key -out {name}.crt && cat {name}.crt {name}.key >{name}.pem"
    );
    run(Command::new("sh").current_dir(dir).args(["-c", &script]))?;
    Ok(dir.join(format!("{name}.crt")))
}
