//! Tests for conflicts between published ports, and for invalid ports. `publishing` makes a service
//! with that published port, and `create_service` returns `ok` or the error message.

use super::*;

#[tokio::test]
async fn published_ports_are_unique() {
    use PublishMode::{Host, Ingress};
    let fixture = Fixture::single_manager().await;
    let without_ingress = create_service(&fixture, publishing("web", 80, Ingress)).await;
    assert!(without_ingress.contains("no ingress network exists"), "{without_ingress}");
    create(&fixture, network("ingress", |s| s.ingress = true)).await;
    assert_eq!(create_service(&fixture, publishing("web", 80, Ingress)).await, "ok");
    for mode in [Ingress, Host] {
        let taken = create_service(&fixture, publishing("api", 80, mode)).await;
        assert!(taken.starts_with("port 80/tcp is already in use by service web"), "{taken}");
    }
    // Two services may share a port in host mode, because their tasks can run on different nodes.
    assert_eq!(create_service(&fixture, publishing("host1", 81, Host)).await, "ok");
    assert_eq!(create_service(&fixture, publishing("host2", 81, Host)).await, "ok");
    let removal = fixture.api.remove_network("ingress").await.unwrap_err();
    assert!(removal.to_string().contains("in use by service web"), "{removal}");
}

#[tokio::test]
async fn invalid_ports_are_rejected() {
    type Change = fn(&mut ServiceSpec);
    let table: [(Change, &str); 10] = [
        (|s| s.endpoint.mode = EndpointMode::Dnsrr, "can't be used with dnsrr mode: use mode=host"),
        (
            |s| {
                s.endpoint.mode = EndpointMode::Dnsrr;
                s.endpoint.affinity = Affinity::SourceIp;
            },
            "affinity can't be used with dnsrr mode",
        ),
        (|s| s.endpoint.ports[0].target_port = 0, "is required: use 1 to 65535"),
        (
            |s| {
                let port = s.endpoint.ports[0].clone();
                s.endpoint.ports.push(port);
            },
            "duplicate published ports: 80/tcp",
        ),
        (|s| s.endpoint.ports[0].host_ip = "224.0.0.1".parse().ok(), "omit it to publish on all"),
        (|s| s.endpoint.ports[0].interface = "a/b".into(), "is not a valid interface name"),
        (
            |s| {
                s.endpoint.ports[0].mode = PublishMode::Host;
                s.endpoint.ports[0].prefer_local = true;
            },
            "omit prefer-local",
        ),
        (
            |s| Arc::make_mut(&mut s.task).networks = service_on(&["host"]).task.networks.clone(),
            "cannot publish ports through the routing mesh",
        ),
        (
            |s| s.endpoint.ports = vec![s.endpoint.ports[0].clone(); 1025],
            "1025 ports exceed the limit of 1024",
        ),
        (|_| {}, "ok"),
    ];
    for (change, expected) in table {
        let fixture = Fixture::single_manager().await;
        create(&fixture, network("ingress", |s| s.ingress = true)).await;
        let mut spec = publishing("web", 80, PublishMode::Ingress);
        change(&mut spec);
        let outcome = create_service(&fixture, spec).await;
        assert!(outcome.contains(expected), "{outcome:?} does not contain {expected:?}");
    }
}
