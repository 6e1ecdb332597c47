//! Repairs the host in rounds, and decides whether k3s may start.

use std::collections::BTreeSet;

use log::{error, info, warn};

use super::{changes, facts, overlayfs_probe};
use crate::plan::{IGNORE_VARIABLE, Plan};
use k3s_policy::cgroups::{accept_v1, unit_cgroup};
use k3s_policy::checker::Failures;
use k3s_policy::{Facts, Finding, Fix, Need, State, plan, table};
use node::{EXIT_CONFIG, Failure, Paths, notify};

/// Findings that may disappear without a change of this node: the link is recreated, the clock is set.
const TRANSIENT_FINDINGS: [&str; 2] = ["wg0", "clock"];

/// Maximum number of repair rounds: one repair may reveal another problem.
const MAX_REPAIR_ROUNDS: usize = 6;

impl Plan {
    /// Reads the state of the host. `arguments` are the options chosen for k3s so far.
    pub(crate) fn inspect(
        &self,
        paths: &Paths,
        overlay: Option<base::Result<()>>,
        mut arguments: Vec<(&'static str, String)>,
    ) -> Facts {
        // Values from node.yaml take precedence over automatic choices.
        for key in ["snapshotter", "resolv-conf"] {
            if let Some(chosen) = self.extra().get(key).and_then(|value| value.as_str())
                && !arguments.iter().any(|(known, _)| *known == key)
            {
                arguments.push((key, chosen.to_owned()));
            }
        }
        facts::inspect(paths, self, overlay, arguments)
    }

    /// Repairs the host where possible, and logs the changes and the remaining problems. Returns the state after the
    /// repairs.
    pub(crate) fn prepare(&self, paths: &Paths) -> Result<Facts, Failure> {
        notify::status("preparing this host for k3s");
        let mut failed_fixes = Failures::new();
        let mut done = BTreeSet::new();
        let mut arguments = Vec::new();

        // If there is an obstacle that cannot be repaired, nothing is changed.
        let untouched = self.inspect(paths, None, Vec::new());
        self.judge(&plan(&untouched, &failed_fixes), false)?;
        let mut overlay = overlayfs_probe::probe(paths)?;
        let mut facts = self.inspect(paths, Some(overlay.clone()), Vec::new());

        for _ in 0..MAX_REPAIR_ROUNDS {
            let findings = plan(&facts, &failed_fixes).into_iter();
            let wanted = findings.filter(|finding| !self.ignored.contains(finding.name));
            let fixes: Vec<Fix> = wanted.flat_map(|finding| finding.fixes).collect();
            if fixes.is_empty() {
                break;
            }

            for fix in fixes {
                // A repair that is wanted a second time has not worked.
                let result = if done.contains(&fix) {
                    Err("it had no effect".into())
                } else if let Fix::Argument { key, value } = &fix {
                    arguments.push((*key, value.clone()));
                    Ok(None)
                } else {
                    changes::perform(paths, &fix)
                };
                match result {
                    Ok(change) => {
                        if let Some(change) = change {
                            info!("{change}");
                        }
                        done.insert(fix);
                    }
                    Err(cause) => {
                        failed_fixes.insert(fix, cause);
                    }
                }
            }

            if overlay.is_err() && !arguments.iter().any(|(key, _)| *key == "snapshotter") {
                overlay = overlayfs_probe::probe(paths)?;
            }
            facts = self.inspect(paths, Some(overlay.clone()), arguments.clone());
        }

        self.judge(&plan(&facts, &failed_fixes), true)?;
        if let Some(fix) = accept_v1(&facts)
            && self.ignored.contains("cgroup-v2")
        {
            let change_line = changes::perform(paths, &fix).map_err(|cause| {
                Failure::configuration(format!("unable to {fix}: {cause}; without it kubelet refuses cgroup v1"))
            })?;
            if let Some(change) = change_line {
                info!("{change}");
            }
        }
        Ok(facts)
    }

    /// The state of the host as the unit `k3s` would find it. Nothing is tried or changed.
    pub(crate) fn preview(&self, paths: &Paths) -> Facts {
        let mut facts = self.inspect(paths, None, Vec::new());
        facts.cgroup.own = unit_cgroup(&facts.cgroup).to_owned();
        facts
    }

    /// The cause and the remedy of the first obstacle that neither a repair nor time removes.
    pub(crate) fn lasting_obstacle(&self, paths: &Paths) -> Option<String> {
        let findings = plan(&self.preview(paths), &Failures::new());
        let found = findings.iter().find(|it| self.stops(it) && !TRANSIENT_FINDINGS.contains(&it.name))?;
        Some(format!("{}: {}; {}", found.name, found.seen, found.remedy.as_deref().unwrap_or_default()))
    }

    /// Whether the finding prevents k3s from starting.
    pub(crate) fn stops(&self, finding: &Finding) -> bool {
        finding.is_obstacle() && !self.ignored.contains(finding.name)
    }

    /// Fails if a finding prevents k3s from starting. With `is_final`, for the check after the repairs, also logs the
    /// other needs that could not be met.
    fn judge(&self, findings: &[Finding], is_final: bool) -> Result<(), Failure> {
        let mut obstacles = Vec::new();
        for finding in findings.iter().filter(|finding| finding.state == State::Cannot) {
            let remedy = finding.remedy.as_deref().unwrap_or_default();
            let line = format!("{}: {}; {remedy}", finding.name, finding.seen);
            match finding.need {
                Need::Must if self.stops(finding) => obstacles.push(table::obstacle(finding)),
                _ if !is_final => {}
                _ if self.ignored.contains(finding.name) => warn!("overridden by {IGNORE_VARIABLE}: {line}"),
                Need::Must | Need::Should => warn!("{line}"),
                Need::May => info!("{line}"),
            }
        }

        let names: Vec<_> = findings.iter().filter(|found| self.stops(found)).map(|found| found.name).collect();
        let Some(text) = obstacles.pop() else { return Ok(()) };
        info!("K3S: condition: not met ({}); {} {} is not started", names.join(", "), self.role.word(), self.name);
        for line in obstacles {
            error!("{line}");
        }
        Err(Failure { code: exit_code(&names), text })
    }
}

/// The exit code for these obstacles: 1 if all of them may disappear without intervention.
fn exit_code(names: &[&str]) -> u8 {
    if names.iter().all(|name| TRANSIENT_FINDINGS.contains(name)) { 1 } else { EXIT_CONFIG }
}

#[cfg(test)]
mod tests {
    use super::exit_code;

    #[test]
    fn only_transient_obstacles_exit_with_code_1() {
        assert_eq!([exit_code(&["wg0"]), exit_code(&["clock", "wg0"])], [1, 1]);
        assert_eq!([exit_code(&["kmsg"]), exit_code(&["wg0", "kmsg"])], [78, 78]);
    }
}
