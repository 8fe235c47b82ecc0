//! A user's search of their own chats (docs/develop/search.md).
//!
//! There is no index. This node selects the channels (`scope`), has their leaders scan them within a
//! budget (`scan`), and merges the matches (`ranking`). Leaders check read access in every step.

mod cursor;
mod input;
mod ranking;
mod response;
mod running;
mod scan;
mod scope;
#[cfg(test)]
mod tests;

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use jindou_core::protocol::search::Matcher;

pub use self::running::Searches;
use self::{cursor::Cursor, input::Input, ranking::Ranking};
pub(crate) use self::{input::SearchBody, response::SearchResponse};
use crate::{
    backend::{change::error::invalid, plugin::host},
    json,
    protocol::{
        error_code::ErrorCode,
        response::{ApiError, ApiResult, json_response},
    },
    request::ApiRequest,
    settings::ApiSettings,
    state::{ApiState, Messaging},
};

pub(crate) const PATH: &str = "/plugins/wk.plugin.search/usersearch";
pub(crate) const SUMMARY: &str = "Search a user's messages";
pub(crate) const EXAMPLE: &str =
    r#"{"uid":"u1","payload":{"content":"hello"},"highlights":["payload.content"],"limit":20}"#;

/// The plugin that [`PATH`] names.
const PLUGIN: &str = "wk.plugin.search";
/// The rest of [`PATH`], which that plugin serves.
const PLUGIN_PATH: &str = "usersearch";

/// [`search`] on the API port, unless the plugin is installed.
pub(crate) async fn search_or_forward(api: &ApiState, req: &ApiRequest) -> ApiResult {
    // Forwarding also checks the caller's permission to read payloads.
    if let Some(response) = host::try_forward(api, req, PLUGIN, PLUGIN_PATH).await? {
        api.warn_rate_limited(
            "wk.plugin.search serves searches and retains recalled, deleted and erased content; \
             uninstall it to use the built-in search",
        );
        return Ok(response);
    }
    search(api, req).await
}

/// POST /plugins/wk.plugin.search/usersearch.
pub(crate) async fn search(api: &Messaging, req: &ApiRequest) -> ApiResult {
    if api.settings.search_scan_max == 0 {
        return Err(ApiError::Coded(ErrorCode::NotFound, "search is disabled".to_owned()));
    }
    let input = Input::new(&api.settings, input::parse(req)?, api.client_uid())?;
    let searches = &api.settings.searches;
    let running = searches.start(&input.uid)?;
    let _guard = running.user_lock.lock().await;
    let started_ms = api.node.now().mono_ms;
    let result = run(api, &input).await;
    let elapsed_ms = api.node.now().mono_ms.saturating_sub(started_ms);
    searches.durations.record(Duration::from_millis(elapsed_ms));
    let response = result?;
    searches.partial.fetch_add(response.partial.into(), Relaxed);
    Ok(json_response(&response))
}

async fn run(api: &Messaging, input: &Input) -> Result<SearchResponse, ApiError> {
    let epoch = api.node.content_epoch();
    let cursor = Cursor::decode(&input.cursor, &input.uid, epoch)
        .ok_or_else(|| invalid("cursor is malformed, outdated or belongs to another user"))?;
    let (mut chats, unstarted) = scope::select(api, input, &cursor).await?;
    let mut ranking = Ranking::new(input.page * input.limit);
    let cost = scan::run(api, input, &mut chats, &mut ranking).await?;
    let is_unfinished = unstarted.is_some() || chats.iter().any(scope::Chat::is_open);
    let messages = response::render(api, input, &mut chats, &mut ranking).await?;
    let positions = chats.iter().filter_map(scope::Chat::position).collect();
    Ok(SearchResponse {
        total: chats.iter().map(|chat| chat.found).sum(),
        page: input.page,
        limit: input.limit,
        cost,
        partial: is_unfinished || ranking.is_shortened,
        next_cursor: Cursor { positions, unstarted }.encode(&input.uid, epoch),
        messages,
    })
}

/// Fuzzes a request body, a cursor and a payload, separated by zero bytes.
pub(crate) fn fuzz(bytes: &[u8]) {
    let mut parts = bytes.split(|byte| *byte == 0);
    let mut part = || parts.next().unwrap_or_default();
    let (body, cursor, payload) = (part(), part(), part());
    let _ = Cursor::decode(&String::from_utf8_lossy(cursor), "u", 0);
    let _ = Cursor::from_bytes(cursor);
    let Ok(body) = json::read(body, 1_000) else { return };
    let Ok(input) = Input::new(&ApiSettings::default(), body, Some(&"u".into())) else { return };
    let matcher = Matcher::new(&input.filter);
    if matcher.matches(payload, None, &mut 0) {
        let marked = matcher.highlight(&String::from_utf8_lossy(payload), &input.highlights);
        let is_json = serde_json::from_str::<serde::de::IgnoredAny>(&marked).is_ok();
        assert!(is_json, "highlighting broke a payload");
    }
}
