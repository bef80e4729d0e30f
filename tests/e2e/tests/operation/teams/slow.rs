//! The example for CI systems, and notifications to a real ntfy server.

use std::time::{Duration, Instant};

use harness::clients::Client;
use harness::server::Server;
use harness::{run, wait_ok};

use super::*;

const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/examples/ci");

fn run_script(deployer: &Laptop, arguments: &str) -> Finished {
    let mut script = deployer.command("sh".as_ref());
    script.arg("deploy.sh").args(words(arguments));
    script.env("DEPLOY_CONTEXT", fs::read_to_string(&deployer.context).unwrap());
    script.envs([("BUSYBOX_IMAGE", "busybox:1"), ("TLS", "off"), ("HOST", "shop.test")]);
    script.envs([("STEPS", "10%:2s"), ("MONITOR", "1s"), ("PREVIEW_DOMAIN", "preview.test")]);
    Finished::run(script.env("PREVIEW_USERS", "anna:pw"), "")
}

#[test]
fn ci_script_migrates_tries_rolls_back_and_previews() {
    let Some(lab) = swarm() else { return };
    let create = |name: &str, flags: &str| {
        let deployer = Laptop::of_deployer(&lab, name, &format!("{flags} --allow image=busybox"));
        run(Command::new("cp").args(["-rT", EXAMPLE]).arg(&deployer.dir)).unwrap();
        deployer
    };
    let assert_exit = |deployer: &Laptop, arguments: &str, code: i32, expected: &str| {
        let finished = run_script(deployer, arguments);
        assert!(finished.code == code && finished.text().contains(expected), "{}", finished.text());
    };
    let page = |host: &str| {
        wait_ok(host, || lab.outside(|| Site::http(host).get(lab.node(0).address(), "/", &[])))
    };
    let ci = create("ci", "--stack shop --allow route=shop.test");
    assert_exit(&ci, "release shop", 0, "Creating service shop_web");
    ci.write("app/site/index.html", "second");
    assert_exit(&ci, "release shop", 0, "Updating service shop_web");
    assert_eq!(page("shop.test"), "second");

    // Without its page, the new version fails its health check.
    fs::remove_file(ci.dir.join("app/site/index.html")).unwrap();
    let failed = run_script(&ci, "release shop");
    let text = failed.text();
    let last_lines: Vec<&str> = text.trim_end().lines().rev().take(2).collect();
    assert_eq!(failed.code, 1, "{text}");
    assert!(last_lines[0].contains("the deployment was rolled back"), "{text}");
    for part in ["failed its health check", "the previous version runs again"] {
        assert!(last_lines[1].contains(part), "{text}");
    }
    assert_eq!(page("shop.test"), "second");

    ci.write("app/site/index.html", "third");
    ci.write("app/migrate.sh", "echo the migration has failed; exit 3");
    assert_exit(&ci, "release shop", 1, "the migration has failed");
    assert!((0..30).all(|_| page("shop.test") == "second"));
    ci.write("app/migrate.sh", "true");
    assert_exit(&ci, "release shop", 0, "Updating service shop_web");
    assert_eq!(page("shop.test"), "third");
    assert_eq!(ci.run("context ls -q"), "default\nci\n");

    let previews = create("previews", "--stack pr-* --allow route=*.preview.test");
    assert_exit(&previews, "preview 7", 0, "Creating service pr-7_web");
    let preview = |headers: &[&str]| {
        lab.outside(|| Site::http("pr-7.preview.test").get(lab.node(0).address(), "/", headers))
    };
    let login = ["Authorization: Basic YW5uYTpwdw=="]; // anna:pw
    assert!(wait_ok("the preview", || preview(&login)).contains("Shop"));
    assert!(preview(&[]).unwrap_err().to_string().contains("401"));
    assert_exit(&previews, "release shop", 1, "deployer");
    assert_exit(&previews, "remove 7", 0, "Removing service pr-7_web");
    assert_eq!(lab.node(0).run("stack ls --format {{.Name}}"), "shop\n");
}

#[test]
fn workflows_are_valid() {
    let (Some(actionlint), Some(schemas)) =
        (Client::Actionlint.install(), Client::CheckJsonschema.install())
    else {
        return;
    };
    let workflows = ["github-release.yml", "github-preview.yml"];
    run(Command::new(&actionlint).args(workflows).current_dir(EXAMPLE)).unwrap();
    // Without arguments, it checks the project's own workflows, and fails if it finds none.
    run(Command::new(&actionlint).current_dir(env!("CARGO_MANIFEST_DIR"))).unwrap();
    let arguments = words("-m check_jsonschema --builtin-schema vendor.gitlab-ci gitlab-ci.yml");
    run(Command::new("python3").args(arguments).env("PYTHONPATH", schemas).current_dir(EXAMPLE))
        .unwrap();
}

#[test]
fn ntfy_receives_one_message_for_a_lost_node_and_one_for_its_return() {
    let Some(ntfy) = Client::Ntfy.install() else { return };
    let Some(mut lab) = swarm() else { return };
    let address = lab.outside_addresses()[0];
    let serve = format!("{} serve --listen-http {address}:2586", ntfy.display());
    let _server = lab.outside(|| Server::start(lab.dir(), "ntfy", &serve)).unwrap();
    let url = format!("http://{address}:2586/private-topic?tpl=1&m={{{{.text}}}}\n");
    assert_eq!(lab.node(0).finish("secret create alerts -", &url).code, 0);
    wait_ok("ntfy", || lab.node(0).try_run("update --notify-secret alerts --disconnect-grace 5s"));
    // The machine of the test can have findings of its own, which take ten minutes to be announced.
    let wait_for = |lab: &Lab, count: usize| {
        let deadline = Instant::now() + Duration::from_mins(10);
        loop {
            let lines = lab.fetch(address, 2586, "/private-topic/json?poll=1").unwrap();
            let parsed = lines
                .lines()
                .filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
            let texts = parsed.map(|message| message["message"].as_str().unwrap().to_owned());
            let about_node: Vec<_> = texts.filter(|text| text.contains("n2: node")).collect();
            if about_node.len() >= count || Instant::now() > deadline {
                return about_node;
            }
            // ntfy allows one request in five seconds, and the swarm needs some of them.
            std::thread::sleep(Duration::from_secs(10));
        }
    };
    lab.node_mut(1).power_off();
    let [lost] = wait_for(&lab, 1).try_into().unwrap();
    assert!(lost.contains(":\nerror: n2: node: the node is down"), "{lost}");
    lab.node_mut(1).power_on().unwrap();
    lab.node(1).start_daemon().unwrap();
    let [_lost, returned] = wait_for(&lab, 2).try_into().unwrap();
    assert!(returned.contains(":\nresolved: n2: node"), "{returned}");
    let manager = lab.node(0);
    let shown = [
        manager.log_tail(usize::MAX),
        manager.run("events --since 1h --until 0s"),
        manager.run("info"),
    ];
    assert!(!shown.concat().contains("private-topic"));
}
