//! Tests of the `varve` program, each with separate servers on free ports.
#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod acl;
mod backup;
mod certs;
mod cluster;
mod config;
mod console;
mod contexts;
mod crash;
mod debug;
mod dev;
mod errors;
mod exit_codes;
mod export;
mod faults;
mod gossip_key;
mod open_files;
mod pki;
mod produce_consume;
mod shell;
mod support;
mod telemetry;
mod tls;
mod topics;
mod transactions;
mod users;
mod verify;
