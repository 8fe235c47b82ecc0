//! Runs the handler of a client route for an authenticated user.

use http::HeaderValue;
use jindou_core::request::Principal;

use super::{
    check_channel,
    gate::Grant,
    limits::UserPermit,
    routes::{ClientRoute, Rule},
};
use crate::{
    backend::change::{error::unavailable, input::parse},
    protocol::{
        error_code::ErrorCode,
        response::{ApiError, ApiResult, CONTENT_EPOCH},
    },
    request::ApiRequest,
    safeguards,
    state::Messaging,
};

/// An authenticated request that is within its user's limits.
pub(crate) struct ClientCall {
    pub(crate) route: &'static ClientRoute,
    pub(crate) principal: Principal,
    pub(crate) permit: UserPermit,
}

impl ClientCall {
    pub(crate) async fn run(&self, api: &Messaging, req: &ApiRequest) -> ApiResult {
        let ClientRoute { spec, rule, handler } = *self.route;
        // Searches have their own limit, and must leave room for the user's syncs.
        let is_sync = !rule.has_channel() && rule != Rule::Search;
        let _running = self.permit.start(|| api.node.now().mono_ms, is_sync).await?;
        let _reservation = api.admit_client(req.body.len(), !rule.has_channel()).await?;
        api.pace_client().await?;
        safeguards::check(spec.path, spec.body.as_ref().map(|body| body.kind), req)?;
        if rule.has_channel() {
            check_channel(&parse(req)?)?;
        }
        // Read first, so that content is never labelled with a later epoch than its own.
        let epoch = spec.has_content_epoch.then(|| api.node.content_epoch());
        let api = api.for_client(Grant { principal: self.principal.clone(), rule });
        let mut response = match handler(&api, req).await {
            // The user left one of the channels during the request. A retry omits it.
            Err(ApiError::Coded(ErrorCode::Forbidden, _)) if !rule.has_channel() => {
                return Err(unavailable("a membership changed during the request"));
            }
            result => result?,
        };
        response.headers.extend(epoch.map(|epoch| (CONTENT_EPOCH, HeaderValue::from(epoch))));
        Ok(response)
    }
}
