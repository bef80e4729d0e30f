//! Certificates with their private keys.

use std::collections::HashMap;

use prost::Message;

/// The certificates of the routes with their private keys, and the ACME account's thumbprint.
#[derive(Clone, PartialEq, Message)]
pub struct Keys {
    /// Part of the answer to each HTTP-01 challenge; empty without an ACME account.
    #[prost(string, tag = "1")]
    pub thumbprint: String,
    /// Also has the files with passwords and error pages, under the names that routes give them.
    #[prost(message, repeated, tag = "2")]
    pub certificates: Vec<Certificate>,
}

/// The certificate of a host. Its `Debug` output omits the PEM, which contains the private key.
#[derive(Clone, PartialEq, Message, derive_more::Debug)]
#[prost(skip_debug)]
#[debug("Certificate({host})")]
pub struct Certificate {
    /// The host as its route names it, which can be a wildcard. The name of another file has a colon.
    #[prost(string, tag = "1")]
    pub host: String,
    /// Chain and private key, in any order. Empty if the process already has them.
    #[prost(bytes = "vec", tag = "2")]
    pub pem: Vec<u8>,
}

impl Keys {
    /// A copy for a process that already has `known`: the PEMs of unchanged certificates are empty.
    pub(crate) fn without_known_pems(&self, known: &Self) -> Self {
        let known_pems: HashMap<_, _> =
            known.certificates.iter().map(|old| (&old.host, &old.pem)).collect();
        let omit_known_pem = |Certificate { host, pem }: &Certificate| Certificate {
            host: host.clone(),
            pem: if known_pems.get(host) == Some(&pem) { Vec::new() } else { pem.clone() },
        };
        Self {
            thumbprint: self.thumbprint.clone(),
            certificates: self.certificates.iter().map(omit_known_pem).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(pems: [&str; 2]) -> Keys {
        let certificate =
            |(host, pem): (&str, &str)| Certificate { host: host.into(), pem: pem.into() };
        Keys {
            thumbprint: String::new(),
            certificates: ["a", "b"].into_iter().zip(pems).map(certificate).collect(),
        }
    }

    #[test]
    fn only_changed_keys_are_sent() {
        let known = keys(["same", "old"]);
        assert_eq!(keys(["same", "new"]).without_known_pems(&known), keys(["", "new"]));
    }

    #[test]
    fn debug_output_has_no_keys() {
        assert_eq!(format!("{:?}", keys(["secret"; 2])), format!("{:?}", keys([""; 2])));
    }
}
