//! The stacks in `deploy/examples`, with images that are made of Debian packages.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::path::{Path, PathBuf};
use std::process::Command;

use harness::image::write_example_image;
use harness::{Lab, run, wait_for};
use swarm_e2e::applications::{self, Packages};

const NODES: usize = 5;
const STACKS: [&str; 4] = ["wiki", "voting", "reverse-proxy", "monitoring"];
/// Images of the examples, and the variables that select them.
const IMAGES: [(&str, &str); 5] = [
    ("redis", "REDIS_IMAGE"),
    ("python", "PYTHON_IMAGE"),
    ("nginx", "NGINX_IMAGE"),
    ("prometheus", "PROMETHEUS_IMAGE"),
    ("node-exporter", "EXPORTER_IMAGE"),
];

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
        for part in ["examples", "prometheus"] {
            run(Command::new("cp")
                .arg("-r")
                .arg(deploy.join(part))
                .arg(&copy))
            .unwrap();
        }
        let dir = copy.join("examples");
        std::fs::write(dir.join("wiki/password"), "correct-horse\n").unwrap();
        Self { lab, dir }
    }

    /// Runs `swarmctl stack` in the directory of an example, as its description says.
    fn stack(&self, name: &str, args: &[&str]) -> String {
        let nodes: Vec<_> = (0..NODES)
            .map(|index| format!("{}:9323", self.lab.node(index).address()))
            .collect();
        let socket = self.lab.node(0).socket();
        let mut command = Command::new(&self.lab.programs().swarmctl);
        command
            .arg("stack")
            .args(args)
            .current_dir(self.dir.join(name))
            .env("SWARM_HOST", format!("unix://{}", socket.display()))
            .env("SWARM_NODES", nodes.join(","))
            .env("WEB_IMAGE", "web:1");
        for (image, variable) in IMAGES {
            command.env(variable, format!("{image}:1"));
        }
        run(&mut command).unwrap()
    }

    /// Runs a command for all examples at the same time.
    fn all_stacks(&self, args: &[&str]) {
        std::thread::scope(|scope| {
            for name in STACKS {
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
    fn wait_page(&self, curl: &[&str], port: u16, path: &str, text: &str) {
        let url = format!("http://{}:{port}{path}", self.lab.node(NODES - 1).address());
        wait_for(text, || {
            let mut command = Command::new("curl");
            command
                .args(["-gs", "--max-time", "5"])
                .args(curl)
                .arg(&url);
            let page = self.lab.outside(|| run(&mut command));
            let page = page.unwrap_or_else(|error| format!("{error:#}"));
            Ok(if page.contains(text) {
                Ok(())
            } else {
                Err(page)
            })
        })
        .unwrap();
    }
}

fn check_applications(examples: &Examples<'_>) {
    examples.wait_page(&["--data", "Hello!"], 8080, "/home", "Saved.");
    examples.wait_page(&[], 8080, "/home", "Hello!");
    examples.wait_page(&[], 8081, "/cats", "You voted for cats.");
    examples.wait_page(&[], 8082, "/", "cats: ");
    for name in ["blog", "wiki"] {
        let host = format!("Host: {name}.example");
        examples.wait_page(&["-H", &host], 8083, "/", "hello from ");
    }
    // Each of the nodes has two targets that respond: the exporter and the daemon.
    let query = "/api/v1/query?query=count(up==1)";
    examples.wait_page(&[], 9090, query, &format!("\"{}\"]", NODES * 2));
    examples.wait_page(&[], 9090, "/api/v1/rules", "SwarmNoLeader");
}

fn check_update_and_rollback(examples: &Examples<'_>) {
    for (file, old, new) in [
        ("wiki/wiki.py", "This page is empty.", "Nothing here yet."),
        ("voting/vote.py", "You voted for", "Thanks for choosing"),
        (
            "reverse-proxy/proxy.conf",
            "location / {",
            "location / { return 200 closed;",
        ),
        ("monitoring/compose.yaml", "interval: 15s", "interval: 14s"),
    ] {
        examples.edit(file, old, new);
    }
    // Only the service that uses the changed file is updated.
    let plan = examples.stack("wiki", &["plan"]);
    assert!(plan.contains("service wiki_wiki: updated"), "{plan}");
    assert!(plan.contains("service wiki_database: unchanged"), "{plan}");
    let wait_pages = |[wiki, vote, blog, interval]: [&str; 4]| {
        examples.wait_page(&[], 8080, "/new", wiki);
        examples.wait_page(&[], 8081, "/dogs", vote);
        examples.wait_page(&["-H", "Host: blog.example"], 8083, "/", blog);
        examples.wait_page(&[], 9090, "/api/v1/status/config", interval);
    };
    examples.all_stacks(&["deploy", "--wait"]);
    wait_pages(["Nothing here yet.", "Thanks for", "closed", "interval: 14s"]);
    examples.all_stacks(&["rollback", "--wait"]);
    wait_pages(["is empty.", "You voted", "hello from ", "interval: 15s"]);
    // The data has survived both.
    examples.wait_page(&[], 8080, "/home", "Hello!");
    examples.wait_page(&[], 8082, "/", "cats: ");
}

#[test]
fn stacks_are_deployed_updated_rolled_back_and_removed() {
    let names = IMAGES.map(|(name, _)| name);
    let tmpdir = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let Some(packages) =
        applications::download(tmpdir, |debian| Packages::download(debian, &names))
    else {
        return;
    };
    let Some(mut lab) = swarm_e2e::lab_with(&["--metrics-addr", "0.0.0.0:9323"]) else {
        return;
    };
    lab.form_swarm(1, NODES - 1).unwrap();
    let web = lab.dir().join("web.tar");
    write_example_image(&lab.programs().web, "1", &web).unwrap();
    let images = packages.write_images(lab.dir()).unwrap().into_iter();
    for archive in images.map(|(_, archive)| archive).chain([web]) {
        lab.node(0)
            .ctl(&["image", "load", archive.to_str().unwrap()])
            .unwrap();
    }
    let examples = Examples::copy(&lab);
    examples.all_stacks(&["deploy", "--wait"]);
    check_applications(&examples);
    let again = examples.stack("voting", &["deploy"]);
    assert!(again.contains("nothing changed"), "{again}");

    check_update_and_rollback(&examples);

    let remove = [&["rm", "--wait"][..], &STACKS].concat();
    examples.stack("wiki", &remove);
    for list in [
        &["service", "ls", "-q"][..],
        &["secret", "ls", "-q"],
        &["config", "ls", "-q"],
        &[
            "network",
            "ls",
            "-q",
            "--filter",
            "label=com.docker.stack.namespace",
        ],
    ] {
        assert_eq!(lab.node(0).ctl(list).unwrap().trim(), "", "{list:?}");
    }
    for index in 0..NODES {
        wait_for("containers to disappear", || {
            let left = lab.node(index).ctl(&["ps", "-aq"])?;
            Ok(if left.trim().is_empty() {
                Ok(())
            } else {
                Err(left)
            })
        })
        .unwrap();
        // Only the data remains.
        let volumes = lab.node(index).ctl(&["volume", "ls", "-q"]).unwrap();
        let kept = ["wiki_pages", "voting_votes", "monitoring_metrics"];
        assert!(volumes.lines().all(|it| kept.contains(&it)), "{volumes}");
    }
}
