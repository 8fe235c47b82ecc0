//! Room routes for backends.

use crate::{
    backend::room::{
        self,
        input::{KickBody, RoomBody},
    },
    protocol::response::Status,
    route_spec::{Ports::Api, get, post, routes},
};

pub(crate) const ROOM: &str = r#"{"channel_id":"show","rate":20,"slow_mode":5,"backlog":10}"#;
pub(crate) const KICK: &str = r#"{"channel_id":"show","uids":["u1"],"seconds":600}"#;

routes! { |api, req|
    post("/room", "Create a room, or update its settings")
        .with_body::<RoomBody>(ROOM)
        .with_error_codes()
        .returns::<Status>("updateRoom") => room::update(api, req).await,
    get(Api, "/room", "A room's settings and viewer count")
        .with("channel_id=show")
        .with_error_codes()
        .returns::<room::RoomJson<'_>>("getRoom") => room::get(api, req).await,
    post("/room/kick", "Remove users' viewers and bar them")
        .with_body::<KickBody>(KICK)
        .with_error_codes()
        .returns::<Status>("kickFromRoom") => room::kick(api, req).await,
}
