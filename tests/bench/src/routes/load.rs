//! Rate, latency and memory of the proxy next to Caddy, Traefik and nginx.
//!
//! All proxies run on one node and share the certificate `shop.crt` from [`deploy`]. Their backend
//! is an nginx in the network namespace of a task, which answers with 1 KiB.

pub(crate) mod options;

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use harness::clients::{self, Client};
use harness::debian::Debian;
use harness::server::Server;
use harness::{Lab, Node, Probe, Programs, run, wait_for, words};
use serde_json::json;

use super::{HOST, RUNS, deploy, memory_mib, p99};
use crate::results::{Results, milliseconds};

/// The name and the port of each proxy. Ours is the first, and the others are its *peers*.
const PROXIES: [(&str, u16); 4] =
    [("swarm-proxy", 443), ("nginx", 8443), ("caddy", 8441), ("traefik", 8442)];
const BACKEND_PORT: u16 = 9000;

struct Performance {
    requests_per_second: f64,
    p99_ms: f64,
}

/// Runs on a client, with a URL and the headers of each request.
type Tool = fn(&Node, &str, &[&str]) -> Result<Performance>;
const TOOLS: [(&str, Tool); 2] = [("wrk", wrk), ("h2load", h2load)];

pub(crate) fn with_nginx(programs: &Programs, results: &mut Results) -> Result<()> {
    compare(programs, &PROXIES[..2], results)
}

pub(crate) fn with_all(programs: &Programs, results: &mut Results) -> Result<()> {
    compare(programs, &PROXIES, results)
}

fn compare(programs: &Programs, proxies: &[(&str, u16)], results: &mut Results) -> Result<()> {
    let mut lab = crate::swarm(programs, crate::SwarmSize { managers: 1, workers: 0 })?;
    let site = deploy(&lab)?;
    let manager = 0;
    let replicas = 1;
    let task = Probe::of_service(&lab, manager, "web", replicas)?.remove(0);
    let kib = ".".repeat(1024);
    let server_block = format!("server {{ listen {BACKEND_PORT}; return 200 {kib}; }}");
    let command = prepare_nginx(&lab, "backend", &server_block)?;
    let _backend = task.within(|| Server::start(lab.dir(), "backend", &command))?;
    lab.node(0).try_run(&format!(
        "service update -q --route-add {HOST}/kib,port={BACKEND_PORT},tls=secret:shop web"
    ))?;
    let address = lab.node(0).address();
    lab.outside(|| wait_for("the backend", || site.get(address, "/kib", &[]).map(Ok)))?;

    let mut peers = start_peers(&lab, backend_address(&lab, &task)?)?;
    let client_index = add_client(&mut lab)?;

    let mut samples = BTreeMap::<_, Vec<f64>>::new();
    for (proxy, port) in proxies.repeat(RUNS) {
        lab.outside(|| wait_for(proxy, || Ok(Ok(TcpStream::connect((address, port))?))))?;
        let mut add = |name: &str, unit, value| {
            samples.entry((format!("{proxy}.{name}"), unit)).or_default().push(value)
        };
        for (name, tool) in TOOLS {
            let url = format!("https://{HOST}:{port}/kib");
            let performance = tool(lab.node(client_index), &url, &[])?;
            add(name, "requests/s", performance.requests_per_second);
            add(&format!("{name}_p99"), "ms", performance.p99_ms);
        }
        add("memory", "MiB", memory_mib(&lab, proxy)?);
    }
    for ((name, unit), values) in samples {
        results.add(&name, unit, values);
    }
    for (peer, _) in &proxies[1..] {
        for (tool, _) in TOOLS {
            results.add_ratio(&format!("swarm-proxy.{tool}"), &format!("{peer}.{tool}"));
        }
    }
    drop(lab); // Ends the peers.
    Ok(peers.wait().map(drop)?)
}

/// The address at which the node of the proxies reaches the backend.
fn backend_address(lab: &Lab, task: &Probe) -> Result<SocketAddr> {
    let ingress = lab.node(0).ctl_json(&["network", "inspect", "ingress"])?;
    let subnet = ingress[0]["IPAM"]["Config"][0]["Subnet"].as_str().context("no subnet")?;
    Ok(SocketAddr::new(task.address_in(subnet)?, BACKEND_PORT))
}

/// Adds a machine that resolves [`HOST`] to the node of the proxies. Returns its index.
fn add_client(lab: &mut Lab) -> Result<usize> {
    let hosts = format!("{} {HOST}\n", lab.node(0).address());
    let index = lab.add_node()?;
    std::fs::write(lab.node(index).own_etc()?.join("hosts"), hosts)?;
    Ok(index)
}

/// The configuration of nginx as a proxy, whose `locations` can pass requests to `http://task`.
fn nginx_proxy(backend: SocketAddr, locations: &str) -> String {
    format!(
        "upstream task {{ server {backend}; keepalive 128; keepalive_requests 1000000; }}
         server {{
           listen 8443 ssl http2; ssl_protocols TLSv1.3;
           ssl_certificate shop.crt; ssl_certificate_key shop.key;
           proxy_http_version 1.1; proxy_set_header Connection ''; {locations}
         }}"
    )
}

/// Unpacks and configures an nginx, and returns the command that starts it.
fn prepare_nginx(lab: &Lab, name: &str, servers: &str) -> Result<String> {
    for package in Debian::open(&clients::directory()?.join("debian"))?.packages(&["nginx"])? {
        run(Command::new("dpkg-deb").arg("-x").arg(package).arg(lab.dir().join(name)))?;
    }
    // The default temporary paths only exist if the package is installed.
    let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|kind| format!("{kind}_temp_path {name}/tmp;"))
        .concat();
    let config = format!(
        "daemon off; user root; pid {name}.pid; worker_processes auto; events {{}}
         http {{ access_log off; keepalive_requests 1000000; {paths} {servers} }}"
    );
    std::fs::write(lab.dir().join(format!("{name}.conf")), config)?;
    Ok(format!("{name}/usr/sbin/nginx -e stderr -p $PWD -c {name}.conf"))
}

/// Starts nginx, Caddy and Traefik, which end with the node. Each keeps enough idle connections to
/// the backend for all clients.
fn start_peers(lab: &Lab, backend: SocketAddr) -> Result<Child> {
    let servers = nginx_proxy(backend, "location / { proxy_pass http://task; }");
    let nginx = prepare_nginx(lab, "nginx", &servers)?;
    let caddy_config = format!(
        "{{\n admin off\n auto_https off\n}}\nhttps://{HOST}:8441 {{\n tls shop.crt shop.key\n \
         reverse_proxy {backend} {{\n transport http {{\n keepalive_idle_conns_per_host 128\n}}\n}}\n}}\n"
    );
    let traefik_config = json!({
        "tls": {"certificates": [{"certFile": "shop.crt", "keyFile": "shop.key"}]},
        "http": {
            "routers": {"shop": {"rule": format!("Host(`{HOST}`)"), "service": "task", "tls": {}}},
            "services": {"task": {"loadBalancer": {"servers": [{"url": format!("http://{backend}")}]}}},
        },
    });
    std::fs::write(lab.dir().join("Caddyfile"), caddy_config)?;
    std::fs::write(lab.dir().join("routers.yaml"), traefik_config.to_string())?;
    let install = |peer: Client| -> Result<PathBuf> {
        peer.install().with_context(|| format!("{peer:?} is missing"))
    };
    // `cd` enters `HOME`, the directory of the lab, which has the configurations.
    let script = format!(
        "cd; {nginx} & {caddy} run 2>caddy.log & \
         {traefik} --global.checknewversion=false --entrypoints.tls.address=:8442 \
         --providers.file.filename=routers.yaml --providers.file.watch=false & wait",
        caddy = install(Client::Caddy)?.display(),
        traefik = install(Client::Traefik)?.display(),
    );
    let mut shell = lab.node(0).command("env")?;
    shell.args(["-i", &format!("HOME={}", lab.dir().display()), "sh", "-c", &script]);
    Ok(shell.stdout(Stdio::null()).spawn()?)
}

/// The word at this distance after a marker, or before it if the distance is negative.
fn word_at<'a>(output: &'a str, marker: &str, distance: isize) -> Result<&'a str> {
    let all_words = words(output);
    let marker_index = all_words.iter().position(|word| *word == marker);
    let word = marker_index.and_then(|index| all_words.get(index.checked_add_signed(distance)?));
    word.copied().with_context(|| format!("no {marker} in {output}"))
}

fn header_options<'a>(headers: &[&'a str]) -> Vec<&'a str> {
    headers.iter().flat_map(|header| ["-H", *header]).collect()
}

/// HTTP/1.1 on 64 connections. In the run for the latency, a script delays each connection's first
/// request by 400 ms, because wrk would otherwise count its own TLS handshakes. The script lowers
/// the rate, so a second run measures the rate without it.
fn wrk(client: &Node, url: &str, headers: &[&str]) -> Result<Performance> {
    let script = client.dir().join("wait.lua");
    std::fs::write(&script, "n = 0 function delay() n = n + 1 return n <= 64 and 400 or 0 end")?;
    let load = |options: &str| {
        let mut command = client.command("wrk")?;
        command.args(words("-t1 -c64 -d2s")).args(words(options)).args(header_options(headers));
        let output = run(command.arg(url))?;
        ensure!(!output.contains("Non-2xx") && !output.contains("errors"), "{output}");
        Ok(output)
    };
    let latencies = load(&format!("--latency -s {}", script.display()))?;
    let latency =
        types::duration::parse(word_at(&latencies, "99%", 1)?).ok().context("no duration")?;
    let requests_per_second = word_at(&load("")?, "Requests/sec:", 1)?.parse()?;
    Ok(Performance { requests_per_second, p99_ms: milliseconds(latency) })
}

/// HTTP/2 on 8 connections with 8 streams each.
fn h2load(client: &Node, url: &str, headers: &[&str]) -> Result<Performance> {
    let log = client.dir().join("h2load.tsv");
    std::fs::write(&log, "")?; // h2load appends to the log.
    let mut command = client.command("h2load")?;
    command.args(words("-c8 -m8 -D3 --log-file")).arg(&log).args(header_options(headers));
    let output = run(command.arg(url))?;
    ensure!(output.contains("protocol: h2") && word_at(&output, "failed,", -1)? == "0", "{output}");
    let requests = std::fs::read_to_string(log)?;
    // The third column is the duration of a request in microseconds.
    let micros = requests.lines().filter_map(|line| line.split('\t').nth(2)?.parse().ok());
    let requests_per_second = word_at(&output, "req/s,", -1)?.parse()?;
    Ok(Performance { requests_per_second, p99_ms: p99(micros.collect()) / 1000.0 })
}
