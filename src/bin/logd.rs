//! Entry point of `logd`, which is in the crate `logd`.
use std::process::ExitCode;

fn main() -> ExitCode {
    logd::run(std::env::args_os().skip(1))
}

sys::without_unwinder!();
