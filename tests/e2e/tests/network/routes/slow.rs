//! Real applications behind HTTPS routes: login, upload, redirects, the visitor's address in logs.

mod dns;

use anyhow::ensure;
use harness::applications::{Packages, download};
use harness::authority::self_signed;
use harness::http::Response;
use harness::{eventually, wait_ok};

use super::*;

const HOST: &str = "app.example.com";

/// Basic authentication as `admin` with the password `secret`.
const LOGIN: &str = "Authorization: Basic YWRtaW46c2VjcmV0";

/// An application on the worker, and a visitor who reaches it through the manager.
struct Visit {
    lab: Lab,
    site: Site,
}

impl Visit {
    /// Deploys the application, and checks that HTTP redirects to HTTPS. `None` skips the test.
    fn begin(application: &str) -> Option<Self> {
        // The image is built from cached Debian packages.
        let packages = download(env!("CARGO_TARGET_TMPDIR").as_ref(), |debian| {
            Packages::download(debian, &[application])
        })?;
        let lab = swarm(1, 1)?;
        let (_name, image_archive) = packages.write_images(lab.dir()).unwrap().remove(0);
        let worker = lab.node(1);
        worker.run(&format!("image load -i {}", image_archive.display()));
        let root_certificate = self_signed(lab.dir(), "site", &format!("DNS:{HOST}")).unwrap();
        let manager = lab.node(0);
        manager.run(&format!("secret create site {}/site.pem", lab.dir().display()));
        let flags =
            format!("--constraint node.role==worker --route {HOST},port=8080,tls=secret:site");
        manager.run(&format!("{CREATE} -d --name app {flags} {application}:1"));
        let site = Site::https(HOST, &root_certificate).unwrap();
        // The proxy answers with a server error until the application has started.
        let is_ready = || Ok(site.request(manager.address(), "GET /", &[])?.status < 500);
        lab.outside(|| eventually(application, is_ready)).unwrap();
        let redirect = lab.outside(|| Site::http(HOST).request(manager.address(), "GET /a?b", &[]));
        assert_eq!(location(&redirect.unwrap()), format!("https://{HOST}/a?b"));
        Some(Self { lab, site })
    }

    /// Sends a request such as `GET /` over HTTPS, and asserts the `status` of the response.
    #[track_caller]
    fn send(&self, call: &str, headers: &[&str], body: &[u8], status: u16) -> Response {
        let node = self.lab.node(0).address();
        let response = self.lab.outside(|| self.site.upload(node, call, headers, body)).unwrap();
        assert_eq!(response.status, status, "{call}: {}\n{}", response.head, response.text());
        response
    }

    /// Waits until a line in the container's log `files` has the visitor's address and `text`.
    #[track_caller]
    fn wait_logged(&self, files: &str, text: &str) {
        let visitor = self.lab.outside_addresses()[0].to_string();
        wait_ok("the visitor in the log", || {
            let log =
                self.lab.node(0).ctl(&["exec", "app", "sh", "-c", &format!("cat {files}")])?;
            let is_logged = log.lines().any(|line| line.contains(&visitor) && line.contains(text));
            ensure!(is_logged, log);
            Ok(())
        });
    }
}

fn location(response: &Response) -> &str {
    response.headers("location").next().unwrap()
}

/// The header with which a browser returns the cookies of a response, which must all be for HTTPS.
fn cookies(response: &Response) -> String {
    let pairs: Vec<_> = response
        .headers("set-cookie")
        .map(|cookie| {
            assert!(cookie.to_lowercase().contains("; secure"), "{cookie}");
            cookie.split(';').next().unwrap()
        })
        .filter(|pair| !pair.ends_with("=deleted")) // PHP expires a cookie with this value.
        .collect();
    assert!(!pairs.is_empty(), "{}", response.head);
    format!("Cookie: {}", pairs.join("; "))
}

/// A large upload: a ZIP archive with only the "end of central directory" record and its comment.
fn zip_archive() -> Vec<u8> {
    let comment_bytes: u16 = 60_000;
    let comment = vec![b'x'; usize::from(comment_bytes)];
    [&b"PK\x05\x06"[..], &[0; 16], &comment_bytes.to_le_bytes(), &comment].concat()
}

#[test]
fn dokuwiki_works_behind_a_route() {
    let Some(visit) = Visit::begin("dokuwiki") else { return };
    let form = ["Content-Type: application/x-www-form-urlencoded"];
    visit.send("POST /doku.php?do=login", &form, b"u=admin&p=wrong", 403);
    let login = visit.send("POST /doku.php?do=login", &form, b"u=admin&p=secret", 302);
    assert_eq!(location(&login), format!("https://{HOST}/doku.php?id=start"));

    let session = cookies(&login);
    let page = visit.send("GET /doku.php?id=start", &[&session], b"", 200).text();
    // An upload needs the CSRF token of the page, which has 32 characters.
    let (_, rest) = page.split_once("sectok=").unwrap();
    let token = &rest[..32];
    let upload = format!("POST /lib/exe/ajax.php?call=mediaupload&qqfile=a.zip&sectok={token}");
    let headers = [&session, "Content-Type: application/octet-stream"];
    visit.send(&upload, &headers, &zip_archive(), 200);
    let stored = visit.send("GET /lib/exe/fetch.php?media=a.zip", &[], b"", 200);
    assert!(stored.body == zip_archive(), "the download, too long to print, differs");
    visit.wait_logged("/var/lib/dokuwiki/data/meta/_media.changes", "a.zip");
}

#[test]
fn tomcat_works_behind_a_route() {
    let Some(visit) = Visit::begin("tomcat") else { return };
    let redirect = visit.send("GET /manager/", &[], b"", 302);
    assert_eq!(location(&redirect), format!("https://{HOST}/manager/html"));
    visit.send("GET /manager/html", &[], b"", 401);
    let session = cookies(&visit.send("GET /manager/html", &[LOGIN], b"", 200));
    visit.send("GET /manager/html", &[LOGIN, &session], b"", 200);

    let deployed = visit.send("PUT /manager/text/deploy?path=/shop", &[LOGIN], &zip_archive(), 200);
    assert!(deployed.text().starts_with("OK"), "{}", deployed.text());
    visit.wait_logged("/var/log/tomcat10/*.txt", "path=/shop");
}

#[test]
fn radicale_works_behind_a_route() {
    let Some(visit) = Visit::begin("radicale") else { return };
    let redirect = visit.send("GET /", &[], b"", 302);
    assert!(!location(&redirect).starts_with("http:"), "{}", redirect.head);
    visit.send("PROPFIND /admin/", &[], b"", 401);
    visit.send("PROPFIND /admin/", &[LOGIN, "Depth: 1"], b"", 207);
    visit.send("MKCALENDAR /admin/work/", &[LOGIN], b"", 201);

    let event = "BEGIN:VCALENDAR\r\nVERSION:2.0\r\nBEGIN:VEVENT\r\nUID:a\r\nDTSTART:20300101T090000Z\r\n\
        SUMMARY:Release\r\nEND:VEVENT\r\nEND:VCALENDAR\r\n";
    visit.send("PUT /admin/work/a.ics", &[LOGIN], event.as_bytes(), 201);
    let stored = visit.send("GET /admin/work/a.ics", &[LOGIN], b"", 200);
    assert!(stored.text().contains("SUMMARY:Release"));
    visit.wait_logged("/data/log", "PUT request");
}
