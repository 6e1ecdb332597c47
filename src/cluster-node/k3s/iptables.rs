//! Runs the tools for the packet filter rules of pods and Services.

use std::io::ErrorKind;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use k3s_policy::environment;
use k3s_policy::facts::DATA_DIR;
use node::{Paths, run};

/// Each of these tools has a `-save` and a `-restore` command.
pub(crate) const TOOLS: [&str; 2] = ["iptables", "ip6tables"];
/// Timeout for each call of one of these commands.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Runs `TOOL-NAME`, and returns its output, which is empty if there is no such program. k3s's bundled tools are on the
/// PATH too, because k3s uses them on a host that has none.
pub(crate) fn run(paths: &Paths, tool: &str, name: &str, arguments: &[&str], input: &str) -> base::Result<String> {
    let bundled_tools = paths.resolve(Path::new(DATA_DIR)).join("data/current/bin/aux");
    let path = format!("{}:{}", environment::path(&std::env::var("PATH").unwrap_or_default()), bundled_tools.display());
    let failed = |cause: &str| base::Error::from(format!("the rules of {tool}: {name}: {cause}"));
    let mut command = Command::new(format!("{tool}-{name}"));
    match run::output(command.args(arguments).env("PATH", &path), input, Instant::now() + TIMEOUT) {
        Ok(Some(output)) if output.status.success() => Ok(output.out),
        Ok(Some(output)) => Err(failed(output.err.lines().last().unwrap_or("it failed"))),
        Ok(None) => Err(failed("it was not done in time")),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
        Err(error) => Err(failed(&error.to_string())),
    }
}
