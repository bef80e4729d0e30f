//! Tests for conflicts between published ports, and for invalid ports.

use super::*;

#[tokio::test]
async fn ports_of_the_routing_mesh_are_unique_and_need_the_ingress_network() {
    use PublishMode::{Host, Ingress};
    let fixture = Fixture::single_manager().await;
    let without_ingress = service_error(&fixture, service_publishing("web", 80, Ingress)).await;
    assert!(without_ingress.contains("no ingress network exists"), "{without_ingress}");
    add_network(&fixture, "ingress", |spec| spec.ingress = true).await;
    fixture.api.create_service(service_publishing("web", 80, Ingress)).await.unwrap();
    for mode in [Ingress, Host] {
        let taken = service_error(&fixture, service_publishing("api", 80, mode)).await;
        assert!(taken.starts_with("port 80/tcp is already in use by service web"), "{taken}");
    }
    // Two services may share a port in host mode, because their tasks can run on different nodes.
    fixture.api.create_service(service_publishing("host1", 81, Host)).await.unwrap();
    fixture.api.create_service(service_publishing("host2", 81, Host)).await.unwrap();
    let removal = fixture.api.remove_network("ingress").await.unwrap_err();
    assert!(removal.to_string().contains("in use by service web"), "{removal}");
}

#[tokio::test]
async fn invalid_ports_are_rejected() {
    type Change = fn(&mut ServiceSpec);
    let table: [(Change, &str); 9] = [
        (
            |spec| spec.endpoint.mode = EndpointMode::Dnsrr,
            "can't be used with dnsrr mode: use mode=host",
        ),
        (
            |spec| {
                spec.endpoint.mode = EndpointMode::Dnsrr;
                spec.endpoint.affinity = Affinity::SourceIp;
            },
            "affinity can't be used with dnsrr mode",
        ),
        (|spec| spec.endpoint.ports[0].target_port = 0, "is required: use 1 to 65535"),
        (
            |spec| spec.endpoint.ports = vec![spec.endpoint.ports[0].clone(); 2],
            "duplicate published ports: 80/tcp",
        ),
        (
            |spec| spec.endpoint.ports[0].host_ip = "224.0.0.1".parse().ok(),
            "omit it to publish on all",
        ),
        (|spec| spec.endpoint.ports[0].interface = "a/b".into(), "is not a valid interface name"),
        (
            |spec| {
                spec.endpoint.ports[0].mode = PublishMode::Host;
                spec.endpoint.ports[0].prefer_local = true;
            },
            "omit prefer-local",
        ),
        (
            |spec| spec.task = service_on(&["host"]).task,
            "cannot publish ports through the routing mesh",
        ),
        (
            |spec| spec.endpoint.ports = vec![spec.endpoint.ports[0].clone(); 1025],
            "1025 ports exceed the limit of 1024",
        ),
    ];
    let fixture = Fixture::single_manager().await;
    add_network(&fixture, "ingress", |spec| spec.ingress = true).await;
    let valid = service_publishing("web", 80, PublishMode::Ingress);
    for (change, expected) in table {
        let mut spec = valid.clone();
        change(&mut spec);
        let error = service_error(&fixture, spec).await;
        assert!(error.contains(expected), "{error:?} does not contain {expected:?}");
    }
    fixture.api.create_service(valid).await.unwrap();
}
