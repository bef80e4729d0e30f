//! Settings of the cluster for the HTTP proxies that serve its routes, and for their certificates.

use std::net::IpAddr;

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
    /// In an update, `None` keeps the stored settings.
    #[serde(rename = "ACMEDNS", skip_serializing_if = "Option::is_none")]
    pub acme_dns: Option<DnsSettings>,
}

/// How the leader runs lego for routes with `tls=dns`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct DnsSettings {
    /// The code of the DNS provider in lego, such as `cloudflare`.
    pub provider: String,
    /// Managers add the digest that the image has during the test order.
    pub image: String,
    /// The name of the secret with the variables of the provider.
    pub secret: String,
    /// The host of the test order. If it is empty, managers choose that of a route.
    pub domain: String,
    /// The DNS servers in which lego looks for the zone and its record; empty for the node's.
    pub resolvers: Vec<IpAddr>,
    /// Managers set it after the test order. A client clears it to have the order repeated.
    pub is_proven: bool,
    /// Whether the image has version 5 of lego instead of 4. Managers ask the program before the
    /// test order, and ignore the value of a user.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_lego_5: bool,
}

impl DnsSettings {
    /// Whether this is the value with which an update removes the settings.
    #[must_use]
    pub fn is_off(&self) -> bool {
        *self == Self::default()
    }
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
