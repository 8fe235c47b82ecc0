//! Room routes on the manager port.

use crate::{
    auth::{Access::Write, CHANNELS},
    backend::room::{
        self,
        input::{KickBody, RoomBody},
        routes::{KICK, ROOM},
    },
    manager::{audit, rooms},
    protocol::response::Status,
    route_spec::{Ports::Manager, get, post_manager, routes},
};

routes! { |api, req|
    get(Manager, "/manager/rooms", "The rooms with the most viewers")
        .with_error_codes()
        .returns::<rooms::ListJson>("listBusiestRooms") => rooms::list(api).await,
    get(Manager, "/manager/room", "A room's settings and status")
        .with("channel_id=show")
        .with_error_codes()
        .returns::<rooms::StatusJson<'_>>("getRoomAsManager") => rooms::status(api, req).await,
    post_manager(Write(CHANNELS), "/manager/room", "As /room")
        .audited("room_update", audit::room_update)
        .with_body::<RoomBody>(ROOM)
        .with_error_codes()
        .returns::<Status>("updateRoomAsManager") => room::update(api, req).await,
    post_manager(Write(CHANNELS), "/manager/room/kick", "As /room/kick")
        .audited("room_kick", audit::room_kick)
        .with_body::<KickBody>(KICK)
        .with_error_codes()
        .returns::<Status>("kickFromRoomAsManager") => room::kick(api, req).await,
}
