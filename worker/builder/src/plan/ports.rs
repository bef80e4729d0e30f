//! Arguments of `EXPOSE`.

use dockerfile::Rule;

/// Maximum number of ports of an instruction: all of them for each protocol.
const PORTS_MAX: usize = 3 * 65535;

/// Ports with their protocols, and warnings.
type Exposed = (Vec<String>, Vec<(Rule, String)>);

/// Converts `80`, `443/udp`, `8000-8002` and `8080:80` to single ports such as `80/tcp`.
pub(super) fn exposed(words: &[String]) -> Result<Exposed, String> {
    let mut ports = Vec::new();
    let mut warnings = Vec::new();
    for word in words {
        let invalid = |problem: String| format!("invalid port: {word:?}: {problem}");
        let (address, written_protocol) = word.split_once('/').unwrap_or((word, "tcp"));
        let protocol = written_protocol.to_lowercase();
        if !["tcp", "udp", "sctp"].contains(&protocol.as_str()) {
            return Err(invalid(format!("invalid proto: {protocol}")));
        }
        let range = match address.rsplit_once(':') {
            Some((_, port)) => {
                let message = format!(
                    "EXPOSE instruction should not define an IP address or host-port mapping, found \
                     '{word}'"
                );
                warnings.push((Rule::ExposeInvalidFormat, message));
                port
            }
            None => address,
        };
        if protocol != written_protocol {
            let message =
                format!("Defined protocol '{word}' in EXPOSE instruction should be lowercase");
            warnings.push((Rule::ExposeProtoCasing, message));
        }
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let parse_port = |text: &str| {
            let number = text.parse::<u16>().ok().filter(|number| *number > 0);
            number.ok_or_else(|| invalid(format!("invalid containerPort: {range}")))
        };
        let first = parse_port(first)?;
        let last = parse_port(last)?;
        if first > last {
            return Err(invalid(format!("invalid containerPort: {range}")));
        }
        ports.extend((first..=last).map(|port| format!("{port}/{protocol}")));
        if ports.len() > PORTS_MAX {
            return Err(invalid(format!("more than {PORTS_MAX} ports")));
        }
    }
    warnings.sort_by_key(|(rule, _)| *rule);
    Ok((ports, warnings))
}
