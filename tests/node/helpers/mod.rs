//! Mock servers and drivers shared by the node tests.

pub(crate) mod chat_pairs;
pub(crate) mod external_clients;
pub(crate) mod grpc_receiver;
pub(crate) mod http_receiver;
