//! Entry point of `gossipd`, which is in the crate `gossipd`.

fn main() -> std::process::ExitCode {
    gossipd::run(std::env::args_os().skip(1), env!("BUILD"))
}

sys::without_unwinder!();
