//! Dockerfile instructions (`CMD ["sh"]`, `ENV A=b`) for the configuration of an image.

use dockerfile::Expander;
use types::container_spec::Healthcheck;

use crate::Error;
use crate::config::ImageConfig;

impl ImageConfig {
    /// Applies `changes`, each one Dockerfile instruction, in order. `ENTRYPOINT` without `CMD`
    /// clears the command, because it contains arguments for the previous entrypoint.
    pub fn apply_all(&mut self, changes: &[String]) -> Result<(), Error> {
        changes.iter().try_for_each(|change| self.apply(change))?;
        let has_instruction = |wanted: &str| {
            let mut instructions =
                changes.iter().filter_map(|change| change.split_whitespace().next());
            instructions.any(|instruction| instruction.eq_ignore_ascii_case(wanted))
        };
        if has_instruction("ENTRYPOINT") && !has_instruction("CMD") {
            self.cmd.clear();
        }
        Ok(())
    }

    /// Applies one instruction of a Dockerfile: `CMD`, `ENTRYPOINT`, `ENV`, `EXPOSE`,
    /// `HEALTHCHECK`, `LABEL`, `ONBUILD`, `STOPSIGNAL`, `USER`, `VOLUME` or `WORKDIR`.
    ///
    /// Commands are JSON lists or text for `/bin/sh -c`. Pairs are `NAME=value`, separated by
    /// spaces, a value with spaces in double quotes. As in a Dockerfile, the image's environment
    /// variables are expanded, except in commands and in `ONBUILD`.
    pub fn apply(&mut self, change: &str) -> Result<(), Error> {
        self.try_apply(change).map_err(|reason| Error::InvalidChange {
            change: oci::printable(change.as_bytes()),
            reason,
        })
    }

    fn try_apply(&mut self, change: &str) -> Result<(), String> {
        let (instruction, value) = change
            .trim()
            .split_once(char::is_whitespace)
            .ok_or("it must be an instruction and its value")?;
        let value = value.trim();
        match instruction.to_ascii_uppercase().as_str() {
            "CMD" => self.cmd = parse_command(value)?,
            "ENTRYPOINT" => self.entrypoint = parse_command(value)?,
            "ENV" => {
                for (name, value) in self.expand_pairs(value)? {
                    let prefix = format!("{name}=");
                    self.env.retain(|entry| !entry.starts_with(&prefix));
                    self.env.push(prefix + &value);
                }
            }
            "EXPOSE" => {
                for port in self.expand(value)?.split_whitespace() {
                    insert_sorted(&mut self.exposed_ports, parse_exposed_port(port)?);
                }
            }
            "HEALTHCHECK" => self.healthcheck = Some(parse_healthcheck(value)?),
            "ONBUILD" => {
                let instruction = value.split_whitespace().next().unwrap_or_default();
                let refused = ["ONBUILD", "FROM", "MAINTAINER"];
                if refused.iter().any(|keyword| keyword.eq_ignore_ascii_case(instruction)) {
                    return Err(
                        "ONBUILD, FROM and MAINTAINER are not possible after ONBUILD".to_owned()
                    );
                }
                self.on_build.push(value.to_owned());
            }
            "LABEL" => {
                let labels = self.expand_pairs(value)?;
                self.labels.extend(labels);
            }
            "STOPSIGNAL" => self.stop_signal = self.expand(value)?,
            "USER" => self.user = self.expand(value)?,
            "VOLUME" => {
                let paths = parse_json_list(value)?
                    .unwrap_or_else(|| value.split_whitespace().map(str::to_owned).collect());
                for path in paths {
                    let path = self.expand(&path)?;
                    insert_sorted(&mut self.volumes, path);
                }
            }
            "WORKDIR" => {
                let dir = self.expand(value)?;
                if !dir.starts_with('/') {
                    return Err("a working directory must be an absolute path".to_owned());
                }
                self.working_dir = dir;
            }
            _unknown => {
                let known = "CMD, ENTRYPOINT, ENV, EXPOSE, HEALTHCHECK, LABEL, ONBUILD, STOPSIGNAL, \
                             USER, VOLUME and WORKDIR";
                return Err(format!("the instructions are {known}"));
            }
        }
        Ok(())
    }

    /// Replaces the variables in a word, and removes its quotes.
    fn expand(&self, word: &str) -> Result<String, String> {
        let lookup = |name: &str| {
            let mut variables = self.env.iter().filter_map(|entry| entry.split_once('='));
            let (_, value) = variables.rfind(|(known, _)| *known == name)?;
            Some(value.to_owned())
        };
        let escape = '\\';
        Expander::new(escape, &lookup)
            .word(word)
            .map_err(|problem| oci::printable(problem.as_bytes()))
    }

    /// Parses and expands the pairs of `ENV` or `LABEL`. A pair does not see variables that the
    /// same instruction sets.
    fn expand_pairs(&self, text: &str) -> Result<Vec<(String, String)>, String> {
        let mut expanded = Vec::new();
        for (name, value) in parse_pairs(text)? {
            let name = self.expand(name)?;
            if name.is_empty() {
                return Err("a pair is `NAME=value`".to_owned());
            }
            expanded.push((name, self.expand(value)?));
        }
        Ok(expanded)
    }
}

/// Parses the exec form (a JSON list) or the shell form of a command.
fn parse_command(value: &str) -> Result<Vec<String>, &'static str> {
    Ok(parse_json_list(value)?
        .unwrap_or_else(|| vec!["/bin/sh".to_owned(), "-c".to_owned(), value.to_owned()]))
}

/// Parses `NONE`, or `[--interval=10s] CMD command`.
fn parse_healthcheck(value: &str) -> Result<Healthcheck, &'static str> {
    const FORM: &str = "a health check is `NONE`, or `CMD` with a command after its options";
    let mut check = Healthcheck::default();
    let mut rest = value;
    while let Some(option) = rest.strip_prefix("--") {
        let (option, next) = option.split_once(char::is_whitespace).ok_or(FORM)?;
        rest = next.trim_start();
        let (name, value) = option.split_once('=').ok_or("an option is `--NAME=VALUE`")?;
        let duration = || {
            types::duration::parse(value)
                .map_err(|_| "the times of a health check are durations like 10s")
        };
        match name {
            "interval" => check.interval = duration()?,
            "timeout" => check.timeout = duration()?,
            "start-period" => check.start_period = duration()?,
            "start-interval" => check.start_interval = duration()?,
            "retries" => check.retries = value.parse().map_err(|_| "retries are a number")?,
            _ => {
                return Err("the options of a health check are --interval, --timeout, \
                            --start-period, --start-interval and --retries");
            }
        }
    }
    check.test = match rest.split_once(char::is_whitespace) {
        None if rest.eq_ignore_ascii_case("NONE") => vec!["NONE".to_owned()],
        Some((kind, command)) if kind.eq_ignore_ascii_case("CMD") => {
            match parse_json_list(command.trim())? {
                Some(args) => [vec!["CMD".to_owned()], args].concat(),
                None => vec!["CMD-SHELL".to_owned(), command.trim().to_owned()],
            }
        }
        _ => return Err(FORM),
    };
    Ok(check)
}

/// Parses a JSON list, if the value starts like one.
fn parse_json_list(value: &str) -> Result<Option<Vec<String>>, &'static str> {
    if !value.starts_with('[') {
        return Ok(None);
    }
    serde_json::from_str(value)
        .map(Some)
        .map_err(|_| "it begins like a JSON list of texts but is none")
}

/// Parses `80`, `80/tcp` or `80/udp`, and adds the default protocol.
fn parse_exposed_port(text: &str) -> Result<String, &'static str> {
    let (port, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let port: u16 = port.parse().map_err(|_| "a port is a number from 1 to 65535")?;
    if port == 0 || !["tcp", "udp", "sctp"].contains(&protocol) {
        return Err("a port is `<1-65535>`, with `/tcp`, `/udp` or `/sctp`");
    }
    Ok(format!("{port}/{protocol}"))
}

fn insert_sorted(set: &mut Vec<String>, value: String) {
    if let Err(position) = set.binary_search(&value) {
        set.insert(position, value);
    }
}

/// Parses `A=b C="d e"`, or the legacy format `A value with spaces`.
fn parse_pairs(value: &str) -> Result<Vec<(&str, &str)>, &'static str> {
    const FORM: &str = "a pair is `NAME=value`";
    let words = split_words(value)?;
    let first = words.first().ok_or("it has no value")?;
    if !first.contains('=') {
        let (name, rest) = value.split_once(char::is_whitespace).ok_or(FORM)?;
        return Ok(vec![(name, rest.trim())]);
    }
    words.into_iter().map(|word| word.split_once('=').ok_or(FORM)).collect()
}

/// Splits at spaces outside quotes. A backslash escapes the next character. Quotes and backslashes
/// remain in the words.
fn split_words(text: &str) -> Result<Vec<&str>, &'static str> {
    let mut words = Vec::new();
    let mut start = 0;
    let mut quote = None;
    let mut chars = text.char_indices();
    while let Some((offset, character)) = chars.next() {
        match character {
            '\\' if quote != Some('\'') => {
                chars.next().ok_or("it ends in a backslash")?;
            }
            '"' | '\'' if quote == Some(character) => quote = None,
            '"' | '\'' if quote.is_none() => quote = Some(character),
            _ if character.is_whitespace() && quote.is_none() => {
                words.push(&text[start..offset]);
                start = offset + character.len_utf8();
            }
            _ => {}
        }
    }
    if quote.is_some() {
        return Err("a quote is not closed");
    }
    words.push(&text[start..]);
    words.retain(|word| !word.is_empty());
    Ok(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instructions_change_the_configuration() {
        let mut config = ImageConfig::default();
        for change in [
            r#"CMD ["-c", "x y"]"#,
            "entrypoint /run it",
            r#"ENV A=b C="d e" F=g\ h"#,
            "ENV A again and again",
            "EXPOSE 443 80/udp 443",
            "LABEL a.b='c'",
            "STOPSIGNAL SIGINT",
            "USER 1000:1000",
            r#"VOLUME ["/b", "/a"]"#,
            "WORKDIR /srv",
            "ONBUILD RUN make",
            "HEALTHCHECK --interval=5s --retries=2 CMD curl -f localhost",
        ] {
            config.apply(change).unwrap_or_else(|error| panic!("{error}"));
        }
        assert_eq!(config.cmd, ["-c", "x y"]);
        assert_eq!(config.entrypoint, ["/bin/sh", "-c", "/run it"]);
        assert_eq!(config.env, ["C=d e", "F=g h", "A=again and again"]);
        assert_eq!(config.exposed_ports, ["443/tcp", "80/udp"]);
        assert_eq!(config.labels.get("a.b").map(String::as_str), Some("c"));
        assert_eq!(config.stop_signal, "SIGINT");
        assert_eq!(config.user, "1000:1000");
        assert_eq!(config.volumes, ["/a", "/b"]);
        assert_eq!(config.working_dir, "/srv");
        assert_eq!(config.on_build, ["RUN make"]);
        let check = config.healthcheck.clone().expect("a health check");
        assert_eq!(check.test, ["CMD-SHELL", "curl -f localhost"]);
        assert_eq!((check.interval.as_secs(), check.retries), (5, 2));
        config.apply("HEALTHCHECK NONE").expect("valid");
        assert_eq!(config.healthcheck.expect("a disabled health check").test, ["NONE"]);
    }

    #[test]
    fn variables_are_replaced_except_in_commands() {
        let mut config = ImageConfig::default();
        for change in [
            "ENV A=1",
            // `B` gets the value that `A` had before this instruction.
            "ENV A=2:$A B=$A C=${UNSET:-d} D='$A'",
            "LABEL l=$A",
            "WORKDIR /$B",
            "CMD echo $A",
        ] {
            config.apply(change).expect("valid");
        }
        assert_eq!(config.env, ["A=2:1", "B=1", "C=d", "D=$A"]);
        assert_eq!(config.labels["l"], "2:1");
        assert_eq!(config.working_dir, "/1");
        assert_eq!(config.cmd, ["/bin/sh", "-c", "echo $A"]);
    }

    #[test]
    fn a_new_entrypoint_has_no_old_arguments() {
        for (changes, expected_cmd) in [
            (&["ENTRYPOINT [\"/a\"]"][..], &[][..]),
            (&["cmd [\"new\"]", "ENTRYPOINT [\"/a\"]"], &["new"]),
            (&["USER 1"], &["old"]),
        ] {
            let mut config = ImageConfig { cmd: vec!["old".to_owned()], ..ImageConfig::default() };
            let changes: Vec<String> = changes.iter().map(|change| (*change).to_owned()).collect();
            config.apply_all(&changes).expect("valid");
            assert_eq!(config.cmd, expected_cmd, "{changes:?}");
        }
    }

    #[test]
    fn other_texts_are_refused() {
        for change in [
            "",
            "CMD",
            "RUN true",
            "CMD [1]",
            "ENV A",
            "ENV =b",
            "ENV A=${",
            "ENV A=b C",
            "ENV A=\"b",
            "ENV A=b\\",
            "EXPOSE 0",
            "EXPOSE 70000",
            "EXPOSE 80/icmp",
            "WORKDIR srv",
            "ONBUILD FROM base",
            "HEALTHCHECK curl",
            "HEALTHCHECK --interval=5 CMD true",
            "HEALTHCHECK --every=5s CMD true",
        ] {
            let refused = ImageConfig::default().apply(change);
            assert!(matches!(refused, Err(Error::InvalidChange { .. })), "{change}");
        }
    }
}
