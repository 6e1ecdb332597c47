//! Chooses the k3s of a machine whose node.yaml names no binary, from the [list](super::releases) of its image.
//!
//! The minor version changes only with `k3s_version`, and the machines then take turns as for any change of
//! cluster.yaml. A patch release is installed automatically once the image that lists it has passed its trial. The
//! servers take it first, one at a time under the lease. The rollout stops when it fails on one machine.
#![expect(clippy::result_large_err, reason = "the error is a finding, and rare")]

use std::fmt::{self, Display, Formatter};

use super::releases::{Release, Releases};
use base::text::printable;
use config::k3s_binary::Checksum;
use config::k3s_version::KEY;
use findings::{Finding, Kind, Severity, key_of};
use k3s_policy::version::Version;
use k3s_policy::version_report::VersionReport;

/// Another member of the cluster.
#[derive(Clone, Debug)]
pub struct Member {
    pub name: String,
    /// Whether it is a server of an existing Kubernetes.
    pub is_server: bool,
    /// Whether gossip shows it as alive.
    pub is_alive: bool,
    /// Its answer about its k3s; `None` if it has given none. An older node-agent gives none.
    pub report: Option<VersionReport>,
}

/// Whether a machine may create a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Founding {
    #[default]
    Never,
    /// It may, once it has had time to find an existing one.
    AfterSearch,
    Now,
}

/// The machine that chooses.
#[derive(Clone, Copy, Debug, Default)]
pub struct Situation {
    /// The minor number of `k3s_version`.
    pub pinned: Option<u32>,
    /// The version of its program `k3s`. During a trial, that of the program before.
    pub own: Option<Version>,
    /// The version that its data, or the node that it restores, last ran with.
    pub former: Option<Version>,
    /// The binary of a trial that runs or has failed.
    pub tried: Option<Checksum>,
    /// The binary of the last choice.
    pub chosen: Option<Checksum>,
    pub is_server: bool,
    pub founding: Founding,
    /// Whether its image is proven, its k3s is up, and no change of its settings is under way.
    pub is_calm: bool,
}

#[derive(Clone, PartialEq, Eq)]
pub enum Choice {
    /// It keeps its k3s.
    Stay,
    /// It has no k3s, or one of another minor version than it is to run, and takes this one.
    Needed(Release),
    /// It needs another k3s, and has none to take. The finding is a warning, or a step that is under way.
    Lacking(Finding),
    /// It takes this patch release.
    Patch(Release),
    /// A patch release waits, for this cause.
    Held(String),
}

impl Choice {
    /// The choice of a machine that must change its k3s, given the result of the search in the list.
    fn needed(release: Result<&Release, Finding>) -> Choice {
        match release {
            Ok(release) => Choice::Needed(release.clone()),
            Err(lack) => Choice::Lacking(lack),
        }
    }

    /// The release that the machine takes.
    pub fn release(&self) -> Option<&Release> {
        match self {
            Choice::Needed(release) | Choice::Patch(release) => Some(release),
            Choice::Stay | Choice::Lacking(_) | Choice::Held(_) => None,
        }
    }
}

/// Chooses the k3s. `members` asks the other nodes, and is called only if the machine may have to change its k3s.
pub fn choose(releases: &Releases, situation: Situation, members: impl FnOnce() -> Vec<Member>) -> Choice {
    let Situation { pinned, own, former, tried, chosen, is_server, founding, is_calm } = situation;
    let own = match (own, pinned) {
        (Some(own), Some(pinned)) if own.minor != pinned => return Choice::needed(releases.of_minor(pinned)),
        (Some(own), _) => own,
        (None, _) => {
            let minor = pinned.or(former.map(|it| it.minor));
            return Choice::needed(first_release(releases, minor, founding, &members()));
        }
    };

    // Only a newer release is taken: a rollback of the image brings an older list, which must not downgrade k3s.
    let patch = match releases.of_minor(own.minor) {
        Ok(listed) if listed.version > own => listed,
        _ => return Choice::Stay,
    };
    // The binary of a trial stays chosen, because the record of a failed trial lasts only while its binary is wanted.
    if tried == Some(patch.binary.sha256) {
        return Choice::Patch(patch.clone());
    }
    if !is_calm {
        return Choice::Stay;
    }

    let members = members();
    // A release that is chosen already stays chosen unless it has failed on a member. Choosing it anew would reset the
    // delays after failed downloads and drains.
    let cause = if chosen == Some(patch.binary.sha256) {
        failure(patch.version, &members).map(|failure| failure.to_string())
    } else {
        hold(patch.version, is_server, &members)
    };
    match cause {
        Some(cause) => Choice::Held(cause),
        None => Choice::Patch(patch.clone()),
    }
}

/// The release for a machine without a k3s. It gets no trial, since there is no earlier k3s to go back to.
fn first_release<'a>(
    releases: &'a Releases,
    minor: Option<u32>,
    founding: Founding,
    members: &[Member],
) -> Result<&'a Release, Finding> {
    let minor = match minor {
        Some(minor) => minor,
        None => first_minor(releases, founding, members)?,
    };
    let release = releases.of_minor(minor)?;
    let Some(failure) = failure(release.version, members) else { return Ok(release) };

    let key = key_of(format!("k3s-has-failed-on {}", failure.member));
    let remedy = format!("name the k3s of the servers in {}, or upgrade the image", config::k3s_binary::KEY);
    Err(Finding::from_message(Severity::Warning, Kind::K3sBinary, key, format!("{failure}; {remedy}")))
}

/// The minor version of a machine that has never run k3s.
fn first_minor(releases: &Releases, founding: Founding, members: &[Member]) -> Result<u32, Finding> {
    let servers = || members.iter().filter(|member| member.is_server);
    match servers().filter_map(|server| server.report?.version).min() {
        Some(oldest) => Ok(oldest.minor),
        None if servers().next().is_some() => {
            let key = "no-server-tells-the-version-of-its-k3s-yet";
            let text = "no server tells the version of its k3s yet";
            Err(Finding::warning(Kind::K3sBinary, key, text, format!("if that lasts, set {KEY} to theirs")))
        }
        None if founding == Founding::Now => Ok(releases.for_new_cluster().version.minor),
        None if founding == Founding::AfterSearch => {
            let text = "this node is looking for a cluster before it creates one";
            Err(Finding::error(Kind::K3sBinary, "looking-for-a-cluster", text, "").waiting())
        }
        None => {
            let key = "k3s-waits-for-a-server-whose-version-it-takes";
            Err(Finding::warning(Kind::K3sBinary, key, "k3s waits for a server, whose version it takes", ""))
        }
    }
}

/// A release that has failed its trial on a member.
struct Failure {
    version: Version,
    member: String,
}

impl Display for Failure {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        write!(out, "k3s {} has failed on {}", self.version, self.member)
    }
}

/// A member on which `patch` has failed. A member reports only its last failure, so a failed release also stands for
/// the earlier releases of the same minor version.
fn failure(patch: Version, members: &[Member]) -> Option<Failure> {
    members.iter().find_map(|member| {
        let failed = member.report?.failed.filter(|failed| failed.minor == patch.minor && *failed >= patch)?;
        Some(Failure { version: failed, member: printable(&member.name) })
    })
}

/// Why this machine must not switch to the release `patch` now.
pub fn hold(patch: Version, is_server: bool, members: &[Member]) -> Option<String> {
    if let Some(failure) = failure(patch, members) {
        return Some(failure.to_string());
    }

    // A member that does not answer may be the one on which the release has failed.
    if let Some(silent) = members.iter().find(|member| member.is_alive && member.report.is_none()) {
        return Some(printable(&format!("{} does not answer", silent.name)));
    }

    // `None` is less than any version, so a member that reports none lacks the patch.
    let has_it = |member: &Member| member.report.is_some_and(|it| it.version >= Some(patch));
    let servers = || members.iter().filter(|member| member.is_server);
    let are_servers_ahead = servers().any(has_it) && servers().filter(|server| server.is_alive).all(has_it);
    if is_server || are_servers_ahead { None } else { Some(format!("the servers take k3s {patch} first")) }
}

#[cfg(test)]
mod tests {
    use super::{Checksum, Choice, Founding, Member, Releases, Situation, Version, VersionReport, choose};

    const PATCH: Checksum = Checksum([0x55; 32]);

    fn version(text: &str) -> Option<Version> {
        Version::parse(&format!("v1.{text}+k3s1"))
    }

    fn releases() -> Releases {
        let entry = |(version, digit): (&str, &str)| {
            let binary = serde_json::json!({"source": "https://a/k3s", "sha256": digit.repeat(64)});
            serde_json::json!({"version": format!("v1.{version}+k3s1"), "binaries": {"amd64": binary}})
        };
        let all = [("36.1", "6"), ("34.9", "4"), ("35.5", "5")].map(entry);
        let list = serde_json::json!({"default": "v1.35.5+k3s1", "releases": all}).to_string();
        assert!(Releases::parse(list.as_bytes(), "arm64").is_none());
        Releases::parse(list.as_bytes(), "amd64").unwrap()
    }

    /// A living server with the k3s that it `runs`, and the one that has `failed` on it. An empty text means none.
    fn server(runs: &str, failed: &str) -> Member {
        let report = Some(VersionReport { version: version(runs), failed: version(failed) });
        Member { name: "n1".to_owned(), is_server: true, is_alive: true, report }
    }

    fn chosen(situation: Situation, members: &[Member]) -> String {
        match choose(&releases(), situation, || members.to_vec()) {
            Choice::Stay => "stay".to_owned(),
            Choice::Needed(release) => format!("needs {}", release.version),
            Choice::Patch(release) => format!("patch {}", release.version),
            Choice::Lacking(lack) => lack.to_string(),
            Choice::Held(text) => text,
        }
    }

    #[test]
    fn a_new_machine_takes_the_servers_version_and_a_new_cluster_the_default() {
        let joiner = Situation::default();
        let founder = Situation { founding: Founding::Now, ..Situation::default() };
        let dead = Member { is_alive: false, report: None, ..server("", "") };

        for (situation, members, expected) in [
            (founder, vec![], "needs 1.35.5"),
            (joiner, vec![], "k3s waits for a server"),
            (founder, vec![server("36.1", ""), server("34.2", "")], "needs 1.34.9"),
            (joiner, vec![server("35.2", "35.5")], "k3s 1.35.5 has failed on n1; name"),
            (founder, vec![dead], "no server tells"),
            (joiner, vec![server("33.2", "")], "this image lists no k3s 1.33, but 1.34, 1.35, 1.36; name its file"),
            (Situation { former: version("34.1"), ..founder }, vec![], "needs 1.34.9"),
            (Situation { pinned: Some(36), ..joiner }, vec![], "needs 1.36.1"),
            (Situation { pinned: Some(37), ..joiner }, vec![], "upgrade the image"),
        ] {
            let found = chosen(situation, &members);
            assert!(found.contains(expected), "{situation:?} {members:?}: {found}");
        }
    }

    #[test]
    fn a_first_server_is_starting_while_it_looks_for_a_cluster() {
        let situation = Situation { founding: Founding::AfterSearch, ..Situation::default() };

        let Choice::Lacking(finding) = choose(&releases(), situation, Vec::new) else { panic!("it has chosen") };

        assert!(finding.is_error(), "{finding:?}");
        assert!(finding.is_waiting, "{finding:?}");
        assert_eq!(chosen(situation, &[server("34.2", "")]), "needs 1.34.9");
    }

    #[test]
    fn a_patch_release_goes_to_the_servers_first_and_stops_at_a_failure() {
        let agent = Situation { own: version("35.2"), is_calm: true, ..Situation::default() };
        let own_server = Situation { is_server: true, ..agent };
        let silent = Member { report: None, ..server("", "") };
        let dead = Member { is_alive: false, ..silent.clone() };

        for (situation, members, expected) in [
            (own_server, vec![server("35.2", "")], "patch 1.35.5"),
            (Situation { is_calm: false, ..own_server }, vec![], "stay"),
            (own_server, vec![server("35.2", "35.5")], "has failed on n1"),
            (Situation { chosen: Some(PATCH), ..own_server }, vec![server("35.2", "35.5")], "has failed on n1"),
            (own_server, vec![server("35.2", "35.4")], "patch 1.35.5"),
            (own_server, vec![server("35.2", "35.6")], "k3s 1.35.6 has failed on n1"),
            (own_server, vec![silent], "n1 does not answer"),
            (agent, vec![server("35.5", ""), server("35.2", "")], "the servers take k3s 1.35.5 first"),
            (agent, vec![dead.clone()], "the servers take"),
            (agent, vec![server("35.5", ""), dead], "patch 1.35.5"),
            // The record of a failed trial lasts only while its binary is wanted.
            (Situation { tried: Some(PATCH), is_calm: false, ..agent }, vec![], "patch 1.35.5"),
            (Situation { own: version("35.6"), ..own_server }, vec![], "stay"),
            (Situation { own: version("33.1"), ..own_server }, vec![], "stay"),
            (Situation { pinned: Some(35), ..own_server }, vec![], "patch 1.35.5"),
            (Situation { pinned: Some(36), is_calm: false, ..agent }, vec![], "needs 1.36.1"),
        ] {
            let found = chosen(situation, &members);
            assert!(found.contains(expected), "{situation:?} {members:?}: {found}");
        }
    }

    #[test]
    fn a_minor_version_that_has_left_the_list_is_a_finding() {
        let advice = |running, is_listed| {
            releases().end_of_patches(version(running).unwrap(), is_listed).map(|finding| finding.to_string())
        };
        assert_eq!([advice("34.1", true), advice("37.0", true)], [None, None]);
        let text = advice("33.9", true).unwrap();
        assert!(text.contains("set k3s_version to 1.34"), "{text:?}");
        let text = advice("33.9", false).unwrap();
        assert!(text.contains("the newest 1.34"), "{text:?}");
        let text = advice("32.9", true).unwrap();
        assert!(text.contains("the newest 1.33"), "{text:?}");
    }
}
