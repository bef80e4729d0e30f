//! Redirects, passwords, address lists, compression and error pages of routes.

use anyhow::ensure;
use harness::authority::Authority;
use harness::browser::Browser;
use harness::http::Response;
use harness::wait_ok;

use super::*;

/// The user `alice` with the password `wonder`, and with `later`.
const ALICE: &str = "Authorization: Basic YWxpY2U6d29uZGVy";
const ALICE_LATER: &str = "Authorization: Basic YWxpY2U6bGF0ZXI=";
/// The user `bob` with the password `builder`, and the line that `htpasswd -nB` has written for it.
const BOB: &str = "Authorization: Basic Ym9iOmJ1aWxkZXI=";
const BOB_LINE: &str = "bob:$2y$05$cybYXGN6B0LPiSMyh3CHh.Lks672nTYqQGXXaGtOsWZmTY1vRkVte";

const STACK: &str = "
services:
  web:
    image: web:1
    deploy:
      labels:
        swarm.route: >-
          example.com,port=8080,compress
          www.example.com,redirect=example.com
          example.com/admin,port=8080,auth=secret:staff,allow=203.0.113.0/24
secrets:
  staff:
    file: ./staff
";

/// Writes a file, and returns its path.
fn write(lab: &Lab, name: &str, content: &str) -> String {
    let path = lab.dir().join(name);
    std::fs::write(&path, content).unwrap();
    path.display().to_string()
}

fn create_secret(lab: &Lab) {
    lab.node(MANAGER).run(&format!("secret create staff {}", write(lab, "staff", "alice:wonder")));
}

/// Repeats a request through the first node until it has this status.
#[track_caller]
fn wait_status(lab: &Lab, site: &Site, call: &str, headers: &[&str], status: u16) -> Response {
    wait_ok(&format!("{status} for {call} with {headers:?}"), || {
        let response = lab.outside(|| site.request(lab.node(MANAGER).address(), call, headers))?;
        ensure!(response.status == status, "{}\n{}", response.head, response.text());
        Ok(response)
    })
}

#[track_caller]
fn status(lab: &Lab, site: &Site, call: &str, headers: &[&str]) -> u16 {
    lab.outside(|| site.request(lab.node(MANAGER).address(), call, headers)).unwrap().status
}

#[test]
fn stack_redirects_compresses_and_protects_a_path() {
    if !Authority::is_installed() {
        return;
    }
    let Some(lab) = swarm(1, 0) else { return };
    let manager = lab.node(MANAGER);
    let hosts = ["example.com", "www.example.com"];
    let authority = Authority::start(&lab, &hosts, manager.address()).unwrap();
    // The test acts as a load balancer, so that its visitors can have any address.
    let [balancer, _ipv6] = lab.outside_addresses();
    manager.run(&format!("{} --route-trusted-proxy {balancer}/32", authority.consent));
    write(&lab, "staff", &format!("\u{feff}alice:wonder\r\n# From nginx\r\n{BOB_LINE}\r\n"));
    let file = write(&lab, "shop.yaml", STACK);
    manager.run(&format!("stack deploy --resolve-image never -c {file} shop"));
    let [site, www] = hosts.map(|host| Site::https(host, &authority.root).unwrap());
    site.wait(&lab, [MANAGER]).unwrap();

    for origin in [www, Site::http("www.example.com")] {
        let redirect = wait_status(&lab, &origin, "GET /a?b", &[], 308);
        assert_eq!(redirect.headers("location").next(), Some("https://example.com/a?b"));
    }
    let page = wait_status(&lab, &site, "GET /bytes/50000", &["Accept-Encoding: gzip"], 200);
    assert_eq!(page.headers("content-encoding").next(), Some("gzip"));
    assert!(page.body.len() < 1000, "{} bytes", page.body.len());

    // The example service answers PUT at any path.
    let office = "X-Forwarded-For: 203.0.113.7";
    wait_status(&lab, &site, "PUT /admin", &[office, ALICE], 200);
    for (headers, expected) in [
        (&[office, BOB][..], 200),
        (&[office, ALICE_LATER], 401),
        (&[office], 401),
        (&["X-Forwarded-For: 203.0.113.7, 192.0.2.7", ALICE], 403),
        (&[ALICE], 403),
    ] {
        assert_eq!(status(&lab, &site, "PUT /admin", headers), expected, "{headers:?}");
    }
    let list = manager.run("route ls");
    for text in ["PROTECTION", "password, only 203.0.113.0/24", "to example.com"] {
        assert!(list.contains(text), "{text}: {list}");
    }

    let tasks = manager.run("service ps -q shop_web");
    manager.run(&format!("secret update -y -q shop_staff {}", write(&lab, "staff", "alice:later")));
    wait_status(&lab, &site, "PUT /admin", &[office, ALICE_LATER], 200);
    for login in [ALICE, BOB] {
        assert_eq!(status(&lab, &site, "PUT /admin", &[office, login]), 401, "{login}");
    }
    assert_eq!(manager.run("service ps -q shop_web"), tasks);

    // Without a terminal, `deploy` takes no risk.
    write(&lab, "staff", &format!("\u{feff}alice:wonder\r\n# From nginx\r\n{BOB_LINE}\r\n"));
    manager.refuses(&format!("deploy --resolve-image never -f {file} shop"), "(secret shop_staff)");
    write(&lab, "shop.yaml", &STACK.replace(",auth=secret:staff", ""));
    let refused = manager.finish(&format!("deploy --resolve-image never -f {file} shop"), "");
    let names_risk =
        refused.text().contains("example.com/admin of service shop_web loses its password");
    assert!(refused.code != 0 && names_risk, "{refused:#?}");
    assert!(manager.run("route ls").contains("password"));
}

/// Needs the service `web` with a password in the secret `staff`, and `old.test` redirected to it.
fn assert_bad_input_changes_nothing(lab: &Lab) {
    let manager = lab.node(MANAGER);
    let no_users = write(lab, "no-users", "# alice:wonder\r\n");
    let malformed = write(lab, "malformed", "alice:later\nbob\n");
    let large = write(lab, "large.html", &"x".repeat((64 << 10) + 1));
    manager.run(&format!("secret create malformed {malformed}"));
    manager.run(&format!("config create large {large}"));
    let stored = || {
        ["service inspect --format {{.Spec}} web", "secret inspect staff", "config inspect page"]
            .map(|command| manager.run(command))
    };
    let before = stored();
    let route =
        |options: &str| format!("service update -d --route-add service,tls=off,{options} web");
    for (command, cause) in [
        (route("redirect=old.test"), "service -> old.test -> service form a loop"),
        (route("allow="), "at least one"),
        (route("allow=192.0.2.0/33"), "192.0.2.0/33"),
        (route("auth=secret:missing"), "secret missing not found"),
        (route("auth=secret:malformed"), "line 2"),
        (route("error-page=config:large"), "at most 64 KiB"),
        (format!("secret update -y staff {no_users}"), "has no user"),
        (format!("secret update -y staff {malformed}"), "line 2"),
        (format!("config update -y page {large}"), "at most 64 KiB"),
    ] {
        manager.refuses(&command, cause);
    }
    assert_eq!(stored(), before);
    assert_eq!(status(lab, &Site::http("service"), "GET /", &[ALICE]), 200);
}

#[test]
fn pages_and_redirects_need_no_task_and_bad_input_changes_nothing() {
    let Some(lab) = swarm(1, 0) else { return };
    let manager = lab.node(MANAGER);
    let site = Site::http("service");
    let html = "<h1>Back soon</h1>";
    create_secret(&lab);
    manager.run(&format!("config create page {}", write(&lab, "page.html", html)));
    let redirect_route = "--route old.test,tls=off,redirect=service";
    manager.run(&format!("{CREATE} -d --name old --replicas 0 {redirect_route} web:1"));
    manager.run(&format!(
        "{CREATE} --name web {PLAIN_ROUTE},auth=secret:staff,error-page=config:page web:1"
    ));
    wait_status(&lab, &site, "GET /", &[ALICE], 200);
    let redirect = wait_status(&lab, &Site::http("old.test"), "GET /a?b", &[], 308);
    assert_eq!(redirect.headers("location").next(), Some("http://service/a?b"));
    assert_bad_input_changes_nothing(&lab);

    let update =
        "service update -q web --route-add service,port=8080,tls=off,error-page=config:page";
    let assert_page = || {
        let page = wait_status(&lab, &site, "GET /", &[], 503);
        assert_eq!(page.text(), html);
        assert!(page.headers("content-type").any(|value| value.starts_with("text/html")));
    };
    manager.run(&format!("{update},maintenance"));
    assert_page();
    assert!(manager.run("route ls").contains("maintenance"));
    assert!(manager.run("overview").contains("(in maintenance)"));
    manager.run(&format!("{update},maintenance,allow={}", lab.outside_addresses()[0]));
    site.wait(&lab, [MANAGER]).unwrap();
    manager.run(update);
    manager.run("service scale -q web=0");
    assert_page();
}

#[test]
fn new_password_holds_after_an_automatic_rollback_and_during_a_trial() {
    let Some(lab) = swarm(1, 0) else { return };
    let manager = lab.node(MANAGER);
    let site = Site::http("service");
    create_secret(&lab);
    manager.run(&format!(
        "{CREATE} --name web {PLAIN_ROUTE} --no-healthcheck --update-failure-action rollback web:1"
    ));
    site.wait(&lab, [MANAGER]).unwrap();
    let open = "--route-add service,port=8080,tls=off";
    let protect = format!("{open},auth=secret:staff");
    let assert_protected = || {
        assert!(manager.run("route ls").contains("password"));
        wait_status(&lab, &site, "GET /", &[], 401);
        assert!(wait_status(&lab, &site, "GET /", &[ALICE], 200).text().contains("version 1"));
    };

    // The new version listens on another port than that of the route.
    let failing = "--env-add PORT=8081 --update-listen-timeout 2s";
    let error = manager.try_run(&format!("service update {protect} {failing} web")).unwrap_err();
    assert!(error.to_string().contains("rolled back"), "{error}");
    assert_protected();

    manager.run(&format!("service update -q {protect},allow=192.0.2.1 web"));
    let widened = format!("{protect},allow=192.0.2.1+{}", lab.outside_addresses()[0]);
    manager.refuses(&format!("service update {widened} {failing} web"), "rolled back");
    wait_status(&lab, &site, "GET /", &[ALICE], 403);

    let opened = manager.finish(&format!("service update -q {open} web"), "");
    assert!(opened.code == 0 && opened.text().contains("loses its password"), "{opened:#?}");
    site.wait(&lab, [MANAGER]).unwrap();

    let trial = "--env-add VERSION=2 --update-listen-timeout 1m --update-steps 50%";
    manager.run(&format!("service update -q {protect} {trial} web"));
    let candidate = "Cookie: swarm-trial=0";
    wait_until("the candidate", || {
        Ok(wait_status(&lab, &site, "GET /", &[candidate, ALICE], 200).text().contains("version 2"))
    });
    for cookie in [candidate, "Cookie: swarm-trial=99"] {
        assert_eq!(status(&lab, &site, "GET /", &[cookie]), 401, "{cookie}");
    }
    manager.run("service rollback web");
    wait_until("the end of the trial", || {
        Ok(wait_status(&lab, &site, "GET /", &[candidate, ALICE], 200).text().contains("version 1"))
    });
    assert_protected();
}

#[test]
fn proxy_that_misses_a_new_password_is_named_at_once() {
    let Some(lab) = swarm(1, 1) else { return };
    let manager = lab.node(MANAGER);
    create_secret(&lab);
    // With this grace period, the stored state of the worker stays `Ready`.
    manager.run("update --route-constraint node.role==worker --disconnect-grace 1h");
    manager
        .run(&format!("{CREATE} -d --name web --replicas 0 {PLAIN_ROUTE},auth=secret:staff web:1"));
    let warns = |command: &str| manager.finish(command, "").text().contains("is not connected");
    wait_until("a connected proxy", || Ok(!warns("route ls")));
    lab.node(MANAGER + 1).stop_daemon(Signal::TERM).unwrap();
    wait_until("the warning", || Ok(warns("route ls")));
    assert!(warns(&format!("secret update -y staff {}", write(&lab, "staff", "alice:later"))));
}

#[test]
fn chromium_logs_in_and_gets_a_websocket_a_compressed_page_and_events() {
    if !Authority::is_installed() || !Browser::is_installed() {
        return;
    }
    let Some(lab) = swarm(1, 0) else { return };
    let manager = lab.node(MANAGER);
    let host = "web.example.com";
    let authority = Authority::start(&lab, &[host], manager.address()).unwrap();
    manager.run(&authority.consent);
    create_secret(&lab);
    manager.run(&format!(
        "{CREATE} --name web --route {host},port=8080,auth=secret:staff,compress web:1"
    ));
    wait_status(&lab, &Site::https(host, &authority.root).unwrap(), "GET /", &[ALICE], 200);
    let browser = Browser::start(&lab, Some(&authority.root)).unwrap();
    let evaluate = |expression: &str| browser.evaluate(expression).unwrap();
    // Chromium answers the challenge with the password in the URL, and remembers it as if typed.
    browser.open(&format!("https://alice:wonder@{host}/")).unwrap();
    assert!(browser.text().unwrap().contains("version 1"));

    browser.open(&format!("https://{host}/bytes/50000")).unwrap();
    assert_eq!(browser.text().unwrap().trim().len(), 50_000);
    browser.wait("performance.getEntriesByType('navigation')[0].decodedBodySize == 50000").unwrap();
    assert_eq!(
        evaluate("performance.getEntriesByType('navigation')[0].encodedBodySize < 1000"),
        true
    );

    let echo = "new Promise((done, fail) => { const chat = new WebSocket('wss://' + location.host); \
        chat.onopen = () => chat.send('echo'); chat.onmessage = event => done(event.data); \
        chat.onerror = () => fail(new Error('no WebSocket')) })";
    assert_eq!(evaluate(echo), "echo");
    // The stream never ends, so its event only arrives if the proxy does not wait for more.
    let event = "new Promise((done, fail) => { const events = new EventSource('/events'); \
        events.onmessage = event => done(event.data); \
        events.onerror = () => fail(new Error('no event stream')) })";
    assert_eq!(evaluate(event), "hello");
    let anonymous =
        "fetch('/', {credentials: 'omit', cache: 'no-store'}).then(reply => reply.status)";
    assert_eq!(evaluate(anonymous), 401);
}

#[test]
fn path_of_another_service_follows_the_protection_of_its_host() {
    let Some(lab) = swarm(1, 0) else { return };
    let manager = lab.node(MANAGER);
    create_secret(&lab);
    let [host, path] = ["a.test", "a.test/api"].map(|name| format!("{name},port=8080,tls=off"));
    manager.run(&format!("{CREATE} --name web --route {host} web:1"));
    manager.run(&format!("{CREATE} --name api --route {path} web:1"));
    let site = Site::http("a.test");
    wait_status(&lab, &site, "PUT /api", &[], 200);
    manager.run(&format!("service update -q --route-add {host},auth=secret:staff web"));
    wait_status(&lab, &site, "PUT /api", &[], 401);
    wait_status(&lab, &site, "PUT /api", &[ALICE], 200);
    manager.refuses("service rm web", "a.test/api of service api loses its password");
    manager.run(&format!("service update -q --route-add {path},auth=off api"));
    wait_status(&lab, &site, "PUT /api", &[], 200);
    assert_eq!(status(&lab, &site, "PUT /", &[]), 401);
}
