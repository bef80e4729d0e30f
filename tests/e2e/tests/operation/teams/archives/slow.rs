//! The examples `registry` and `scan`, with Debian's registry, crane and Trivy.

use std::io::Read as _;

use harness::applications::{self, Packages};
use harness::backups::Storage;
use harness::clients::Client;
use harness::docker_registry::HTPASSWD;
use harness::registry::Authority;
use harness::wait_ok;

use super::*;

const EXAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/examples");
const REGISTRY: &str = "registry.test:80";

/// Loads the image `registry:1` on a node. It also serves as a base with the C library.
fn load_registry_image(lab: &Lab, node: usize) -> Option<()> {
    let tmpdir = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let packages =
        applications::download(tmpdir, |debian| Packages::download(debian, &["registry"]))?;
    let (_name, archive) = packages.write_images(lab.dir()).unwrap().remove(0);
    lab.node(node).run(&format!("image load {}", archive.display()));
    Some(())
}

#[test]
fn example_registry_serves_nodes_and_crane_and_is_backed_up() {
    let Some(crane_program) = Client::Crane.install() else { return };
    let Some(mut lab) = harness::lab_with(&["--insecure-registry", REGISTRY]) else { return };
    lab.form_swarm(1, 1).unwrap();
    let Some(()) = load_registry_image(&lab, 0) else { return };
    let Some(storage) = Storage::start(&lab).unwrap() else { return };
    let manager = lab.node(0);
    manager.run(&format!("backup setup {} {}", storage.address, storage.flags()));
    for node in lab.nodes() {
        let hosts = format!("127.0.0.1 localhost\n{} registry.test\n", manager.address());
        fs::write(node.own_etc().unwrap().join("hosts"), hosts).unwrap();
    }
    let dir = lab.dir().join("registry");
    run(Command::new("cp").arg("-r").arg(format!("{EXAMPLES}/registry")).arg(&dir)).unwrap();
    fs::write(dir.join("htpasswd"), HTPASSWD).unwrap();
    let mut deploy = manager.ctl_command(&words("stack deploy --wait"));
    deploy.envs([("REGISTRY_IMAGE", "registry:1"), ("REGISTRY_ROUTE", "registry.test,tls=off")]);
    run(deploy.current_dir(&dir)).unwrap();

    let crane = |line: &str| {
        let mut command = manager.command(&crane_program)?;
        run(command.env_clear().env("HOME", &dir).args(words(line)).arg("--insecure"))
    };
    let shop = Laptop::of_deployer(&lab, "shop", "--stack shop");
    let archive = shop.dir.join("web.tar");
    let file = archive.display();
    write_archive(&ImageRecipe::busybox(), &archive).unwrap();
    manager.run(&format!("image load --name first {file}"));
    manager.run(&format!("image save -o {file} first"));
    manager.run("image rm first");
    let image = format!("{REGISTRY}/web:1");
    crane(&format!("auth login -u alice -p secret {REGISTRY}")).unwrap();
    wait_ok("the push", || crane(&format!("push {file} {image}")));
    manager.refuses(&format!("image pull {image}"), "denied");
    let login = format!("registry login -u alice --password-stdin {REGISTRY}");
    let logged_in = manager.finish(&login, "secret");
    assert_eq!(logged_in.code, 0, "{}", logged_in.text());
    manager.run(&format!("service create -d --name web --mode global {image}"));
    lab.wait_running("web", 2);

    manager.run("backup run registry_server");
    manager.run("exec registry_server rm -r /var/lib/registry/docker");
    crane(&format!("digest {image}")).unwrap_err();
    manager.run("service restore registry_server");
    for format in ["tarball", "legacy"] {
        wait_ok(format, || crane(&format!("pull --format {format} {image} {file}")));
        assert!(shop.run(&format!("{LOAD} web.tar")).contains("localhost/shop/web:latest@sha256:"));
    }
}

/// Builds an image with one more file on the worker, and returns its name with its digest.
fn build_on_worker(lab: &Lab, name: &str, dockerfile: &str, content: &[u8]) -> String {
    let dir = lab.dir().join(name);
    fs::create_dir(&dir).unwrap();
    fs::write(dir.join("Dockerfile"), dockerfile).unwrap();
    fs::write(dir.join("file"), content).unwrap();
    let image = format!("localhost/{name}");
    lab.node(1).run(&format!("build -q -t {image} {}", dir.display()));
    let digest = lab.node(1).run(&format!("images --format {{{{.Digest}}}} {image}"));
    format!("{image}@{}", digest.trim())
}

#[test]
fn example_scan_names_services_and_never_counts_an_error_as_clean() {
    let Some(trivy) = Client::Trivy.install() else { return };
    let Some(mut lab) = swarm() else { return };
    let Some(()) = load_registry_image(&lab, 1) else { return };
    let with_trivy = "FROM registry:1\nCOPY --chmod=755 file /trivy\nENTRYPOINT [\"/trivy\"]";
    let scanner = build_on_worker(&lab, "trivy", with_trivy, &fs::read(trivy).unwrap());
    let with_file = "FROM busybox:1\nCOPY file /srv/server.key";
    let key = Authority::new().issue(&["shop.test"]).key;
    let leaky = build_on_worker(&lab, "leaky", with_file, key.as_bytes());
    let clean = build_on_worker(&lab, "clean", with_file, b"nothing");
    let ci = Laptop::of_deployer(&lab, "ci", "--stack ci");
    add_context(&lab, &ci, "operator");
    ci.run("context use operator");
    let create = |rest: &str| {
        ci.run(&format!("service create -d --constraint node.role==worker --name {rest}"))
    };
    let scan = |scanners: &str, code: i32, expected: &str| {
        let mut script = ci.command("sh".as_ref());
        script.arg(format!("{EXAMPLES}/scan/scan.sh")).args(["--scanners", scanners]);
        script.args(words(
            "--offline-scan --skip-db-update --skip-version-check --disable-telemetry",
        ));
        script.env("ENGINE", format!("swarmctl --host unix://{}", lab.node(1).socket().display()));
        let finished =
            Finished::run(script.env("SCANNER_IMAGE", &scanner).env("TMPDIR", &ci.dir), "");
        assert!(finished.code == code && finished.output.contains(expected), "{}", finished.text());
    };
    create(&format!("db {clean}"));
    scan("secret", 0, "clean: db (");
    // The scanner of vulnerabilities has no database here.
    scan("vuln", 2, "not scanned: db (");
    create(&format!("api {leaky}"));
    create(&format!("web {}", leaky.replace("leaky", "renamed")));
    scan("secret", 1, "findings: api web (");
    create(&format!("lost --replicas 0 --no-resolve-image localhost/lost@sha256:{:064}", 0));
    scan("secret", 2, "not scanned: lost (");

    // Only the worker has the scanner's image, which is larger than all buffers on its way.
    let mut command = ci.command(&lab.programs().swarmctl);
    command.args(["save", &scanner]).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut save = command.spawn().unwrap();
    save.stdout.as_mut().unwrap().read_exact(&mut [0; 512]).unwrap();
    lab.node_mut(1).power_off();
    let ended = save.wait_with_output().unwrap();
    let errors = String::from_utf8_lossy(&ended.stderr);
    assert!(!ended.status.success() && errors.contains("connection to node n2"), "{errors}");
}
