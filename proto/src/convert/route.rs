//! Conversions of routes and their certificates.

use types::certificate::{AcmeAccount, Certificate, Failures, Issued, OpenOrder};
use types::route::{
    LoggedRequest, ProxySettings, ProxyStatus, RequestCounts, RequestReport, RouteList,
    RouteSettings, RouteStatus,
};

use super::message::messages;
use crate::{control, dispatcher, objects};

// `Domain = Message { fields }` generates the conversions in both directions; see `message.rs`.
// Decoding fails for an unset field of a `required` type. One of a `default` or `omitted` type
// decodes as `Default`, and `omitted` does not send that value. After `;` come renamed fields.
messages! {
    default RouteSettings = objects::RouteSettings {
        proxy, constraints, acme_directory, acme_root, acme_terms,
    }
    default ProxySettings = objects::ProxySettings { http_port, https_port, trusted_proxies }
    omitted RequestCounts = objects::RequestCounts {
        stable, stable_errors, candidate, candidate_errors,
    }
    required RequestReport = dispatcher::RequestReport {
        counted_since, elapsed, counts;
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
        time, duration, client, method, host, path, status, service,
    }
    required RouteStatus = control::RouteStatus {
        route, service, running_tasks, desired_tasks, not_before, not_after, next_order_at,
        certificate_problem, dns_problem,
    }
    required ProxyStatus = control::ProxyStatus { hostname, addr, is_down, problem }
}
