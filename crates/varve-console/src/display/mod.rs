//! Functions for the command line and the console: text that people read and type.
//!
//! - [`text`], [`time`]: sizes, durations, counts and times as text.
//! - [`position`]: where to start and stop reading, as in `--from` and `--until`.
//! - [`topics`], [`groups`]: states in words, and numbers that are calculated from the answers of a server.
//!
//! This module must not print anything or call a server, and must not depend on flags, terminals or HTML.

pub mod groups;
pub mod position;
pub mod text;
pub mod time;
pub mod topics;
