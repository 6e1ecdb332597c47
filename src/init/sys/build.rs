//! Build script. Tells the compiler whether it optimises: `early_start` works only in optimised code.

use std::io::{self, Write};

fn main() -> io::Result<()> {
    let mut out = io::stdout();
    writeln!(out, "cargo:rerun-if-changed=build.rs\ncargo:rustc-check-cfg=cfg(unoptimised)")?;
    if std::env::var("OPT_LEVEL").as_deref() == Ok("0") {
        writeln!(out, "cargo:rustc-cfg=unoptimised")?;
    }
    Ok(())
}
