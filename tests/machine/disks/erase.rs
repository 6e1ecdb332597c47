//! One `install: erase` erases one disk, wherever the power fails.

use clusteros_init::appliance::action::Action;
use clusteros_init::appliance::install_target::{self, Candidate};
use clusteros_init::appliance::layout::{ESP, Guid, Partition, Table};
use clusteros_init::config::disks::WantedDisks;
use clusteros_init::config::install::{Install, Permission};

use crate::machine::{Fault, Machine};
use crate::medium::{MIB, Medium, Write};
use crate::{DISK, STICK, cuts, ensure, used_stick};

const ERASE: &str = "install: erase";

/// A disk with the partitions and a file of another system.
fn windows(guid: u128) -> Medium {
    let esp =
        Partition { kind: Guid(1), guid: Guid(guid), start: 2048, end: 206_848, attributes: 0, name: "EFI".into() };
    let mut disk = Medium::empty(3000 * MIB);
    disk.set_table(&Table { guid: Guid(guid), partitions: [(ESP, esp)].into(), is_active: false });
    disk.apply(&Write::Sector(300_000, vec![7; 512]));
    disk
}

/// Boots the stick, and does what its node.yaml says. Returns whether the node is then on the disk.
fn self_install(machine: &mut Machine) -> bool {
    machine.boot(STICK);
    let contents = machine.media[DISK].contents(DISK);
    let disks = [Candidate { name: DISK.to_owned(), description: DISK.to_owned(), serial: None, contents }];
    let install = Install { permission: Permission::Erase, serial: None };

    if machine.node_disk() == Some(STICK)
        && let Ok(disk) = install_target::choose(&disks, &[], None)
    {
        let erase = machine.media[STICK].node_yaml == ERASE
            && install_target::is_erasable(&disk.contents, &install, &WantedDisks::new());
        if machine.install(DISK, erase).is_ok() {
            machine.boot(STICK);
        }
    }
    machine.node_disk() == Some(DISK)
}

/// Cuts the power during the install on a first PC, whose disk is `first`. From each state in which that disk has
/// changed, the stick must leave a second PC's disk alone, and must finish the install on the first. Returns the number
/// of states.
fn check_only_one_disk_is_erased(first: &Medium, fault: &Fault) -> Result<usize, String> {
    let (mut stick, identity) = used_stick(1);
    stick.node_yaml = ERASE.to_owned();
    let states = cuts([(STICK, stick), (DISK, first.clone())].into(), 2, fault, |pc| assert!(self_install(pc)));

    for state in states.iter().filter(|state| state[DISK] != *first) {
        let mut second = Machine::new([(STICK, state[STICK].clone()), (DISK, windows(8))].into(), 3);
        second.id = "52:54:00:00:00:02";
        self_install(&mut second);
        ensure(second.media[DISK] == windows(8), || "the second disk is overwritten".to_owned())?;

        let mut again = Machine::new(state.clone(), 4);
        ensure(self_install(&mut again) && again.identity.as_ref() == Some(&identity), || {
            format!("the first PC does not finish its install: {}", state[DISK].contents(DISK))
        })?;
    }
    Ok(states.len())
}

#[test]
fn a_stick_that_has_written_to_one_disk_finishes_that_and_erases_no_other() {
    for first in [windows(7), Medium::empty(3000 * MIB)] {
        let cuts = check_only_one_disk_is_erased(&first, &Fault::None).expect("no fault");
        assert!(cuts > 50, "{cuts}");
    }
}

#[test]
fn the_simulation_finds_an_erase_setting_that_is_not_used_up() {
    let fault = Fault::Skip(|action| matches!(action, Action::UseUpErase(_)));
    assert_eq!(check_only_one_disk_is_erased(&windows(7), &fault), Err("the second disk is overwritten".to_owned()));
}

#[test]
fn a_stick_that_cannot_be_written_erases_nothing() {
    let (mut stick, _) = used_stick(1);
    stick.node_yaml = ERASE.to_owned();
    let mut machine = Machine::new([(STICK, stick), (DISK, windows(7))].into(), 2);
    machine.fault = Fault::FailAll(|action| matches!(action, Action::UseUpErase(_)));

    assert!(!self_install(&mut machine));
    kit::assert_eq_large(&machine.media[DISK], &windows(7));
}
