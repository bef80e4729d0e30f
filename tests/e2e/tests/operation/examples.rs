//! The stacks in `deploy/examples`, with images that are made of Debian packages.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::ensure;
use harness::applications::{self, Packages};
use harness::image::write_example_image;
use harness::{Lab, run, short_or_long, wait_ok};

const STACKS: [&str; 4] = ["wiki", "voting", "reverse-proxy", "monitoring"];
/// Images of the examples, and the variables that select them.
const IMAGES: [(&str, &str); 5] = [
    ("redis", "REDIS_IMAGE"),
    ("python", "PYTHON_IMAGE"),
    ("nginx", "NGINX_IMAGE"),
    ("prometheus", "PROMETHEUS_IMAGE"),
    ("node-exporter", "EXPORTER_IMAGE"),
];

/// The examples to deploy: all in a long test run, otherwise the one with the smallest images.
fn selected_stacks() -> &'static [&'static str] {
    short_or_long(&["reverse-proxy"][..], &STACKS)
}

/// A copy of the examples, which the test changes.
struct Examples<'l> {
    lab: &'l Lab,
    dir: PathBuf,
}

impl<'l> Examples<'l> {
    fn copy(lab: &'l Lab) -> Self {
        let deploy = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy");
        let copy = lab.dir().join("deploy");
        std::fs::create_dir(&copy).unwrap();
        run(Command::new("cp").arg("-r").arg(deploy.join("examples")).arg(&copy)).unwrap();
        let dir = copy.join("examples");
        std::fs::write(dir.join("wiki/password"), "correct-horse\n").unwrap();
        Self { lab, dir }
    }

    /// Runs `swarmctl deploy` or a `stack` command in the directory of an example.
    fn stack(&self, name: &str, args: &[&str]) -> String {
        let metrics_addresses: Vec<_> =
            self.lab.nodes().iter().map(|node| format!("{}:9323", node.address())).collect();
        let socket = self.lab.node(0).socket();
        let mut command = Command::new(&self.lab.programs().swarmctl);
        command
            .args((args[0] != "deploy").then_some("stack"))
            .args(args)
            .current_dir(self.dir.join(name))
            .env("SWARM_HOST", format!("unix://{}", socket.display()))
            .env("SWARM_NODES", metrics_addresses.join(","))
            .env("WEB_IMAGE", "web:1");
        for (image, variable) in IMAGES {
            command.env(variable, format!("{image}:1"));
        }
        run(&mut command).unwrap()
    }

    /// Runs such a command for all examples at the same time.
    fn all_stacks(&self, args: &[&str]) {
        std::thread::scope(|scope| {
            for &name in selected_stacks() {
                scope.spawn(move || self.stack(name, &[args, &[name]].concat()));
            }
        });
    }

    /// Replaces a text in a file of an example.
    fn edit(&self, file: &str, old: &str, new: &str) {
        let path = self.dir.join(file);
        let text = std::fs::read_to_string(&path).unwrap();
        assert!(text.contains(old), "{file}");
        std::fs::write(path, text.replace(old, new)).unwrap();
    }

    /// Waits until the response of the last node contains a text.
    fn wait_page(&self, curl_options: &[&str], port: u16, path: &str, text: &str) {
        let node = self.lab.nodes().last().unwrap();
        let url = format!("http://{}:{port}{path}", node.address());
        wait_ok(text, || {
            let mut command = Command::new("curl");
            command.args(["-gs", "--max-time", "5"]).args(curl_options).arg(&url);
            let page = self.lab.outside(|| run(&mut command))?;
            ensure!(page.contains(text), page);
            Ok(())
        });
    }
}

/// Sends requests to an example. Those to the wiki and the voting store data for [`check_data`].
fn check_application(examples: &Examples<'_>, name: &str) {
    match name {
        "wiki" => {
            let manager = format!("::{}:", examples.lab.node(0).address());
            let curl = ["--data", "Hello!", "-H", "Host: wiki.localhost", "--connect-to", &manager];
            examples.wait_page(&curl, 80, "/home", "Saved.");
        }
        "voting" => examples.wait_page(&[], 8081, "/cats", "You voted for cats."),
        "reverse-proxy" => {
            for host in ["Host: blog.example", "Host: wiki.example"] {
                examples.wait_page(&["-H", host], 8083, "/", "hello from ");
            }
        }
        _ => {
            // Monitoring: Prometheus scrapes two targets per node, the exporter and the daemon.
            let targets = format!("\"{}\"]", examples.lab.nodes().len() * 2);
            examples.wait_page(&[], 9090, "/api/v1/query?query=count(up==1)", &targets);
            examples.wait_page(&[], 9090, "/api/v1/rules", "SwarmNoLeader");
        }
    }
}

/// Checks that the data that [`check_application`] has stored is still served.
fn check_data(examples: &Examples<'_>) {
    for (name, port, path, text) in
        [("wiki", 8080, "/home", "Hello!"), ("voting", 8082, "/", "cats: ")]
    {
        if selected_stacks().contains(&name) {
            examples.wait_page(&[], port, path, text);
        }
    }
}

/// A change of a file in an example, and the page that shows it.
struct Change {
    stack: &'static str,
    file: &'static str,
    /// A text in the file, and its replacement.
    edit: [&'static str; 2],
    port: u16,
    path: &'static str,
    /// A text in the page before and after the change.
    shown: [&'static str; 2],
}

const CHANGES: [Change; 4] = [
    Change {
        stack: "wiki",
        file: "wiki.py",
        edit: ["This page is empty.", "Nothing here yet."],
        port: 8080,
        path: "/new",
        shown: ["is empty.", "Nothing here yet."],
    },
    Change {
        stack: "voting",
        file: "vote.py",
        edit: ["You voted for", "Thanks for choosing"],
        port: 8081,
        path: "/dogs",
        shown: ["You voted", "Thanks for"],
    },
    Change {
        stack: "reverse-proxy",
        file: "proxy.conf",
        edit: ["location / {", "location / { return 200 closed;"],
        port: 8083,
        path: "/",
        shown: ["hello from ", "closed"],
    },
    Change {
        stack: "monitoring",
        file: "compose.yaml",
        edit: ["interval: 15s", "interval: 14s"],
        port: 9090,
        path: "/api/v1/status/config",
        shown: ["interval: 15s", "interval: 14s"],
    },
];

fn check_update_and_rollback(examples: &Examples<'_>) {
    let changes = CHANGES.iter().filter(|change| selected_stacks().contains(&change.stack));
    for Change { stack, file, edit: [old, new], .. } in changes.clone() {
        examples.edit(&format!("{stack}/{file}"), old, new);
    }
    // Only the service that uses the changed file is updated.
    let (name, updated, unchanged) =
        short_or_long(("reverse-proxy", "proxy", "blog"), ("wiki", "wiki", "database"));
    let plan = examples.stack(name, &["plan"]);
    for (service, result) in [(updated, "updated"), (unchanged, "unchanged")] {
        let line = format!("service {name}_{service}: {result}");
        assert!(plan.contains(&line), "{plan}");
    }
    for command in ["deploy", "rollback"] {
        examples.all_stacks(&[command, "--wait"]);
        for change in changes.clone() {
            // The reverse proxy needs this header, and the other examples ignore it.
            let host = ["-H", "Host: blog.example"];
            let [before, after] = change.shown;
            let expected = if command == "deploy" { after } else { before };
            examples.wait_page(&host, change.port, change.path, expected);
        }
    }
}

mod slow {
    use super::*;

    #[test]
    fn stacks_are_deployed_updated_rolled_back_and_removed() {
        let names = short_or_long(vec!["nginx"], IMAGES.map(|(name, _)| name).to_vec());
        let tmpdir = Path::new(env!("CARGO_TARGET_TMPDIR"));
        let Some(packages) =
            applications::download(tmpdir, |debian| Packages::download(debian, &names))
        else {
            return;
        };
        let Some(mut lab) = harness::lab_with(&["--metrics-addr", "0.0.0.0:9323"]) else { return };
        let workers = short_or_long(1, 4);
        lab.form_swarm(1, workers).unwrap();
        let web = lab.dir().join("web.tar");
        write_example_image(&lab.programs().web, "1", &web).unwrap();
        let images = packages.write_images(lab.dir()).unwrap();
        for archive in images.into_iter().map(|(_name, archive)| archive).chain([web]) {
            lab.node(0).ctl(&["image", "load", archive.to_str().unwrap()]).unwrap();
        }
        let examples = Examples::copy(&lab);
        examples.all_stacks(&["deploy", "--wait"]);
        for name in selected_stacks() {
            check_application(&examples, name);
        }
        check_data(&examples);
        let second_deploy = examples.stack(short_or_long("reverse-proxy", "voting"), &["deploy"]);
        assert!(second_deploy.contains("nothing changed"), "{second_deploy}");

        check_update_and_rollback(&examples);
        check_data(&examples);

        let remove = [&["rm", "--wait"][..], selected_stacks()].concat();
        examples.stack("wiki", &remove); // Any directory will do for `rm`.
        for kind in ["service", "secret", "config"] {
            assert_eq!(lab.node(0).run(&format!("{kind} ls -q")).trim(), "", "{kind}");
        }
        let networks = lab.node(0).run("network ls -q --filter label=com.docker.stack.namespace");
        assert_eq!(networks.trim(), "");
        for node in lab.nodes() {
            wait_ok("containers to disappear", || {
                let left = node.ctl(&["ps", "-aq"])?;
                ensure!(left.trim().is_empty(), left);
                Ok(())
            });
            // Only the data remains. The image of the queue declares a volume without a name.
            let volumes = node.ctl(&["volume", "ls", "-q"]).unwrap();
            let kept = ["wiki_pages", "voting_votes", "monitoring_metrics"];
            let is_data =
                |name: &str| kept.contains(&name) || name.starts_with("voting.own.queue.");
            assert!(volumes.lines().all(is_data), "{volumes}");
        }
    }
}
