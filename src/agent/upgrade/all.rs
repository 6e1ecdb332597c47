//! `node-agent upgrade --all`: upgrades the machines of all nodes, one after another. [`crate::upgrade::rollout`] has the
//! order, and what stops the run.

use std::ffi::OsStr;
use std::fs::{File, TryLockError};
use std::thread::sleep;
use std::time::{Duration, Instant};

use tokio::runtime::Runtime;

use super::super::files::{self, Place};
use super::super::leave::Gossip;
use super::super::node::{self, Node};
use super::super::paths::Paths;
use super::super::rpc::Client;
use super::super::{k3s, runtime};
use super::requests::{report, restart};
use super::{Checked, Failure, Running, Source, is_url, refused, say, web};
use crate::cluster::{Member, Status};
use crate::gossip::node::UPGRADE_QUERY;
use crate::mesh::Record;
use crate::say::reason;
use crate::upgrade::head::claimed_version;
use crate::upgrade::rollout::{Act, Phase, Plan, Progress, Report, Request, Seen};

/// How long an obstacle may last that may disappear by itself, before the run is refused.
const PATIENCE: Duration = Duration::from_secs(60);
/// Timeout for the answer of a node, which may ask k3s first.
const ANSWER: Duration = Duration::from_secs(15);
/// How long a node may take to get, check and write the file.
const INSTALL: Duration = Duration::from_secs(15 * 60);
/// How long the pods of a node may take to move.
const MOVE: Duration = Duration::from_secs(5 * 60);
/// How long a node may take to restart and become healthy.
const RETURN: Duration = Duration::from_secs(15 * 60);
/// The pause between two looks at a node.
const PACE: Duration = Duration::from_secs(2);

/// Upgrades all nodes except those in `without` to the system in `source`, a file or a URL. This node is the last one:
/// its restart ends the command.
pub fn all(paths: &Paths, source: &OsStr, without: &[String]) -> Result<(), Failure> {
    let _lock = lock(paths)?;
    let upgrade = Upgrade::open(paths, source)?;
    let run = Run::open(paths, upgrade.version()?)?;
    let moves_pods = k3s::is_server(paths)?;
    let plan = run.plan(moves_pods, without)?;
    for (name, why) in &plan.left_out {
        tell(&format!("{name}: left out: {why}"))?;
    }
    for name in &plan.done {
        tell(&format!("{name}: has {} already", run.version))?;
    }
    if moves_pods {
        // A run that was interrupted has left a node cordoned.
        k3s::readmit(paths).map_err(|cause| {
            failed(&format!("k3s does not answer: {cause}; look at the unit k3s (nothing was changed)"))
        })?;
    }
    let url = if plan.others.is_empty() { String::new() } else { run.url(upgrade.source())? };
    let mut behind: Vec<&str> = plan.others.iter().map(|(name, _)| name.as_str()).collect();
    behind.extend(plan.own.then_some(run.own.name.as_str()));
    for (at, (name, place)) in plan.others.iter().enumerate() {
        run.upgrade(name, place.as_deref(), &url).map_err(|cause| {
            let stay = match behind.get(at + 1..) {
                None | Some([]) => String::new(),
                Some(behind) => format!("; not begun: {}", behind.join(", ")),
            };
            failed(&format!("{name}: {cause}{stay}; correct that, and run the same command again to go on"))
        })?;
    }
    match &upgrade {
        Upgrade::Here(checked) if plan.own => run.upgrade_own(checked),
        _ => tell(&format!("done: {} machines have {}", plan.done.len() + plan.others.len(), run.version)),
    }
}

fn failed(cause: &str) -> Failure {
    Failure { code: 1, text: format!("unable to upgrade all nodes: {cause}") }
}

/// Prints a line.
fn tell(text: &str) -> Result<(), Failure> {
    say(&format!("{text}\n"))
}

/// Has the other nodes see that this one upgrades all, until the file is closed.
fn lock(paths: &Paths) -> Result<File, Failure> {
    let path = paths.upgrades_all();
    let file = files::folder(&path, Place::Run).and_then(|()| File::create(&path));
    let file = file.map_err(|error| failed(&format!("{}: {}", path.display(), reason(&error))))?;
    let begun = Instant::now();
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            // The answer to another node holds it for a moment.
            Err(TryLockError::WouldBlock) if begun.elapsed() < Duration::from_secs(1) => {
                sleep(Duration::from_millis(50));
            }
            Err(TryLockError::WouldBlock) => return Err(failed("the same command runs on this node already")),
            Err(TryLockError::Error(error)) => return Err(failed(&reason(&error))),
        }
    }
}

/// The file of the upgrade.
enum Upgrade {
    /// For this machine, too, which has checked it.
    Here(Checked),
    /// This node does not boot from a disk, and has no key. The other nodes check the file.
    Elsewhere(Source),
}

impl Upgrade {
    fn open(paths: &Paths, source: &OsStr) -> Result<Upgrade, Failure> {
        if Running::on_disk(paths).is_some() {
            return Checked::new(paths, source).map(Upgrade::Here);
        }
        Source::open(paths, source).map(Upgrade::Elsewhere)
    }

    fn source(&self) -> &Source {
        match self {
            Upgrade::Here(checked) => &checked.source,
            Upgrade::Elsewhere(source) => source,
        }
    }

    fn version(&self) -> Result<String, Failure> {
        match self {
            Upgrade::Here(checked) => Ok(checked.head.version.to_string()),
            Upgrade::Elsewhere(source) => {
                let version = claimed_version(&source.start()?);
                let none = || refused(&source.name, "it is no upgrade; name a file clusteros.upgrade");
                version.map(|version| version.to_string()).ok_or_else(none)
            }
        }
    }
}

/// An upgrade of all nodes.
struct Run<'a> {
    paths: &'a Paths,
    own: Node,
    gossip: Gossip,
    runtime: Runtime,
    /// Tells the requests of this run from those of others.
    name: String,
    /// The version of the new system.
    version: String,
}

impl Run<'_> {
    fn open(paths: &Paths, version: String) -> Result<Run<'_>, Failure> {
        let gossip = Gossip::read(paths).map_err(|cause| failed(&format!("{cause}; is the unit gossip up?")))?;
        let own = Node::load(paths)?;
        let name = format!("{} {}", own.name, node::now());
        Ok(Run { paths, own, gossip, runtime: runtime()?, name, version })
    }

    /// The members of the cluster, each with its state.
    fn members(&self) -> Result<Vec<(String, Seen)>, Failure> {
        let Gossip { rpc_addr, rpc_auth } = &self.gossip;
        let members = self.runtime.block_on(async { Client::connect(rpc_addr, rpc_auth).await?.members().await });
        let members =
            members.map_err(|error| failed(&format!("gossip at {rpc_addr}: {error}; is the unit gossip up?")))?;
        let is_node = |member: &Member| {
            let record = Record::read(&member.name, &member.tags, &self.own.keyring);
            record.is_ok_and(|record| !self.own.expelled.has(&record.node_id, record.key))
        };
        let see = |member: Member| {
            let seen = match member.status {
                _ if member.name == self.own.name => Seen::Report(Box::new(report(self.paths))),
                _ if !is_node(&member) => Seen::Stranger,
                Status::Alive => {
                    self.ask(&member.name, Act::Report).map_or(Seen::Silent, |it| Seen::Report(Box::new(it)))
                }
                status => Seen::Away(status.word()),
            };
            (member.name, seen)
        };
        Ok(members.into_iter().map(see).collect())
    }

    /// Makes the plan, once every node is healthy.
    fn plan(&self, moves_pods: bool, without: &[String]) -> Result<Plan, Failure> {
        let begun = Instant::now();
        loop {
            match Plan::new(&self.own.name, &self.members()?, &self.version, moves_pods, without) {
                Ok(plan) => return Ok(plan),
                Err(obstacle) if !obstacle.may_pass || begun.elapsed() >= PATIENCE => {
                    return Err(failed(&format!("{} (nothing was changed)", obstacle.text)));
                }
                Err(_) => sleep(PACE),
            }
        }
    }

    /// Where other nodes get the file.
    fn url(&self, source: &Source) -> Result<String, Failure> {
        if is_url(&source.name) {
            return Ok(source.name.clone());
        }
        let file = source.file.try_clone();
        let url = file.and_then(|file| web::serve(file, self.own.address, &self.own.config.networking.interface));
        url.map_err(|error| {
            failed(&format!("unable to serve the file to the other nodes: {}; is the unit wg0 up?", reason(&error)))
        })
    }

    /// Asks a node through gossip. `None` if it is away, or does not answer.
    fn ask(&self, node: &str, act: Act) -> Option<Report> {
        let request = serde_json::to_vec(&Request { run: self.name.clone(), act }).ok()?;
        let answer = self.runtime.block_on(async {
            let mut client = Client::connect(&self.gossip.rpc_addr, &self.gossip.rpc_auth).await?;
            // A query to a node that is away takes its whole time.
            let members = client.members().await?;
            if !members.iter().any(|member| member.name == node && member.status == Status::Alive) {
                return Ok(None);
            }
            client.query(UPGRADE_QUERY, &request, node, ANSWER).await
        });
        serde_json::from_slice(&answer.ok()??).ok()
    }

    /// Asks `node` for its state until the step is done. The error says why it is not, after `limit` at the latest.
    fn wait(&self, node: &str, limit: Duration, progress: impl Fn(&Report) -> Progress) -> Result<(), String> {
        let begun = Instant::now();
        loop {
            let cause = match self.ask(node, Act::Report).as_ref().map(&progress) {
                Some(Progress::Done) => return Ok(()),
                Some(Progress::Stop(cause)) => return Err(cause),
                Some(Progress::Wait(cause)) => cause,
                None => "it does not answer".to_owned(),
            };
            if begun.elapsed() >= limit {
                let minutes = limit.as_secs() / 60;
                return Err(format!("after {minutes} min {cause} (its screen and 'node-agent status' there say more)"));
            }
            sleep(PACE);
        }
    }

    /// Upgrades another node, whose name in Kubernetes is `place`. The error is the cause.
    fn upgrade(&self, node: &str, place: Option<&str>, url: &str) -> Result<(), String> {
        let version = &self.version;
        let told = |text: &str, since: Instant| {
            tell(&format!("{node}: {text} ({} s)", since.elapsed().as_secs())).map_err(|failure| failure.text)
        };
        let begun = Instant::now();
        let install = || Act::Install { version: version.clone(), url: url.to_owned() };
        // It may have begun although its answer was lost. Then a second request changes nothing.
        let asked = (0..3).find_map(|_| self.ask(node, install()));
        asked.ok_or("it does not answer")?;
        self.wait(node, INSTALL, Report::installed)?;
        told(&format!("{version} is installed"), begun)?;
        if let Some(place) = place {
            let begun = Instant::now();
            let moved = k3s::vacate(self.paths, place, MOVE)
                .map_err(|cause| format!("unable to move its pods to other nodes: {cause}; it was not restarted"))?;
            let text = if moved { "its pods are on other nodes" } else { "no other node takes its pods" };
            told(text, begun)?;
        }
        let begun = Instant::now();
        // Without an answer it may restart already.
        if let Some(Phase::Refused(cause)) = self.ask(node, Act::Restart).map(|report| report.phase) {
            return Err(cause);
        }
        self.wait(node, RETURN, |report| report.is_back(version))?;
        if place.is_some() {
            k3s::readmit(self.paths).map_err(|cause| format!("unable to let pods come to it again: {cause}"))?;
        }
        told(&format!("it runs {version}, and is healthy"), begun)
    }

    /// Upgrades this node. Its restart ends this program.
    fn upgrade_own(&self, checked: &Checked) -> Result<(), Failure> {
        let name = &self.own.name;
        checked.install(self.paths)?;
        let begun = Instant::now();
        while k3s::is_server(self.paths)?
            && let Err(failure) = k3s::drain(self.paths)
            && failure.code != k3s::ENDING
        {
            if begun.elapsed() >= MOVE {
                k3s::uncordon(self.paths)?;
                return Err(failure);
            }
        }
        tell(&format!(
            "{name}: {} is installed; this machine restarts now, which ends this command. All other nodes are done. To see \
             the result, type here in some minutes: node-agent status",
            self.version
        ))?;
        restart().map_err(|cause| failed(&format!("{name}: {cause}; type: initctl reboot")))?;
        // Until then this node upgrades all others: no second run may begin.
        sleep(RETURN);
        Err(failed(&format!("{name}: it has not restarted after {} min; type: initctl reboot", RETURN.as_secs() / 60)))
    }
}
