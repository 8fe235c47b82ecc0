//! Shard threads, rings, sockets and HTTP serving on monoio.
//!
//! This crate owns the thread of a shard and everything that blocks or waits on it: the runtime,
//! the sockets of clients and back ends, the rings between shards, the wake-up by other threads,
//! and the one loop ([`Driver`]) that turns the machine. It knows no rule: bytes go in as
//! [`jindou_core::effect::Event`]s and come out as [`jindou_core::effect::Effect`]s, and what is
//! not about connections or rings goes to an [`jindou_core::effect::Executor`].
//!
//! ```text
//!   start ─► shard-0 ─► ShardContext ─► Driver::run: gather ─► Machine::step ─► perform
//!            shard-1 ─► …                 │ Handle: push, request, listen, serve_http, add_source
//!            pinned, one runtime each     │ rings to every other shard; ShardWaker for lanes
//! ```
//!
//! - Nothing but rings, wake-ups, counters, the places of [`Admission`] and the doors of [`Homes`] is shared by threads.
//! - Every queue has a bound, and an answer when it is full: output (the connection is closed),
//!   inbox and rings (reading stops), connections (refused at accept).
//! - The crate works on io_uring and on epoll; [`probe`] says which.

mod admission;
mod client_tls;
mod conn;
mod conns;
mod counters;
mod driver;
mod handle;
mod homes;
mod http;
pub mod link;
mod listener;
mod mesh;
mod notify;
mod period;
mod pin;
mod pool;
mod probe;
mod read_quota;
mod readiness;
mod ring;
mod rt;
mod server_key;
mod settings;
mod shard_thread;
mod stop;
mod sys;
mod wake;

pub use crate::{
    admission::{Admission, Descriptors, PerAddress},
    client_tls::ClientTls,
    counters::{Counter, Counters, TurnDurations},
    driver::{Driver, Machine},
    handle::{Clock, Handle, Hold},
    homes::Homes,
    http::{HttpBody, HttpRequest, HttpResponse, HttpService, HttpSettings, LocalBoxFuture},
    link::{
        Gatekeeper, HelloInfo, Identity, LinkError, LinkInbound, LinkSettings, LinkStatus, LinkTls,
        Links, PemFile, Purpose, Refusal, RefusalCode, Responder, Secret, TlsError,
    },
    listener::{bind, raise_open_files},
    mesh::MeshSettings,
    period::pause_in_step_ms,
    pin::{allowed_cpus, fills, shard_count_default, take_short_turns, work_beside},
    probe::{DriverChoice, DriverKind, Probe, ProbeError, probe},
    ring::Ring,
    settings::NetSettings,
    shard_thread::{ShardContext, ShardError, Shards, ShardsSettings, start},
    stop::Stop,
    wake::ShardWaker,
};
