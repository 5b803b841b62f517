//! Runs the target of `varve-fuzz` that the environment variable `VARVE_FUZZ_TARGET` names.

#![no_main]

use std::sync::LazyLock;
use varve_fuzz::{TARGETS, Target};

static TARGET: LazyLock<Target> = LazyLock::new(|| {
    let wanted = std::env::var("VARVE_FUZZ_TARGET").unwrap_or_default();
    let found = TARGETS.iter().find(|(name, _)| *name == wanted);
    found.expect("set VARVE_FUZZ_TARGET to the name of a directory in crates/varve-fuzz/seeds").1
});

libfuzzer_sys::fuzz_target!(|data: &[u8]| TARGET(data));
