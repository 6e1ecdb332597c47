//! Names the directory of the built programs. Cargo sets `CARGO_BIN_EXE_*` only for the tests of their own package.

fn main() {
    // OUT_DIR is PROFILE/build/PACKAGE/HASH/out.
    let out = std::path::PathBuf::from(std::env::var_os("OUT_DIR").expect("cargo sets OUT_DIR"));
    let profile = out.ancestors().nth(4).expect("the directory of the profile");

    println!("cargo::rustc-env=PROFILE_DIRECTORY={}", profile.display());
    println!("cargo::rerun-if-changed=build.rs");
}
