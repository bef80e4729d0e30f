//! Conversions of routes and their certificates.

use types::certificate::{AcmeAccount, Certificate, Failures, Issued, OpenOrder};
use types::route::{
    DnsSettings, FailingRoute, LoggedRequest, ProxySettings, ProxyStatus, RequestCounts,
    RequestFailure, RequestReport, RouteList, RouteSettings, RouteStatus,
};

use super::ConvertError;
use super::field::Field;
use super::message::messages;
use crate::objects::request_failure::Kind;
use crate::{control, dispatcher, objects};

// `Domain = Message { fields }` generates the conversions in both directions; see `message.rs`.
// Decoding fails for an unset field of a `required` type. One of a `default` or `omitted` type
// decodes as `Default`, and `omitted` does not send that value. After `;` come renamed fields.
messages! {
    default RouteSettings = objects::RouteSettings {
        proxy, constraints, acme_directory, acme_root, acme_terms, acme_dns,
    }
    required DnsSettings = objects::DnsSettings {
        provider, image, secret, domain, resolvers, is_proven, is_lego_5,
    }
    default ProxySettings = objects::ProxySettings { http_port, https_port, trusted_proxies }
    omitted RequestCounts = objects::RequestCounts {
        stable, stable_errors, candidate, candidate_errors,
    }
    required RequestReport = dispatcher::RequestReport {
        counted_since, elapsed, counts;
        service = service_id
    }
    required FailingRoute = objects::FailingRoute {
        route, period, requests, failed, failure, task;
        service = service_id
    }
    required AcmeAccount = objects::AcmeAccount { key, thumbprint }
    required Certificate = objects::Certificate {
        id, meta, host, directory, addresses, issued, order, failures,
    }
    required Issued = objects::IssuedCertificate {
        pem, not_before, not_after, renew_at, ask_at, directory,
    }
    required OpenOrder = objects::OpenOrder { url, key }
    omitted Failures = objects::OrderFailures {
        count, first_at, recent, error, next_at, retry_after,
    }
    required RouteList = control::ListRoutesResponse { routes, proxies, settings }
    required LoggedRequest = crate::containers::LoggedRequest {
        time, duration, client, method, host, path, status, service, task,
    }
    required ProxyStatus = control::ProxyStatus { hostname, addr, is_down, is_disconnected, problem }
}

impl Field<control::RouteStatus> for RouteStatus {
    fn encode(&self) -> control::RouteStatus {
        control::RouteStatus {
            route: self.route.encode(),
            full_route: None,
            service: self.service.clone(),
            running_tasks: self.running_tasks.encode(),
            desired_tasks: self.desired_tasks.encode(),
            not_before: self.not_before.encode(),
            not_after: self.not_after.encode(),
            next_order_at: self.next_order_at.encode(),
            certificate_problem: self.certificate_problem.clone(),
            dns_problem: self.dns_problem.clone(),
        }
    }

    fn decode(message: control::RouteStatus) -> Result<Self, ConvertError> {
        Ok(Self {
            // previous release: its managers send some options only in `full_route`.
            route: super::decode("route", message.full_route.unwrap_or(message.route))?,
            service: message.service,
            running_tasks: super::decode("running_tasks", message.running_tasks)?,
            desired_tasks: super::decode("desired_tasks", message.desired_tasks)?,
            not_before: super::decode("not_before", message.not_before)?,
            not_after: super::decode("not_after", message.not_after)?,
            next_order_at: super::decode("next_order_at", message.next_order_at)?,
            certificate_problem: message.certificate_problem,
            dns_problem: message.dns_problem,
        })
    }
}

impl From<&[FailingRoute]> for dispatcher::FailingRoutes {
    fn from(reports: &[FailingRoute]) -> Self {
        Self { routes: reports.iter().map(Into::into).collect(), relayed: vec![] }
    }
}

impl From<&[FailingRoute]> for control::ListFailingRoutesResponse {
    fn from(reports: &[FailingRoute]) -> Self {
        let dispatcher::FailingRoutes { routes, relayed } = reports.into();
        Self { routes, relayed }
    }
}

impl dispatcher::FailingRoutes {
    pub fn into_routes(self) -> impl Iterator<Item = Result<FailingRoute, ConvertError>> {
        // previous release: its daemons send the reports of untrusted relays only in `relayed`.
        self.routes.into_iter().chain(self.relayed).map(TryInto::try_into)
    }
}

impl control::ListFailingRoutesResponse {
    pub fn into_routes(self) -> Result<Vec<FailingRoute>, ConvertError> {
        let Self { routes, relayed } = self;
        dispatcher::FailingRoutes { routes, relayed }.into_routes().collect()
    }
}

/// A reason that only a later release knows decodes as `Unknown`.
impl Field<Option<objects::RequestFailure>> for RequestFailure {
    fn encode(&self) -> Option<objects::RequestFailure> {
        let mut relay = None;
        let (kind, status) = match *self {
            Self::Unknown => (Kind::Unknown, 0),
            Self::Status(status) => (Kind::Status, status),
            Self::NoResponse => (Kind::NoResponse, 0),
            Self::ExpectsTls => (Kind::ExpectsTls, 0),
            Self::Unreachable => (Kind::Unreachable, 0),
            Self::NoTask => (Kind::NoTask, 0),
            Self::Overloaded => (Kind::Overloaded, 0),
            Self::Timeout => (Kind::Timeout, 0),
            Self::Abandoned => (Kind::Abandoned, 0),
            Self::MissingPasswords => (Kind::MissingPasswords, 0),
            Self::UntrustedRelay(address) => {
                relay = Some(address);
                (Kind::UntrustedRelay, 0)
            }
        };
        Some(objects::RequestFailure {
            kind: kind.into(),
            status: status.into(),
            relay: relay.encode(),
        })
    }

    fn decode(message: Option<objects::RequestFailure>) -> Result<Self, ConvertError> {
        let failure = message.unwrap_or_default();
        Ok(match failure.kind() {
            Kind::Unknown => Self::Unknown,
            Kind::Status => Self::Status(super::decode("status", failure.status)?),
            Kind::NoResponse => Self::NoResponse,
            Kind::ExpectsTls => Self::ExpectsTls,
            Kind::Unreachable => Self::Unreachable,
            Kind::NoTask => Self::NoTask,
            Kind::Overloaded => Self::Overloaded,
            Kind::Timeout => Self::Timeout,
            Kind::Abandoned => Self::Abandoned,
            Kind::MissingPasswords => Self::MissingPasswords,
            Kind::UntrustedRelay => Self::UntrustedRelay(super::decode("relay", failure.relay)?),
        })
    }
}
