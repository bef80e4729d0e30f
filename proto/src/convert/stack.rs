//! Conversions of stacks.

use types::stack::{ServiceCredentials, Stack, StackContent, StackObjects, StackSpec};
use types::{ConfigSpec, SecretBytes, SecretSpec};

use super::ConvertError;
use super::field::{Field, decode};
use super::message::messages;
use crate::objects::{self, StackConfig, StackSecret};

messages! {
    required StackSpec = objects::StackSpec { name, networks, secrets, configs, services }
    required Stack = objects::Stack { id, meta, name, previous, leaving, deployment }
    default StackObjects = objects::StackObjects {
        networks, secrets, configs, services, credentials, removed,
    }
    required ServiceCredentials = objects::ServiceCredentials { service_name, service_id, sealed }
}

impl Field<StackSecret> for StackContent {
    fn encode(&self) -> StackSecret {
        StackSecret {
            spec: Some((&self.spec).into()),
            sealed: self.data.encode(),
        }
    }

    fn decode(message: StackSecret) -> Result<Self, ConvertError> {
        let spec: SecretSpec = decode("spec", message.spec)?;
        let data = decode("sealed", message.sealed)?;
        Ok(Self { spec, data })
    }
}

impl Field<StackConfig> for StackContent {
    fn encode(&self) -> StackConfig {
        StackConfig {
            spec: Some((&self.spec).into()),
            data: self.data.clone().unwrap_or_default().encode(),
        }
    }

    fn decode(message: StackConfig) -> Result<Self, ConvertError> {
        let spec: ConfigSpec = decode("spec", message.spec)?;
        let data = Some(SecretBytes::new(message.data));
        Ok(Self { spec, data })
    }
}

#[cfg(test)]
mod tests {
    use types::{NetworkSpec, ServiceSpec};

    use super::*;

    #[test]
    fn stack_roundtrips() {
        let content = |name: &str, data: Option<&[u8]>| StackContent {
            spec: SecretSpec {
                name: name.into(),
                ..SecretSpec::default()
            },
            data: data.map(|data| SecretBytes::new(data.to_vec())),
        };
        let stack = StackSpec {
            name: "shop".into(),
            networks: vec![NetworkSpec::default()],
            secrets: vec![content("key", Some(b"k")), content("external", None)],
            configs: vec![content("site", Some(b""))],
            services: vec![ServiceSpec::default()],
        };
        assert_eq!(
            StackSpec::try_from(objects::StackSpec::from(&stack)),
            Ok(stack)
        );
    }
}
