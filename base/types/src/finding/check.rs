//! The checks that produce findings.

use serde::{Deserialize, Serialize};

macro_rules! checks {
    ($($variant:ident = $name:literal,)+) => {
        /// The topic of a finding. Its name is sent between nodes, and is part of the stored keys
        /// of notifications, so it must not change.
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[serde(from = "String", into = "String")]
        pub enum Check {
            $($variant,)+
            /// A title that is only shown: a check of a later version, or the news of a release.
            Other(String),
        }

        impl Check {
            #[must_use]
            pub fn as_str(&self) -> &str {
                match self {
                    $(Self::$variant => $name,)+
                    Self::Other(name) => name,
                }
            }
        }

        impl From<String> for Check {
            fn from(name: String) -> Self {
                match name.as_str() {
                    $($name => Self::$variant,)+
                    _ => Self::Other(name),
                }
            }
        }
    };
}

checks! {
    Addresses = "addresses",
    Apparmor = "apparmor",
    Autoscaling = "autoscaling",
    Backup = "backup",
    Certificate = "certificate",
    Cgroups = "cgroups",
    Clock = "clock",
    Daemon = "daemon",
    Deployers = "deployers",
    Deployment = "deployment",
    Disk = "disk",
    Dns = "dns",
    FileSystem = "file-system",
    Firewall = "firewall",
    Hostname = "hostname",
    Images = "images",
    Installation = "installation",
    Job = "job",
    Kernel = "kernel",
    Key = "key",
    Managers = "managers",
    Mesh = "mesh",
    Mtu = "mtu",
    Nat = "nat",
    Network = "network",
    Node = "node",
    Notifications = "notifications",
    Offload = "offload",
    Ports = "ports",
    Reboot = "reboot",
    Registry = "registry",
    Requests = "requests",
    Routes = "routes",
    Selinux = "selinux",
    Service = "service",
    Settings = "settings",
    Swarm = "swarm",
    Tasks = "tasks",
    Update = "update",
    Upgrade = "upgrade",
    UserNamespace = "user-namespace",
    Version = "version",
    Volumes = "volumes",
}

impl From<Check> for String {
    fn from(check: Check) -> Self {
        check.as_str().to_owned()
    }
}

impl std::fmt::Display for Check {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(self.as_str())
    }
}
