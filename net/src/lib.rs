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
mod client;
mod counters;
mod http;
mod idle_list;
pub mod link;
mod listener;
mod mesh;
mod runtime;
mod settings;
mod sys;
mod tls;

pub use crate::{
    admission::{Admission, FdLimit, PerAddressLimit},
    client::shard_affinity::ShardAffinity,
    counters::{Counter, Counters, TurnDurations},
    http::{
        HttpBody, HttpConnection, HttpRequest, HttpResponse, HttpService, HttpSettings,
        LocalBoxFuture,
    },
    link::{
        ClusterSecret, Gatekeeper, HelloInfo, Identity, LinkError, LinkInbound, LinkRejection,
        LinkSettings, LinkStatus, LinkTls, Links, PemFile, Purpose, RejectionCode, Responder,
        TlsError,
    },
    listener::{bind::bind, raise_open_files},
    mesh::MeshSettings,
    runtime::{
        cpu_affinity::{
            allowed_cpus, make_background_thread, shard_count_default, use_short_time_slices,
            uses_all_cpus,
        },
        cpu_topology::pinning_order,
        driver::{Driver, Machine},
        handle::{Clock, DrainGuard, Handle},
        probe::{DriverChoice, DriverKind, Probe, ProbeError, probe},
        shard_thread::{ShardContext, ShardError, Shards, ShardsSettings, start},
        shutdown::Stop,
        uring_size::UringSize,
        wake::ShardWaker,
    },
    settings::NetSettings,
    tls::{client::ClientTls, expiry::ExpiryLog, tls_provider, validity::Validity},
};
