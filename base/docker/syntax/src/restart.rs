//! The restart policy of a container.

use types::local::{RestartCondition, RestartPolicy};

/// Parses `no`, `on-failure[:MAX]`, `always` or `unless-stopped`. A maximum of 0 means no limit.
pub fn restart_policy(text: &str) -> Result<RestartPolicy, String> {
    let (name, retries) = match text.split_once(':') {
        Some((name, retries)) => (name, Some(retries)),
        None => (text, None),
    };
    let condition = match name {
        "no" | "" => RestartCondition::No,
        "on-failure" => RestartCondition::OnFailure,
        "always" => RestartCondition::Always,
        "unless-stopped" => RestartCondition::UnlessStopped,
        _ => return Err("it must be no, on-failure[:MAX], always or unless-stopped".to_owned()),
    };
    let max_retries = match retries {
        None => 0,
        Some(retries) if condition == RestartCondition::OnFailure => {
            let problem = |_| format!("{retries:?} is not a valid number of restarts");
            retries.parse().map_err(problem)?
        }
        Some(_) => return Err("only on-failure can have a maximum number of restarts".to_owned()),
    };
    Ok(RestartPolicy { condition, max_retries })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policies_have_dockers_names() {
        for (text, expected) in [
            ("no", Ok((RestartCondition::No, 0))),
            ("", Ok((RestartCondition::No, 0))),
            ("always", Ok((RestartCondition::Always, 0))),
            ("unless-stopped", Ok((RestartCondition::UnlessStopped, 0))),
            ("on-failure", Ok((RestartCondition::OnFailure, 0))),
            ("on-failure:3", Ok((RestartCondition::OnFailure, 3))),
            ("on-failure:-1", Err("is not a valid number")),
            ("on-failure:", Err("is not a valid number")),
            ("always:3", Err("only on-failure")),
            ("any", Err("it must be no,")),
        ] {
            match (restart_policy(text), expected) {
                (Ok(policy), Ok((condition, retries))) => {
                    assert_eq!(policy.condition, condition, "{text}");
                    assert_eq!(policy.max_retries, retries, "{text}");
                }
                (Err(problem), Err(part)) => assert!(problem.contains(part), "{problem}"),
                (found, _) => panic!("{text}: {found:?}"),
            }
        }
    }
}
