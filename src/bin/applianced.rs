//! Entry point of `applianced`, which is in the crate `applianced`.

fn main() -> std::process::ExitCode {
    node::clock::set_source_time(option_env!("SOURCE_TIME"));
    applianced::command(std::env::args_os())
}
