//! Applies the per-address limit to connections that arrive through a proxy.

use std::net::IpAddr;

use jindou_core::model::id::ConnId;

use super::ConnTable;

impl ConnTable {
    /// Counts a connection against its client address. Aborts it and returns `false` if the address
    /// is at its limit.
    pub(crate) fn set_client_address(&mut self, id: ConnId, client: IpAddr) -> bool {
        let is_allowed = self.get(id).is_none_or(|conn| conn.permit.count_for(client));
        if !is_allowed {
            self.counters.rejected.add(1);
            self.kill(id);
        }
        is_allowed
    }
}
