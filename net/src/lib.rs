//! Shard threads, inter-shard rings, sockets and the HTTP server, on monoio.
//!
//! This crate owns each shard's thread and everything that blocks or waits on it: the runtime,
//! client and backend sockets, the rings between shards, cross-thread wake-ups and the event loop
//! ([`Driver`]). It contains no messaging logic: bytes enter as [`jindou_core::effect::Event`]s and
//! leave as [`jindou_core::effect::Effect`]s. Effects that concern neither connections nor rings go
//! to an [`jindou_core::effect::Executor`].
//!
//! ```text
//!   start ─► shard-0 ─► ShardContext ─► Driver::run: wait ─► Machine::step ─► perform
//!            shard-1 ─► …                 │ Handle: push, request, listen, serve_http, add_source
//!            pinned, one runtime each     │ rings to other shards; ShardWaker for storage threads
//! ```
//!
//! - Threads share only rings, wakers, counters, [`Admission`] permits and the queues of
//!   [`ShardAffinity`].
//! - Every queue is bounded and has an overflow policy: output (disconnect), inbox and rings (stop
//!   reading), connections (reject at accept).
//! - The crate runs on io_uring or epoll; [`probe`] selects the driver.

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
