//! Rules from ARCHITECTURE.md: what the code of each crate must not use.

use crate::circles::text_before;

/// Expressions that product code must not contain.
struct Ban {
    reason: &'static str,
    expressions: &'static [&'static str],
    /// Directories to which the rule applies. The empty path is the whole workspace.
    within: &'static [&'static str],
    /// Directories and files below them to which it does not apply.
    except: &'static [&'static str],
}

const BANS: &[Ban] = &[
    Ban {
        reason: "a new field or variant must not compile until it is classified for deployers",
        expressions: &["..", "_ =>", "_ if "],
        within: &[
            "manager/control-api/src/deployer/allow_list",
            "api/grpc/machine/src/builds/confine.rs",
        ],
        except: &[],
    },
    Ban {
        reason: "planners and the store use no network, disk, clock or random numbers",
        expressions: &[
            "std::fs",
            "std::process",
            "std::thread",
            "TcpStream",
            "UdpSocket",
            "Instant::now",
            "SystemTime",
            "Timestamp::now",
            "OsRandom",
        ],
        within: &[
            "manager/allocator/src",
            "manager/orchestrator/src",
            "manager/risks/src",
            "manager/scheduler/src",
            "manager/store/src",
            "manager/volumes/src",
        ],
        // This file divides work among threads, which does not change the results.
        except: &["manager/store/src/cores.rs"],
    },
    Ban {
        reason: "planners ask `volumes::Volumes` for the state of a volume",
        expressions: &["description.volumes", ".missing_volumes", ".lost_volumes"],
        within: &["manager/orchestrator/src", "manager/scheduler/src"],
        except: &[],
    },
    Ban {
        reason: "managers use the clock and the random source of their `System`, which tests simulate",
        expressions: &["SystemTime", "Timestamp::now", "OsRandom", "getrandom"],
        within: &["manager/"],
        except: &["manager/raft"],
    },
    Ban {
        reason: "front ends in api/ call the control API, which knows none of their protocols",
        expressions: &["tonic::", "http::", "proto::control"],
        within: &["manager/control-api/src"],
        except: &[],
    },
    Ban {
        reason: "front ends in api/ call the API of the machine, which knows none of their protocols",
        expressions: &["tonic::", "http::", "proto::"],
        within: &["worker/api/src"],
        except: &[],
    },
    Ban {
        reason: "front ends call worker/api: only streams use the container runtime",
        expressions: &[" runtime::", "(runtime::", "<runtime::", "&runtime::"],
        within: &["api/"],
        except: &[
            "api/grpc/machine/src/streams/",
            // The shell in a failed step is an exec stream.
            "api/grpc/machine/src/builds/client.rs",
            "api/grpc/machine/src/builds/shells.rs",
        ],
    },
    Ban {
        reason: "the agent uses the clock and the random source of its `System`, which tests simulate",
        expressions: &["SystemTime", "Timestamp::now", "OsRandom", "failure::random"],
        within: &["worker/agent", "worker/executor"],
        except: &[],
    },
    Ban {
        reason: "only manager/raft uses openraft",
        expressions: &["openraft::"],
        within: &[""],
        except: &["manager/raft"],
    },
    Ban {
        reason: "manager/raft does not know what it replicates",
        expressions: &["proto::control", "proto::objects", "proto::store"],
        within: &["manager/raft"],
        except: &[],
    },
    Ban {
        reason: "the daemon never forks a container: the shim does",
        expressions: &["runtime::shim", "libc::fork", "libc::clone", "SYS_clone"],
        within: &[""],
        except: &["worker/runtime/src", "worker/shim"],
    },
    Ban {
        reason: "only Raft's state machine applies transactions to the store",
        expressions: &["store.apply("],
        within: &[""],
        except: &["manager/src/state_machine.rs"],
    },
    Ban {
        reason: "only worker/network/nft writes firewall rules",
        expressions: &["netlink::NETFILTER", "NETLINK_NETFILTER"],
        within: &[""],
        except: &["worker/network/nft"],
    },
];

/// Adds every banned expression in the product code of this file to `problems`.
pub(crate) fn check_source(path: &str, text: &str, problems: &mut Vec<String>) {
    let is_in = |directory: &&str| format!("/{path}").contains(&format!("/{directory}/"));
    let is_test_file =
        ["tests.rs", "testing.rs", "fixture.rs"].iter().any(|file| path.ends_with(file));
    if is_test_file || ["tests", "examples", "benches", "xtask"].iter().any(is_in) {
        return;
    }
    let code = text_before(text, "#[cfg(test)]\nmod ");
    for ban in BANS {
        let is_below = |prefixes: &[&str]| prefixes.iter().any(|prefix| path.starts_with(prefix));
        if !is_below(ban.within) || is_below(ban.except) {
            continue;
        }
        for expression in ban.expressions.iter().filter(|banned| code.contains(**banned)) {
            problems.push(format!("{path} contains {expression}: {}", ban.reason));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_streams_use_the_runtime() {
        for (file, is_allowed) in [("streams/exec.rs", true), ("local.rs", false)] {
            let file = format!("api/grpc/machine/src/{file}");
            let mut problems = Vec::new();
            check_source(&file, "use runtime::Container;", &mut problems);
            assert_eq!(problems.is_empty(), is_allowed, "{file}");
        }
    }

    #[test]
    fn banned_expressions_are_reported_in_product_code_only() {
        let mut problems = Vec::new();
        let code = "fn f() { std::fs::read(); }\n#[cfg(test)]\nmod tests { OsRandom }";
        check_source("manager/store/src/apply.rs", code, &mut problems);
        assert_eq!(problems.len(), 1, "{problems:#?}");
        // The ban covers neither test support nor other crates, so these add no problem.
        check_source("manager/store/src/testing.rs", code, &mut problems);
        check_source("swarmd/src/daemon.rs", code, &mut problems);
        assert_eq!(problems.len(), 1, "{problems:#?}");
        check_source("swarmd/src/x.rs", "store.apply(version, &t)", &mut problems);
        assert_eq!(problems.len(), 2, "{problems:#?}");
    }
}
