//! Tests for the table of containers.

use clap::Parser as _;
use ctl_client::output::format::{Format, list};

use super::*;

#[derive(clap::Parser)]
struct CommandLine {
    #[command(flatten)]
    ls: Ls,
}

/// The time at which the tables are printed: one minute after `web` has started.
const NOW_SECONDS: u64 = 170;

fn at(seconds: u64) -> Timestamp {
    Timestamp::from_secs(seconds)
}

fn web() -> Container {
    Container {
        id: "a1".repeat(32),
        name: "web".to_owned(),
        image: "nginx:1@sha256:00".to_owned(),
        command: ["sh", "-c", "echo a long command"].map(str::to_owned).into(),
        created: at(100),
        started: at(110),
        state: State::Running,
        labels: [("tier".to_owned(), "front".to_owned())].into(),
        // A bind mount, and a volume whose name is too long for a table.
        mounts: vec!["/srv/www".to_owned(), "b".repeat(20)],
        ..Container::default()
    }
}

/// The output of `ls` with these flags for one container.
fn show(flags: &str, container: &Container) -> String {
    let words = ["ls"].into_iter().chain(flags.split_whitespace());
    let ls = CommandLine::parse_from(words).ls;
    let rows = vec![ls.container_row(container, at(NOW_SECONDS))];
    list(&COLUMNS, rows, ls.list.format.as_ref(), ls.list.quiet).unwrap()
}

#[test]
fn table_matches_docker() {
    let line = |cells: [&str; 7]| {
        // Each width is that of the longest cell plus 3, but at least 10.
        let [id, image, command, created, status, ports, names] = cells;
        format!("{id:15}{image:10}{command:25}{created:21}{status:20}{ports:10}{names}\n")
    };
    let header = ["CONTAINER ID", "IMAGE", "COMMAND", "CREATED", "STATUS", "PORTS", "NAMES"];
    let created = "About a minute ago";
    let status = "Up About a minute";
    let command = "\"sh -c echo a long c…\"";
    let cells = ["a1a1a1a1a1a1", "nginx:1", command, created, status, "", "web"];
    assert_eq!(show("", &web()), line(header) + &line(cells));
    let task = Container { is_task: true, ..web() };
    assert!(show("", &task).ends_with(" web (task)\n"));
    assert_eq!(show("--format {{.Names}}", &task), "web\n");
    assert_eq!(show("-q", &web()), "a1a1a1a1a1a1\n");
    assert_eq!(show("-q --no-trunc", &web()), format!("{}\n", web().id));
    let mounts = show("--format {{.Mounts}}:{{.LocalVolumes}}", &web());
    assert_eq!(mounts, "/srv/www,bbbbbbbbbbbbbb…:1\n");
}

#[test]
fn templates_can_select_a_label() {
    let render = |template: &str| {
        let format: Format = template.parse().unwrap();
        let ls = CommandLine::parse_from(["ls"]).ls;
        let rows = vec![ls.container_row(&web(), at(NOW_SECONDS))];
        list(&COLUMNS, rows, Some(&format), ls.list.quiet).unwrap()
    };
    assert_eq!(render("{{.Label \"tier\"}}|{{.Label \"x\"}}"), "front|\n");
    assert_eq!(render("{{.Labels}}"), "tier=front\n");
    assert!(!render("json").contains("\"Label\""), "`Label` must only exist in templates");
}

#[test]
fn status_names_state_and_duration() {
    let table = [
        (State::Created, "", "Created"),
        (State::Running, "", "Up About a minute"),
        (State::Running, "healthy", "Up About a minute (healthy)"),
        (State::Running, "starting", "Up About a minute (health: starting)"),
        (State::Paused, "healthy", "Up About a minute (Paused)"),
        (State::Restarting, "", "Restarting (3) 5 seconds ago"),
        (State::Exited, "", "Exited (3) 5 seconds ago"),
        (State::Removing, "", "Removal In Progress"),
        (State::Dead, "", "Dead"),
    ];
    for (state, health, expected) in table {
        let container = Container {
            state,
            health: health.to_owned(),
            exit_code: 3,
            finished: at(NOW_SECONDS - 5),
            ..web()
        };
        assert_eq!(container.status(at(NOW_SECONDS)), expected);
    }
    let sized = Container { size_bytes: 1234, total_size_bytes: 5_000_000, ..web() };
    assert_eq!(size_text(&sized), "1.23kB (virtual 5MB)");
}
