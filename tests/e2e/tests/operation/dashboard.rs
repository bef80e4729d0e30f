//! The dashboard in Chromium. `SWARM_SCREENSHOTS=DIRECTORY` keeps pictures of its pages.

use std::process::Command;

use harness::browser::Browser;
use harness::dashboard::Dashboard;
use harness::image::ImageRecipe;
use harness::{Lab, Node, Signal, run, wait_until, words};
use serde_json::json;

/// HTML that the pages must show as text. It replaces the word `MARKUP` in [`STACK`].
const MARKUP: &str = "<img/src=x/onerror=alert(1)>";

const STACK: &str = "
services:
  web:
    image: web:1
    environment: [NAME=MARKUP]
    stop_grace_period: 0s
    deploy:
      replicas: 2
      labels: {note: MARKUP, swarm.route: 'shop.localhost,port=8080,tls=off'}
      restart_policy: {delay: 0s}
      update_config: {parallelism: 0, monitor: 1ms}
      rollback_config: {parallelism: 0, monitor: 1ms}
  db:
    image: web:1
    volumes: ['data:/data']
    configs: [settings]
    deploy: {placement: {constraints: [node.role==manager]}}
volumes: {data: {}}
configs: {settings: {content: a}}
";

/// Starts the manager `n1` and the worker `n2`, with the stack `shop` and the job `backup`.
fn start_shop() -> Option<(Lab, Browser)> {
    if !Browser::is_installed() || !harness::has_containers() {
        return None;
    }
    let mut lab = harness::lab()?;
    lab.form_swarm(1, 1).unwrap();
    lab.load_example("1").unwrap();
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    let manager = lab.node(0);
    let file = lab.dir().join("shop.yaml");
    std::fs::write(&file, STACK.replace("MARKUP", MARKUP)).unwrap();
    let path = file.display();
    manager.run(&format!("stack deploy -q --wait --resolve-image never -c {path} shop"));
    let job_flags = "--name backup --mode replicated-job --schedule @yearly --no-resolve-image";
    manager.run(&format!("service create -d {job_flags} busybox:1 /bin/busybox true"));
    let browser = Browser::start(&lab, None).unwrap();
    Some((lab, browser))
}

/// Waits for a text, and checks that the page logs no error, fits a phone and a desktop, and has no
/// image made from [`MARKUP`]. `name` labels screenshots and failures.
#[track_caller]
fn check_page(browser: &Browser, name: &str, text: &str) {
    browser.wait_text(text).unwrap();
    for (width, color_scheme) in [(390, "dark"), (1280, "light")] {
        browser.emulate(width, 800, color_scheme).unwrap();
        if let Ok(dir) = std::env::var("SWARM_SCREENSHOTS") {
            let file = format!("{dir}/{color_scheme}-{}.png", name.replace('/', "-"));
            browser.screenshot(file.as_ref()).unwrap();
        }
        let fits = "document.documentElement.scrollWidth <= innerWidth";
        assert_eq!(browser.evaluate(fits).unwrap(), true, "{name} at {width}");
        assert_eq!(
            browser.evaluate("!document.querySelector('main img')").unwrap(),
            true,
            "{name}"
        );
    }
    assert_eq!(browser.console().unwrap(), json!([]), "{name}");
}

/// An action's verb, its fields as (CSS selector, text), and a part of its *plan*: the preview.
type Form<'a> = (&'a str, &'a [(&'a str, &'a str)], &'a str);

/// Fills in the dialog of an action. The dashboard must be connected as the client `ada`.
fn open_plan(browser: &Browser, (verb, fields, plan_text): Form<'_>) {
    browser.click(&format!("[data-plan^='verb={verb}&']")).unwrap();
    for (field, text) in fields {
        browser.enter(&format!("dialog {field}"), text).unwrap();
    }
    browser.wait_text("swarmctl --context ada").unwrap();
    check_page(browser, verb, plan_text);
}

/// Confirms an action. `swarmctl LINE` must print `effect` after the confirmation, but not before.
fn confirm(browser: &Browser, manager: &Node, form: Form<'_>, (line, effect): (&str, &str)) {
    open_plan(browser, form);
    assert!(!manager.finish(line, "").output.contains(effect), "{form:?}");
    browser.click("#confirm:enabled").unwrap();
    browser.wait("!document.querySelector('dialog form')").unwrap();
    manager.wait_output(line, effect);
}

mod slow {
    use super::*;

    #[test]
    fn every_page_follows_the_swarm_and_shows_markup_as_text() {
        let Some((mut lab, browser)) = start_shop() else { return };
        lab.node(1).run("run -d --name solo web:1");
        let dashboard = Dashboard::of_socket(&lab, &browser, &lab.node(0).socket()).unwrap();
        let worker_page = format!("nodes/{}", lab.node(0).run("node inspect -f {{.ID}} n2").trim());
        for (path, text) in [
            ("", "iB"), // The end of a memory size such as "MiB".
            ("stacks", "3 of 3"),
            ("stacks/shop", "shop_db.1"),
            ("stacks/shop/logs", "shop_db.1@n1"),
            ("stacks/shop/history", "+shop_web"),
            ("services", "shop.localhost"),
            ("services/shop_web", MARKUP),
            ("services/shop_web/logs", MARKUP),
            ("services/shop_web/history", "image web:1"),
            ("services/gone", "may have been removed"),
            ("jobs", "@yearly"),
            ("routes", "10.0.0.1 (n1)"),
            ("nodes", "leader"),
            (&worker_page, "solo"),
            ("containers", "solo"),
            ("volumes", "shop_db"),
            ("secrets", "shop_settings"),
            ("events", "solo"),
            ("audit", "user 0"),
            ("search?q=SHOP", "shop_default"),
        ] {
            dashboard.open(path).unwrap();
            check_page(&browser, path, text);
        }

        dashboard.open("services/shop_web").unwrap();
        let request = |path| {
            let site = harness::site::Site::http("shop.localhost");
            lab.outside(|| site.get(lab.node(0).address(), path, &[]))
        };
        // Counts the charts whose note "Peak VALUE" has a value above zero.
        let charts = "[...document.querySelectorAll('figure p')] \
            .filter(note => parseFloat(note.innerText.slice('Peak '.length)) > 0).length";
        wait_until("processor, memory and requests", || {
            Ok(request("/busy/50").is_ok() && browser.evaluate(charts)? == 3)
        });
        check_page(&browser, "charts", "Requests");
        browser.click("[href$=logs]").unwrap();
        browser.wait_text("GET /busy").unwrap();
        browser.enter("#filter", "WHOAMI").unwrap();
        request("/whoami").unwrap();
        // Elements such as `log` and `totals` are global variables of the page, by their IDs.
        browser.wait("log.children.length == 1 && log.innerText.includes('GET /whoami')").unwrap();

        dashboard.open("").unwrap();
        lab.node_mut(1).power_off();
        let shows_loss = "document.querySelector('.down .tiles .bad') \
            && document.querySelectorAll('.tiles .good').length == 3";
        browser.wait(shows_loss).unwrap();
        check_page(&browser, "lost-node", "that the machine is on");
        lab.node(0).stop_daemon(Signal::KILL).unwrap();
        check_page(&browser, "lost-daemon", "The connection is lost");
        lab.node(0).start_daemon().unwrap();
        browser.wait("!document.querySelector('.banner:not(:empty)') && totals").unwrap();
        drop(dashboard); // Ends the dashboard's server.
        browser.wait_text("this page is old").unwrap();
    }

    #[test]
    fn each_action_shows_its_plan_and_has_its_effect() {
        let Some((lab, browser)) = start_shop() else { return };
        let manager = lab.node(0);
        let dashboard = Dashboard::of_client(&lab, &browser, "ada", "operator").unwrap();
        let act = |verb, fields: &[_], text, effect| {
            confirm(&browser, manager, (verb, fields, text), effect)
        };
        let inspect = "service inspect shop_web";
        dashboard.open("services/shop_web").unwrap();
        act("scale", &[("[type=number]", "3")], "1 start, 0 stop", (inspect, "\"Replicas\": 3"));
        act("restart", &[], "service update --force shop_web", (inspect, "\"ForceUpdate\": 1"));
        browser.wait_text("update completed").unwrap();
        manager.run("service update -q --env-add VERSION=2 --update-steps 10%,50% shop_web");
        check_page(&browser, "trial", "10 % candidates, 90 % stable");
        act("promote", &[], "+ Trial: step 2/2: 50%", (inspect, "step 2/2"));
        act("rollback", &[], "VERSION", (inspect, "rollback_"));

        // A plan is refused if the service changes before the confirmation.
        open_plan(&browser, ("rollback", &[], "VERSION"));
        manager.run("service update -d --label-add changed=meanwhile shop_web");
        browser.click("#confirm").unwrap();
        browser.wait_text("has changed since this plan").unwrap();
        browser.console().unwrap(); // Discards the error of the refused request.

        let file = lab.dir().join("shop.yaml");
        std::fs::write(&file, STACK).unwrap();
        manager.run(&format!("stack deploy --resolve-image never -c {} shop", file.display()));
        dashboard.open("stacks/shop").unwrap();
        act("stack-rollback", &[], MARKUP, ("stack history shop", "rollback to"));
        dashboard.open("nodes?q=10.0.0.3").unwrap();
        browser.click("td a").unwrap();
        let availability = "node inspect -f {{.Spec.Availability}} n2";
        act("drain", &[], "Drain n2", (availability, "drain"));
        act("activate", &[], "--availability active", (availability, "active"));
        dashboard.open("audit?q=UpdateNode").unwrap();
        browser.wait_text("client ada").unwrap();

        act_on_jobs_and_contents(&browser, manager, &dashboard);
        check_reader_cannot_act(&lab, &browser);
    }
}

fn act_on_jobs_and_contents(browser: &Browser, manager: &Node, dashboard: &Dashboard<'_>) {
    let act =
        |verb, fields: &[_], text, effect| confirm(browser, manager, (verb, fields, text), effect);
    dashboard.open("jobs").unwrap();
    act("run", &[], "job run backup", ("job ls", "completed"));
    dashboard.open("secrets").unwrap();
    let name_field = ("[name=name]", "a");
    let content_field = ("textarea", "hidden\nü");
    let has_secret = ("secret ls --format {{.Name}}", "a");
    act("secret-create", &[content_field, name_field], "secret create a FILE", has_secret);
    let has_version = ("secret ls --format {{.Version}}", "2");
    act("secret-update", &[("textarea", "other ü")], "+ Version: 2", has_version);
    let has_content = ("config inspect --pretty shop_settings", "hidden\nü");
    act("config-update", &[content_field], "tasks of: shop_db", has_content);
    let has_config = ("config inspect --pretty a", "hidden\nü");
    act("config-create", &[name_field, content_field], "config create a FILE", has_config);
    browser.click("[data-plan^='verb=config-create&']").unwrap();
    browser.enter("dialog [name=name]", "a").unwrap();
    browser.wait_text("config a already exists").unwrap();
    // The page contains none of the contents entered above, which all have this letter.
    assert_eq!(browser.evaluate("document.body.innerHTML.includes('ü')").unwrap(), false);
}

fn check_reader_cannot_act(lab: &Lab, browser: &Browser) {
    let reader = Dashboard::of_client(lab, browser, "bob", "reader").unwrap();
    for path in ["", "services/shop_web", "stacks/shop", "jobs", "secrets", "containers", "audit"] {
        reader.open(path).unwrap();
        let button_count = browser.evaluate("document.querySelectorAll('button').length").unwrap();
        assert_eq!(button_count, 0, "{path}");
    }
    let drain = "fetch('apply?verb=drain&name=n2', {method: 'POST'}).then(answer => answer.text())";
    let refusal = browser.evaluate(drain).unwrap();
    assert!(refusal.to_string().contains("reader may not"), "{refusal}");
    assert!(!lab.node(0).run("node ls").contains("Drain"));
}

#[test]
fn machine_without_a_swarm_is_shown_only_with_token_and_origin() {
    if !Browser::is_installed() {
        return;
    }
    let settings = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&settings, r#"{"log-levle": "warn"}"#).unwrap(); // The typo is intended.
    let daemon_args = ["--config-file", settings.path().to_str().unwrap()];
    let Some(mut lab) = harness::lab_with(&daemon_args) else { return };
    lab.add_node().unwrap();
    lab.node(0).start_daemon().unwrap();
    lab.load_example("1").unwrap();
    let browser = Browser::start(&lab, None).unwrap();
    let dashboard = Dashboard::of_socket(&lab, &browser, &lab.node(0).socket()).unwrap();
    lab.node(0).run(&format!("run -d --name solo -p 80:8080 --label note={MARKUP} web:1"));
    check_page(&browser, "machine", "80 → 8080");
    check_page(&browser, "machine", "did you mean log-level?");
    browser.click("td a").unwrap();
    check_page(&browser, "container", "listens on 8080");
    dashboard.open("volumes").unwrap();
    check_page(&browser, "empty", "volume create");

    let base = &dashboard.base;
    let (origin, token) = dashboard.url.split_once("/?token=").unwrap();
    let cookie = format!("-b swarm-dashboard={token}");
    // A request needs the token and the right host, and a POST also the right origin. `apply`
    // exists only for POST.
    for (request, status) in [
        (format!("{cookie} {base}"), "200"),
        (base.clone(), "403"),
        (format!("{base}live/"), "403"),
        (format!("{origin}/?token=0{token}"), "403"),
        (format!("{cookie} -H Host:example.com {base}"), "403"),
        (format!("{cookie} -X POST -H Origin:{origin} {base}examine"), "200"),
        (format!("{cookie} -X POST -H Origin:http://127.0.0.1:1 {base}examine"), "403"),
        (format!("{cookie} -X POST {base}examine"), "403"),
        (format!("{cookie} {base}apply?verb=drain&name=n1"), "404"),
    ] {
        let mut curl = Command::new("curl");
        curl.args(words("-s --noproxy * -o /dev/null -w %{http_code}")).args(words(&request));
        assert_eq!(lab.outside(|| run(&mut curl)).unwrap(), status, "{request}");
    }
    // The content security policy must block a script that is injected into the page.
    let runs_inline_script = "(document.body.append(Object.assign( \
        document.createElement('script'), {text: 'ran = 1'})), 'ran' in window)";
    assert_eq!(browser.evaluate(runs_inline_script).unwrap(), false);
}
