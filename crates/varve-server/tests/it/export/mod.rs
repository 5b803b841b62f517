//! Tests of the exported data.

mod files;
mod otlp;
mod text;
