//! Dry runs of admin actions: `/manager/plan/…` (docs/http-api.md#plans).

use serde::Serialize;
use serde_json::{Value, json};

use crate::{
    api::Call,
    audit::Act,
    http::HttpResponse,
    response::{ApiResult, Refusal, value},
};

/// An action that is only to be described.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Planned {
    /// The permission that the action requires.
    pub(crate) right: &'static str,
    pub(crate) act: Act,
}

#[derive(Serialize)]
struct PlanJson<'a> {
    plan: &'a [Value],
    possible: bool,
    why_not: Option<String>,
    right: &'a str,
}

impl Planned {
    fn answer(self, plan: &[Value], why_not: Option<String>) -> HttpResponse {
        value(&PlanJson { plan, possible: why_not.is_none(), why_not, right: self.right })
    }

    /// The response for an action that would be rejected.
    pub(crate) fn refused(self, refusal: &Refusal) -> HttpResponse {
        self.answer(&[], Some(refusal.to_string()))
    }
}

/// The response listing `steps` if the request is a dry run, otherwise `None`.
pub(crate) fn plan(call: &Call, steps: &[Value]) -> Option<ApiResult> {
    Some(Ok(call.plan_of?.answer(steps, None)))
}

/// Like [`dry_run_steps`], for a single step described as in the audit log.
pub(crate) fn plan_act(call: &Call) -> Option<ApiResult> {
    let Act { name, tell } = call.plan_of?.act;
    let (target, detail) = tell(call);
    plan(call, &[json!({"what": name, "target": target, "detail": detail})])
}
