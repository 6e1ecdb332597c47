//! Sends the requests of upgrades to other nodes, as gossip queries.

use std::collections::BTreeMap;
use std::fmt::Display;

use super::report::{merge_ledger, report};
use cluster::{Member, Status};
use node::upgrade_queries::{Queries, is_node};
use node::{Failure, Host, Node, Paths, random};
use upkeep::upgrade::ledger::Ledger;
use upkeep::upgrade::rollout::{MemberState, RemoteAction, Report, Request};

/// The other nodes, as this one reaches them.
pub(crate) struct Peers<'a> {
    pub paths: &'a Paths,
    pub own: Node,
    queries: Queries,
    /// The id that distinguishes the requests of this rollout from those of others.
    run: String,
    /// Whether no owner watches the rollout.
    pub is_unattended: bool,
    /// Whether the owner's command upgrades a single machine, which then soaks the image.
    pub orders_soak: bool,
}

/// The error of a rollout.
pub(crate) fn failed(cause: impl Display) -> Failure {
    Failure::failed(format!("unable to upgrade all nodes: {cause}"))
}

impl Peers<'_> {
    pub fn open(paths: &Paths) -> Result<Peers<'_>, Failure> {
        let queries = Queries::open(paths).map_err(failed)?;
        let own = Node::load(paths)?;
        // The id is random. Nodes store it to recognise a replay, so it cannot be a time: the clock of a machine may go
        // back.
        let mut bytes = [0; 32];
        random(&mut bytes)?;
        let run = format!("{} {:016x}", own.name, base::text::hash(bytes));
        Ok(Peers { paths, own, queries, run, is_unattended: false, orders_soak: false })
    }

    /// The names of the other living nodes, in order.
    pub fn living(&self) -> Result<Vec<String>, Failure> {
        self.queries.living(&self.own).map_err(failed)
    }

    /// The members that gossip shows, each with its state.
    pub fn members(&self) -> Result<Vec<(String, MemberState)>, Failure> {
        let members = self.queries.members().map_err(failed)?;
        Ok(members.into_iter().map(|member| (member.name.clone(), self.state_of(&member))).collect())
    }

    /// Asks a living node for its report.
    fn state_of(&self, member: &Member) -> MemberState {
        if member.name == self.own.name {
            return MemberState::Report(Box::new(report(&Host::new(self.paths))));
        }
        if !is_node(&self.own, member) {
            return MemberState::Stranger;
        }

        match member.status {
            Status::Alive => match self.ask(&member.name, RemoteAction::Report) {
                Some(report) => MemberState::Report(Box::new(report)),
                None => MemberState::Silent,
            },
            status => MemberState::Away(status.word()),
        }
    }

    /// Like [`Peers::members`], with the dead members that gossip has forgotten, as it does after a day.
    pub fn all_members(&self) -> Result<Vec<(String, MemberState)>, Failure> {
        let mut members = self.members()?;
        for missing in network::connection::current::read(self.paths)?.missing {
            if members.iter().all(|(name, _)| *name != missing.name) {
                members.push((missing.name, MemberState::FORGOTTEN));
            }
        }
        Ok(members)
    }

    /// Sends a gossip query to a node. Returns `None` if the node is not alive, or does not answer.
    pub fn ask(&self, node: &str, act: RemoteAction) -> Option<Report> {
        let request =
            Request { run: self.run.clone(), act, is_unattended: self.soaks(), ignores_window: self.orders_soak };
        self.queries.ask(node, &request).map(Report::without_soak_as_trial)
    }

    /// Whether the machines of this rollout soak their image.
    pub fn soaks(&self) -> bool {
        self.is_unattended || self.orders_soak
    }

    /// Whether etcd would lose its quorum without `node`; `None` if that node does not say.
    pub fn is_needed_by_etcd(&self, node: &str) -> Option<bool> {
        if node == self.own.name {
            return Some(k3s::etcd::quorum::needs_own(self.paths, &self.own.config));
        }
        self.ask(node, RemoteAction::CountEtcd)?.is_needed_by_etcd
    }

    /// Asks `node` to merge `ledger` into its own, with one retry. A node of an earlier version answers without a
    /// ledger.
    pub fn share(&self, node: &str, ledger: &Ledger) -> Option<Report> {
        if node == self.own.name {
            return Some(merge_ledger(&Host::new(self.paths), ledger));
        }
        let send = || self.ask(node, RemoteAction::Share(ledger.clone()));
        send().or_else(send)
    }

    /// Like [`Peers::share`] for every living node, of which this one is the first. Returns the answers by name.
    pub fn share_with_all(&self, ledger: &Ledger) -> BTreeMap<String, Report> {
        let mut names = vec![self.own.name.clone()];
        names.extend(self.living().unwrap_or_default());

        let mut answers = BTreeMap::new();
        for name in names {
            if let Some(answer) = self.share(&name, ledger) {
                answers.insert(name, answer);
            }
        }
        answers
    }
}
