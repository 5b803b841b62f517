//! The web console: shows a cluster in a browser, and changes it with the rights of the user who started it.
//!
//! The server renders every page. Each control is a link or a form that works without a script; `static/console.js`
//! only refreshes parts of a page, follows new records, continues searches, and sends forms without loading the whole
//! page.
//!
//! [`Console::answer`] checks a request (`guard`) and calls one of `pages`, which are functions from data to markup.
//! `activity` has the data of the charts. [`display`] formats and parses text, and [`transactions`] describes those for
//! which consumers wait, both also for the command line.
//!
//! This crate must not depend on a server crate: it is a client like any other.

mod activity;
mod chart;
pub mod display;
mod guard;
mod http;
mod pages;
mod peer;
mod search;
pub mod transactions;
mod value;
mod view;

pub use http::{ATTEMPT_TIMEOUT, CALL_TIMEOUT, Console, Settings, serve};
