//! The networks that exist on every node. Daemons refer to them by name. They only have IDs so
//! that users can list and select them like other networks.

use crate::NetworkId;
use crate::id::{ID_LEN, SHORT_ID_LEN};

/// The names of the predefined networks, each with the digit that its ID repeats.
const NETWORKS: [(&str, char); 3] = [("bridge", '0'), ("host", '1'), ("none", '2')];

/// The ID of the predefined network with this name.
pub fn id(name: &str) -> Option<NetworkId> {
    let (_, digit) = NETWORKS.into_iter().find(|(known, _)| *known == name)?;
    digit.to_string().repeat(ID_LEN).parse().ok()
}

/// The name of the predefined network whose ID or short ID is `key`; otherwise `key` itself.
pub fn canonical_key(key: &str) -> &str {
    let is_id = |digit| {
        // A prefix below the length of a short ID does not count, because `1` can be a name.
        (SHORT_ID_LEN..=ID_LEN).contains(&key.len())
            && key.chars().all(|character| character == digit)
    };
    let known = NETWORKS.into_iter().find(|(_, digit)| is_id(*digit));
    known.map_or(key, |(name, _)| name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::local::NetworkMode;
    use crate::network::NetworkTarget;

    #[test]
    fn ids_select_the_same_network_as_names() {
        for (name, _) in NETWORKS {
            let id = id(name).unwrap();
            for key in [id.as_str(), &id.as_str()[..SHORT_ID_LEN]] {
                assert_eq!(canonical_key(key), name);
                assert_eq!(NetworkMode::new(key), NetworkMode::new(name));
                assert_eq!(NetworkTarget::from(key), NetworkTarget::from(name));
            }
        }
        assert_eq!(canonical_key("1"), "1");
    }
}
