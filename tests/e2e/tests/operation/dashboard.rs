//! The dashboard in Chromium and Firefox. `SWARM_SCREENSHOTS=DIRECTORY` keeps pictures of its pages.

use std::process::Command;

use harness::browser::Browser;
use harness::clients::Client;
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
      resources: {limits: {memory: 64M}}
      restart_policy: {delay: 0s}
      update_config: {parallelism: 0, monitor: 1ms}
      rollback_config: {parallelism: 0, monitor: 1ms}
  db:
    image: busybox:1
    command: /bin/busybox sh -c 'echo ready; exec /bin/busybox sleep 1000000'
    stop_grace_period: 0s
    volumes: ['data:/data']
    configs: [settings]
    deploy: {placement: {constraints: [node.role==manager]}}
volumes: {data: {}}
configs: {settings: {content: a}}
";

/// Starts the manager `n1` and the worker `n2`, with the stack `shop` and the job `backup`.
pub(super) fn start_shop(start_browser: fn(&Lab) -> Option<Browser>) -> Option<(Lab, Browser)> {
    if !Browser::is_installed() || !harness::has_containers() {
        return None;
    }
    let mut lab = harness::lab()?;
    lab.form_swarm(1, 1).unwrap();
    lab.load_examples().unwrap();
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    let manager = lab.node(0);
    let file = lab.dir().join("shop.yaml");
    std::fs::write(&file, STACK.replace("MARKUP", MARKUP)).unwrap();
    let path = file.display();
    manager.run(&format!("stack deploy -q --wait --resolve-image never -c {path} shop"));
    let job_flags = "--name backup --mode replicated-job --schedule @yearly --no-resolve-image";
    manager.run(&format!("service create -d {job_flags} busybox:1 /bin/busybox true"));
    let browser = start_browser(&lab)?;
    Some((lab, browser))
}

pub(super) fn chromium(lab: &Lab) -> Option<Browser> {
    Browser::start(lab, None).map(Some).unwrap()
}

fn firefox(lab: &Lab) -> Option<Browser> {
    Browser::start_firefox(lab).unwrap()
}

/// Like [`check_page`], and axe-core must find no serious obstacle for users with disabilities.
#[track_caller]
pub(super) fn audit_page(browser: &Browser, name: &str, text: &str) {
    check_page(browser, name, text);
    let Some(axe) = Client::Axe.install() else { return };
    let script = std::fs::read_to_string(axe).unwrap();
    browser.call("execute/sync", &json!({"script": script, "args": []})).unwrap();
    let serious = "window.axe.run({resultTypes: ['violations']}).then(result => result.violations \
        .filter(found => ['serious', 'critical'].includes(found.impact)) \
        .map(found => found.id + ': ' + found.nodes[0].html + found.nodes[0].failureSummary))";
    for (width, color_scheme) in [(390, "dark"), (1400, "light")] {
        browser.emulate(width, 900, color_scheme).unwrap();
        assert_eq!(browser.evaluate(serious).unwrap(), json!([]), "{name} at {width}");
    }
}

/// Waits for a text, and checks that the page logs no error, fits a phone and a desktop, and has no
/// image made from [`MARKUP`]. `name` labels screenshots and failures.
#[track_caller]
fn check_page(browser: &Browser, name: &str, text: &str) {
    browser.wait_text(text).unwrap();
    for (width, color_scheme) in [(390, "dark"), (390, "light"), (1400, "dark"), (1400, "light")] {
        browser.emulate(width, 900, color_scheme).unwrap();
        if let Ok(dir) = std::env::var("SWARM_SCREENSHOTS") {
            let file = format!(
                "{dir}/{}-{width}-{color_scheme}-{}.png",
                browser.name(),
                name.replace('/', "-")
            );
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
    audit_page(browser, verb, plan_text);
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
        visit_every_page(chromium);
    }

    #[test]
    fn every_page_works_in_firefox() {
        visit_every_page(firefox);
    }

    #[test]
    fn each_action_shows_its_plan_and_has_its_effect() {
        use_each_action(chromium);
    }

    #[test]
    fn each_action_works_in_firefox() {
        use_each_action(firefox);
    }

    #[test]
    fn operator_gets_a_terminal_and_a_reader_neither_that_nor_actions() {
        for start_browser in [chromium, firefox] {
            let Some((lab, browser)) = start_shop(start_browser) else { return };
            use_terminal(&lab, &browser);
            check_reader_cannot_act(&lab, &browser);
        }
    }
}

fn visit_every_page(start_browser: fn(&Lab) -> Option<Browser>) {
    let Some((mut lab, browser)) = start_shop(start_browser) else { return };
    lab.node(1).run("run -d --name solo web:1");
    let dashboard = Dashboard::of_socket(&lab, &browser, &lab.node(0).socket()).unwrap();
    let worker_page = format!("nodes/{}", lab.node(0).run("node inspect -f {{.ID}} n2").trim());
    for (path, text) in [
        ("", "iB"), // The end of a memory size such as "MiB".
        ("stacks", "3 of 3"),
        ("stacks/shop", "shop_db.1"),
        ("stacks/shop/logs", "shop_db.1@n1"),
        ("stacks/shop/history", "+shop_web"),
        ("stacks/shop/events", "deployment 1"),
        ("services", "shop.localhost"),
        ("services/shop_web", "of 128MiB"),
        ("services/shop_web/settings", MARKUP),
        ("services/shop_web/logs", MARKUP),
        ("services/shop_web/history", "image: web:1"),
        ("services/gone", "may have been removed"),
        ("jobs", "@yearly"),
        ("routes", "10.0.0.1 (n1)"),
        ("nodes", "leader"),
        (&worker_page, "solo"),
        ("containers", "solo"),
        ("volumes", "shop_db"),
        ("secrets", "shop_settings"),
        ("events", "solo"),
        ("audit", "root deployed stack shop"),
        ("networks", "shop_default"),
        ("networks/shop_default", "shop_db.1"),
        ("images", "web:2"),
        ("images/web%3A2", "Copies"),
        ("routes/shop.localhost", "Requests to"),
        ("search?q=SHOP", "shop_default"),
    ] {
        dashboard.open(path).unwrap();
        audit_page(&browser, path, text);
    }

    dashboard.open("services/shop_web").unwrap();
    let request = |path| {
        let site = harness::site::Site::http("shop.localhost");
        lab.outside(|| site.get(lab.node(0).address(), path, &[]))
    };
    let charts =
        "[...document.querySelectorAll('figure')].filter(chart => chart.dataset.peak > 0).length";
    wait_until("processor, memory and requests", || {
        Ok(request("/busy/50").is_ok() && browser.evaluate(charts)? == 3)
    });
    audit_page(&browser, "charts", "Requests");
    // A page that is opened again has its samples at once.
    browser.open(&format!("{}services/shop_web", dashboard.base)).unwrap();
    assert_eq!(browser.evaluate(charts).unwrap(), 3);
    browser.click("[href$=logs]").unwrap();
    browser.wait_text("GET /busy").unwrap();
    browser.enter("#filter", "WHOAMI").unwrap();
    request("/whoami").unwrap();
    // Elements such as `log` and `totals` are global variables of the page, by their IDs.
    browser.wait("log.children.length == 1 && log.innerText.includes('GET /whoami')").unwrap();

    // No line contains the name of its service.
    dashboard.open("stacks/shop/logs?q=shop_db").unwrap();
    browser.wait("log.innerText.includes('ready') && !log.innerText.includes('shop_web')").unwrap();

    follow_faults(&mut lab, &browser, dashboard, &worker_page);
}

/// A service crashes, a node is lost, and then the daemon and the dashboard end.
fn follow_faults(lab: &mut Lab, browser: &Browser, dashboard: Dashboard<'_>, worker_page: &str) {
    let flags =
        "--name billing --no-resolve-image --restart-delay 2s --constraint node.role==manager";
    lab.node(0).run(&format!("service create -d {flags} busybox:1 /bin/busybox cat /missing"));
    dashboard.open("services/billing").unwrap();
    browser.wait_text("billing keeps exiting with code 1").unwrap();
    audit_page(browser, "crash", "cat: can't open");
    dashboard.open("events").unwrap();
    audit_page(browser, "crash-events", "times since");
    lab.node(0).run("service rm billing");

    let flags = "--no-resolve-image --restart-condition none --constraint node.role==worker";
    lab.node(0).run(&format!("service create -d --name mute {flags} busybox:1 /bin/busybox false"));
    dashboard.open("services/mute").unwrap();
    browser.wait_text("It has printed nothing.").unwrap();
    lab.node_mut(1).power_off();
    dashboard.open("services/mute").unwrap();
    browser.wait_text("This page is incomplete").unwrap();
    audit_page(browser, "lost-logs", "The logs of node n2 are not available");
    lab.node(0).run("service rm mute");

    dashboard.open("").unwrap();
    let shows_loss = "document.querySelector('.down .tiles .bad') \
            && document.querySelectorAll('.tiles .good').length == 3";
    browser.wait(shows_loss).unwrap();
    audit_page(browser, "lost-node", "that the machine is on");
    assert_eq!(browser.evaluate("document.querySelectorAll('.finding .bad').length").unwrap(), 1);
    dashboard.open(worker_page).unwrap();
    audit_page(browser, "lost-node-page", "Down since");
    browser.wait_text("that the machine is on").unwrap();
    dashboard.open("").unwrap();
    lab.node(0).stop_daemon(Signal::KILL).unwrap();
    check_page(browser, "lost-daemon", "The connection is lost");
    lab.node(0).start_daemon().unwrap();
    browser.wait("!document.querySelector('.banner:not(:empty)') && totals").unwrap();
    drop(dashboard); // Ends the dashboard's server.
    browser.wait_text("this page is old").unwrap();
}

fn use_each_action(start_browser: fn(&Lab) -> Option<Browser>) {
    let Some((lab, browser)) = start_shop(start_browser) else { return };
    let manager = lab.node(0);
    let dashboard = Dashboard::of_client(&lab, &browser, "ada", "operator").unwrap();
    let act =
        |verb, fields: &[_], text, effect| confirm(&browser, manager, (verb, fields, text), effect);
    let inspect = "service inspect shop_web";
    dashboard.open("services/shop_web").unwrap();
    act("scale", &[("[type=number]", "3")], "1 start, 0 stop", (inspect, "\"Replicas\": 3"));
    act("restart", &[], "service update --force shop_web", (inspect, "\"ForceUpdate\": 1"));
    browser.wait_text("update completed").unwrap();
    manager.run("service update -q --env-add VERSION=2 --update-steps 10%,50% shop_web");
    let site = harness::site::Site::http("shop.localhost");
    let both_have_latency = "[...document.querySelectorAll('[data-version]')].filter(row => /\\dms/.test(row.innerText)).length == 2";
    wait_until("requests to both versions", || {
        lab.outside(|| (0..10).try_for_each(|_| site.get(manager.address(), "/", &[]).map(drop)))?;
        Ok(browser.evaluate(both_have_latency)? == true)
    });
    audit_page(&browser, "trial", "3 stable, 1 candidate");
    dashboard.open("").unwrap();
    audit_page(&browser, "trial-overview", "Releases");
    act("promote", &[], "step 1/2: 10% → step 2/2: 50%", (inspect, "step 2/2"));
    dashboard.open("services/shop_web").unwrap();
    act("rollback", &[], "VERSION", (inspect, "rollback_"));

    // A plan is refused if the service changes before the confirmation.
    open_plan(&browser, ("rollback", &[], "VERSION"));
    manager.run("service update -d --label-add changed=meanwhile shop_web");
    browser.click("#confirm").unwrap();
    browser.wait_text("has changed since this plan").unwrap();
    browser.console().unwrap(); // Discards the error of the refused request.

    let file = lab.dir().join("shop.yaml");
    std::fs::write(&file, STACK).unwrap();
    manager.run(&format!(
        "stack deploy --accept undone --resolve-image never -c {} shop",
        file.display()
    ));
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
    change_settings(&browser, manager, &dashboard);

    // Enter arrives before the plan for the number.
    dashboard.open("services/shop_web").unwrap();
    browser.click("[data-plan^='verb=scale&']").unwrap();
    browser.enter("dialog [type=number]", "4\u{e007}").unwrap();
    manager.wait_output(inspect, "\"Replicas\": 4");
    drain_namesake(&lab, &browser, &dashboard);
}

/// Gives the worker the hostname of the manager, and drains it.
fn drain_namesake(lab: &Lab, browser: &Browser, dashboard: &Dashboard<'_>) {
    let manager = lab.node(0);
    let worker = lab.node(1);
    let id = manager.run("node inspect -f {{.ID}} n2").trim().to_owned();
    worker.stop_daemon(Signal::TERM).unwrap();
    run(worker.command("hostname").unwrap().arg("n1")).unwrap();
    worker.start_daemon().unwrap();
    let name = format!("n1 ({})", &id[..12]);
    dashboard.open(&format!("nodes/{id}")).unwrap();
    browser.wait_text(&name).unwrap();
    open_plan(browser, ("drain", &[], &format!("node {name}: updated")));
    browser.wait_text(&format!("Drain {name}")).unwrap();
    assert!(!browser.text().unwrap().contains('`'));
    browser.click("#confirm:enabled").unwrap();
    browser.wait("!document.querySelector('dialog form')").unwrap();
    dashboard.open("audit").unwrap();
    browser.wait_text(&format!("of node {name} (active → drain)")).unwrap();
}

fn act_on_jobs_and_contents(browser: &Browser, manager: &Node, dashboard: &Dashboard<'_>) {
    let act =
        |verb, fields: &[_], text, effect| confirm(browser, manager, (verb, fields, text), effect);
    dashboard.open("jobs").unwrap();
    act("run", &[], "job run backup", ("job ls", "completed"));
    dashboard.open("secrets").unwrap();
    let name_field = ("[name=name]", "a-1"); // No ID can begin with this name.
    let content_field = ("textarea", "hidden\nü");
    let has_secret = ("secret ls --format {{.Name}}", "a-1");
    act("secret-create", &[content_field, name_field], "secret create a-1 FILE", has_secret);
    let has_version = ("secret ls --format {{.Version}}", "2");
    act("secret-update", &[("textarea", "other ü")], "version: 1 → 2", has_version);
    let has_content = ("config inspect --pretty shop_settings", "hidden\nü");
    act("config-update", &[content_field], "tasks of: shop_db", has_content);
    let has_config = ("config inspect --pretty a-1", "hidden\nü");
    act("config-create", &[name_field, content_field], "config create a-1 FILE", has_config);
    browser.click("[data-plan^='verb=config-create&']").unwrap();
    browser.enter("dialog [name=name]", "a-1").unwrap();
    browser.wait_text("config a-1 already exists").unwrap();
    browser.enter("dialog [name=name]", "bad name!").unwrap();
    browser.wait_text("\"bad name!\" is not a valid name").unwrap();
    // The page contains none of the contents entered above, which all have this letter.
    assert_eq!(browser.evaluate("document.body.innerHTML.includes('ü')").unwrap(), false);
}

fn change_settings(browser: &Browser, manager: &Node, dashboard: &Dashboard<'_>) {
    let act = |verb, fields: &[_], text, effect| {
        confirm(browser, manager, (verb, fields, text), ("service inspect shop_web", effect));
    };
    dashboard.open("services/shop_web/settings").unwrap();
    act("variable", &[("[name=env-add]", "A=hidden")], "+ environment.A: hidden", "A=hidden");
    browser.wait("document.querySelector('#variable-A')").unwrap();
    assert!(!browser.text().unwrap().contains("hidden"), "values are masked");
    act("limits", &[("[name=limit-memory]", "96M")], "memory: 64MiB → 96MiB", "100663296");
    act("image", &[("[name=image]", "web:2")], "image: web:1 → web:2", "web:2");
    open_plan(browser, ("variable-rm", &[("[name=env-rm]", "A")], "− environment.A: hidden"));
    browser.click("#confirm:enabled").unwrap();
    let variables = "service inspect -f {{.Spec.TaskTemplate.ContainerSpec.Env}} shop_web";
    wait_until("the removal", || Ok(!manager.try_run(variables)?.contains("hidden")));
}

fn use_terminal(lab: &Lab, browser: &Browser) {
    let manager = lab.node(0);
    let dashboard = Dashboard::of_client(lab, browser, "ada", "operator").unwrap();
    dashboard.open("services/shop_db").unwrap();
    browser.click("[href^=terminal]").unwrap();
    browser.wait_text("sh: No such file").unwrap(); // The image has no `sh`.
    browser.enter("[name=command]", "/bin/busybox sh").unwrap();
    browser.click("#shell button").unwrap();
    browser.wait_text("built-in shell").unwrap();
    browser
        .press("textarea", &format!("echo $((6 * 7))ü '{MARKUP}'; /bin/busybox stty size\n"))
        .unwrap();
    audit_page(browser, "terminal", &format!("42ü {MARKUP}"));
    browser.wait_text("Ctrl+Shift+F").unwrap();
    browser.press("textarea", "\u{e009}\u{e008}f").unwrap(); // WebDriver's codes of Ctrl and Shift.
    browser.wait("document.activeElement.name == 'command'").unwrap();
    let audit = "events --since 1h --until 0s --filter type=audit --filter event=exec_start";
    assert!(
        manager.run(audit).contains("subject=/bin/busybox sh, type=container, user=client ada")
    );
    let shells = || manager.run("top shop_db.1").matches("busybox sh\n").count();
    assert_eq!(shells(), 1);
    dashboard.open("").unwrap();
    wait_until("the end of the shell", || Ok(shells() == 0));
}

fn check_reader_cannot_act(lab: &Lab, browser: &Browser) {
    let reader = Dashboard::of_client(lab, browser, "bob", "reader").unwrap();
    for path in words(
        ". services/shop_web services/shop_web/settings stacks/shop jobs secrets containers nodes audit",
    ) {
        reader.open(path).unwrap();
        let button_count =
            browser.evaluate("document.querySelectorAll('button, .button').length").unwrap();
        assert_eq!(button_count, 0, "{path}");
    }
    let drain = "fetch('apply?verb=drain&name=n2', {method: 'POST'}).then(answer => answer.text())";
    let refusal = browser.evaluate(drain).unwrap();
    assert!(refusal.to_string().contains("reader may not"), "{refusal}");
    assert!(!lab.node(0).run("node ls").contains("Drain"));
    let open = "fetch('terminal/open?container=shop_db.1&command=sh&rows=1&columns=1', {method: 'POST'}) \
                .then(answer => answer.text())";
    assert!(browser.evaluate(open).unwrap().to_string().contains("reader may not"));
    browser.open(&format!("{}terminal/shop_db.1", reader.base)).unwrap();
    browser.wait_text("A terminal needs the role operator").unwrap();
    check_developer_sees_only_its_stacks(lab, browser);
}

fn check_developer_sees_only_its_stacks(lab: &Lab, browser: &Browser) {
    let flags = "--label com.docker.stack.namespace=third --replicas 0 --no-resolve-image";
    lab.node(0).run(&format!("service create -d --name third_web {flags} busybox:1"));
    let role = "deployer --stack staging --read shop";
    let developer = Dashboard::of_client(lab, browser, "eve", role).unwrap();
    let node_page = format!("nodes/{}", lab.node(0).run("node inspect -f {{.ID}} n1").trim());
    for (path, text) in [
        ("", "n1"),
        ("stacks", "shop"),
        ("stacks/shop", "shop_db"),
        ("stacks/shop/logs", "ready"),
        ("stacks/shop/history", "shop_web"),
        ("stacks/shop/events", "deployment 1"),
        ("services", "shop_web"),
        ("services/shop_web/settings", "NAME"),
        ("services/shop_web/history", "History"),
        ("jobs", "Jobs"),
        ("routes", "shop.localhost"),
        ("routes/shop.localhost", "Requests to"),
        ("nodes", "n2"),
        (&node_page, "Tasks"),
        ("events", "shop_web"),
        ("search?q=web", "shop_web"),
        ("containers", "Containers"),
        ("images", "Images"),
        ("networks", "Networks"),
        ("volumes", "Volumes"),
        ("secrets", "Secrets"),
        ("audit", "needs the role operator"),
    ] {
        developer.open(path).unwrap();
        browser.wait_text(text).unwrap();
        let page = browser.evaluate("document.body.textContent").unwrap().to_string();
        // The label `note` has the same value as the variable, and labels are not hidden.
        let values_max = usize::from(path.ends_with("settings"));
        assert!(
            path.ends_with("logs") || page.matches(MARKUP).count() <= values_max,
            "{path}: {page}"
        );
        for hidden in ["third", "exec /bin/busybox sleep", "may not call"] {
            assert!(!page.contains(hidden), "{path}: {page}");
        }
    }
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
        (format!("{cookie} -X POST -H Origin:http://127.0.0.1:1 {base}terminal/open"), "403"),
        (format!("{cookie} -X POST {base}terminal/input"), "403"),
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
