//! The router's 403 responses. Each names its remedy, in the response and in the log.

use std::net::IpAddr;

use http::HeaderValue;

use super::{Api, matcher::RouteMatch, perimeter::Violation};
use crate::{
    auth::{Access, OperatorCredential},
    protocol::{
        error_code::ErrorCode,
        response::{ApiError, CAUSE},
        types::{HttpRequest, HttpResponse},
    },
};

const GUEST: &str = "guest sees only health, nodes, slots and charts: run `jindou manager login` on a node for an administrator link, or add a user to auth.users";
const USER: &str =
    "permission denied: grant it in auth.users, or run `jindou manager login` on a node";
const NO_TOKEN: &str = "permission denied: log in as a manager user, or set managerToken";
const NO_CREDENTIAL: &str = "permission denied: send the credential in the node's data directory (curl -H @operator.header), or set managerToken";

impl Api {
    pub(super) fn deny_outsider(&self, path: &str, violation: &Violation) -> HttpResponse {
        let remedy = violation.rule.to_string();
        self.record_denial(path, &violation.subject, &remedy);
        ApiError::Coded(ErrorCode::Forbidden, remedy).into_response()
    }

    pub(super) fn deny_guest(&self, path: &str, client: IpAddr) -> HttpResponse {
        self.record_denial(path, &client.to_string(), GUEST);
        ApiError::Coded(ErrorCode::Forbidden, GUEST.to_owned()).into_response()
    }

    pub(super) fn deny_user(&self, path: &str, client: IpAddr) -> HttpResponse {
        self.record_denial(path, &client.to_string(), USER);
        ApiError::Forbidden.into_response()
    }

    /// Denies a caller of the API port that has neither a login nor the manager token.
    pub(super) fn deny_tokenless(
        &self,
        head: &HttpRequest,
        found: &RouteMatch,
        path: &str,
        client: IpAddr,
    ) -> HttpResponse {
        let admits_operator = matches!(found, RouteMatch::Route(route, _) if matches!(route.access, Access::Write(_)));
        let operator = self.state.settings.operator.as_ref().filter(|_| admits_operator);
        let remedy = if operator.is_some() { NO_CREDENTIAL } else { NO_TOKEN };
        // Backends compare v2's message, so the remedy goes in a header.
        let mut response = ApiError::Forbidden.into_response();
        response.headers.insert(CAUSE, HeaderValue::from_static(remedy));
        if let Some(operator) = operator {
            operator.name_file(&mut response.headers);
            let given = head.headers.get(OperatorCredential::HEADER);
            if given.is_some_and(|value| value == OperatorCredential::UNKNOWN) {
                return response;
            }
        }
        self.record_denial(path, &client.to_string(), remedy);
        response
    }

    fn record_denial(&self, path: &str, subject: &str, remedy: &str) {
        self.state.settings.login.attempts.record_denied();
        self.state.log_rejection(path, subject, remedy);
    }
}
