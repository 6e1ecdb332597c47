//! Writes the fake k3s, `k3s.sh`, for the suites.

use std::path::Path;
use std::process::Command;

const API_SERVER: &str = concat!(env!("PROFILE_DIRECTORY"), "/examples/api-server");
const PLACE_OF_SETTINGS: &str = "# The settings of the test go here.";

/// The line that the fake prints when it has handled the first SIGTERM.
pub const K3S_STOPS: &str = "the stand-in stops";

/// The program of `tests/kit/api-server`.
#[track_caller]
pub fn api_server() -> &'static str {
    assert!(Path::new(API_SERVER).exists(), "{API_SERVER} is missing; run 'cargo build --example api-server'");
    API_SERVER
}

/// The kubeconfig of `user` for [`api_server`].
pub fn kubeconfig(user: &str) -> String {
    let output = Command::new(api_server()).args(["kubeconfig", user]).output().expect("api-server runs");
    String::from_utf8(output.stdout).expect("a text")
}

/// The script of a k3s with these settings, which are lines of shell. The head of `k3s.sh` describes them.
pub fn fake_k3s(settings: &str) -> String {
    let settings = format!("api_server() {{ exec {API_SERVER} \"$@\"; }}\n{settings}");
    include_str!("k3s.sh").replace(PLACE_OF_SETTINGS, &settings)
}
