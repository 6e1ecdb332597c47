//! Writes the names of the mesh to `/etc/hosts`: `NAME.mesh` for this node and every verified peer, while this node is
//! in the mesh.

use std::io::{self, ErrorKind};
use std::net::Ipv4Addr;

use crate::Paths;
use crate::files::{self, Location, writer};
use cluster::{LocalNode, Member, Roster, Status};
use mesh::hosts;

/// Writes the names of this node and of the verified peers, if they have changed. While gossip shows no other member,
/// the existing names stay, because gossip may have only just started. If this node leaves, removes all names.
pub fn update(paths: &Paths, local: &LocalNode, roster: &Roster, members: &[Member]) {
    let own_member = members.iter().find(|member| member.name == local.record.name);
    if own_member.is_some_and(|own| matches!(own.status, Status::Leaving | Status::Left)) {
        return queue_clearing(paths);
    }

    let own_line = hosts::lines([(local.record.name.as_str(), local.record.address)]);
    let alone = members.len() < 2;
    let lines = hosts::lines(claims(local, roster));
    let keeps_names = move |file: &[u8]| alone && !own_line.is_empty() && hosts::block_contains(file, &own_line);
    queue(paths, move |paths| change(paths, &lines, keeps_names));
}

/// [`clear`] for the agent's loop.
pub fn queue_clearing(paths: &Paths) {
    queue(paths, clear);
}

fn queue(paths: &Paths, edit: impl FnOnce(&Paths) -> io::Result<()> + Send + 'static) {
    let paths = paths.clone();
    writer::write(paths.hosts(), move || {
        edit(&paths).map_err(|error| {
            format!(
                "unable to keep the names of the mesh in /etc/hosts: {error}; NAME.mesh is not found; everything \
                 else works"
            )
        })
    });
}

/// Removes the names of the mesh from `/etc/hosts`. Succeeds if there are none, or if there is no file.
pub fn clear(paths: &Paths) -> io::Result<()> {
    change(paths, "", |_| false)
}

/// The names with their addresses. If several nodes have the same name, the first entry wins: this node, then peers
/// whose name is in lower case, like all names in the file, then the smaller node id.
fn claims<'a>(local: &'a LocalNode, roster: &'a Roster) -> impl Iterator<Item = (&'a str, Ipv4Addr)> {
    let mut peers: Vec<_> = roster.verified().map(|peer| peer.record()).collect();
    peers.sort_by_key(|record| (record.name.chars().any(|letter| letter.is_ascii_uppercase()), &record.node_id));
    let own = &local.record;
    std::iter::once(own).chain(peers).map(|record| (record.name.as_str(), record.address))
}

/// Replaces the lines of the mesh in `/etc/hosts`, unless `is_good_already` accepts the present content.
fn change(paths: &Paths, lines: &str, is_good_already: impl Fn(&[u8]) -> bool) -> io::Result<()> {
    let path = paths.hosts();
    let file = files::read_shared(&path)?;
    let old = file.as_deref().unwrap_or_default();
    if is_good_already(old) {
        return Ok(());
    }

    let Some(new) = hosts::with_block(old, lines) else { return Ok(()) };
    match files::replace_shared(&path, file.as_deref(), &new) {
        // A container image may have no /etc.
        Err(error) if error.kind() == ErrorKind::NotFound && file.is_none() => {
            files::create_parent(&path, Location::Configuration)?;
            files::replace_shared(&path, None, &new)
        }
        done => done,
    }
}

#[cfg(test)]
mod tests {
    use super::{claims, clear};
    use crate::Paths;
    use crate::sample_members::{identity, local, member as signed, record};
    use cluster::{Member, Roster, Status};
    use std::fs;
    use std::net::Ipv4Addr;

    fn update(paths: &Paths, local: &cluster::LocalNode, roster: &Roster, members: &[Member]) {
        super::update(paths, local, roster, members);
        crate::files::writer::flush();
    }

    fn address(seed: u8) -> Ipv4Addr {
        record(&identity(seed), "").address
    }

    fn member(seed: u8, name: &str) -> Member {
        signed(&record(&identity(seed), name), &identity(seed))
    }

    struct Root(tempfile::TempDir);

    impl Root {
        fn new(hosts: &[u8]) -> Root {
            let root = tempfile::tempdir().unwrap();
            fs::create_dir(root.path().join("etc")).unwrap();
            fs::write(root.path().join("etc/hosts"), hosts).unwrap();
            Root(root)
        }

        fn paths(&self) -> Paths {
            Paths::new(self.0.path().to_owned())
        }

        fn text(&self) -> String {
            fs::read_to_string(self.0.path().join("etc/hosts")).unwrap()
        }
    }

    #[test]
    fn names_come_with_the_members_and_go_when_this_node_leaves() {
        let root = Root::new(b"127.0.0.1 localhost\n");
        let mut roster = Roster::new(local());
        let local = local();
        let mut members = vec![member(1, "node1"), member(2, "node2"), member(3, "not a host")];
        roster.update(&members, base::Time::ZERO);
        update(&root.paths(), &local, &roster, &members);
        let line = |seed, name: &str| format!("{}\t{name}.mesh\n", address(seed));
        let all = format!(
            "127.0.0.1 localhost\n# begin of the mesh: node-agent keeps these lines\n{}{}# end of the mesh\n",
            line(1, "node1"),
            line(2, "node2")
        );
        assert_eq!(root.text(), all);

        // The names stay while gossip has just started, and while a node is only failed.
        update(&root.paths(), &local, &Roster::new(local.clone()), &members[..1]);
        assert_eq!(root.text(), all);
        members[1].status = Status::Failed;
        roster.update(&members, base::Time::ZERO);
        update(&root.paths(), &local, &roster, &members);
        assert_eq!(root.text(), all);

        members[1].status = Status::Left;
        roster.update(&members, base::Time::ZERO);
        update(&root.paths(), &local, &roster, &members);
        assert_eq!(root.text(), all.replace(&line(2, "node2"), ""));
        members[0].status = Status::Leaving;
        update(&root.paths(), &local, &roster, &members);
        assert_eq!(root.text(), "127.0.0.1 localhost\n");
    }

    #[test]
    fn a_name_conflict_prefers_this_node_and_then_a_lower_case_name() {
        let mut roster = Roster::new(local());
        let members = [member(2, "NODE1"), member(3, "NODE4"), member(4, "node4"), member(5, "Node4")];
        roster.update(&members, base::Time::ZERO);
        let local = local();
        let first: Vec<_> = claims(&local, &roster).map(|(name, _)| name).take(2).collect();
        assert_eq!(first, ["node1", "node4"]);
        let text = mesh::hosts::lines(claims(&local, &roster));
        assert!(text.contains(&format!("{}\tnode1.mesh\n", local.record.address)), "{text}");
        assert!(text.contains(&format!("{}\tnode4.mesh\n", address(4))), "{text}");
    }

    #[test]
    fn a_symlink_is_not_followed_and_the_error_is_only_logged() {
        let root = Root::new(b"");
        let path = root.0.path().join("etc/hosts");
        fs::write(root.0.path().join("etc/others"), "10.0.0.1 others\n").unwrap();
        fs::remove_file(&path).unwrap();
        std::os::unix::fs::symlink(root.0.path().join("etc/others"), &path).unwrap();
        let local = local();
        update(&root.paths(), &local, &Roster::new(local.clone()), &[]);
        assert!(clear(&root.paths()).is_err());
        assert_eq!(root.text(), "10.0.0.1 others\n");
    }

    #[test]
    fn a_missing_hosts_file_is_created_by_an_update_but_not_by_clear() {
        let root = Root::new(b"");
        fs::remove_dir_all(root.0.path().join("etc")).unwrap();
        clear(&root.paths()).unwrap();
        assert!(!root.0.path().join("etc").exists());

        let local = local();
        update(&root.paths(), &local, &Roster::new(local.clone()), &[]);

        let text = root.text();
        assert!(text.starts_with("127.0.0.1\tlocalhost\n"), "{text}");
        assert!(text.contains("\tnode1.mesh\n"), "{text}");
    }
}
