//! Collects all findings of this node into a [`Survey`].

use std::thread;
use std::time::Duration;

use crate::{clocks, sources};
use base::text::printable;
use config::Config;
use findings::{Finding, Findings, Kind, Severity};
use k3s::inspection::{self, Inspection};
use k3s_policy::condition::Condition;
use network::connection::current::current_report;
use network::firewall;
use network::report::Document;
use node::machine::image;
use node::start_failure::Step;
use node::{Failure, Host, Paths, clock};
use upkeep::machine_status::NEW_STICK_KEY;

/// A health check compares the clocks at least this often.
const MAX_CLOCKS_AGE: Duration = Duration::from_secs(240);

/// How recent the costly answers have to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Depth {
    /// For checks that run all the time: stored answers are good enough.
    Check,
    /// For `node-agent nodes`: a server uses answers of Kubernetes from the last few seconds.
    Overview,
    /// For `node-agent status`: everything is asked now.
    Status,
}

/// The findings of this node, and the state from which they were made.
#[derive(Clone, Debug)]
pub struct Survey {
    pub findings: Findings,
    /// The agent's report, with the present state of the node.
    pub report: Result<Document, Failure>,
    /// The state of this node in Kubernetes.
    pub kubernetes: Option<Condition>,
    /// The kinds for which this node has inspected Kubernetes; `None` if it has no k3s.
    pub inspected: Option<Vec<Kind>>,
    /// The exit code for a configuration that does not load.
    config_code: Option<u8>,
}

impl Survey {
    /// Asks all sources.
    pub fn take(host: &Host, depth: Depth) -> Survey {
        Survey::in_stages(host, depth, |_, _| {})
    }

    /// Like [`Survey::take`], but calls `show` before each slow step. It gets the findings so far, and whether they
    /// already decide the node's health.
    pub fn in_stages(host: &Host, depth: Depth, show: impl Fn(&Survey, bool)) -> Survey {
        let paths = &host.paths;
        // An error is ignored here, because `without_kubernetes` reports it as a finding.
        let config = host.config().ok();
        let with_k3s = config.filter(|config| config.is_k3s_enabled());
        thread::scope(|scope| {
            let condition_thread =
                with_k3s.map(|it| scope.spawn(move || k3s::condition(paths, it, depth != Depth::Status)));
            let inspection_thread = with_k3s.map(|config| scope.spawn(move || inspect(paths, config, depth)));

            let mut survey = Survey::without_kubernetes(host);
            let is_decided = with_k3s.is_none() || survey.findings.problem().is_some();
            show(&survey, is_decided);

            if let Some(thread) = condition_thread {
                survey.kubernetes = thread.join().unwrap_or_default();
            }
            survey.add_condition();
            // If the API does not answer, the stored findings about Kubernetes are out of date, and are left out. The
            // finding about the node's condition has the cause.
            let has_api = survey.kubernetes.as_ref().is_some_and(|condition| condition.ready.is_some());
            let mut interim = survey.clone();
            if has_api && depth == Depth::Overview {
                interim.findings.extend(inspection::stored(paths).findings);
            }
            show(&interim, true);

            survey.add_clocks(paths, config, depth);
            if let Some(thread) = inspection_thread {
                let Inspection { kinds, findings } = match thread.join() {
                    Ok(inspection) if has_api => inspection,
                    _ => Inspection::default(),
                };
                survey.inspected = Some(kinds);
                survey.findings.extend(findings);
            }
            if let Ok(document) = &mut survey.report {
                document.findings = survey.findings.clone();
                document.kubernetes = survey.kubernetes.clone();
            }
            survey
        })
    }

    pub(crate) fn without_kubernetes(host: &Host) -> Survey {
        let paths = &host.paths;
        let loaded = host.config();
        let config = loaded.as_ref().copied();
        let mut findings = sources::local(paths, config.ok());
        let mut report = current_report(paths, clock::unix_time());
        if let Err(failure) = &mut report {
            if findings.iter().any(|finding| finding.kind == Kind::Install && finding.key == NEW_STICK_KEY) {
                failure.text = "the node is not up: this stick is not installed yet".to_owned();
            }
            findings.push(error_of(paths, Kind::Agent, failure));
        }
        if let Err(failure) = config {
            findings.push(error_of(paths, Kind::InvalidConfig, failure));
        }

        if let Ok(document) = &mut report {
            document.firewall = firewall::Status::present(paths);
            document.virtual_ip = k3s::virtual_ip::report::read(paths);
            document.system = image::state(paths);

            // If the configuration does not load, the node may be a bootstrap node, so being alone is no error.
            let is_bootstrap = config.ok().is_none_or(|config| config.discovery.bootstrap == Some(true));
            let reword = |it: Finding| Finding { text: paths.advice(&it.text), remedy: paths.advice(&it.remedy), ..it };
            let of_mesh = network::connection::findings(document, is_bootstrap, clock::uptime());
            findings.extend(of_mesh.into_iter().map(reword));

            // If the failure of the unit wg0 is reported, the findings that only follow from it are dropped.
            let failure = Step::Interface.failure(paths);
            if failure.is_some_and(|failure| document.findings.iter().any(|it| it.to_string() == failure)) {
                findings = findings.iter().filter(|it| !follows_from_missing_interface(it)).cloned().collect();
            }
        }
        Survey { findings, report, kubernetes: None, inspected: None, config_code: config.err().map(|it| it.code) }
    }

    fn add_condition(&mut self) {
        let Some(condition) = &self.kubernetes else { return };
        self.findings.extend(condition.finding());

        // The remedy for a missing member is its removal, which needs the API.
        if condition.lost_quorum.is_some() {
            let postponed = |it: &Finding| match it.kind {
                Kind::Missing => Finding { remedy: format!("once etcd has its quorum, {}", it.remedy), ..it.clone() },
                _ => it.clone(),
            };
            self.findings = self.findings.iter().map(postponed).collect();
        }
    }

    fn add_clocks(&mut self, paths: &Paths, config: Option<&Config>, depth: Depth) {
        let Ok(document) = &self.report else { return };
        let alert_delay = config.map_or(MAX_CLOCKS_AGE, |config| config.alerts().after);
        let max_age = if depth == Depth::Check { alert_delay.min(MAX_CLOCKS_AGE) } else { Duration::ZERO };
        self.findings.extend(clocks::finding(paths, document, max_age));

        if depth == Depth::Status || self.findings.iter().any(|finding| finding.kind == Kind::Clock) {
            let obstacle = config.and_then(|config| k3s::clock_obstacle(paths, config));
            if let Some(message) = obstacle {
                self.findings.push(Finding::from_message(Severity::Error, Kind::K3s, "clock", message));
            }
        }
    }

    /// What the node waits for, if it is starting and nothing is wrong.
    pub fn waits_for(&self) -> Option<String> {
        if self.findings.problem().is_some() {
            return self.findings.waiting().map(|step| step.text.clone());
        }
        let step = self.kubernetes.as_ref()?.starting.as_ref()?;
        Some(format!("k3s is starting: {step}"))
    }

    /// The line of `node-agent status --check`. Fails if the list has an error.
    pub fn check(&self, paths: &Paths) -> Result<String, Failure> {
        let Some(problem) = self.findings.problem() else {
            let document = self.report.as_ref().map_err(Failure::clone)?;
            let summary = network::connection::summary(document, clock::uptime());
            return Ok(self.with_warnings(&paths.advice(&summary)));
        };

        let code = match self.findings.errors().next().map(|error| &error.kind) {
            Some(Kind::InvalidConfig) => self.config_code,
            Some(Kind::Agent) => self.report.as_ref().err().map(|failure| failure.code),
            _ => None,
        };
        Err(Failure { code: code.unwrap_or(1), text: self.with_warnings(&problem) })
    }

    /// `line`, followed by the warnings that it does not contain yet.
    fn with_warnings(&self, line: &str) -> String {
        let further = self.findings.warnings().map(Finding::to_string).filter(|message| !line.contains(message));
        let mut parts = vec![line.to_owned()];
        parts.extend(further);
        printable(&parts.join("; warning: "))
    }
}

fn error_of(paths: &Paths, kind: Kind, failure: &Failure) -> Finding {
    Finding::from_message(Severity::Error, kind, "", paths.supervisor().advice(&failure.text))
}

/// Whether the error of `node-agent wg0` explains this finding.
fn follows_from_missing_interface(finding: &Finding) -> bool {
    matches!((&finding.kind, finding.key.as_str()), (Kind::Mesh, "interface") | (Kind::Unit, "wg0") | (Kind::Tunnel, _))
}

fn inspect(paths: &Paths, config: &Config, depth: Depth) -> Inspection {
    match depth {
        Depth::Overview if k3s::is_server(paths, config).unwrap_or(false) => inspection::recent(paths, config),
        Depth::Check | Depth::Overview => inspection::stored(paths),
        Depth::Status => inspection::fresh(paths, config),
    }
}

#[cfg(test)]
mod tests {

    use super::{Config, Depth, Finding, Host, Kind, Paths, Survey};
    use node::machine::appliance_status;

    #[test]
    fn every_finding_reaches_the_check_of_a_node_that_is_not_up() {
        let scratch = tempfile::tempdir().unwrap();
        let paths = Paths::new(scratch.path().to_owned());
        let add = |finding| appliance_status::update(&paths, |status| status.problems.push(finding)).unwrap();
        let check =
            || Survey::take(&Host::with_config(&paths, Config::default()), Depth::Check).check(&paths).unwrap_err();

        add(Finding::warning(Kind::Clock, "late", "late", ""));
        let text = check().text;
        assert!(text.ends_with("the node is not up: 'initctl status' says why; warning: late"), "{text}");

        add(Finding::error(Kind::Config, "a-tab", "a tab", ""));
        add(Finding::error(Kind::Network, "no-route", "no route", ""));
        let expected = "this machine is not healthy: a tab; also: no route; warning: late";
        assert_eq!(check().code, 1);
        assert_eq!(check().text, expected);
    }
}
