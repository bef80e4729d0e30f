//! The rate of routes with a password, next to nginx with the same settings.

use std::process::Stdio;

use anyhow::{Result, ensure};
use harness::{Programs, words};

use super::peers::{NGINX, OURS, Proxy};
use super::setup::Setup;
use super::{RUNS, Samples, tools};
use crate::results::Results;

/// `htpasswd -nB` has written this hash of `builder`, with its default cost of 5.
const HASH: &str = "$2y$05$cybYXGN6B0LPiSMyh3CHh.Lks672nTYqQGXXaGtOsWZmTY1vRkVte";
/// `eve:wrong`. This user never logs in, so a proxy needs bcrypt for each attempt.
const WRONG_LOGIN: &str = "Authorization: Basic ZXZlOndyb25n";
const TOOLS: [(&str, tools::Tool); 2] = [("wrk", tools::wrk), ("h2load", tools::h2load)];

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
const VARIANTS: [Variant; 3] = [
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
];

pub(crate) fn with_nginx(programs: &Programs, results: &mut Results) -> Result<()> {
    let mut setup = Setup::new(programs)?;
    let file = setup.lab.dir().join("staff"); // Both proxies use it.
    std::fs::write(&file, format!("alice:{{PLAIN}}wonder\nbob:{HASH}\neve:{HASH}\n"))?;
    setup.lab.node(0).try_run(&format!("secret create staff {}", file.display()))?;
    let mut locations = String::new();
    for Variant { name, option, directives, header } in VARIANTS {
        setup.add_route(&format!("/{name}"), option, &[header])?;
        locations += &format!("location /{name} {{ {directives} proxy_pass http://task; }}");
    }
    setup.start_peers(&[NGINX], &locations)?;

    let mut samples = Samples::default();
    for proxy in [OURS, NGINX].repeat(RUNS) {
        for Variant { name, header, .. } in VARIANTS {
            let url = proxy.url(&format!("/{name}"));
            for (tool_name, tool) in TOOLS {
                let rate = tool(setup.client(), &url, &[header])?.rate();
                samples.add(proxy, &format!("{name}.{tool_name}"), "requests/s", rate);
            }
        }
        let rate = measure_during_flood(&setup, &proxy.url(""))?;
        samples.add(proxy, "flooded.wrk", "requests/s", rate);
    }
    samples.report(results);
    for Variant { name, .. } in VARIANTS {
        for (tool, _) in TOOLS {
            results
                .add_ratio(&format!("swarm-proxy.{name}.{tool}"), &format!("nginx.{name}.{tool}"));
        }
    }
    for Proxy { name, .. } in [OURS, NGINX] {
        results.add_ratio(&format!("{name}.flooded.wrk"), &format!("{name}.open.wrk"));
    }
    Ok(())
}

/// The rate of the open route while 64 other connections send wrong passwords to the one with bcrypt.
fn measure_during_flood(setup: &Setup, origin: &str) -> Result<f64> {
    let flood = setup
        .client()
        .command("wrk")?
        .args(words("-t1 -c64 -d3s -H")) // The measurement takes 2 s.
        .args([WRONG_LOGIN, &format!("{origin}/bcrypt")])
        .stdout(Stdio::piped())
        .spawn()?;
    let done = tools::wrk(setup.client(), &format!("{origin}/open"), &[]);
    let output = String::from_utf8(flood.wait_with_output()?.stdout)?;
    ensure!(output.contains("Non-2xx"), "no wrong password was refused: {output}");
    Ok(done?.rate())
}
