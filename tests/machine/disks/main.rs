//! Runs the boot and the install of a machine on simulated disks. The power is cut after every write, with every subset
//! of the writes since the last flush, and every action fails in turn. The node must keep its identity.

mod erase;
mod machine;
mod medium;
mod reset;

use std::collections::BTreeSet;

use clusteros_init::appliance::action::Action;
use clusteros_init::appliance::boot::Outcome;
use clusteros_init::appliance::disk_contents::Contents;
use clusteros_init::appliance::gpt::Copy;
use clusteros_init::appliance::install::Refusal;
use clusteros_init::appliance::layout::{BIOS, DATA, Guid, Partition};
use machine::{Fault, Machine, Media};
use medium::{IDENTITY, MIB, Medium, Write};

const STICK: &str = "/dev/sda";
const DISK: &str = "/dev/nvme0n1";
const IMAGE_GUIDS: u128 = 0x3ab9_c1a3_5d6b_4e0b_9b7c_2f0e_5a0c_1d00;

fn new_stick() -> Media {
    [(STICK, Medium::from_image(2000 * MIB, IMAGE_GUIDS))].into()
}

/// A stick that has booted once, and the identity of its node.
#[track_caller]
fn used_stick(seed: u128) -> (Medium, String) {
    let mut machine = Machine::new(new_stick(), seed);
    assert_eq!(machine.boot(STICK), Some(Outcome::OnDisk));
    let mut stick = machine.media[STICK].clone();
    stick.files.insert("log/init".to_owned(), "a line".to_owned());
    (stick, machine.identity.expect("an identity"))
}

/// The states that a power cut can leave while `work` runs.
fn cuts(media: Media, seed: u128, fault: &Fault, work: impl FnOnce(&mut Machine)) -> BTreeSet<Media> {
    let mut machine = Machine::new(media, seed);
    machine.cuts = Some(BTreeSet::new());
    machine.fault = fault.clone();
    work(&mut machine);
    machine.cuts.unwrap_or_default()
}

fn ensure(holds: bool, what: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(what()) }
}

/// Cuts the power during a boot from the stick, and again during the next boot. The third boot must give a node whose
/// data fills the disk, and keep any identity that was on the disk. Returns the number of states.
fn survives_two_cuts(media: Media, fault: &Fault) -> Result<usize, String> {
    let boot = |machine: &mut Machine| drop(machine.boot(STICK));
    let grub_finds_esp = media[STICK].esp_for_grub().is_some();
    let mut states = cuts(media, 2, fault, boot);
    for state in states.clone() {
        states.extend(cuts(state, 3, fault, boot));
    }

    // Every state is booted with UEFI. A BIOS behaves differently only while the primary GPT is invalid, so only those
    // states are also booted with a BIOS.
    let is_torn = |stick: &Medium| !matches!(stick.probe(STICK).gpt, Some((_, Copy::Primary)));
    let mut boots: Vec<_> = states.iter().map(|state| (state, false)).collect();
    for state in &states {
        if grub_finds_esp && is_torn(&state[STICK]) {
            boots.push((state, true));
        }
    }

    for (state, has_bios) in boots {
        let before = state[STICK].files.get(IDENTITY);
        let mut machine = Machine::new(state.clone(), 4);
        machine.has_bios = has_bios;
        let outcome = machine.boot(STICK);
        ensure(outcome == Some(Outcome::OnDisk), || format!("the boot ends with {outcome:?}"))?;
        ensure(before.is_none() || before == machine.identity.as_ref(), || "the node has another identity".to_owned())?;
        let stick = &machine.media[STICK];

        // The ESP and `config` take the first 545 MiB.
        ensure(stick.superblock > Some(stick.bytes - 560 * MIB), || "the data has only a part of the disk".to_owned())?;
        let has_image_guids = stick.probe(STICK).table().is_none_or(|table| {
            table.guid.is_of_image() || table.partitions.values().any(|partition| partition.guid.is_of_image())
        });
        ensure(!has_image_guids, || "the disk has the GUIDs of the image".to_owned())?;
    }
    Ok(states.len())
}

#[test]
fn the_first_boot_survives_every_power_cut() {
    let cuts = survives_two_cuts(new_stick(), &Fault::None).expect("no fault");
    assert!(cuts > 50, "{cuts}");
}

#[test]
fn a_disk_whose_guids_were_changed_before_the_first_boot_becomes_a_node() {
    let mut machine = Machine::new([(STICK, Medium::from_image(2000 * MIB, 0x7700))].into(), 1);
    assert_eq!(machine.boot(STICK), Some(Outcome::OnDisk));
    assert_eq!(machine.problems.len(), 0);
}

#[test]
fn growing_and_repairing_the_table_survive_every_power_cut() {
    let (stick, _) = used_stick(1);
    let mut grown = stick.clone();
    grown.bytes *= 2;

    let mut deleted = stick.clone();
    let mut table = stick.probe(STICK).table().expect("a table").clone();
    table.partitions.remove(&DATA);
    deleted.set_table(&table);

    let mut damaged = stick;
    damaged.apply(&Write::Sector(2, vec![0x55; 512]));
    assert_eq!(damaged.probe(STICK).gpt.map(|(_, copy)| copy), Some(Copy::Backup));

    for medium in [grown, deleted, damaged] {
        let cuts = survives_two_cuts([(STICK, medium)].into(), &Fault::None).expect("no fault");
        assert!(cuts > 1, "{cuts}");
    }
}

#[test]
fn the_data_leaves_a_partition_of_the_owner_alone() {
    let mut media = new_stick();
    let stick = media.get_mut(STICK).expect("a stick");
    let mut table = stick.probe(STICK).table().expect("a table").clone();
    let owners_partition = Partition {
        kind: Guid(9),
        guid: Guid(9),
        start: 1500 * 2048,
        end: 1600 * 2048,
        attributes: 4,
        name: "é".into(),
    };

    table.partitions.insert(7, owners_partition.clone());
    stick.set_table(&table);

    let mut machine = Machine::new(media, 1);
    assert_eq!(machine.boot(STICK), Some(Outcome::OnDisk));

    let disk = machine.media[STICK].probe(STICK);
    assert_eq!(disk.partition(7), Some(&owners_partition));
    assert_eq!(disk.partition(DATA).map(|data| data.end), Some(owners_partition.start));
}

#[test]
fn unusable_data_is_never_formatted_and_ends_a_trial_boot() {
    let (stick, _) = used_stick(1);
    let mut without_superblock = stick.clone();
    without_superblock.superblock = None;
    let damaged: Media = [(STICK, without_superblock)].into();
    let twins: Media = [(STICK, stick.clone()), (DISK, stick)].into();

    for (media, cause) in
        [(damaged, "the data on /dev/sda3 is damaged: "), (twins, "/dev/nvme0n1 and /dev/sda are copies")]
    {
        let mut machine = Machine::new(media.clone(), 2);

        assert!(matches!(machine.boot(STICK), Some(Outcome::InMemory(text)) if text.starts_with(cause)), "{cause}");
        assert!(
            matches!(machine.boot_as(STICK, true), Some(Outcome::Reboot(text)) if text.starts_with(cause)),
            "{cause}"
        );
        assert!(machine.media == media, "{cause}");
        assert!(machine.identity.is_none(), "{cause}");
    }
}

/// What an owner does until the node is on the disk: boot the stick, and repeat the command if the node is still there.
fn install(machine: &mut Machine, erase: bool) -> Result<(), String> {
    machine.boot(STICK);
    if machine.node_disk() == Some(STICK) {
        machine.install(DISK, erase).map_err(|refusal| refusal.to_string())?;
        machine.boot(STICK);
    }
    ensure(machine.node_disk() == Some(DISK), || format!("the node is not on the disk: {:?}", machine.problems))
}

/// Boots each disk alone. At most one disk may run the node `identity`, and no disk may run another node. The exception
/// is `old`, a node that the install was allowed to erase.
fn check_at_most_one_node(state: &Media, identity: &str, old: Option<&str>) -> Result<(), String> {
    let node = |disk: &'static str| {
        let mut machine = Machine::new([(disk, state[disk].clone())].into(), 5);
        machine.boot(disk);
        machine.identity.filter(|found| Some(found.as_str()) != old)
    };
    let nodes: Vec<String> = [STICK, DISK].into_iter().filter_map(node).collect();
    ensure(nodes.is_empty() || nodes == [identity], || format!("the disks alone run {nodes:?}, not {identity}"))
}

/// Cuts the power during an install on `target`. Returns the number of states.
fn install_survives_cuts(target: Medium, fault: &Fault) -> Result<usize, String> {
    let (stick, identity) = used_stick(1);
    let old = target.files.get(IDENTITY).cloned();
    let erase = old.is_some();
    let states = cuts([(STICK, stick), (DISK, target)].into(), 2, fault, |machine| drop(install(machine, erase)));

    for state in &states {
        check_at_most_one_node(state, &identity, old.as_deref())?;
        state[DISK].starts_grub()?;

        let mut machine = Machine::new(state.clone(), 3);
        install(&mut machine, erase)?;
        ensure(!machine.media[STICK].leaks(&identity), || "the stick has the private key".to_owned())?;

        let mut alone = Machine::new([(DISK, machine.media[DISK].clone())].into(), 4);
        alone.has_bios = true;
        alone.boot(DISK);
        ensure(alone.identity.as_ref() == Some(&identity), || format!("the disk runs {:?}", alone.identity))?;
        ensure(alone.media[DISK].files.get("log/init").is_some_and(|log| log == "a line"), || {
            "the log is lost".to_owned()
        })?;
    }
    Ok(states.len())
}

#[test]
fn an_install_on_an_empty_disk_survives_every_power_cut() {
    let cuts = install_survives_cuts(Medium::empty(3000 * MIB), &Fault::None).expect("no fault");
    assert!(cuts > 50, "{cuts}");
}

#[test]
fn an_install_over_another_node_survives_every_power_cut() {
    let cuts = install_survives_cuts(used_stick(9).0, &Fault::None).expect("no fault");
    assert!(cuts > 50, "{cuts}");
}

#[test]
fn an_install_does_not_copy_a_foreign_partition_in_the_slot_of_the_bios_partition() {
    let (mut stick, identity) = used_stick(1);
    let mut table = stick.probe(STICK).table().expect("a table").clone();
    table.partitions.entry(BIOS).and_modify(|partition| partition.kind = Guid(9));
    stick.set_table(&table);

    let mut machine = Machine::new([(STICK, stick), (DISK, Medium::empty(3000 * MIB))].into(), 2);
    assert_eq!(install(&mut machine, false), Ok(()));
    assert_eq!(machine.identity, Some(identity));

    let disk = &machine.media[DISK];
    assert_eq!(disk.probe(DISK).partition(BIOS), None);
    assert_eq!(disk.starts_grub(), Ok(false));
}

#[test]
fn the_first_boot_and_an_install_keep_the_active_flag_of_the_stick() {
    // Byte 446 of the MBR is the status of its first partition: 0x80 marks it as active.
    let with_status = |mut medium: Medium, status: u8| {
        medium.writes(446, &[status]).iter().for_each(|write| medium.apply(write));
        medium
    };
    for status in [0, 0x80] {
        let stick = with_status(Medium::from_image(2000 * MIB, IMAGE_GUIDS), status);
        let disk_with_other_status = with_status(used_stick(9).0, status ^ 0x80);
        let mut machine = Machine::new([(STICK, stick), (DISK, disk_with_other_status)].into(), 2);
        assert_eq!(install(&mut machine, true), Ok(()));
        assert_eq!([STICK, DISK].map(|disk| machine.media[disk].read(0, 512).expect("an MBR")[446]), [status; 2]);
    }
}

#[test]
fn the_simulation_finds_a_missing_flush_and_a_missing_step() {
    let no_flush = Fault::Skip(|action| matches!(action, Action::Flush(_)));
    let survived = survives_two_cuts(new_stick(), &no_flush);
    assert!(survived.is_err(), "{survived:?}");
    for fault in
        [Fault::Skip(|action| *action == Action::Sync), Fault::Skip(|action| *action == Action::OverwriteSecrets)]
    {
        let survived = install_survives_cuts(Medium::empty(3000 * MIB), &fault);
        assert!(survived.is_err(), "{survived:?}");
    }
}

#[test]
fn no_failed_action_of_an_install_loses_the_node() {
    let (stick, identity) = used_stick(1);
    for index in 0.. {
        let mut machine = Machine::new([(STICK, stick.clone()), (DISK, Medium::empty(3000 * MIB))].into(), 2);
        machine.fault = Fault::Fail(index);
        let has_no_other_identity =
            |machine: &Machine| machine.identity.as_ref().is_none_or(|found| *found == identity);

        if machine.boot(STICK) == Some(Outcome::OnDisk) && machine.install(DISK, false).is_ok() {
            machine.boot(STICK);
        }
        assert!(has_no_other_identity(&machine), "action {index}");

        // The run has ended before the planted failure, so every action has failed once.
        if machine.actions <= index {
            assert!(index > 30, "only {index} actions");
            return;
        }
        assert_eq!(check_at_most_one_node(&machine.media, &identity, None), Ok(()), "action {index}");
        assert_eq!(machine.boot(STICK), Some(Outcome::OnDisk), "action {index}");
        assert_eq!(machine.identity.as_ref(), Some(&identity), "action {index}");
    }
}

#[test]
fn a_unit_does_not_install_again_after_a_failed_move() {
    let (stick, identity) = used_stick(1);
    let mut machine = Machine::new([(STICK, stick), (DISK, Medium::empty(3000 * MIB))].into(), 2);
    machine.fault = Fault::FailAll(|action| matches!(action, Action::Format(_)));

    assert_ne!(install(&mut machine, true), Ok(()));
    assert_eq!(machine.problems, ["unable to move this node to /dev/nvme0n1: I/O error; it stays on the stick"]);
    assert_eq!(machine.install(DISK, true), Err(Refusal::FailedBefore(DISK.into())));
    assert_eq!(&machine.identity, &Some(identity));

    // The owner follows the advice.
    machine.media.entry(STICK).and_modify(|stick| stick.apply(&Write::Delete("install-failed".to_owned())));
    assert_eq!(install(&mut Machine::new(machine.media, 3), true), Ok(()));
}

#[test]
fn a_disk_that_loses_the_copy_leaves_the_node_on_the_stick() {
    let (stick, identity) = used_stick(1);
    let mut machine = Machine::new([(STICK, stick), (DISK, Medium::empty(3000 * MIB))].into(), 2);
    machine.fault = Fault::FailAll(|action| matches!(action, Action::Check(device) if !device.ends_with("sda3")));
    assert_ne!(install(&mut machine, false), Ok(()));
    assert_eq!(machine.node_disk(), Some(STICK));
    assert_eq!(&machine.identity, &Some(identity));
}

#[test]
fn the_owner_is_told_to_keep_a_stick_with_the_last_good_copy() {
    let (stick, identity) = used_stick(1);
    let mut machine = Machine::new([(STICK, stick), (DISK, Medium::empty(3000 * MIB))].into(), 2);
    machine.fault = Fault::FailAll(|action| *action == Action::OverwriteSecrets);
    assert_eq!(install(&mut machine, false), Ok(()));

    machine.media.entry(DISK).and_modify(|disk| disk.superblock = None);
    let mut machine = Machine::new(machine.media, 3);
    machine.boot(STICK);
    assert!(matches!(&machine.problems[..], [text] if text.contains("keep the stick")), "{:?}", machine.problems);
    assert_eq!(machine.media[STICK].files.get(IDENTITY), Some(&identity));
}

#[test]
fn a_disk_with_data_or_too_little_space_is_left_as_it_is() {
    let (stick, _) = used_stick(1);
    for (target, refusal) in [
        (used_stick(9).0, Refusal::HasData(DISK.into(), Contents::Node)),
        (Medium::empty(800 * MIB), Refusal::TooSmall(DISK.into(), 809 * MIB)),
    ] {
        let mut machine = Machine::new([(STICK, stick.clone()), (DISK, target.clone())].into(), 2);
        machine.boot(STICK);
        assert_eq!(machine.install(DISK, false), Err(refusal));
        kit::assert_eq_large(&machine.media[DISK], &target);
    }
}

#[test]
fn an_emptied_stick_is_a_new_node_only_in_another_machine() {
    let (stick, identity) = used_stick(1);
    let mut machine = Machine::new([(STICK, stick), (DISK, Medium::empty(3000 * MIB))].into(), 2);
    assert_eq!(install(&mut machine, false), Ok(()));

    let mut alone = Machine::new([(STICK, machine.media[STICK].clone())].into(), 3);
    let outcome = alone.boot(STICK);
    assert!(
        matches!(&outcome, Some(Outcome::InMemory(cause)) if cause.contains("a disk that is missing")),
        "{outcome:?}"
    );

    alone.id = "52:54:00:00:00:02";
    assert_eq!(alone.boot(STICK), Some(Outcome::OnDisk));
    assert_ne!(alone.identity.expect("an identity"), identity);
}

#[test]
fn an_old_copy_of_the_stick_does_not_format_the_installed_disk() {
    let mut machine = Machine::new([(STICK, used_stick(1).0), (DISK, Medium::empty(3000 * MIB))].into(), 2);
    machine.boot(STICK);
    assert_eq!(machine.install(DISK, false), Ok(()));
    let copy = machine.media[STICK].clone();
    machine.boot(STICK);

    let mut disk = machine.media[DISK].clone();
    disk.files.insert("lib/volume".to_owned(), "a year of data".to_owned());

    let mut again = Machine::new([(STICK, copy), (DISK, disk.clone())].into(), 3);
    again.boot(STICK);
    kit::assert_eq_large(&again.media[DISK], &disk);
}

#[test]
fn the_partition_table_distinguishes_a_clusteros_stick_from_a_foreign_disk() {
    let table = |stick: &Medium| stick.probe(STICK).table().expect("a table").clone();
    assert_eq!(table(&new_stick()[STICK]).own_contents(), Some("ClusterOS, never booted"));
    let mut used = table(&used_stick(1).0);
    assert_eq!(used.own_contents(), Some("ClusterOS, used before"));
    used.partitions.values_mut().skip(1).for_each(|partition| partition.name = "root".to_owned());
    assert_eq!(used.own_contents(), None);
}
