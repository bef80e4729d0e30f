//! Arguments of `EXPOSE`. The texts of errors and warnings are those of BuildKit.

use dockerfile::Rule;

const PROTOCOLS: [&str; 3] = ["tcp", "udp", "sctp"];
/// Maximum number of ports of an instruction: all of them for each protocol.
const PORTS_MAX: usize = PROTOCOLS.len() * u16::MAX as usize;

/// The ports with their protocols, and the rule and message of each warning, sorted by rule.
type Exposed = (Vec<String>, Vec<(Rule, String)>);

/// Converts `80`, `443/udp`, `8000-8002` and `8080:80` to single ports such as `80/tcp`.
pub(super) fn parse(words: &[String]) -> Result<Exposed, String> {
    let mut ports = Vec::new();
    let mut warnings = Vec::new();
    for word in words {
        let invalid = |problem: String| format!("invalid port: {word:?}: {problem}");
        let (mapping, written_protocol) = word.split_once('/').unwrap_or((word, "tcp"));
        let protocol = written_protocol.to_lowercase();
        if !PROTOCOLS.contains(&protocol.as_str()) {
            return Err(invalid(format!("invalid proto: {protocol}")));
        }
        let range = match mapping.rsplit_once(':') {
            Some((_, port)) => {
                let message = format!(
                    "EXPOSE instruction should not define an IP address or host-port mapping, \
                     found '{word}'"
                );
                warnings.push((Rule::ExposeInvalidFormat, message));
                port
            }
            None => mapping,
        };
        if protocol != written_protocol {
            let message =
                format!("Defined protocol '{word}' in EXPOSE instruction should be lowercase");
            warnings.push((Rule::ExposeProtoCasing, message));
        }
        let (first_text, last_text) = range.split_once('-').unwrap_or((range, range));
        let parse_port = |text: &str| text.parse::<u16>().ok().filter(|number| *number > 0);
        let (first, last) = parse_port(first_text)
            .zip(parse_port(last_text))
            .filter(|(first, last)| first <= last)
            .ok_or_else(|| invalid(format!("invalid containerPort: {range}")))?;
        ports.extend((first..=last).map(|port| format!("{port}/{protocol}")));
        if ports.len() > PORTS_MAX {
            return Err(invalid(format!("more than {PORTS_MAX} ports")));
        }
    }
    warnings.sort_by_key(|(rule, _)| *rule);
    Ok((ports, warnings))
}
