//! The request body and its validation. No error quotes a query, because errors are logged (G19).

use std::collections::BTreeMap;

use jindou_core::model::{
    id::Name,
    room::Credential,
    search::{FieldQuery, SearchFilter},
};
use serde_json::json;

use crate::{
    backend::{
        change::error::invalid,
        ids::{check_text, is_blank},
    },
    json::{Field, FieldErrors, Value, body},
    protocol::response::ApiError,
    request::ApiRequest,
    settings::ApiSettings,
};

const BODY_SIZE_MAX: usize = 256 << 10;
/// Fields in `payload`, and in `highlights`.
const FIELDS_MAX: usize = 8;
/// Characters in a field's name, and in its query.
const CHARS_MAX: usize = 256;
/// Parts in a field's name. Each one parses the payload again.
const DEPTH_MAX: usize = 8;
const TYPES_MAX: usize = 100;
const LIMIT_DEFAULT: usize = 20;
const CLIENT_LIMIT_MAX: usize = 200;
/// The highest `page` times `limit`.
const MATCHES_MAX: usize = 1_000;

body! {
    /// POST /plugins/wk.plugin.search/usersearch.
    SearchBody {
        uid: String,
        payload: Queries,
        payload_types: Vec<i64>,
        channel_id: String,
        channel_type: u8,
        from_uid: String,
        topic: String,
        start_time: i64,
        end_time: i64,
        page: u32,
        limit: i64,
        cursor: String,
        highlights: Vec<String>,
    }
}

/// The query of each field. As a [`Credential`], it appears in no parse error.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Queries(BTreeMap<String, Credential>);

impl Field for Queries {
    const KIND: &'static str = "map[string]string";

    fn schema() -> serde_json::Value {
        json!({"type": "object", "additionalProperties": String::schema()})
    }

    fn read(&mut self, value: Value<'_>, errors: &mut FieldErrors) {
        for (name, value) in errors.members(value, Self::KIND) {
            self.0.entry(name.decode()).or_default().read(value, errors);
        }
    }
}

/// A valid request.
pub(super) struct Input {
    pub(super) uid: Name,
    pub(super) filter: SearchFilter,
    /// As the user names it; empty for any.
    pub(super) channel_id: String,
    /// 0 for any.
    pub(super) channel_type: u8,
    /// From 1.
    pub(super) page: usize,
    pub(super) limit: usize,
    pub(super) cursor: String,
    /// Paths within the payload.
    pub(super) highlights: Vec<String>,
}

pub(super) fn parse(req: &ApiRequest) -> Result<SearchBody, ApiError> {
    if req.body.len() > BODY_SIZE_MAX {
        return Err(invalid(ApiError::TooLong { what: "the body", max: BODY_SIZE_MAX }));
    }
    req.parse_body().map_err(invalid)
}

impl Input {
    pub(super) fn new(
        settings: &ApiSettings,
        body: SearchBody,
        user: Option<&Name>,
    ) -> Result<Self, ApiError> {
        let uid = user.cloned().unwrap_or_else(|| body.uid.into());
        if is_blank(&uid) {
            return Err(invalid("uid is required"));
        }
        settings.check_uid("uid", &uid).map_err(invalid)?;
        settings.check_uid("from_uid", &body.from_uid).map_err(invalid)?;
        settings.check_channel(&body.channel_id, body.channel_type).map_err(invalid)?;
        check_text("topic", &body.topic).map_err(invalid)?;

        let queries = body.payload.0.into_iter().filter(|(_, query)| !is_blank(&query.0));
        let fields: Vec<FieldQuery> =
            queries.map(|(path, Credential(query))| FieldQuery { path, query }).collect();
        let in_payload = |name: &String| name.strip_prefix("payload.").unwrap_or(name).to_owned();
        let highlights: Vec<String> = body.highlights.iter().map(in_payload).collect();
        for (what, count, max) in [
            ("payload", fields.len(), FIELDS_MAX),
            ("highlights", highlights.len(), FIELDS_MAX),
            ("payload_types", body.payload_types.len(), TYPES_MAX),
        ] {
            if count > max {
                return Err(invalid(ApiError::TooMany { what, max }));
            }
        }
        let is_long = |text: &String| text.chars().count() > CHARS_MAX;
        if fields.iter().any(|field| is_long(&field.query)) {
            return Err(invalid(format_args!("a query is longer than {CHARS_MAX} characters")));
        }
        let mut paths = fields.iter().map(|field| &field.path).chain(&highlights);
        if paths.any(|path| is_long(path) || path.split('.').count() > DEPTH_MAX) {
            let limits = format!("{CHARS_MAX} characters or {DEPTH_MAX} levels");
            return Err(invalid(format_args!("a field name has more than {limits}")));
        }

        let limit = usize::try_from(body.limit).ok().filter(|n| (1..=MATCHES_MAX).contains(n));
        let limit_max = if user.is_some() { CLIENT_LIMIT_MAX } else { MATCHES_MAX };
        let limit = limit.unwrap_or(LIMIT_DEFAULT).min(limit_max);
        let page = if body.cursor.is_empty() { body.page.max(1) as usize } else { 1 };
        if page.saturating_mul(limit) > MATCHES_MAX {
            return Err(invalid(format_args!(
                "page times limit exceeds {MATCHES_MAX}; use cursor"
            )));
        }
        let filter = SearchFilter {
            fields,
            types: body.payload_types,
            from: body.from_uid,
            topic: body.topic,
            start_time: body.start_time.max(0),
            end_time: body.end_time.max(0),
        };
        let SearchBody { channel_id, channel_type, cursor, .. } = body;
        Ok(Self { uid, filter, channel_id, channel_type, page, limit, cursor, highlights })
    }
}
