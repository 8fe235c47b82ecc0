//! Client connection addresses: /route and /route/batch (docs/http-api.md#system). Each node
//! returns its own, because any node accepts any user.

use serde::Serialize;

use crate::{
    api::{Api, Call},
    response::{ApiResult, Refusal, value},
};

#[derive(Serialize)]
struct Addresses<'a> {
    tcp_addr: &'a str,
    ws_addr: &'a str,
    wss_addr: &'a str,
}

#[derive(Serialize)]
struct Batch<'a> {
    #[serde(flatten)]
    addresses: Addresses<'a>,
    uids: Option<Vec<String>>,
}

fn addresses<'a>(api: &'a Api, call: &Call) -> Addresses<'a> {
    let own = &api.settings.addresses;
    if call.query.signed("intranet") == 1 {
        return Addresses { tcp_addr: &own.intranet_tcp, ws_addr: "", wss_addr: "" };
    }
    Addresses { tcp_addr: &own.tcp, ws_addr: &own.ws, wss_addr: &own.wss }
}

/// GET /route.
pub(crate) fn route(api: &Api, call: &Call) -> ApiResult {
    Ok(value(&addresses(api, call)))
}

/// POST /route/batch: one element, with the uids of the body.
pub(crate) fn batch(api: &Api, call: &Call) -> ApiResult {
    let uids: Option<Vec<String>> = call.read().map_err(Refusal::bad_body)?;
    api.settings.check_count("uids", uids.as_ref().map_or(0, Vec::len))?;
    Ok(value(&[Batch { addresses: addresses(api, call), uids }]))
}
