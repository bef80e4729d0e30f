//! Default environment variables and hostname.

use std::collections::hash_map::{Entry, HashMap};

use types::id::short_id;
use zeroize::Zeroizing;

use crate::spec::{Namespace, RuntimeSpec};
use crate::state::ShimConfig;

/// Docker's default search path.
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Hostname of a container: the one in its spec, else the host's if it shares the host's network or
/// hostname, else its short ID. That is the ID which Docker's API shows, if the container has one.
pub(crate) fn hostname(config: &ShimConfig) -> String {
    if !config.spec.hostname.is_empty() {
        return config.spec.hostname.clone();
    }
    if config.spec.network == Namespace::Host || config.spec.shares_hostname {
        return rustix::system::uname().nodename().to_string_lossy().into_owned();
    }
    let docker_id = &config.spec.docker_id;
    let id = if docker_id.is_empty() { &config.id } else { docker_id };
    short_id(id).to_owned()
}

/// The environment of a program: defaults for `PATH`, `HOSTNAME`, `HOME` and, with a terminal,
/// `TERM`, then the variables of the spec, then the secret ones. Later duplicates take precedence.
pub(super) fn with_defaults(
    spec: &RuntimeSpec,
    secrets: &[Zeroizing<String>],
    hostname: &str,
    home: &str,
) -> Vec<String> {
    let defaults = [("PATH", DEFAULT_PATH), ("HOSTNAME", hostname), ("HOME", home)]
        .map(|(name, value)| format!("{name}={value}"));
    let terminal = spec.tty.then(|| "TERM=xterm".to_owned());
    let secret_entries = secrets.iter().map(std::ops::Deref::deref);
    // `None` keeps the position of a removed variable.
    let mut env: Vec<Option<String>> = Vec::new();
    // The index of each name in `env`. An image can have too many variables for a linear search.
    let mut positions = HashMap::<&str, usize>::new();
    for entry in defaults.iter().chain(&terminal).chain(&spec.env).chain(secret_entries) {
        // A name without a value removes the variable.
        let (name, assignment) = match entry.split_once('=') {
            // As in Docker, an empty `HOME` is replaced by the user's home directory.
            Some(("HOME", "")) => ("HOME", Some(format!("HOME={home}"))),
            Some((name, _)) => (name, Some(entry.clone())),
            None => (entry.as_str(), None),
        };
        match positions.entry(name) {
            Entry::Occupied(position) => env[*position.get()] = assignment,
            Entry::Vacant(position) => {
                position.insert(env.len());
                env.push(assignment);
            }
        }
    }
    env.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The environment without secrets, for the hostname `h` and the home directory `/root`.
    fn environment(spec: &RuntimeSpec) -> Vec<String> {
        with_defaults(spec, &[], "h", "/root")
    }

    #[test]
    fn spec_and_image_override_default_environment() {
        let spec_with = |env: &[&str]| RuntimeSpec {
            env: env.iter().map(|pair| String::from(*pair)).collect(),
            ..RuntimeSpec::default()
        };
        let path = format!("PATH={DEFAULT_PATH}");
        for (env, expected) in [
            (&[][..], &[path.as_str(), "HOSTNAME=h", "HOME=/root"][..]),
            (&["A=1", "B=x=y", "A=2"], &[&path, "HOSTNAME=h", "HOME=/root", "A=2", "B=x=y"]),
            (&["PATH=/p", "HOME="], &["PATH=/p", "HOSTNAME=h", "HOME=/root"]),
            (&["HOSTNAME", "NOTHING"], &[&path, "HOME=/root"]),
        ] {
            assert_eq!(environment(&spec_with(env)), expected, "{env:?}");
        }
        for (env, expected) in [(&[][..], "TERM=xterm"), (&["TERM=vt100"], "TERM=vt100")] {
            let spec = RuntimeSpec { tty: true, ..spec_with(env) };
            assert_eq!(environment(&spec).last().unwrap(), expected);
        }
    }

    /// With a linear search for each variable, this test would take many minutes.
    #[test]
    fn image_can_have_very_many_variables() {
        const VARIABLES: usize = 200_000;
        let env = (0..VARIABLES).map(|number| format!("V{number}=x")).collect();
        let spec = RuntimeSpec { env, ..RuntimeSpec::default() };
        assert_eq!(environment(&spec).len(), VARIABLES + ["PATH", "HOSTNAME", "HOME"].len());
    }

    #[test]
    fn exec_without_a_terminal_does_not_inherit_term() {
        let container = RuntimeSpec { tty: true, ..RuntimeSpec::default() };
        let spec = crate::spec::ExecSpec::default().apply_to(&container);
        let env = environment(&spec);
        assert!(!env.iter().any(|pair| pair.starts_with("TERM=")), "{env:?}");
    }
}
