//! The state of backups and of a node's restore. `tests/backup/lines.sh` opens the repositories, because that needs
//! restic.

use node::state::{backup, node_restore};
use upkeep::backup::node_restore::{ItemState, Stage};
use upkeep::backup::record::Position;

use super::{Release, read_whole};

#[test]
fn a_node_knows_its_last_backup_and_its_last_check() {
    for release in Release::since("0.3.0") {
        let state = read_whole(&backup::FILE, &release.paths_in("backup"));

        assert_eq!(state.repository, "/srv/backups/n1");
        assert!(state.succeeded > state.began, "{release:?}: {state:?}");
        assert_eq!(state.checked, state.succeeded);
        assert_eq!(state.checks, 1);
    }
}

#[test]
fn a_node_knows_its_last_record_and_that_of_its_predecessor() {
    for release in Release::since("0.4.0") {
        let paths = release.paths_in("backup");

        let state = read_whole(&backup::FILE, &paths);
        let restore = read_whole(&node_restore::FILE, &paths);

        assert_eq!(state.serial, Some(2));
        assert_eq!(Vec::from_iter(state.others.expect("other nodes").into_values()), [Position::of_run(1)]);
        assert_eq!(restore.position, Some(Position::of_run(1)));
    }
}

#[test]
fn a_volume_that_changed_during_the_backup_stays_known() {
    for release in Release::since("0.4.0") {
        let state = read_whole(&backup::FILE, &release.paths_in("backup"));

        assert_eq!(Vec::from_iter(state.live.iter().map(|volume| &volume.name)), ["default/db"]);
    }
}

#[test]
fn a_finished_restore_stays_finished() {
    for release in Release::since("0.3.0") {
        let restore = read_whole(&node_restore::FILE, &release.paths_in("backup"));

        assert_eq!(restore.name, "n1");
        assert_eq!(restore.stage, Stage::Done);
        assert_eq!(Vec::from_iter(restore.items.iter().map(|item| item.state)), [ItemState::Restored; 2]);
        assert_eq!(Vec::from_iter(restore.items.iter().map(|item| item.snapshot.bytes)), [6, 100 << 20]);
    }
}
