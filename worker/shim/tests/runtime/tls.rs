//! Syslog servers with TLS: verification on both sides, and restarts.

use std::io::{BufRead as _, BufReader, Read as _};
use std::net::{SocketAddr, TcpListener};

use runtime::spec::{LogAddress, LogFormat, LogReceiver};
use test_machine::with_timeout;
use test_registry::{Authority, Identity, Tls};
use types::log_driver::{SyslogFormat, SyslogTls};

use crate::harness::Host;
use crate::logs::FACILITY_LOCAL0;

fn tls_receiver(address: SocketAddr, options: SyslogTls) -> LogReceiver {
    LogReceiver {
        address: LogAddress::Tls { address, host: "localhost".to_owned(), options },
        format: LogFormat::Syslog {
            version: SyslogFormat::Rfc5424,
            facility: FACILITY_LOCAL0,
            hostname: "m1".to_owned(),
            tag: "web".to_owned(),
        },
    }
}

/// Accepts a connection and returns the texts of its first `count` messages.
fn receive(listener: &TcpListener, tls: &Tls, count: usize) -> std::io::Result<Vec<String>> {
    let (socket, _) = listener.accept()?;
    let connection = rustls::ServerConnection::new(tls.config()?).map_err(std::io::Error::other)?;
    let mut stream = BufReader::new(rustls::StreamOwned::new(connection, socket));
    let mut messages = Vec::new();
    for _ in 0..count {
        // RFC 5425: each message starts with its size.
        let mut digits = Vec::new();
        stream.read_until(b' ', &mut digits)?;
        let size = String::from_utf8_lossy(&digits).trim_end().parse::<usize>();
        let mut bytes = vec![0; size.map_err(std::io::Error::other)?];
        stream.read_exact(&mut bytes)?;
        let message = String::from_utf8_lossy(&bytes);
        // The two dashes are the empty message ID and the empty structured data.
        let (head, text) = message.rsplit_once(" - - ").expect(&message);
        // 134 is the facility 16 * 8 + severity 6 (info). Version 1 and the year follow.
        assert!(head.starts_with("<134>1 20"), "{message}");
        messages.push(text.to_owned());
    }
    Ok(messages)
}

/// The settings of a server, which requires a client certificate if it has a `client_ca`.
fn server(identity: &Identity, client_ca: Option<&Authority>) -> Tls {
    Tls { identity: identity.clone(), client_ca: client_ca.map(Authority::pem) }
}

#[tokio::test]
async fn syslog_with_tls_verifies_both_sides() {
    let Some(host) = Host::new() else { return };
    let trusted_ca = Authority::new();
    let other_ca = Authority::new();
    let write = |name: &str, text: &str| {
        let path = host.dir.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let client = trusted_ca.issue(&["client"]);
    let with_ca =
        SyslogTls { ca: Some(write("ca.pem", &trusted_ca.pem())), ..SyslogTls::default() };
    let with_client = SyslogTls {
        client: Some((write("client.pem", &client.certificate), write("client.key", &client.key))),
        ..with_ca.clone()
    };
    let unverified = SyslogTls { skip_verify: true, ..SyslogTls::default() };
    let trusted = server(&trusted_ca.issue(&["localhost"]), None);
    let mutual = server(&trusted.identity, Some(&trusted_ca));
    let untrusted = server(&other_ca.issue(&["localhost"]), None);
    let wrong_name = server(&trusted_ca.issue(&["other.example"]), None);
    for (name, options, settings, is_accepted) in [
        ("known CA", &with_ca, &trusted, true),
        ("client certificate", &with_client, &mutual, true),
        ("no client certificate", &with_ca, &mutual, false),
        ("unknown CA", &with_ca, &untrusted, false),
        ("CA of the system", &SyslogTls::default(), &trusted, false),
        ("no verification", &unverified, &untrusted, true),
        ("another name", &with_ca, &wrong_name, false),
    ] {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut spec = host.sh("echo hello");
        spec.log.receiver = Some(tls_receiver(listener.local_addr().unwrap(), options.clone()));
        let tls = settings.clone();
        let receiving = tokio::task::spawn_blocking(move || receive(&listener, &tls, 1));
        assert_eq!(host.run(&spec).await.stdout, "hello\n", "{name}");
        let received = with_timeout(receiving).await.unwrap();
        let expected = is_accepted.then(|| vec!["hello".to_owned()]);
        assert_eq!(received.as_ref().ok(), expected.as_ref(), "{name}: {received:?}");
    }
}

/// Binds like a restarted server. A process that another test has forked can keep the old socket
/// open until its exec.
fn bind_again(address: SocketAddr) -> TcpListener {
    let bind = || Ok(TcpListener::bind(address).map_err(|error| error.to_string()));
    test_machine::wait_for("the port", bind).unwrap()
}

#[tokio::test]
async fn syslog_with_tls_continues_after_a_wrong_certificate() {
    let Some(host) = Host::new() else { return };
    let authority = Authority::new();
    let ca = host.dir.path().join("ca.pem");
    std::fs::write(&ca, authority.pem()).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let mut spec = host.sh("i=0; while :; do i=$((i+1)); echo $i; sleep 0.01; done");
    let options = SyslogTls { ca: ca.to_str().map(str::to_owned), ..SyslogTls::default() };
    spec.log.receiver = Some(tls_receiver(address, options));
    let container = host.start("c", &spec).await;
    let good = server(&authority.issue(&["localhost"]), None);
    let wrong = server(&Authority::new().issue(&["localhost"]), None);
    let receiving = tokio::task::spawn_blocking(move || {
        // Each round is a run of the server, which stops when its listener is dropped.
        let round = |listener: TcpListener, tls: &Tls| receive(&listener, tls, 5);
        let before = round(listener, &good).unwrap();
        let error = round(bind_again(address), &wrong).unwrap_err();
        assert!(error.to_string().contains("received fatal alert"), "{error}");
        [before, round(bind_again(address), &good).unwrap()].concat()
    });
    let texts = with_timeout(receiving).await.unwrap();
    let numbers: Vec<u32> = texts.iter().map(|text| text.parse().unwrap()).collect();
    assert_eq!(numbers[..5], [1, 2, 3, 4, 5]);
    assert!(numbers.is_sorted() && numbers.len() == 2 * 5, "two good rounds: {numbers:?}");
    container.kill().await.unwrap();
}
