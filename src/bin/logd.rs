//! Entry point of `logd`, which is in the crate `logd`.
use std::process::ExitCode;

#[cfg(target_env = "musl")]
#[global_allocator]
static ALLOCATOR: sys::allocator::Caching = sys::allocator::Caching;

fn main() -> ExitCode {
    logd::run(std::env::args_os().skip(1))
}

sys::without_unwinder!();
