//! Dry runs of admin actions: `/manager/plan/…` (docs/reference/manager-api.md#dry-runs).

use serde::Serialize;
use serde_json::{Value, json};

use crate::{
    protocol::{
        response::{ApiError, ApiResult, json_response},
        types::HttpResponse,
    },
    request::{AdminAction, ApiRequest, DryRun},
};

#[derive(Serialize)]
struct PlanJson<'a> {
    plan: &'a [Value],
    possible: bool,
    why_not: Option<String>,
    right: &'a str,
}

impl DryRun {
    fn response(self, plan: &[Value], why_not: Option<String>) -> HttpResponse {
        json_response(&PlanJson {
            plan,
            possible: why_not.is_none(),
            why_not,
            right: self.permission,
        })
    }

    /// The response for an action that would be rejected.
    pub(crate) fn rejected(self, error: &ApiError) -> HttpResponse {
        self.response(&[], Some(error.to_string()))
    }
}

/// The response listing `steps` if the request is a dry run, otherwise `None`.
pub(crate) fn dry_run_steps(req: &ApiRequest, steps: &[Value]) -> Option<ApiResult> {
    Some(Ok(req.dry_run?.response(steps, None)))
}

/// Like [`dry_run_steps`], for a single step described as in the audit log.
pub(crate) fn dry_run_action(req: &ApiRequest) -> Option<ApiResult> {
    let AdminAction { name, describe, .. } = req.dry_run?.action;
    let (target, detail) = describe(req);
    dry_run_steps(req, &[json!({"what": name, "target": target, "detail": detail})])
}
