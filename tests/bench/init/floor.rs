//! The smallest possible init in Rust with its standard library, like `floor.c` in C. It shows the cost
//! of the language's runtime.

use std::process::{Child, Command, exit};

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    // The arguments are the number of processes to start, and then their command.
    let [count, program, options @ ..] = arguments.as_slice() else { exit(64) };
    let count: usize = count.parse().unwrap_or(0);
    let start = || Command::new(program).args(options).spawn().expect("a process");
    let children: Vec<Child> = (0..count.max(1)).map(|_| start()).collect();
    let mut status = 0;
    for mut child in children {
        status = child.wait().ok().and_then(|status| status.code()).unwrap_or(1);
    }
    exit(status);
}
