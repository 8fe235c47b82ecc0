//! Compatibility routes for v2's per-channel Raft groups. Here a channel has no group of its own:
//! it starts and moves with its slot.

use super::MigrateBody;
use crate::{
    protocol::response::{ApiError, ApiResult, ok},
    request::ApiRequest,
};

/// Rejects a path with an invalid channel type.
fn check_channel(req: &ApiRequest) -> Result<(), ApiError> {
    let kind = req.params.text("type").parse::<u8>();
    kind.map(drop).map_err(|_| ApiError::Static("channel_type: expected a number from 0 to 255"))
}

/// POST /cluster/channels/:id/:type/start and /stop. v2's stop unloads a channel until its next
/// use, which cache eviction does automatically here.
pub(crate) fn start_or_stop(req: &ApiRequest) -> ApiResult {
    check_channel(req)?;
    Ok(ok())
}

/// POST /cluster/channels/:id/:type/migrate.
pub(crate) fn migrate(req: &ApiRequest) -> ApiResult {
    check_channel(req)?;
    let body: MigrateBody = req.parse_body()?;
    if body.migrate_from == 0 || body.migrate_to == 0 {
        return Err(ApiError::Static("migrateFrom or migrateTo is 0"));
    }
    if body.migrate_from == body.migrate_to {
        return Err(ApiError::Static("migrateFrom is equal to migrateTo"));
    }
    Err(ApiError::Static("a channel moves with its slot: POST /cluster/slots/:id/migrate"))
}
