//! The same with real programs: Next.js from npm, and OpenVPN from Debian.

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use harness::playground::debian_archive;
use harness::server::Server;
use harness::site::Site;
use harness::{Lab, Probe, calls, has_package, http, run, wait_ok};

use super::{GLUETUN, check_visitors};

/// Builds a standalone server, and puts the host's Node.js beside it.
const NEXT: &str = r#"
mkdir pages; echo 'export default () => <p>Hello from Next</p>' > pages/index.js
echo 'module.exports = {output: "standalone"}' > next.config.js
echo '{}' > package.json; npm install --no-audit --no-fund next react react-dom
NEXT_TELEMETRY_DISABLED=1 npx next build
mv .next/standalone ../site/app; cp "$(node -p process.execPath)" ../site/node
"#;

fn deploy(lab: &Lab, dir: &Path, compose: &str) {
    fs::write(dir.join("compose.yaml"), compose).unwrap();
    run(lab.node(0).ctl_command(&["deploy"]).current_dir(dir)).unwrap();
}

#[test]
fn next_js_answers_at_a_port_and_a_route() {
    let Some(lab) = harness::swarm(1, 1).filter(|_| has_package("npm", "npm")) else { return };
    lab.load_archive(&debian_archive("node:1", &["libatomic1", "libstdc++6"]).unwrap()).unwrap();
    let [source, site] = ["source", "site"].map(|name| lab.dir().join(name));
    [&source, &site].into_iter().try_for_each(fs::create_dir).unwrap();
    run(Command::new("sh").args(["-ec", NEXT]).current_dir(&source)).unwrap();
    let dockerfile = "FROM node:1\nCOPY . /\nWORKDIR /app\nCMD [\"/node\", \"server.js\"]\n";
    fs::write(site.join("Dockerfile"), dockerfile).unwrap();
    let compose = "services:\n  web: {build: ., ports: ['3000:3000']}\n";
    deploy(&lab, &site, compose);
    for node in lab.nodes() {
        let page = lab
            .outside(|| {
                http::get(SocketAddr::new(node.address(), 3000), "/", Duration::from_secs(30))
            })
            .unwrap();
        assert!(page.contains("Hello from Next"), "{page}");
    }
    deploy(&lab, &site, &format!("{compose}x-swarm: {{route: 'next,tls=off'}}\n"));
    let page = lab.outside(|| Site::http("next").get(lab.node(0).address(), "/", &[])).unwrap();
    assert!(page.contains("Hello from Next"), "{page}");
}

#[test]
fn openvpn_carries_the_traffic_of_a_service_whose_port_and_route_answer() {
    let Some(lab) = harness::swarm(1, 1).filter(|_| has_package("openvpn", "openvpn")) else {
        return;
    };
    lab.load_archive(&debian_archive("vpn:1", &["iproute2", "nftables", "openvpn"]).unwrap())
        .unwrap();
    let dir = lab.dir().join("vpn");
    fs::create_dir(&dir).unwrap();
    run(Command::new("openvpn").args(["--genkey", "secret", "key"]).current_dir(&dir)).unwrap();
    // The test reaches the server's own address through the tunnel.
    let options = "--dev tun0 --cipher AES-256-CBC --ping 1 --allow-recursive-routing";
    let command = format!("openvpn {options} --secret key --ifconfig 10.8.0.1 10.8.0.2");
    let server = lab.outside(|| Server::start(&dir, "openvpn", &command)).unwrap();
    let outside = lab.outside_addresses()[0];
    let start = format!(
        "{GLUETUN}
mkdir -p /dev/net; mknod /dev/net/tun c 10 200
openvpn {options} --secret /run/secrets/key --ifconfig 10.8.0.2 10.8.0.1 --nobind --remote {outside} &
until ip route add default dev tun0 table 51820 2> /dev/null; do sleep 0.1; done; touch /up; wait
"
    );
    fs::write(dir.join("start"), start).unwrap();
    let compose = format!(
        "services:
  vpn:
    image: vpn:1
    container_name: gluetun
    command: sh /start {outside}
    init: true
    cap_add: [NET_ADMIN]
    ports: ['9000:8080']
    secrets: [key]
    configs: [start]
    healthcheck: {{test: test -e /up, interval: 1s, start_period: 1m}}
  web:
    image: web:1
    network_mode: container:gluetun
    deploy: {{labels: {{swarm.route: 'guest,port=8080,tls=off'}}}}
secrets: {{key: {{file: key}}}}
configs: {{start: {{file: start}}}}
"
    );
    deploy(&lab, &dir, &compose);
    check_visitors(&lab, "guest", 9000, &[calls::whoami]);
    let listener = lab.outside(|| Ok(TcpListener::bind((outside, 0))?)).unwrap();
    let target = listener.local_addr().unwrap();
    let web = Probe::of_service(&lab, 0, "vpn_web", 1).unwrap().remove(0);
    let _connection = wait_ok("the tunnel", || web.connect(target));
    assert_eq!(listener.accept().unwrap().1.ip().to_string(), "10.8.0.2");
    drop(server);
    assert!(web.connect(target).is_err(), "no packet leaves without the tunnel");
    check_visitors(&lab, "guest", 9000, &[calls::whoami]);
}
