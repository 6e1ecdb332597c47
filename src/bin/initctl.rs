//! Entry point of `initctl`. It has no Rust runtime, whose start takes a tenth of the time of a request.
#![no_main]

use std::ffi::{c_char, c_int};

/// Called by libc; the arguments are read from `std::env`.
#[unsafe(no_mangle)]
pub extern "C" fn main(_count: c_int, _arguments: *const *const c_char) -> c_int {
    initctl::run(std::env::args_os(), env!("BUILD")).into()
}

sys::without_unwinder!();
