//! Generic resources of the node, such as GPUs, and the containers that use them.

use std::collections::BTreeMap;

use types::resources::GenericResources;

/// Generic resources that a node announces, by kind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeResources(BTreeMap<String, Amount>);

/// Names of resources that a container uses, by kind.
pub(crate) type ReservedNames = BTreeMap<String, Vec<String>>;

#[derive(Clone, Debug, PartialEq, Eq)]
enum Amount {
    Number(u64),
    Names(Vec<String>),
}

impl NodeResources {
    /// Parses `KIND=NUMBER`, or `KIND=NAME` for each resource.
    pub fn parse(texts: &[String]) -> Result<Self, String> {
        let mut kinds = BTreeMap::new();
        for text in texts.iter().flat_map(|text| text.split(',')) {
            let (kind, value) = text.split_once('=').unwrap_or((text, ""));
            if kind.is_empty() || value.is_empty() {
                return Err(format!("{text:?} must be KIND=NUMBER or KIND=NAME"));
            }
            let amount =
                value.parse().map_or(Amount::Names(vec![value.to_owned()]), Amount::Number);
            match (kinds.get_mut(kind), amount) {
                (None, amount) => drop(kinds.insert(kind.to_owned(), amount)),
                (Some(Amount::Names(names)), Amount::Names(new_names))
                    if !names.contains(&new_names[0]) =>
                {
                    names.extend(new_names);
                }
                _ => return Err(format!("{text:?}: {kind} is specified twice")),
            }
        }
        Ok(Self(kinds))
    }

    /// How many resources of each kind the node has, for the scheduler.
    pub(crate) fn numbers(&self) -> GenericResources {
        let number = |amount: &Amount| match amount {
            Amount::Number(number) => *number,
            Amount::Names(names) => names.len() as u64,
        };
        let kinds = self.0.iter();
        GenericResources(kinds.map(|(kind, amount)| (kind.clone(), number(amount))).collect())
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
            let is_free = |name: &&String| {
                let mut used = used.clone().filter_map(|names| names.get(kind)).flatten();
                !used.any(|taken| taken == *name)
            };
            let number = usize::try_from(*number).unwrap_or(usize::MAX);
            let free: Vec<String> = names.iter().filter(is_free).take(number).cloned().collect();
            if free.len() < number {
                return Err(format!("not enough free resources of kind {kind}"));
            }
            selected.insert(kind.clone(), free);
        }
        Ok(selected)
    }
}

/// Docker's variables `DOCKER_RESOURCE_KIND`, with the names of the resources or else their number.
pub(crate) fn environment(requested: &GenericResources, names: &ReservedNames) -> Vec<String> {
    let variable = |(kind, number): (&String, &u64)| {
        let to_variable_char = |c: char| {
            if c.is_ascii_alphanumeric() { c.to_ascii_uppercase() } else { '_' }
        };
        let name: String = kind.chars().map(to_variable_char).collect();
        let value = names.get(kind).map_or_else(|| number.to_string(), |names| names.join(","));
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
        let request = |kinds: &[(&str, u64)]| {
            let kinds = kinds.iter().map(|(kind, number)| ((*kind).to_owned(), *number));
            GenericResources(kinds.collect())
        };
        assert_eq!(node.numbers(), request(&[("gpu", 3), ("ssd", 4)]));
        let two_gpus_and_ssd = request(&[("gpu", 2), ("ssd", 1)]);
        let first = node.select(&two_gpus_and_ssd, [].iter()).unwrap();
        assert_eq!(
            environment(&two_gpus_and_ssd, &first),
            ["DOCKER_RESOURCE_GPU=a,b", "DOCKER_RESOURCE_SSD=1"]
        );
        let used = [first];
        assert!(node.select(&two_gpus_and_ssd, used.iter()).unwrap_err().contains("gpu"));
        let last = node.select(&request(&[("gpu", 1)]), used.iter()).unwrap();
        assert_eq!(last["gpu"], ["c"]);
    }

    #[test]
    fn invalid_resources_are_rejected() {
        for (texts, words) in [
            (&["gpu"][..], "\"gpu\" must be KIND=NUMBER or KIND=NAME"),
            (&["=1"], "must be KIND="),
            (&["gpu=1", "gpu=2"], "gpu is specified twice"),
            (&["gpu=a", "gpu=a"], "gpu is specified twice"),
            (&["gpu=a", "gpu=2"], "gpu is specified twice"),
        ] {
            let error = parse(texts).unwrap_err();
            assert!(error.contains(words), "{texts:?}: {error}");
        }
    }
}
