//! The upgrade of all nodes, one after another: what the node of the command asks of another one, what that one
//! answers, the order, and what stops the run. Requests and answers are JSON in queries of gossip.

use serde::{Deserialize, Serialize};

use super::{Standing, Version};

/// What the node of the command asks of another node.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Request {
    /// The run that it belongs to. A node takes part in one run at a time.
    pub run: String,
    /// What to do.
    pub act: Act,
}

/// What a node does for a run. All of them are answered with a [`Report`].
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Act {
    /// Nothing.
    Report,
    /// Gets the file at `url`, which must be an upgrade to `version`, checks and installs it.
    Install {
        /// The version.
        version: String,
        /// An http URL.
        url: String,
    },
    /// Restarts the machine, if this run has installed a system on it.
    Restart,
}

/// How far a node is with the current run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// It does nothing for this run.
    #[default]
    Idle,
    /// It gets, checks and installs the file.
    Installing,
    /// The next start tries the new system.
    Installed,
    /// It has not done what it was asked, for this reason.
    Refused(String),
    /// It restarts.
    Restarting,
}

/// The state of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Report {
    /// The version of its system; `None` if it does not boot from a disk of ours.
    pub version: Option<String>,
    /// Whether its system is still to prove itself, or has just started.
    pub on_trial: bool,
    /// The version that it has given up, and why.
    pub given_up: Option<(String, String)>,
    /// Why it is not healthy.
    pub wrong: Option<String>,
    /// Its name in Kubernetes, if k3s runs there.
    pub kubernetes: Option<String>,
    /// Whether that k3s is a server.
    pub is_server: bool,
    /// Whether an upgrade of all nodes was begun there, and still runs.
    pub commands: bool,
    /// How far it is with the run of the request.
    pub phase: Phase,
}

/// What the state of a node means for the run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The step is done.
    Done,
    /// It is not done yet, for this reason.
    Wait(String),
    /// It fails, for this reason.
    Stop(String),
}

impl Report {
    /// Adds the version of the running system, and what became of it.
    pub fn running(&mut self, version: &Version, standing: Option<Standing>) {
        self.version = Some(version.to_string());
        self.on_trial = matches!(standing, None | Some(Standing::OnTrial));
        if let Some(Standing::Back(other, why)) = standing {
            self.given_up = Some((other, why));
        }
    }

    /// Whether the node has installed the new system.
    pub fn installed(&self) -> Progress {
        match &self.phase {
            Phase::Installed => Progress::Done,
            Phase::Installing => Progress::Wait("it still gets or writes the file".to_owned()),
            Phase::Refused(why) => Progress::Stop(why.clone()),
            Phase::Idle | Phase::Restarting => {
                Progress::Stop("its unit node-agent ended meanwhile, and the system was not installed".to_owned())
            }
        }
    }

    /// Whether the node has restarted with the system `version`, and is healthy.
    pub fn is_back(&self, version: &str) -> Progress {
        if let Phase::Refused(why) = &self.phase {
            return Progress::Stop(why.clone());
        }
        if self.version.as_deref() == Some(version) {
            return self.unfit().map_or(Progress::Done, Progress::Wait);
        }
        match &self.given_up {
            Some((other, why)) if other == version => {
                Progress::Stop(format!("it has its old system again: the new one did not become good; {why}"))
            }
            _ => Progress::Wait("it has not started the new system yet".to_owned()),
        }
    }

    /// Why no other node may restart now.
    fn unfit(&self) -> Option<String> {
        let on_trial = || "its system is new, and its units are not up yet".to_owned();
        self.wrong.clone().or_else(|| self.on_trial.then(on_trial))
    }
}

/// A member of the cluster, as the node of the command sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Seen {
    /// It has answered.
    Report(Box<Report>),
    /// Gossip shows it as alive, but it does not answer.
    Silent,
    /// Gossip shows it in this other state.
    Away(&'static str),
    /// It has no valid record: it is no node of the cluster.
    Stranger,
}

/// Why a run does not begin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Obstacle {
    /// The cause, and what to do.
    pub text: String,
    /// Whether it may disappear by itself.
    pub may_pass: bool,
}

/// The nodes of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The other nodes that get the new system, in this order, each with its name in Kubernetes.
    pub others: Vec<(String, Option<String>)>,
    /// Whether the node of the command gets it, too, after them.
    pub own: bool,
    /// The nodes that have it already.
    pub done: Vec<String>,
    /// The members that do not get it, each with the reason.
    pub left_out: Vec<(String, String)>,
}

impl Plan {
    /// Makes the plan for an upgrade to `version` from the node `own`. `moves_pods`: whether this node can move the
    /// pods of others. The nodes in `without` do not count.
    ///
    /// # Errors
    /// The first reason not to restart any node now.
    pub fn new(
        own: &str,
        members: &[(String, Seen)],
        version: &str,
        moves_pods: bool,
        without: &[String],
    ) -> Result<Plan, Obstacle> {
        let never = |text: String| Obstacle { text, may_pass: false };
        if let Some(name) = without.iter().find(|name| !members.iter().any(|(member, _)| member == *name)) {
            return Err(never(format!("--without {name}: there is no such node; 'node-agent peers' shows all")));
        }
        let commands =
            |(name, seen): &&(String, Seen)| name != own && matches!(seen, Seen::Report(report) if report.commands);
        if let Some((name, _)) = members.iter().find(commands) {
            return Err(never(format!("{name} upgrades all nodes already; wait until that command has ended there")));
        }
        let mut plan = Plan::default();
        let (mut servers, mut agents, mut has_pods) = (Vec::new(), Vec::new(), None);
        for (name, seen) in members {
            let apart = format!("; correct that, or leave it out by '--without {name}'");
            let passing = |cause: &str| Obstacle { text: format!("{name}: {cause}{apart}"), may_pass: true };
            if without.contains(name) {
                plan.left_out.push((name.clone(), "left out by --without".to_owned()));
                continue;
            }
            let report = match seen {
                Seen::Report(report) => report,
                Seen::Silent => {
                    return Err(passing("it does not answer: its unit node-agent is not up, or older than this one"));
                }
                Seen::Away(state) => return Err(passing(&format!("gossip shows it as {state}"))),
                Seen::Stranger => {
                    plan.left_out.push((name.clone(), "no node of this cluster".to_owned()));
                    continue;
                }
            };
            let Some(running) = &report.version else {
                plan.left_out.push((name.clone(), "it does not boot from such a disk; replace its image".to_owned()));
                continue;
            };
            if let Some(cause) = report.unfit() {
                return Err(passing(&cause));
            }
            let place = report.kubernetes.clone();
            if running == version {
                plan.done.push(name.clone());
                continue;
            }
            has_pods = has_pods.or_else(|| place.clone());
            if name == own {
                plan.own = true;
            } else {
                // Kubernetes does not support a kubelet that is newer than the servers.
                let list = if report.is_server { &mut servers } else { &mut agents };
                list.push((name.clone(), place));
            }
        }
        if let Some(name) = has_pods.filter(|_| !moves_pods) {
            let is_server = |seen: &Seen| matches!(seen, Seen::Report(report) if report.is_server);
            let server = members.iter().find(|(_, seen)| is_server(seen)).map_or("one", |(name, _)| name);
            return Err(never(format!(
                "{name} runs pods, and only a server of k3s can move them; run this command on {server}"
            )));
        }
        servers.sort_unstable();
        agents.sort_unstable();
        servers.append(&mut agents);
        plan.others = servers;
        if plan.others.is_empty() && plan.done.is_empty() && !plan.own {
            return Err(never("no node boots from a disk of images/appliance/build".to_owned()));
        }
        Ok(plan)
    }
}

#[cfg(test)]
mod tests {
    use super::{Act, Phase, Plan, Progress, Report, Request, Seen};
    use crate::upgrade::Standing;

    /// A healthy node with the system `version`.
    fn node(version: &str) -> Report {
        Report { version: Some(version.to_owned()), ..Report::default() }
    }

    fn members(all: &[(&str, Report)]) -> Vec<(String, Seen)> {
        let of = |(name, report): &(&str, Report)| ((*name).to_owned(), Seen::Report(Box::new(report.clone())));
        all.iter().map(of).collect()
    }

    fn names(plan: &Plan) -> Vec<&str> {
        plan.others.iter().map(|(name, _)| name.as_str()).collect()
    }

    #[test]
    fn servers_are_first_and_the_node_of_the_command_is_last() {
        let server = |name: &str| Report { kubernetes: Some(name.to_owned()), is_server: true, ..node("1") };
        let agent = Report { kubernetes: Some("a".to_owned()), ..node("1") };
        let mut all = members(&[
            ("a", agent),
            ("e", server("e")),
            ("c", server("c")),
            ("d", server("d")),
            ("b", node("2")),
            ("box", Report::default()),
        ]);
        all.push(("printer".to_owned(), Seen::Stranger));
        let plan = Plan::new("c", &all, "2", true, &[]).unwrap();
        assert_eq!((names(&plan), plan.own), (vec!["d", "e", "a"], true));
        assert_eq!(plan.others[0].1.as_deref(), Some("d"));
        assert_eq!(plan.done, ["b"]);
        let left_out: Vec<&str> = plan.left_out.iter().map(|(name, _)| name.as_str()).collect();
        assert_eq!(left_out, ["box", "printer"]);

        let said = Plan::new("b", &all, "2", false, &[]).unwrap_err();
        assert_eq!(said.text, "a runs pods, and only a server of k3s can move them; run this command on e");
        // A node that is no machine can give the command.
        assert!(!Plan::new("box", &all, "2", true, &[]).unwrap().own);
        // The run is over.
        let plan = Plan::new("b", &members(&[("b", node("2")), ("a", node("2"))]), "2", false, &[]).unwrap();
        assert_eq!((plan.others.len(), plan.own, plan.done.len()), (0, false, 2));
        assert!(Plan::new("box", &members(&[("box", Report::default())]), "2", true, &[]).is_err());
    }

    #[test]
    fn no_node_restarts_while_another_one_is_away() {
        let refused = |seen: Seen, without: &[String]| {
            let mut all = members(&[("a", node("1")), ("b", node("1"))]);
            all.push(("c".to_owned(), seen));
            Plan::new("a", &all, "2", true, without).map(|plan| plan.others.len()).map_err(|obstacle| obstacle.text)
        };
        let advice = "; correct that, or leave it out by '--without c'";
        let report = |report| Seen::Report(Box::new(report));
        for (seen, cause) in [
            (Seen::Silent, "c: it does not answer: its unit node-agent is not up, or older than this one"),
            (Seen::Away("failed"), "c: gossip shows it as failed"),
            (report(Report { wrong: Some("no tunnel".to_owned()), ..node("2") }), "c: no tunnel"),
            (report(Report { on_trial: true, ..node("2") }), "c: its system is new, and its units are not up yet"),
        ] {
            assert_eq!(refused(seen.clone(), &[]), Err(format!("{cause}{advice}")));
            assert_eq!(refused(seen, &["c".to_owned()]), Ok(1));
        }
        let second = report(Report { commands: true, ..node("1") });
        let text = "c upgrades all nodes already; wait until that command has ended there";
        assert_eq!(refused(second.clone(), &[]), Err(text.to_owned()));
        assert_eq!(refused(second, &["c".to_owned()]), Err(text.to_owned()));
        assert!(refused(Seen::Stranger, &["d".to_owned()]).is_err_and(|text| text.starts_with("--without d: ")));
    }

    #[test]
    fn each_step_waits_ends_or_stops_the_run() {
        let at = |phase: Phase| Report { phase, ..node("1") };
        assert_eq!(at(Phase::Installed).installed(), Progress::Done);
        assert!(matches!(at(Phase::Installing).installed(), Progress::Wait(_)));
        assert!(matches!(at(Phase::Idle).installed(), Progress::Stop(_)));
        let refused = at(Phase::Refused("it is not signed".to_owned()));
        assert_eq!(
            [refused.installed(), refused.is_back("2")],
            [(); 2].map(|()| Progress::Stop("it is not signed".into()))
        );

        assert!(matches!(at(Phase::Restarting).is_back("2"), Progress::Wait(_)));
        assert!(matches!(Report { on_trial: true, ..node("2") }.is_back("2"), Progress::Wait(_)));
        let alone = Report { wrong: Some("no tunnel".to_owned()), ..node("2") };
        assert_eq!(alone.is_back("2"), Progress::Wait("no tunnel".to_owned()));
        assert_eq!(node("2").is_back("2"), Progress::Done);
        let mut back = Report::default();
        back.running(&"1".parse().unwrap(), Some(Standing::Back("2".to_owned(), "it stopped".to_owned())));
        assert!(matches!(back.is_back("2"), Progress::Stop(why) if why.ends_with("; it stopped")));
        // That was another upgrade.
        assert!(matches!(back.is_back("3"), Progress::Wait(_)));
    }

    #[test]
    fn a_report_of_another_version_is_read() {
        let read: Report = serde_json::from_str(r#"{"version": "1", "more": 1}"#).unwrap();
        assert_eq!(read, node("1"));
        let act = Act::Install { version: "0.1.0-20270101.000000".to_owned(), url: "http://10.0.0.1:1/x".to_owned() };
        let text = serde_json::to_string(&Request { run: "node1 1798761600".to_owned(), act }).unwrap();
        assert!(text.len() < 200, "{text}");
    }
}
