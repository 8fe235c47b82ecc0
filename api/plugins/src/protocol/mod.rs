//! The wire protocol of v2.2.5's plugin SDK: framing and Protocol Buffers messages.

pub mod frame;
pub mod messages;
