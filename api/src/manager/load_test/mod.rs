//! Load tests run from the manager (docs/reference/manager-api.md#load-tests). Registered testers are stored in
//! the metadata group. A node generates no load itself and contacts only the addresses in
//! `stressTesters`.

pub(crate) mod routes;
mod templates;

use futures::future::join_all;
use jindou_core::{
    request::{Reply, Request, Target},
    shard::METADATA_GROUP,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::{
    cluster::metadata_keys::Keys,
    json::{Raw, Verbatim, body, to_json},
    manager::dry_run::dry_run_action,
    protocol::response::{ApiError, ApiResult, json_response, ok},
    request::ApiRequest,
    state::ApiState,
};

/// The key prefix of testers, followed by the self-reported ID.
const KEY_PREFIX: &str = "tester/";
const TESTERS_MAX: usize = 32;
/// The longest name of a tester, in bytes.
const NAME_SIZE_MAX: usize = 512;
/// v2's status code for an unreachable tester.
const UNREACHABLE: u8 = 3;

const UNKNOWN: ApiError = ApiError::Static("压测机器不存在！");

body! {
    /// POST /stress/add.
    AddBody { addr: String, }
}

body! {
    /// POST /stress/remove, /stress/stop and /stress/report.
    TesterBody { no: String, }
}

body! {
    /// POST /stress/start. The tester validates the task.
    StartBody {
        no: String,
        online: i64,
        channels: Raw,
        p2p: Raw,
        user_prefix: String,
        channel_prefix: String,
    }
}

/// A tester as stored in the metadata group. Times are Unix ns.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Tester {
    #[serde(skip)]
    no: String,
    addr: String,
    created_at: i64,
    updated_at: i64,
}

#[derive(Serialize)]
struct TaskJson<'a> {
    online: i64,
    channels: Verbatim<'a>,
    p2p: Verbatim<'a>,
    user_prefix: &'a str,
    channel_prefix: &'a str,
}

/// The status that a tester reports, unchanged except for `no` and `addr`.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "LoadTester", extend("required" = ["no", "addr"]))]
#[schemars(extend("properties" = {"no": {"type": "string"}, "addr": {"type": "string"}}))]
struct TesterJson(Map<String, Value>);

/// The results that a tester reports, unchanged.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "LoadTestReport")]
struct ReportJson(Map<String, Value>);

/// The error for a failed request to a tester.
fn failed(cause: String) -> ApiError {
    ApiError::WithCause { text: "请求压测机失败！", cause }
}

/// Returns the matching `stressTesters` entry. No other address is ever contacted.
fn allowed<'a>(api: &'a ApiState, addr: &str) -> Result<&'a str, ApiError> {
    let wanted = addr.trim().trim_end_matches('/');
    let found = api.settings.testers.iter().find(|known| known.eq_ignore_ascii_case(wanted));
    found
        .map(String::as_str)
        .ok_or_else(|| failed(format!("{wanted:?} is not listed in stressTesters")))
}

/// Requests a JSON object from a tester, with POST if there is a body.
async fn request_tester(
    api: &ApiState,
    addr: &str,
    path: &str,
    body: Option<&[u8]>,
) -> Result<Map<String, Value>, ApiError> {
    let url = format!("{}{path}", allowed(api, addr)?);
    let body = body.map(|body| String::from_utf8_lossy(body).into_owned());
    let response = api.node.request_tester(url, body).await.map_err(failed)?;
    // v2's testers may return an empty body on start and stop.
    if response.trim().is_empty() {
        return Ok(Map::new());
    }
    serde_json::from_str(&response)
        .map_err(|error| failed(format!("invalid response from tester: {error}")))
}

async fn testers(api: &ApiState) -> Result<Vec<Tester>, ApiError> {
    let request = Request::ReadClusterKeys { prefix: KEY_PREFIX.to_owned() };
    let reply = api.node.request(Target::RaftGroup(METADATA_GROUP), request).await;
    let Reply::ClusterKeys(keys) = reply else {
        return Err(ApiError::from_reply(&reply, ""));
    };
    let read = |(key, value): &(String, bytes::Bytes)| {
        let tester: Tester = serde_json::from_slice(value).ok()?;
        Some(Tester { no: key.strip_prefix(KEY_PREFIX)?.to_owned(), ..tester })
    };
    Ok(keys.iter().filter_map(read).collect())
}

async fn tester(api: &ApiState, no: &str) -> Result<Tester, ApiError> {
    let mut known = testers(api).await?.into_iter();
    known.find(|tester| tester.no == no && !no.is_empty()).ok_or(UNKNOWN)
}

/// POST /stress/add.
pub(crate) async fn add(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let body: AddBody = req.parse_body()?;
    let addr = allowed(api, &body.addr)?;
    if let Some(response) = dry_run_action(req) {
        return response;
    }
    let server = to_json(&json!({ "server": api.settings.addresses.api_url }));
    let handshake = request_tester(api, addr, "/v1/exchange", Some(&server)).await?;
    let no = handshake.get("id").and_then(Value::as_str).unwrap_or_default();
    if no.is_empty() || no.len() > NAME_SIZE_MAX {
        return Err(failed("tester returned no valid ID".to_owned()));
    }
    let key = format!("{KEY_PREFIX}{no}");
    let updated_at = api.node.now().unix_ms.saturating_mul(1_000_000);
    let modify = |known: &Keys| {
        let before = known.get(&key).and_then(|value| serde_json::from_slice::<Tester>(value).ok());
        if before.is_none() && known.len() >= TESTERS_MAX {
            return Err(ApiError::Other(format!(
                "at most {TESTERS_MAX} testers can be registered"
            )));
        }
        let created_at = before.map_or(updated_at, |before| before.created_at);
        let tester = Tester { addr: addr.to_owned(), created_at, updated_at, ..Tester::default() };
        Ok(vec![(key.clone(), to_json(&tester).to_vec())])
    };
    api.update_cluster_keys(KEY_PREFIX, TESTERS_MAX, modify).await?;
    Ok(ok())
}

/// POST /stress/remove. An unknown tester is not an error.
pub(crate) async fn remove(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let body: TesterBody = req.parse_body()?;
    if let Some(response) = dry_run_action(req) {
        return response;
    }
    if body.no.len() <= NAME_SIZE_MAX {
        api.delete_cluster_key(&format!("{KEY_PREFIX}{}", body.no)).await?;
    }
    Ok(ok())
}

/// POST /stress/start.
pub(crate) async fn start(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let body: StartBody = req.parse_body()?;
    let tester = tester(api, &body.no).await?;
    if let Some(response) = dry_run_action(req) {
        return response;
    }
    let raw = |Raw(json): &Raw| match String::from_utf8_lossy(json) {
        json if json.is_empty() => "null".to_owned(),
        json => json.into_owned(),
    };
    let task = to_json(&TaskJson {
        online: body.online,
        channels: Verbatim(&raw(&body.channels)),
        p2p: Verbatim(&raw(&body.p2p)),
        user_prefix: &body.user_prefix,
        channel_prefix: &body.channel_prefix,
    });
    request_tester(api, &tester.addr, "/v1/stress/start", Some(&task)).await?;
    Ok(ok())
}

/// POST /stress/stop.
pub(crate) async fn stop(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let body: TesterBody = req.parse_body()?;
    let tester = tester(api, &body.no).await?;
    if let Some(response) = dry_run_action(req) {
        return response;
    }
    request_tester(api, &tester.addr, "/v1/stress/stop", Some(b"")).await?;
    Ok(ok())
}

/// POST /stress/report: passes through the tester's results.
pub(crate) async fn report(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let body: TesterBody = req.parse_body()?;
    let tester = tester(api, &body.no).await?;
    let report = request_tester(api, &tester.addr, "/v1/stress/report", None).await?;
    Ok(json_response(&ReportJson(report)))
}

/// GET /stress/infoList: the status of each tester.
pub(crate) async fn list(api: &ApiState) -> ApiResult {
    let testers = testers(api).await?;
    let infos = join_all(testers.iter().map(async |tester| {
        let result = request_tester(api, &tester.addr, "/v1/systemInfo", None).await;
        let mut info = result.unwrap_or_else(|error| unreachable_info(&error.cause()));
        // Use the stored values, by which the other routes identify the tester.
        info.insert("no".to_owned(), tester.no.as_str().into());
        info.insert("addr".to_owned(), tester.addr.as_str().into());
        TesterJson(info)
    }));
    Ok(json_response(&infos.await))
}

/// v2's status object for an unreachable tester, with the reason.
fn unreachable_info(reason: &str) -> Map<String, Value> {
    let numbers =
        ["cpu_percent", "cpu_core", "memory_total", "memory_free", "memory_used", "memory_percent"];
    let texts = [
        "cpu_percent",
        "memory_total",
        "memory_free",
        "memory_used",
        "memory_percent",
        "task_duration",
    ];
    let numbers = numbers.iter().map(|name| ((*name).to_owned(), json!(0)));
    let texts = texts.iter().map(|name| (format!("{name}_desc"), json!("")));
    let task = json!({ "online": 0, "channels": null, "p2p": null, "user_prefix": "", "channel_prefix": "" });
    let others = [
        ("desc", json!(reason)),
        ("status", json!(UNREACHABLE)),
        ("task", task),
        ("task_duration", json!(0)),
    ];
    let others = others.into_iter().map(|(name, value)| (name.to_owned(), value));
    numbers.chain(texts).chain(others).collect()
}

#[cfg(test)]
mod tests;
