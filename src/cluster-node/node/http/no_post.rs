//! Refuses every post, in a build without the feature `https`.

use crate::Paths;
use cluster::alerts::post::Outcome;

/// Always fails.
pub fn notify(_: &Paths, _: &str, _: Option<&str>) -> Outcome {
    Outcome::Failed("this node-agent was built without the feature https; use a released one".to_owned())
}
