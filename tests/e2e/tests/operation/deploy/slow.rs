//! Real applications keep their uploads. `tests/e2e/published/README.md` describes their files.

mod galera;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use harness::applications;
use harness::backups::Storage;
use harness::clients::Client;
use harness::image::write_image;
use harness::layer::LayerFiles;
use harness::{Finished, Lab, run, wait_ok};
use serde_json::json;

use super::{Laptop, Running};

const PUBLISHED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/published");
const DEPLOY: &str = "deploy --wait-timeout 10m";

struct Application {
    name: &'static str,
    /// The image of each service that keeps running.
    images: [&'static str; 2],
    /// A mounted file to which empty lines can be added.
    settings: &'static str,
    /// A service that mounts this file, and its path there.
    reader: &'static str,
    target: &'static str,
}

#[test]
fn wordpress_with_mariadb_keeps_its_uploads() {
    check(&Application {
        name: "wordpress",
        images: ["wordpress", "mariadb"],
        settings: "uploads.ini",
        reader: "wordpress_wordpress",
        target: "/usr/local/etc/php/conf.d/uploads.ini",
    });
}

#[test]
fn mediawiki_with_postgres_in_its_directory_keeps_its_uploads() {
    check(&Application {
        name: "mediawiki",
        images: ["mediawiki", "postgres"],
        settings: "LocalSettings.php",
        reader: "mediawiki_mediawiki",
        target: "/var/www/html/LocalSettings.php",
    });
}

#[test]
fn radicale_behind_its_own_traefik_keeps_its_uploads() {
    check(&Application {
        name: "radicale",
        images: ["radicale", "traefik"],
        settings: "traefik.yml",
        reader: "radicale_traefik",
        target: "/etc/traefik/traefik.yml",
    });
}

fn check(application: &Application) {
    let Some(mut site) = Installation::prepare(application) else { return };
    site.deploy("1");
    wait_ok("the first visit", || site.visit(&["set-up"]));
    let first = site.verify("installation");

    site.deploy("2");
    let updated = site.verify("update");
    assert!(updated.ids.iter().all(|(slot, id)| first.ids[slot] != *id), "{updated:?}");

    let drain = "node update --availability drain --move-volumes --wait --wait-timeout 10m";
    site.lab.node(0).run(&format!("{drain} {}", updated.node));
    let moved = site.verify("drain");
    assert_ne!(moved.node, updated.node);
    let again = site.laptop.run(DEPLOY);
    assert!(again.contains("nothing changed"), "{again}");

    // Two nodes remain, so the restore has to keep the services together.
    site.lab.node(0).run(&format!("node update --availability active {}", updated.node));
    site.lab.node(0).run("backup run");
    let lost = site.lab.nodes().iter().position(|node| node.name() == moved.node).unwrap();
    site.lab.node_mut(lost).power_off();
    site.lab.node(0).wait_output("node ls --format {{.Status}}", "Down");
    site.edit("2");
    site.laptop.refuses(DEPLOY, &moved.node);
    site.lab.node(0).run("service restore --lost --yes");
    assert_ne!(site.verify("restore").node, moved.node);

    site.deploy("2");
    site.verify("edit");
}

/// An application on three workers. The manager runs no tasks, and receives the visits.
struct Installation<'a> {
    application: &'a Application,
    storage: Storage,
    lab: Lab,
    laptop: Laptop,
    uploads: Vec<&'static str>,
}

impl<'a> Installation<'a> {
    /// Creates the swarm, the images and the project. `None` if the test is skipped.
    fn prepare(application: &'a Application) -> Option<Self> {
        let has_tools = ["curl", "jq"].iter().all(|name| harness::has_package(name, name));
        if !has_tools || !harness::has_containers() {
            return None;
        }
        let mut lab = harness::lab()?;
        lab.form_swarm(1, 3).unwrap();
        let storage = Storage::in_directory(&lab).unwrap()?;
        storage.set_up(&lab).unwrap();
        let manager = lab.node(0);
        for name in application.images {
            manager.run(&format!("image load {}", write_packages(&lab, name)?.display()));
            let files = format!("--file {PUBLISHED}/images/{name}/Dockerfile {PUBLISHED}/images");
            for tag in ["1", "2"] {
                let image = format!("{}/{name}:{tag}", storage.registry.host());
                manager.run(&format!("build --push --label version={tag} --tag {image} {files}"));
                // As with a published image, only the registry can tell which volumes it declares.
                manager.run(&format!("image rm {image}"));
            }
        }
        manager.run("node update --availability drain n1");
        let laptop = Laptop::of_operator(&lab, application.name);
        let project = format!("{PUBLISHED}/{}/.", application.name);
        run(Command::new("cp").args(["--recursive", &project]).arg(&laptop.dir)).unwrap();
        Some(Self { application, storage, lab, laptop, uploads: Vec::new() })
    }

    /// Selects the version of all images, and changes the settings. Returns the new settings.
    fn edit(&self, tag: &str) -> String {
        let Application { name, settings, .. } = self.application;
        let variables = fs::read_to_string(format!("{PUBLISHED}/{name}/.env")).unwrap();
        let registry = self.storage.registry.host();
        self.laptop.write(".env", &format!("{variables}REGISTRY={registry}\nTAG={tag}\n"));
        let text = fs::read_to_string(self.laptop.dir.join(settings)).unwrap() + "\n";
        self.laptop.write(settings, &text);
        text
    }

    /// Deploys an edit, and checks that it has arrived.
    fn deploy(&self, tag: &str) {
        let settings = self.edit(tag);
        let deployed = self.laptop.finish(DEPLOY);
        println!("{}", deployed.text());
        assert!(deployed.code == 0 && deployed.output.contains(":8080"));
        let Application { reader, target, .. } = self.application;
        assert_eq!(self.laptop.run(&format!("exec {reader} cat {target}")), settings);
    }

    /// Downloads all earlier uploads, and adds one with the name of the step that has just ended.
    fn verify(&mut self, step: &'static str) -> Running {
        println!("Visiting after the {step}");
        let Application { name, images, .. } = self.application;
        let running = Running::wait(self.lab.node(0), name, images.len());
        let content = |upload: &str| format!("Written after the {upload}");
        let download = |upload: &str| {
            assert_eq!(wait_ok(upload, || self.visit(&["download", upload])), content(upload));
        };
        self.uploads.iter().copied().for_each(download);
        self.visit(&["upload", step, &content(step)]).unwrap();
        download(step);
        self.uploads.push(step);
        running
    }

    fn visit(&self, arguments: &[&str]) -> Result<String> {
        let mut visitor = self.laptop.command(Path::new("./visitor.sh"));
        visitor.env("URL", format!("http://{}:8080", self.lab.node(0).address()));
        let finished = Finished::run(visitor.args(arguments), "");
        ensure!(finished.code == 0, "{arguments:?}: {}", finished.text());
        Ok(finished.output)
    }
}

impl Drop for Installation<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for command in ["ps --no-trunc", "logs --tail 20"] {
                let line = format!("stack {command} {}", self.application.name);
                eprintln!("{}", self.laptop.finish(&line).text());
            }
        }
    }
}

/// Writes an archive with the image `packages:NAME`. `None` if a download fails.
fn write_packages(lab: &Lab, name: &str) -> Option<PathBuf> {
    let list = fs::read_to_string(format!("{PUBLISHED}/images/{name}/packages")).unwrap();
    let (base, packages) =
        applications::download(Path::new(env!("CARGO_TARGET_TMPDIR")), |debian| {
            Ok((debian.base()?, applications::needed_packages(debian, &harness::words(&list))?))
        })?;
    let mut files = LayerFiles::default();
    for package in packages {
        files.add_package(&package).unwrap();
    }
    if name == "traefik" {
        let program = fs::read(Client::Traefik.install()?).unwrap();
        files.add_file("usr/bin/traefik", 0o755, &program).unwrap();
    }
    let layers = [&applications::base(&base).unwrap(), &files.finish().unwrap()];
    let archive = lab.dir().join("packages.tar");
    write_image(&format!("packages:{name}"), &json!({}), &layers, &archive).unwrap();
    Some(archive)
}
