//! All guides, pages that a reader pastes, and the guide to PostgreSQL under requests.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

use harness::playground::LAPTOP;
use harness::site::Site;

use super::*;

const REQUEST_PAUSE: Duration = Duration::from_millis(200);
/// The number of commands that can start during one request.
const ANNOUNCEMENTS_MAX: usize = 100;
/// The sections of the guide to PostgreSQL that replace the task of the database.
const RESTARTING_SECTIONS: [u32; 3] = [6, 8, LOSS_SECTION];
/// The lost node of this section may cost the last row.
const LOSS_SECTION: u32 = 10;
/// This guide has its own test, because it needs Docker's engine and large images.
const MOVE_IN: &str = "howto/move-in.md";

#[test]
fn guides_work_as_written() {
    let has_commands = |path: &PathBuf| Page::read(path).unwrap().tested_blocks > 0;
    let paths = guides().into_iter().filter(|path| has_commands(path) && !path.ends_with(MOVE_IN));
    let results = paths.map(|path| follow(&path, Mode::Check));
    let errors: Vec<String> =
        results.filter_map(Result::err).map(|error| format!("{error:#}")).collect();
    assert!(errors.is_empty(), "{}", errors.join("\n\n"));
}

/// The hidden commands of the guide check the uploads, and that no file of Docker has changed.
#[test]
fn wordpress_moves_in_from_docker_survives_its_node_and_can_go_back() {
    follow(&pages::directory().join(MOVE_IN), Mode::Check).unwrap();
}

#[test]
fn pages_that_lose_a_node_work_without_pauses() {
    for page in ["tutorial.md", MOVE_IN, "howto/volumes.md", "howto/restore.md"] {
        follow(&pages::directory().join(page), Mode::Paste).unwrap();
    }
}

/// A request that adds an entry to the guestbook.
#[derive(Debug)]
struct Entry {
    text: String,
    /// The sections of the guide in which the request has begun and ended.
    sections: [u32; 2],
    error: Option<String>,
}

/// Adds entries from the first number of a section on, until the channel is closed.
fn add_entries(site: &Site, node: IpAddr, sections: &Receiver<u32>) -> Vec<Entry> {
    let mut entries = Vec::new();
    let Ok(mut section) = sections.recv() else { return entries };
    loop {
        let text = format!("visitor {}", entries.len());
        let error = match site.upload(node, "POST /", &[], text.as_bytes()) {
            Ok(response) => (response.status != 200).then(|| response.text()),
            Err(error) => Some(format!("{error:#}")),
        };
        let last = sections.try_iter().last().unwrap_or(section);
        entries.push(Entry { text, sections: [section, last], error });
        section = match sections.recv_timeout(REQUEST_PAUSE) {
            Ok(next) => next,
            Err(RecvTimeoutError::Timeout) => last,
            Err(RecvTimeoutError::Disconnected) => return entries,
        };
    }
}

#[test]
fn guide_to_postgres_loses_no_row_and_only_fails_requests_in_restarts() {
    let Some(lab) = Playground::is_testable().then(harness::lab).flatten() else { return };
    let mut playground = Playground::start(lab).unwrap();
    let site = Site::https("www.example.com", &playground.lab().dir().join("root.crt")).unwrap();
    let node = playground.lab().node(0).address();
    let (sender, sections) = mpsc::sync_channel(ANNOUNCEMENTS_MAX);
    let visitor = playground.lab().stay_outside(move || Ok(add_entries(&site, node, &sections)));
    // The first section deploys the application.
    let announce = move |heading: &str| {
        let number: u32 = heading.split_once('.').unwrap().0.parse().unwrap();
        if number > 1 {
            sender.send(number).unwrap();
        }
    };
    let guide = pages::directory().join("howto/postgres.md");
    pages::run_sections(&mut playground, &guide, Mode::Check, announce).unwrap();
    let entries = visitor.join().unwrap().unwrap();

    let query = |statement: &str| {
        let mut psql = playground.command(LAPTOP, "swarmctl").unwrap();
        psql.args(harness::words("exec guestbook_db psql -U postgres -At -c"));
        harness::run(psql.arg(statement)).unwrap()
    };
    harness::wait_ok("the worker", || {
        let waiting = query("SELECT id FROM entries WHERE words IS NULL");
        anyhow::ensure!(waiting.is_empty(), "these entries wait: {waiting}");
        Ok(())
    });
    let rows = query("SELECT text FROM entries");
    let stored: BTreeSet<&str> = rows.lines().collect();
    let (confirmed, mut failed): (Vec<_>, Vec<_>) =
        entries.iter().partition(|entry| entry.error.is_none());
    println!("{} requests were confirmed, and {} have failed", confirmed.len(), failed.len());
    let lost =
        Vec::from_iter(confirmed.iter().filter(|entry| !stored.contains(entry.text.as_str())));
    assert!(matches!(lost[..], [] | [Entry { sections: [_, LOSS_SECTION], .. }]), "{lost:?}");
    failed
        .retain(|entry| !entry.sections.iter().any(|number| RESTARTING_SECTIONS.contains(number)));
    assert!(failed.is_empty(), "{failed:#?}");
    for section in 2..=5 {
        assert!(confirmed.iter().any(|entry| entry.sections[0] == section), "section {section}");
    }
}
