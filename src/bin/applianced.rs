//! Entry point of `applianced`, which is in `clusteros_init::applianced`.

fn main() -> std::process::ExitCode {
    clusteros_init::applianced::command(std::env::args_os())
}
