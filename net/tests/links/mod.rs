//! Links between nodes: ordering, failures, rejections and limits.

mod cluster;
mod congestion;
mod failures;
mod handshake;
mod names;
mod relay;
mod tls;
mod traffic;
