//! Tests of the codec.

mod messages;
mod reference;
mod sample;
#[allow(dead_code, reason = "only the build script reads some of the fields")]
#[path = "../../build/table.rs"]
mod table;
mod untrusted;
