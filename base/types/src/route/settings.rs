//! Settings of the cluster for the HTTP proxies that serve its routes, and for their certificates.

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::constraint::Constraint;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RouteSettings {
    pub proxy: ProxySettings,
    /// Constraints for the nodes that run a proxy. Without any, each manager runs one.
    pub constraints: Vec<Constraint>,
    /// URL of the ACME authority's directory. While it is empty, no authority is contacted.
    #[serde(rename = "ACMEDirectory")]
    pub acme_directory: String,
    /// PEM certificates that are trusted for `acme_directory`; empty means those of the system.
    #[serde(rename = "ACMERoot")]
    pub acme_root: String,
    /// URL of the accepted terms of service, or empty. Managers set it when they register at the
    /// authority, and ignore the value of a user.
    #[serde(rename = "ACMETerms")]
    pub acme_terms: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ProxySettings {
    #[serde(rename = "HTTPPort")]
    pub http_port: u16,
    #[serde(rename = "HTTPSPort")]
    pub https_port: u16,
    /// Addresses of outside load balancers, whose headers such as `X-Forwarded-For` are kept.
    pub trusted_proxies: Vec<IpNet>,
}

impl Default for ProxySettings {
    fn default() -> Self {
        Self { http_port: 80, https_port: 443, trusted_proxies: vec![] }
    }
}

impl ProxySettings {
    #[must_use]
    pub fn ports(&self) -> [u16; 2] {
        [self.http_port, self.https_port]
    }
}
