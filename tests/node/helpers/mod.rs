//! Mock servers and drivers shared by the node tests.

mod chat_pairs;
mod external_clients;
mod grpc_receiver;
mod http_receiver;
