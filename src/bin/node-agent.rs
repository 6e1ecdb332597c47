//! Entry point of `node-agent`, which is in the crate `agent`.

fn main() -> std::process::ExitCode {
    node::clock::set_source_time(option_env!("SOURCE_TIME"));
    node::commit::set(option_env!("SOURCE_COMMIT"));
    agent::command(std::env::args_os().skip(1), env!("BUILD"))
}
