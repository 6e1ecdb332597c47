//! The last good node.yaml, which 0.4.1 has split in two files.

use node::Paths;
use node::machine::last_good;

use super::Release;
use crate::Node;

const REDUCED: &str = "var/lib/cluster-os/last-good-node.yaml";
const WHOLE: &str = "var/lib/cluster-os/last-good-node.whole.yaml";

fn stored(file: &str) -> String {
    Release("0.4.1").text(&format!("last-good/{file}"))
}

/// Writes what 0.4.1 leaves, and returns the machine's paths.
fn split(machine: &Node) -> Paths {
    for file in [REDUCED, WHOLE] {
        machine.write(file, &stored(file));
    }
    Paths::new(machine.0.clone())
}

fn read(paths: &Paths) -> String {
    String::from_utf8_lossy(&last_good::read(paths).expect("a file")).into_owned()
}

#[track_caller]
fn assert_has_only(machine: &Node, content: &str) {
    assert_eq!(machine.text(REDUCED), content);
    assert!(!machine.path(WHOLE).exists());
}

#[test]
fn a_trial_reads_the_whole_text_and_leaves_both_files_to_the_previous_image() {
    let machine = Node::new("last-good-trial");
    let paths = split(&machine);

    assert_eq!(read(&paths), stored(WHOLE));
    last_good::write(&paths, stored(WHOLE).as_bytes()).expect("written");

    assert_eq!(machine.text(REDUCED), stored(REDUCED));
    assert_eq!(machine.text(WHOLE), stored(WHOLE));
}

#[test]
fn the_files_are_joined_also_after_a_rollback_and_a_second_upgrade() {
    let machine = Node::new("last-good-joined");

    for _upgrade in 0..2 {
        let paths = split(&machine);
        for _boot in 0..2 {
            last_good::migrate(&paths).expect("migrated");

            assert_has_only(&machine, &stored(WHOLE));
            assert_eq!(read(&paths), stored(WHOLE));
        }
    }
}

/// An image of 0.1.0 leaves this state, and so does a power cut between the two steps of `write`.
#[test]
fn a_stale_second_file_is_never_used() {
    let machine = Node::new("last-good-stale");
    let paths = split(&machine);
    let newer = stored(REDUCED) + "firewall: false\n";
    machine.write(REDUCED, &newer);
    assert_eq!(read(&paths), newer);

    last_good::migrate(&paths).expect("migrated");

    assert_has_only(&machine, &newer);
}

#[test]
fn the_second_file_brings_back_no_key_that_the_owner_has_removed() {
    let machine = Node::new("last-good-removed");
    let paths = split(&machine);

    last_good::write(&paths, stored(REDUCED).as_bytes()).expect("written");

    assert_has_only(&machine, &stored(REDUCED));
}
