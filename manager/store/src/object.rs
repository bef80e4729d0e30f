//! Stored objects of any kind, and their IDs.

use std::fmt;
use std::sync::Arc;

use types::id::ParseIdError;
use types::{
    Certificate, CertificateId, Cluster, ClusterId, Config, ConfigId, Meta, Network, NetworkId,
    Node, NodeId, Secret, SecretId, Service, ServiceId, Stack, StackId, Task, TaskId,
};

/// Defines [`Kind`], [`Object`] and [`ObjectId`]. A row such as `Node(NodeId) as_node "node"` has
/// the type of a kind, that of its ID, the method that returns such an object, and its name.
macro_rules! kinds {
    ($($kind:ident ($id:ident) $accessor:ident $name:literal,)+) => {
        /// Kinds of stored objects.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Kind {
            $($kind,)+
        }

        impl Kind {
            /// The kind with this name.
            #[must_use]
            pub fn named(name: &str) -> Option<Self> {
                match name {
                    $($name => Some(Self::$kind),)+
                    _ => None,
                }
            }
        }

        impl fmt::Display for Kind {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(match self {
                    $(Self::$kind => $name,)+
                })
            }
        }

        /// A stored object of any kind. Cheap to clone.
        #[derive(Clone, Debug, PartialEq)]
        pub enum Object {
            $($kind(Arc<$kind>),)+
        }

        impl Object {
            pub fn id(&self) -> ObjectId {
                match self {
                    $(Self::$kind(object) => ObjectId::$kind(object.id),)+
                }
            }

            pub fn meta(&self) -> &Meta {
                match self {
                    $(Self::$kind(object) => &object.meta,)+
                }
            }

            /// The same object with another version and timestamps.
            pub(crate) fn with_meta(mut self, meta: Meta) -> Self {
                match &mut self {
                    $(Self::$kind(object) => Arc::make_mut(object).meta = meta,)+
                }
                self
            }

            $(
                /// The object if it is of this kind.
                pub fn $accessor(&self) -> Option<&$kind> {
                    if let Self::$kind(object) = self { Some(object) } else { None }
                }
            )+
        }

        $(
            impl From<$kind> for Object {
                fn from(object: $kind) -> Self {
                    Self::$kind(Arc::new(object))
                }
            }

            impl From<Arc<$kind>> for Object {
                fn from(object: Arc<$kind>) -> Self {
                    Self::$kind(object)
                }
            }
        )+

        /// Kind and ID of a stored object.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum ObjectId {
            $($kind($id),)+
        }

        impl ObjectId {
            #[must_use]
            pub fn kind(self) -> Kind {
                match self {
                    $(Self::$kind(_) => Kind::$kind,)+
                }
            }

            /// The ID without its kind.
            pub fn text(&self) -> &str {
                match self {
                    $(Self::$kind(id) => id.as_str(),)+
                }
            }

            /// Parses the text of an ID of this kind.
            pub(crate) fn parse(kind: Kind, text: &str) -> Result<Self, ParseIdError> {
                Ok(match kind {
                    $(Kind::$kind => Self::$kind(text.parse()?),)+
                })
            }
        }
    };
}

kinds! {
    Node(NodeId) as_node "node",
    Service(ServiceId) as_service "service",
    Task(TaskId) as_task "task",
    Cluster(ClusterId) as_cluster "cluster",
    Secret(SecretId) as_secret "secret",
    Config(ConfigId) as_config "config",
    Network(NetworkId) as_network "network",
    Stack(StackId) as_stack "stack",
    Certificate(CertificateId) as_certificate "certificate",
}

impl fmt::Display for ObjectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind(), self.text())
    }
}

impl Kind {
    /// The object of a [`Refusal`](crate::Refusal), such as `service web`. Managers of other
    /// releases expect this form. An [`ObjectId`] is displayed in the same way.
    pub(crate) fn with_name(self, name: impl fmt::Display) -> String {
        format!("{self} {name}")
    }

    /// Splits the object of a refusal into kind and name or ID. `None` if it has no kind.
    #[must_use]
    pub fn split_name(object: &str) -> Option<(Self, &str)> {
        let (kind, name) = object.split_once(' ')?;
        Some((Self::named(kind)?, name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn object_of_a_refusal_has_a_kind_and_a_name() {
        assert_eq!(Kind::split_name(&Kind::Service.with_name("web")), Some((Kind::Service, "web")));
        let id = ObjectId::Node(NodeId::from_number(1));
        assert_eq!(Kind::split_name(&id.to_string()), Some((Kind::Node, id.text())));
        assert_eq!(Kind::split_name("address 10.0.0.2"), None);
    }
}
