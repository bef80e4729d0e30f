//! Rate and latency of routes with a password or with gzip, next to nginx with the same settings.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::process::Stdio;

use anyhow::{Result, ensure};
use harness::server::Server;
use harness::site::Site;
use harness::{Lab, Node, Probe, Programs, wait_for, words};

use super::super::{HOST, RUNS, deploy};
use super::{
    BACKEND_PORT, PROXIES, Performance, TOOLS, add_client, backend_address, nginx_proxy,
    prepare_nginx, wrk,
};
use crate::results::Results;

/// `htpasswd -nB` has written this hash of `builder`, with its default cost of 5.
const HASH: &str = "$2y$05$cybYXGN6B0LPiSMyh3CHh.Lks672nTYqQGXXaGtOsWZmTY1vRkVte";
/// `eve:wrong`. This user never logs in, so a proxy needs bcrypt for each attempt.
const WRONG_LOGIN: &str = "Authorization: Basic ZXZlOndyb25n";
const PAGE_BYTES: usize = 16 << 10;

/// A route whose name is also its path.
struct Variant {
    name: &'static str,
    /// The end of our route, and the directives of nginx with the same effect.
    option: &'static str,
    directives: &'static str,
    /// A header of each request.
    header: &'static str,
}

const AUTH_DIRECTIVES: &str = "auth_basic staff; auth_basic_user_file staff;";
const VARIANTS: [Variant; 4] = [
    Variant { name: "open", option: "", directives: "", header: "Accept: */*" },
    Variant {
        name: "password",
        option: ",auth=secret:staff",
        directives: AUTH_DIRECTIVES,
        header: "Authorization: Basic YWxpY2U6d29uZGVy", // `alice:wonder`.
    },
    Variant {
        name: "bcrypt",
        option: ",auth=secret:staff",
        directives: AUTH_DIRECTIVES,
        header: "Authorization: Basic Ym9iOmJ1aWxkZXI=", // `bob:builder`.
    },
    Variant {
        name: "gzip",
        option: ",compress",
        directives: "gzip on; gzip_comp_level 2; gzip_vary on;",
        header: "Accept-Encoding: gzip",
    },
];

pub(crate) fn with_nginx(programs: &Programs, results: &mut Results) -> Result<()> {
    let mut lab = crate::swarm(programs, crate::SwarmSize { managers: 1, workers: 0 })?;
    let site = deploy(&lab)?;
    let manager = 0;
    let replicas = 1;
    let task = Probe::of_service(&lab, manager, "web", replicas)?.remove(0);
    let _backend = start_backend(&lab, &task)?;
    add_routes(&lab, &site)?;
    let _nginx = start_nginx(&lab, backend_address(&lab, &task)?)?;
    let client_index = add_client(&mut lab)?;
    let client = lab.node(client_index);

    let mut samples = BTreeMap::<_, Vec<f64>>::new();
    for (proxy, port) in PROXIES[..2].repeat(RUNS) {
        let origin = format!("https://{HOST}:{port}");
        let mut add = |name: String, performance: Performance| {
            for (suffix, unit, value) in [
                ("", "requests/s", performance.requests_per_second),
                ("_p99", "ms", performance.p99_ms),
            ] {
                samples.entry((format!("{proxy}.{name}{suffix}"), unit)).or_default().push(value);
            }
        };
        for Variant { name, header, .. } in VARIANTS {
            for (tool_name, tool) in TOOLS {
                let performance = tool(client, &format!("{origin}/{name}"), &[header])?;
                add(format!("{name}.{tool_name}"), performance);
            }
        }
        add("flooded.wrk".to_owned(), measure_during_flood(client, &origin)?);
    }
    for ((name, unit), values) in samples {
        results.add(&name, unit, values);
    }
    for Variant { name, .. } in VARIANTS {
        for (tool, _) in TOOLS {
            results
                .add_ratio(&format!("swarm-proxy.{name}.{tool}"), &format!("nginx.{name}.{tool}"));
        }
    }
    for (proxy, _) in &PROXIES[..2] {
        results.add_ratio(&format!("{proxy}.flooded.wrk"), &format!("{proxy}.open.wrk"));
    }
    Ok(())
}

/// Answers `/gzip` with a table in HTML, and all other paths with 1 KiB.
fn start_backend(lab: &Lab, task: &Probe) -> Result<Server> {
    let mut random = harness::Random::new(1);
    let mut page = String::new();
    while page.len() < PAGE_BYTES {
        let [item, price] = [1_000_000, 1000].map(|limit| random.below(limit));
        page += &format!(
            "<tr><td><a href=\"/items/{item}\">Item {item}</a></td><td>{price}</td></tr>\n"
        );
    }
    std::fs::write(lab.dir().join("page.html"), &page[..PAGE_BYTES])?;
    let server_block = format!(
        "server {{ listen {BACKEND_PORT}; location / {{ return 200 {}; }}
           location /gzip {{ root .; try_files /page.html =404; }} }}",
        ".".repeat(1024)
    );
    let command = prepare_nginx(lab, "backend", &server_block)?;
    task.within(|| Server::start(lab.dir(), "backend", &command))
}

/// Also writes the file `staff` with the passwords, which both proxies use.
fn add_routes(lab: &Lab, site: &Site) -> Result<()> {
    let manager = lab.node(0);
    let file = lab.dir().join("staff");
    std::fs::write(&file, format!("alice:{{PLAIN}}wonder\nbob:{HASH}\neve:{HASH}\n"))?;
    manager.try_run(&format!("secret create staff {}", file.display()))?;
    for Variant { name, option, header, .. } in VARIANTS {
        let route = format!("{HOST}/{name},port={BACKEND_PORT},tls=secret:shop{option}");
        manager.try_run(&format!("service update -q --route-add {route} web"))?;
        let get = || site.get(manager.address(), &format!("/{name}"), &[header]).map(Ok);
        let text = lab.outside(|| wait_for(name, get))?;
        ensure!(text.len() < PAGE_BYTES, "the page is not compressed");
    }
    Ok(())
}

fn start_nginx(lab: &Lab, backend: SocketAddr) -> Result<Server> {
    let locations = VARIANTS.map(|Variant { name, directives, .. }| {
        format!("location /{name} {{ {directives} proxy_pass http://task; }}")
    });
    let command = prepare_nginx(lab, "nginx", &nginx_proxy(backend, &locations.concat()))?;
    let node = lab.node(0);
    let nginx = node.inside(|| Server::start(lab.dir(), "nginx", &command))?;
    let (_, port) = PROXIES[1];
    let connect = || Ok(Ok(std::net::TcpStream::connect((node.address(), port))?));
    lab.outside(|| wait_for("nginx", connect))?;
    Ok(nginx)
}

/// Measures the open route while 64 other connections send wrong passwords to the one with bcrypt.
fn measure_during_flood(client: &Node, origin: &str) -> Result<Performance> {
    let flood = client
        .command("wrk")?
        .args(words("-t1 -c64 -d5s -H")) // The measurement takes twice 2 s.
        .args([WRONG_LOGIN, &format!("{origin}/bcrypt")])
        .stdout(Stdio::piped())
        .spawn()?;
    let performance = wrk(client, &format!("{origin}/open"), &[]);
    let output = String::from_utf8(flood.wait_with_output()?.stdout)?;
    ensure!(output.contains("Non-2xx"), "no wrong password was refused: {output}");
    performance
}
