//! `--network`: a name or comma-separated keys, as in Docker. Also the address pools of `network
//! create`.

use std::net::IpAddr;

use ipnet::IpNet;
use types::network::{AddressPool, NetworkAttachmentSpec, NetworkTarget};

use super::csv;

pub fn attachment(text: &str) -> Result<NetworkAttachmentSpec, String> {
    let mut attachment = NetworkAttachmentSpec::default();
    if text.contains('=') {
        for field in csv::fields(text)? {
            set_field(&mut attachment, &field)?;
        }
    } else {
        attachment.target = text.into();
    }
    if attachment.target == NetworkTarget::default() {
        return Err("a network is required: use its name, or name=NAME".to_owned());
    }
    Ok(attachment)
}

/// Applies one `KEY=VALUE` of the long syntax. A field without `=` has an empty value.
fn set_field(attachment: &mut NetworkAttachmentSpec, field: &str) -> Result<(), String> {
    match field.split_once('=').unwrap_or((field, "")) {
        ("name", name) => attachment.target = name.into(),
        ("alias", alias) => attachment.aliases.push(alias.to_owned()),
        ("driver-opt", option) => {
            let malformed = || format!("driver-opt {option:?} must be driver-opt=KEY=VALUE");
            let (key, value) = option.split_once('=').ok_or_else(malformed)?;
            attachment.driver_options.insert(key.to_owned(), value.to_owned());
        }
        (key, _) => {
            return Err(format!(
                "unexpected key {key:?}: valid keys are name, alias and driver-opt"
            ));
        }
    }
    Ok(())
}

#[derive(Clone, Debug, Default)]
pub struct PoolFlags {
    pub subnets: Vec<IpNet>,
    pub ranges: Vec<IpNet>,
    pub gateways: Vec<IpAddr>,
    /// Auxiliary addresses with their names, from `--aux-address`.
    pub aux: Vec<(String, IpAddr)>,
}

/// Assigns each range, gateway and auxiliary address to the subnet that contains it.
pub fn pools(flags: PoolFlags) -> Result<Vec<AddressPool>, String> {
    let mut pools: Vec<AddressPool> = flags
        .subnets
        .into_iter()
        .map(|subnet| AddressPool { subnet, range: None, gateway: None, aux: [].into() })
        .collect();
    let pool_index = |pools: &[AddressPool], flag_name: &str, address: IpAddr| {
        let found = pools.iter().position(|pool| pool.subnet.contains(&address));
        found.ok_or_else(|| {
            format!("no matching subnet for {flag_name} {address}: add a --subnet that contains it")
        })
    };
    for range in flags.ranges {
        let index = pool_index(&pools, "range", range.network())?;
        if pools[index].range.replace(range).is_some() {
            return Err(format!("more than one --ip-range for subnet {}", pools[index].subnet));
        }
    }
    for gateway in flags.gateways {
        let index = pool_index(&pools, "gateway", gateway)?;
        if pools[index].gateway.replace(gateway).is_some() {
            return Err(format!("more than one --gateway for subnet {}", pools[index].subnet));
        }
    }
    for (name, address) in flags.aux {
        let index = pool_index(&pools, "aux-address", address)?;
        pools[index].aux.insert(name, address);
    }
    Ok(pools)
}

/// Parses `--aux-address NAME=ADDRESS`.
pub fn aux(text: &str) -> Result<(String, IpAddr), String> {
    let (name, address) = text.split_once('=').ok_or("it must be NAME=ADDRESS")?;
    let parsed = address.parse().map_err(|_| format!("{address:?} is not a valid IP address"))?;
    Ok((name.to_owned(), parsed))
}

pub fn subnet(text: &str) -> Result<IpNet, String> {
    text.parse().map_err(|_| "it must be a subnet like 10.1.0.0/24 or fd00:1::/64".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attachments_have_short_and_long_syntax() {
        assert_eq!(attachment("web").unwrap().target, "web".into());
        let short_id_of_host = "111111111111";
        assert_eq!(attachment(short_id_of_host).unwrap().target, NetworkTarget::Host);
        let long = attachment("name=web,alias=a,alias=b,\"driver-opt=x=y,z\"").unwrap();
        assert_eq!((long.target, long.aliases.len()), ("web".into(), 2));
        assert_eq!(long.driver_options["x"], "y,z");
        for (text, expected) in [
            ("", "a network is required: use its name, or name=NAME"),
            ("alias=a", "a network is required: use its name, or name=NAME"),
            ("name=a,ip=1", "unexpected key \"ip\": valid keys are name, alias and driver-opt"),
            ("name=a,driver-opt=x", "driver-opt \"x\" must be driver-opt=KEY=VALUE"),
        ] {
            assert_eq!(attachment(text).unwrap_err(), expected);
        }
    }

    #[test]
    fn only_valid_addresses_are_assigned_to_their_subnet() {
        let net = |text: &str| text.parse::<IpNet>().unwrap();
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let flags = PoolFlags {
            subnets: vec![net("10.1.0.0/24"), net("fd00::/64")],
            ranges: vec![net("10.1.0.128/25")],
            gateways: vec![ip("fd00::9"), ip("10.1.0.9")],
            aux: vec![("router".into(), ip("10.1.0.200"))],
        };
        let assigned = pools(flags.clone()).unwrap();
        assert_eq!(assigned[0].gateway, Some(ip("10.1.0.9")));
        assert_eq!(assigned[1].gateway, Some(ip("fd00::9")));
        assert_eq!(assigned[0].range, Some(net("10.1.0.128/25")));
        assert_eq!(assigned[0].aux["router"], ip("10.1.0.200"));
        let twice = PoolFlags { gateways: vec![ip("10.1.0.1"), ip("10.1.0.2")], ..flags.clone() };
        assert!(pools(twice).unwrap_err().contains("more than one --gateway"));
        let outside = PoolFlags { gateways: vec![ip("10.9.0.1")], ..flags };
        assert_eq!(
            pools(outside).unwrap_err(),
            "no matching subnet for gateway 10.9.0.1: add a --subnet that contains it"
        );
        assert!(aux("x").is_err() && aux("x=y").is_err());
        assert!(subnet("10.0.0.0").is_err());
    }
}
