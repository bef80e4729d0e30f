//! Generic resources of the node, such as GPUs, and their selection for containers.

use std::collections::BTreeMap;

use types::resources::GenericResources;

/// Generic resources that a node announces, by kind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeResources(BTreeMap<String, Amount>);

/// Names of resources that a container uses, by kind.
pub(crate) type ReservedNames = BTreeMap<String, Vec<String>>;

/// The resources of one kind: either only their number, or a name for each.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Amount {
    Number(u64),
    Names(Vec<String>),
}

impl NodeResources {
    /// Parses lists of `KIND=NUMBER` and `KIND=NAME`, whose items are separated by commas.
    pub fn parse(lists: &[String]) -> Result<Self, String> {
        let mut kinds = BTreeMap::new();
        for item in lists.iter().flat_map(|list| list.split(',')) {
            let (kind, value) = item
                .split_once('=')
                .filter(|(kind, value)| !kind.is_empty() && !value.is_empty())
                .ok_or_else(|| format!("{item:?} must be KIND=NUMBER or KIND=NAME"))?;
            let name = value.to_owned();
            match (kinds.get_mut(kind), value.parse::<u64>().ok()) {
                (None, number) => {
                    let amount = number.map_or(Amount::Names(vec![name]), Amount::Number);
                    kinds.insert(kind.to_owned(), amount);
                }
                (Some(Amount::Names(names)), None) if !names.contains(&name) => names.push(name),
                _ => return Err(format!("{item:?}: {kind} is specified twice")),
            }
        }
        Ok(Self(kinds))
    }

    /// How many resources of each kind the node has, for the scheduler.
    pub(crate) fn counts(&self) -> GenericResources {
        let count = |amount: &Amount| match amount {
            Amount::Number(number) => *number,
            Amount::Names(names) => names.len() as u64,
        };
        let counts = self.0.iter().map(|(kind, amount)| (kind.clone(), count(amount)));
        GenericResources(counts.collect())
    }

    /// Selects requested resources whose names are not in `used`. Kinds that are only counted
    /// (`KIND=NUMBER`) have no names, and are left out.
    pub(crate) fn select<'r>(
        &self,
        requested: &GenericResources,
        used: impl Iterator<Item = &'r ReservedNames> + Clone,
    ) -> Result<ReservedNames, String> {
        let mut selected = ReservedNames::new();
        for (kind, number) in &requested.0 {
            let Some(Amount::Names(names)) = self.0.get(kind) else { continue };
            let taken: Vec<&String> =
                used.clone().filter_map(|reserved| reserved.get(kind)).flatten().collect();
            let needed = usize::try_from(*number).unwrap_or(usize::MAX);
            let free: Vec<String> =
                names.iter().filter(|name| !taken.contains(name)).take(needed).cloned().collect();
            if free.len() < needed {
                return Err(format!("not enough free resources of kind {kind}"));
            }
            selected.insert(kind.clone(), free);
        }
        Ok(selected)
    }
}

/// Docker's variables `DOCKER_RESOURCE_<KIND>`, with the names of the resources or their number.
pub(crate) fn environment(requested: &GenericResources, reserved: &ReservedNames) -> Vec<String> {
    let variable = |(kind, number): (&String, &u64)| {
        let to_variable_char = |character: char| {
            if character.is_ascii_alphanumeric() { character.to_ascii_uppercase() } else { '_' }
        };
        let name: String = kind.chars().map(to_variable_char).collect();
        let value = reserved.get(kind).map_or_else(|| number.to_string(), |names| names.join(","));
        format!("DOCKER_RESOURCE_{name}={value}")
    };
    requested.0.iter().map(variable).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(texts: &[&str]) -> Result<NodeResources, String> {
        NodeResources::parse(&texts.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>())
    }

    #[test]
    fn containers_use_different_resources() {
        let node = parse(&["gpu=a,gpu=b", "gpu=c", "ssd=4"]).unwrap();
        let resources = |kinds: &[(&str, u64)]| {
            let kinds = kinds.iter().map(|(kind, number)| ((*kind).to_owned(), *number));
            GenericResources(kinds.collect())
        };
        assert_eq!(node.counts(), resources(&[("gpu", 3), ("ssd", 4)]));
        let two_gpus_and_ssd = resources(&[("gpu", 2), ("ssd", 1)]);
        let first = node.select(&two_gpus_and_ssd, [].iter()).unwrap();
        assert_eq!(
            environment(&two_gpus_and_ssd, &first),
            ["DOCKER_RESOURCE_GPU=a,b", "DOCKER_RESOURCE_SSD=1"]
        );
        let used = [first];
        assert!(node.select(&two_gpus_and_ssd, used.iter()).unwrap_err().contains("gpu"));
        let last = node.select(&resources(&[("gpu", 1)]), used.iter()).unwrap();
        assert_eq!(last["gpu"], ["c"]);
    }

    #[test]
    fn invalid_resources_are_rejected() {
        for (texts, expected) in [
            (&["gpu"][..], "\"gpu\" must be KIND=NUMBER or KIND=NAME"),
            (&["=1"], "must be KIND="),
            (&["gpu=1", "gpu=2"], "gpu is specified twice"),
            (&["gpu=a", "gpu=a"], "gpu is specified twice"),
            (&["gpu=a", "gpu=2"], "gpu is specified twice"),
        ] {
            let error = parse(texts).unwrap_err();
            assert!(error.contains(expected), "{texts:?}: {error}");
        }
    }
}
