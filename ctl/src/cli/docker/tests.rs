//! Tests of the program as `docker`: its sockets, its relay and the translation of command lines.
//! In `commands.txt`, `record.sh` has recorded Docker's commands as lines of `NAME,ALIAS,…: FLAGS`.

use std::collections::BTreeSet;

use clap::{Command, CommandFactory as _};
use tokio::net::UnixListener;

use super::*;
use crate::cli::Cli;

/// Commands and groups of Docker that have no equivalent, under any of their names.
const MISSING_COMMANDS: [&str; 13] = [
    // Checkpoints and Notary do not exist. Plugins cannot be created, pushed or upgraded.
    "checkpoint",
    "plugin create",
    "plugin push",
    "plugin upgrade",
    "trust",
    // These need the real buildx, which works with Docker's API of the daemon.
    "bake",
    "buildx bake",
    "buildx dap",
    "buildx dial-stdio",
    "buildx du",
    "buildx history",
    "buildx imagetools",
    "buildx policy",
];

/// Flags of Docker that the equivalent commands lack; see `docs/reference/compatibility.md`.
const MISSING_FLAGS: [&str; 21] = [
    "build: --annotation --attest --call --cgroup-parent --policy",
    "builder create: -D --debug",
    "builder inspect: -D --debug --timeout",
    "builder ls: -D --debug --timeout",
    "builder prune: -D --debug --min-free-space --timeout --verbose",
    "builder rm: -D --debug --timeout",
    "builder stop: -D --debug",
    "builder use: -D --debug",
    "builder version: -D --debug",
    "container create: --cpu-count --cpu-percent --io-maxbandwidth --io-maxiops \
     --use-api-socket",
    "container run: --cpu-count --cpu-percent --io-maxbandwidth --io-maxiops --use-api-socket",
    "container start: --checkpoint --checkpoint-dir",
    "image list: --tree",
    "network create: --ipam-opt",
    "service create: --credential-spec",
    "service update: --credential-spec",
    "swarm init: --max-snapshots",
    "swarm update: --max-snapshots",
    "volume create: --availability --group --limit-bytes --required-bytes --scope \
     --secret --sharing --topology-preferred --topology-required --type",
    "volume list: --cluster",
    "volume update: --availability",
];

/// Each command of Docker: its main name followed by its aliases, and its flags.
fn recorded_commands() -> Vec<(Vec<&'static str>, &'static str)> {
    let lines = include_str!("commands.txt").lines().filter(|line| !line.starts_with('#'));
    let names_and_flags = lines.map(|line| line.split_once(':').unwrap());
    let commands: Vec<_> =
        names_and_flags.map(|(names, flags)| (names.split(',').collect(), flags)).collect();
    assert!(commands.len() > 100, "the recording must be complete");
    commands
}

fn equivalent<'a>(program: &'a Command, name: &str) -> Option<&'a Command> {
    let line = translated(&parse(name));
    let mut words = line.split(' ').filter(|word| !word.starts_with('-'));
    words.try_fold(program, |command, word| command.find_subcommand(word))
}

fn has_flag(command: &Command, flag: &str) -> bool {
    command.get_arguments().any(|argument| {
        let aliases = argument.get_all_aliases().unwrap_or_default();
        let long_flags =
            aliases.into_iter().chain(argument.get_long()).map(|name| format!("--{name}"));
        let short_flag = argument.get_short().map(|letter| format!("-{letter}"));
        long_flags.chain(short_flag).any(|name| name == flag)
    })
}

fn parse(line: &str) -> Docker {
    let words = std::iter::once("docker").chain(line.split_whitespace());
    Docker::try_parse_from(words).unwrap()
}

fn translated(docker: &Docker) -> String {
    docker.arguments().join(OsStr::new(" ")).into_string().unwrap()
}

#[test]
fn every_name_of_a_docker_command_selects_the_same_command() {
    let program = Cli::command();
    let description = |name: &str| {
        let command = equivalent(&program, name)?;
        command.get_about().map(ToString::to_string)
    };
    // `builder` is an alias of `buildx`. The added spaces make only whole words match.
    let is_missing = |name: &&str| {
        let name = format!("{name} ").replace("builder ", "buildx ");
        MISSING_COMMANDS.iter().any(|missing| name.starts_with(&format!("{missing} ")))
    };
    for (names, _) in recorded_commands() {
        let expected = description(names[0]);
        assert_eq!(expected.is_none(), names.iter().any(is_missing), "{names:?}");
        for name in names {
            assert_eq!(description(name), expected, "{name}");
        }
    }
}

#[test]
fn only_the_listed_flags_of_docker_are_missing() {
    let program = Cli::command();
    let mut missing = BTreeSet::new();
    for (names, flags) in recorded_commands() {
        // Docker lists each command of buildx also under `builder`; both yield one entry.
        let name = names[0].replace("buildx ", "builder ");
        let Some(command) = equivalent(&program, &name) else { continue };
        let flags: Vec<&str> =
            flags.split_whitespace().filter(|flag| !has_flag(command, flag)).collect();
        if !flags.is_empty() {
            missing.insert(format!("{name}: {}", flags.join(" ")));
        }
    }
    assert_eq!(missing, BTreeSet::from(MISSING_FLAGS.map(str::to_owned)));
}

#[test]
fn command_lines_are_translated() {
    for (line, expected) in [
        ("ps -a", "ps -a"),
        ("update -m 1g web", "container update -m 1g web"),
        ("service update web", "service update web"),
        ("system prune -a --volumes", "system prune --keep-named-volumes -a --volumes"),
        ("network create web", "network create --prefer-local web"),
        ("version -f json", "version --docker -f json"),
        ("-D -l warn --config /c ps", "ps"),
        ("-H ssh://m1 ps", "--host=ssh://m1 ps"),
        ("-c lab ps", "--context=lab ps"),
        ("run -v /a:/b -h x -c 2 web -- --help", "run -v /a:/b -h x -c 2 web -- --help"),
        ("", "help all"),
        ("--help", "help all"),
        ("help", "help all"),
        ("help update", "container update --help"),
    ] {
        assert_eq!(translated(&parse(line)), expected, "{line}");
    }
}

#[test]
fn flags_select_the_daemon_before_variables() {
    for (line, host_variable, expected) in [
        ("-c flag ps", Some("/variable"), "--context=flag ps"),
        ("-H /flag ps", Some("/variable"), "--host=/flag ps"),
        ("ps", Some("/variable"), "--host=/variable ps"),
        ("ps", None, "--context=variable ps"),
    ] {
        let mut docker = parse(line);
        let context_variable = Some("variable".to_owned());
        docker.select_target(host_variable.map(str::to_owned), context_variable);
        assert_eq!(translated(&docker), expected, "{line}");
    }
}

#[tokio::test]
async fn docker_socket_selects_the_swarmctl_socket_of_its_daemon() {
    let dir = tempfile::tempdir().unwrap();
    let host = |name: &str| format!("unix://{}", dir.path().join(name).display());
    let listen = |name: &str| UnixListener::bind(dir.path().join(name)).unwrap();
    let docker_host = host("docker.sock");
    let swarm_host = host("configured.sock");
    let _configured_listener = listen("configured.sock");
    // Without a listener on Docker's socket, no daemon is identified.
    assert_eq!(swarmctl_socket(&docker_host, &swarm_host).await, None);
    let _docker_listener = listen("docker.sock");
    assert_eq!(swarmctl_socket(&docker_host, &swarm_host).await, Some(swarm_host.clone()));
    // The socket next to Docker's takes precedence.
    let _sibling_listener = listen(SWARMCTL_SOCKET);
    assert_eq!(swarmctl_socket(&docker_host, &swarm_host).await, Some(host(SWARMCTL_SOCKET)));
}

#[tokio::test]
async fn socket_with_dockers_api_is_recognized() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("sock");
    let listener = UnixListener::bind(&path).unwrap();
    let host = format!("unix://{}", path.display());
    // The second answer is the start of an HTTP/2 SETTINGS frame, as the gRPC socket sends it.
    for (answer, expected) in [(&b"HTTP/1.1 200 OK"[..], true), (b"\0\0\0\x04\0", false)] {
        let serving = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.write_all(answer).await.unwrap();
            stream
        };
        // The stream stays open, so that the client can still send its request.
        let (is_http1, _stream) = tokio::join!(serves_http1(&host), serving);
        assert_eq!(is_http1, expected);
    }
}

#[tokio::test]
async fn relay_delivers_output_after_the_end_of_the_input() {
    let (client, mut daemon) = UnixStream::pair().unwrap();
    let echoing = async move {
        let mut request = vec![];
        daemon.read_to_end(&mut request).await.unwrap();
        daemon.write_all(&request).await.unwrap();
    };
    let mut output: Vec<u8> = vec![];
    let (relayed, ()) = tokio::join!(relay(client, &b"request"[..], &mut output), echoing);
    relayed.unwrap();
    assert_eq!(output, b"request");
}
