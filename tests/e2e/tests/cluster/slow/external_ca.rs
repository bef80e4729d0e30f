//! A swarm that is created with an external CA: the program cfssl signs all its certificates.

use std::fs;
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use harness::clients::Client;
use harness::{Lab, run, wait_ok, words};
use serde_json::{Value, json};

const PORT: u16 = 8888;

/// The process of cfssl, which is killed on drop.
struct Server(Child);

impl Drop for Server {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// Creates the root `ca.pem`, and runs a cfssl server outside of the nodes that signs with it. Its
/// profile `server` is for a failing case: it lacks the usage `client auth`, which nodes need.
fn serve(lab: &Lab, program: &Path) -> Server {
    let dir = lab.dir();
    let [address, _ipv6] = lab.outside_addresses();
    let cfssl = |line: &str| {
        let mut command = Command::new(program);
        command.args(words(line)).current_dir(dir);
        command
    };
    let profile = |usages: &[&str]| json!({"expiry": "720h", "usages": usages});
    let signing = json!({"signing": {
        "default": profile(&["signing", "server auth", "client auth"]),
        "profiles": {"server": profile(&["signing", "server auth"])},
    }});
    fs::write(dir.join("signing.json"), signing.to_string()).unwrap();
    let ca_options = "-ca ca.pem -ca-key ca-key.pem -config signing.json";
    let https_certificate_options = format!("{ca_options} -hostname {address}");
    // First the root, then the certificate with which cfssl itself serves HTTPS.
    for (name, options) in [("ca", "-initca"), ("tls", &https_certificate_options)] {
        let request = json!({"CN": name, "key": {"algo": "ecdsa", "size": 256}});
        fs::write(dir.join("request.json"), request.to_string()).unwrap();
        let output = run(&mut cfssl(&format!("gencert {options} request.json"))).unwrap();
        let generated: Value = serde_json::from_str(&output).unwrap();
        let pem = |field: &str| generated[field].as_str().unwrap();
        fs::write(dir.join(format!("{name}.pem")), pem("cert")).unwrap();
        fs::write(dir.join(format!("{name}-key.pem")), pem("key")).unwrap();
    }
    let mut command = cfssl(&format!(
        "serve {ca_options} -address {address} -port {PORT} -tls-cert tls.pem -tls-key tls-key.pem"
    ));
    let server = Server(lab.outside(|| Ok(command.stderr(Stdio::null()).spawn()?)).unwrap());
    wait_ok("cfssl", || lab.outside(|| Ok(TcpStream::connect((address, PORT))?)));
    server
}

#[test]
fn init_uses_the_external_ca() {
    let Some(mut lab) = harness::lab() else { return };
    let Some(cfssl) = Client::Cfssl.install() else { return };
    for _ in 0..3 {
        let index = lab.add_node().unwrap();
        lab.node(index).start_daemon().unwrap();
    }
    let manager = lab.node(0);
    let root = lab.dir().join("ca.pem");
    let server = serve(&lab, &cfssl);
    let [ca_address, _ipv6] = lab.outside_addresses();
    let closed_port = PORT + 1;
    let init_command = |port: u16, extra_options: &str| {
        let url = format!("https://{ca_address}:{port}/api/v1/cfssl/sign");
        let external = format!("protocol=cfssl,url={url},cacert={}{extra_options}", root.display());
        format!("init --advertise-addr {} --external-ca {external}", manager.address())
    };
    // `init` creates no swarm if nothing listens at the port, or if the certificate lacks a usage.
    for (line, error_excerpt) in [
        (init_command(closed_port, ""), "is reachable"),
        (init_command(PORT, ",profile=server"), "did not sign a valid certificate"),
    ] {
        manager.refuses(&line, error_excerpt);
        manager.refuses("node ls", "not a swarm manager");
    }

    let printed = manager.run(&init_command(PORT, ""));
    assert_eq!(manager.run("swarm ca").trim(), fs::read_to_string(&root).unwrap().trim());
    let join_flags = printed.lines().find_map(|line| line.trim().strip_prefix("swarmctl join "));
    let join = format!("join {}", join_flags.unwrap());
    lab.node(1).run(&join);
    manager.run("node promote n2");
    wait_ok("the second manager", || lab.node(1).try_run("node ls"));

    // The managers lack the key of the root, so no node can join while cfssl is down.
    drop(server);
    lab.node(2).refuses(&join, "external CA");
}
