//! Compatibility routes for v2's per-channel Raft groups. Here a channel has no group of its own:
//! it starts and moves with its slot.

use super::MigrateBody;
use crate::{
    api::Call,
    response::{ApiResult, Refusal, ok},
};

/// Rejects a path with an invalid channel type.
fn check_channel(call: &Call) -> Result<(), Refusal> {
    let kind = call.params.text("type").parse::<u8>();
    kind.map(drop).map_err(|_| Refusal::Rule("channel_type: expected a number from 0 to 255"))
}

/// POST /cluster/channels/:id/:type/start and /stop. v2's stop unloads a channel until its next
/// use, which cache eviction does automatically here.
pub(crate) fn start_or_stop(call: &Call) -> ApiResult {
    check_channel(call)?;
    Ok(ok())
}

/// POST /cluster/channels/:id/:type/migrate.
pub(crate) fn migrate(call: &Call) -> ApiResult {
    check_channel(call)?;
    let body: MigrateBody = call.read()?;
    if body.migrate_from == 0 || body.migrate_to == 0 {
        return Err(Refusal::Rule("migrateFrom or migrateTo is 0"));
    }
    if body.migrate_from == body.migrate_to {
        return Err(Refusal::Rule("migrateFrom is equal to migrateTo"));
    }
    Err(Refusal::Rule("a channel moves with its slot: POST /cluster/slots/:id/migrate"))
}
