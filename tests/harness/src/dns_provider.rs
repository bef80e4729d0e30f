//! A DNS provider for certificates: Knot DNS on the hub, which accepts updates with a TSIG key
//! (RFC 2136), together with pebble, and a registry with an image of the real lego.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use serde_json::json;

use crate::Lab;
use crate::authority::Authority;
use crate::backups::c_library;
use crate::clients::Client;
use crate::image::write_image;
use crate::registry::{LabRegistry, Settings};

/// The TSIG key, in Base64. No log, argument or disk of a node may contain it.
pub const SECRET_KEY: &str = "Y3JlZGVudGlhbC1vZi10aGUtZG5zLXpvbmU=";

pub struct DnsProvider {
    pub authority: Authority,
    /// The name of the image with lego.
    pub image: String,
    _registry: LabRegistry,
}

impl DnsProvider {
    /// Serves the zone `example.com`, and issues certificates with this lifetime. `None` if a program
    /// cannot be installed, after printing why the test is skipped.
    pub fn start(lab: &Lab, lifetime: Duration) -> Result<Option<Self>> {
        let (Some(lego), Some(knot)) = (Client::Lego.install(), Client::Knot.install()) else {
            return Ok(None);
        };
        let dns = lab.dns_server();
        let config = format!(
            "server:\n  rundir: .\n  listen: {dns}@53\n\
             log:\n  - target: stderr\n    any: info\n\
             database:\n  storage: .\n\
             key:\n  - id: zone-key\n    algorithm: hmac-sha256\n    secret: {SECRET_KEY}\n\
             acl:\n  - id: update\n    key: zone-key\n    action: update\n\
             zone:\n  - domain: example.com\n    storage: .\n    file: zone\n    acl: update\n"
        );
        std::fs::write(lab.dir().join("knot.conf"), config)?;
        let zone = format!("@ 1 SOA ns admin 1 60 60 60 1\n@ 1 NS ns\nns 1 A {dns}\n");
        std::fs::write(lab.dir().join("zone"), zone)?;
        // Knot runs with the C library of its own system, and so needs the loader of that.
        let libraries = knot.join(format!("usr/lib/{}-linux-gnu", std::env::consts::ARCH));
        let command = format!(
            "{0}/ld-linux-*.so.? --library-path {0} {1}/usr/sbin/knotd -c knot.conf",
            libraries.display(),
            knot.display()
        );
        let authority = Authority::with_dns_server(lab, &command, Some(lifetime))?;
        let registry = LabRegistry::start(lab, Settings::default())?;
        let image = registry.add("lego:4", &image_archive(&lego, lab.dir())?)?;
        Ok(Some(Self { authority, image, _registry: registry }))
    }

    /// The content of a secret for lego's provider `rfc2136`, as an editor on Windows saves it. The
    /// key reaches lego as a file, and the other values as variables.
    #[must_use]
    pub fn credentials(lab: &Lab, key: &str) -> String {
        format!(
            "\u{feff}# Knot\r\nexport RFC2136_NAMESERVER={}\r\nRFC2136_TSIG_KEY=\"zone-key\"\r\n\
             RFC2136_TSIG_ALGORITHM=hmac-sha256.\r\nRFC2136_TSIG_SECRET_FILE='{key}'\r\n\
             RFC2136_POLLING_INTERVAL=1\r\nUNUSED_COPY={key}\r\n",
            lab.dns_server()
        )
    }
}

/// Writes an image that has lego in the same place as the official one.
fn image_archive(lego: &Path, dir: &Path) -> Result<PathBuf> {
    let mut files = c_library()?;
    files.add_file("lego", 0o755, &std::fs::read(lego)?)?;
    let archive = dir.join("lego.tar");
    write_image("lego:4", &json!({ "Entrypoint": ["/lego"] }), &[&files.finish()?], &archive)?;
    Ok(archive)
}
