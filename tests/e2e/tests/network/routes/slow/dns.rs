//! Certificates by DNS, with the real lego, Pebble and Knot DNS.

use std::process::Command;
use std::time::Duration;

use harness::authority::Authority;
use harness::dns_provider::{DnsProvider, SECRET_KEY};
use harness::site::Site;
use harness::{Lab, Node, Signal, swarm, wait_ok, wait_until};

use crate::network::routes::CREATE;

/// The leader renews a certificate after two thirds of this.
const LIFETIME: Duration = Duration::from_mins(3);
const WRONG_KEY: &str = "YS1rZXktdGhhdC1rbm90LWRvZXMtbm90LWtub3c=";

fn create_secret(lab: &Lab, name: &str, key: &str) {
    let credentials = DnsProvider::credentials(lab, key);
    let created = lab.node(0).finish(&format!("secret create {name} -"), &credentials);
    assert_eq!(created.code, 0, "{created:#?}");
}

/// Searches what users see, the logs, and the files of all nodes.
fn assert_no_credentials(lab: &Lab, manager: &Node) {
    for line in ["info", "route ls", "doctor", "secret inspect dns", "events --since 1h --until 0s"]
    {
        let text = manager.finish(line, "").text();
        assert!(!text.contains(SECRET_KEY) && !text.contains(WRONG_KEY), "{line}: {text}");
    }
    for node in lab.nodes() {
        let log = node.log_tail(usize::MAX);
        assert!(!log.contains(SECRET_KEY) && !log.contains(WRONG_KEY), "{log}");
        // The last text would be in the key of the account, as lego receives it.
        let mut search = Command::new("grep");
        search.args(["-rlF", "-D", "skip", "-e", SECRET_KEY, "-e", WRONG_KEY]);
        let found = search.args(["-e", "MDECAQEEI"]).arg(node.dir()).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&found.stdout), "");
    }
}

#[test]
fn swarm_without_port_80_gets_a_wildcard_and_a_new_leader_renews_it() {
    let Some(lab) = Authority::is_installed().then(|| swarm(3, 0)).flatten() else { return };
    let Some(provider) = DnsProvider::start(&lab, LIFETIME).unwrap() else { return };
    let DnsProvider { authority, image, .. } = &provider;
    let leader = lab.node(lab.leader());
    let survivors = [1, 2].map(|step| (lab.leader() + step) % 3);
    let follower = lab.node(survivors[0]);
    create_secret(&lab, "dns", SECRET_KEY);
    create_secret(&lab, "wrong", WRONG_KEY);
    follower.run(&format!("{} --route-ports 8080,443", authority.consent));
    let wildcard =
        format!("{CREATE} -d --name web --route *.preview.example.com,port=8080,tls=dns web:1");
    follower.refuses(&wildcard, "--acme-dns PROVIDER");

    let set_up = |image: &str, provider: &str, secret: &str| {
        format!(
            "update --acme-dns-image {image} --acme-dns {provider} --acme-dns-secret {secret} \
             --acme-dns-domain *.preview.example.com"
        )
    };
    for (line, cause) in [
        (set_up(image, "rfc2136", "wrong"), "bad authentication"),
        (set_up(image, "unknown", "dns"), "unrecognized DNS provider: unknown"),
        (set_up(image, "desec", "dns"), "DESEC_TOKEN"),
        (set_up(&format!("{image}0"), "rfc2136", "dns"), "failed to pull"),
    ] {
        assert!(!follower.refuses(&line, cause).text().contains(WRONG_KEY));
        assert!(!follower.run("info").contains("DNS Provider"));
    }
    follower.run(&set_up(image, "rfc2136", "dns"));
    follower.wait_output("info", "DNS Provider: rfc2136");
    follower.refuses("secret rm dns", "--acme-dns off");

    follower.run(&wildcard);
    follower
        .run(&format!("{CREATE} -d --name pr1 --route pr1.preview.example.com,port=8080 web:1"));
    let [any, preview] = ["any", "pr1"]
        .map(|name| Site::https(&format!("{name}.preview.example.com"), &authority.root).unwrap());
    any.wait(&lab, 0..3).unwrap();
    preview.wait(&lab, 0..3).unwrap();
    let served = |site: &Site, node: usize| {
        let address = lab.node(node).address();
        lab.outside(|| site.certificate(address))
    };
    let first = served(&any, survivors[0]).unwrap();
    assert_eq!(served(&preview, survivors[1]).unwrap(), first);
    assert_eq!(authority.issued(), 2, "the test certificate and the wildcard");

    leader.stop_daemon(Signal::KILL).unwrap();
    wait_until("another leader", || Ok(follower.leader()? != leader.name()));
    for node in survivors {
        wait_until("the renewal", || Ok(served(&preview, node)? != first));
    }
    follower.wait_output("events --since 1h --until 0s", "host=*.preview.example.com");

    // The authority would now skip the challenge for the account of the swarm.
    follower.refuses("update --acme-dns-secret wrong", "bad authentication");
    assert_no_credentials(&lab, follower);
    follower.run("update --acme-dns off");
    follower.run("secret rm dns");
    wait_ok("the certificate that stays", || served(&preview, survivors[0]));
}
