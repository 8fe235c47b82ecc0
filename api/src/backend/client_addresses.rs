//! Client connection addresses: /route and /route/batch (docs/reference/http-api.md#system). Each node
//! returns its own, because any node accepts any user.

use schemars::JsonSchema;
use serde::Serialize;

use crate::{
    protocol::response::{ApiError, ApiResult, json_response},
    request::ApiRequest,
    state::ApiState,
};

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Addresses")]
pub(crate) struct AddressesJson<'a> {
    tcp_addr: &'a str,
    ws_addr: &'a str,
    wss_addr: &'a str,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "BatchAddresses")]
pub(crate) struct BatchAddressesJson<'a> {
    #[serde(flatten)]
    addresses: AddressesJson<'a>,
    uids: Option<Vec<String>>,
}

fn addresses<'a>(api: &'a ApiState, req: &ApiRequest) -> AddressesJson<'a> {
    let own = &api.settings.addresses;
    if req.query.signed("intranet") == 1 {
        return AddressesJson { tcp_addr: &own.intranet_tcp, ws_addr: "", wss_addr: "" };
    }
    AddressesJson { tcp_addr: &own.tcp, ws_addr: &own.ws, wss_addr: &own.wss }
}

/// GET /route.
pub(crate) fn route(api: &ApiState, req: &ApiRequest) -> ApiResult {
    Ok(json_response(&addresses(api, req)))
}

/// POST /route/batch: one element, with the uids of the body.
pub(crate) fn batch(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let uids: Option<Vec<String>> = req.parse_body().map_err(ApiError::bad_body)?;
    api.settings.check_count("uids", uids.as_ref().map_or(0, Vec::len))?;
    Ok(json_response(&[BatchAddressesJson { addresses: addresses(api, req), uids }]))
}
