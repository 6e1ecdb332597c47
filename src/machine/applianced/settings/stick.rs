//! Writes to the partition `config` of a stick that installs a machine. [`upkeep::settings::stick`] decides.

use std::io;
use std::path::Path;

use zeroize::Zeroizing;

use super::partition::Partition;
use super::rollback;
use crate::storage::block;
use appliance::layout::{DATA, Guid};
use config::NodeYaml;
use config::install::Permission;
use node::Paths;
use node::machine::appliance_status;
use node::machine::config_state::Lock;
use upkeep::settings::stick::{self, RECORD, Record};
use upkeep::settings::store::Write;

/// Turns `install: erase` into `if-empty` on the running system's partition `device`.
pub fn use_up_erase(paths: &Paths, device: &Path) -> io::Result<()> {
    let lock = Lock::take(paths)?;
    let mut state = lock.load()?;

    let former = Partition::open(&lock, device).ok().and_then(|partition| partition.node_yaml().content.ok());
    let Some(former) = former else {
        // A machine with a damaged partition runs on its last good file, and can still be installed by command.
        return match NodeYaml::parse(state.wanted()).config.install.map(|install| install.permission) {
            Some(Permission::Erase) => Err(io::Error::other("its node.yaml cannot be read")),
            Some(Permission::IfEmpty) | None => Ok(()),
        };
    };
    let Some(content) = stick::without_erase(&former).map_err(io::Error::other)?.map(Zeroizing::new) else {
        return Ok(());
    };
    Partition::open_writable(&lock, device)?.store(&content)?;

    // If the former file was the confirmed one, the new file takes its place. Recording that would end a trial.
    let is_on_trial = state.deadline().is_some();
    if *former == state.confirmed() && !is_on_trial {
        rollback::replace_last_good(paths, &content);
        state.stored(&content);
        lock.publish(paths, &state)?;
    }
    Ok(())
}

/// Records on the partition `device` the data partition of the machine that the stick has installed, or that there is
/// none.
pub fn record_install(paths: &Paths, device: &Path, node: Option<Guid>) -> io::Result<()> {
    let lock = Lock::take(paths)?;
    let partition = Partition::open_writable(&lock, device)?;

    match node.zip(partition.node_yaml().content.ok()) {
        Some((node, content)) => store_record(&partition, &Record::new(node.to_string(), &content)),
        None => partition.perform(&[Write::Remove(RECORD)]),
    }
}

/// The record of a stick, whichever machine it has installed.
pub fn record(stick: &Partition) -> Option<Record> {
    serde_json::from_slice(&stick.read(RECORD).ok()??).ok()
}

/// The record of a stick, if the stick has installed this machine.
pub fn own_record(paths: &Paths, stick: &Partition) -> Option<Record> {
    let record = record(stick)?;

    let disks = appliance_status::read(paths)?.disks?;
    let data_guid = block::probe(disks.node.file_name()?.to_str()?)?.partition(DATA)?.guid;
    (Guid::parse(&record.node) == Some(data_guid)).then_some(record)
}

/// Marks the node.yaml on the stick that has installed this machine as used. The file is then not applied again, and
/// does not erase the next PC.
pub fn mark_used(paths: &Paths, stick: &Partition) -> io::Result<()> {
    let (Some(record), Ok(content)) = (own_record(paths, stick), stick.node_yaml().content) else { return Ok(()) };
    if !record.is_outdated(&content) {
        return Ok(());
    }

    // The owner may have copied a corrected master file onto the stick, which brings `install: erase` back.
    if let Ok(Some(edited)) = stick::without_erase(&content) {
        stick.store(&Zeroizing::new(edited))?;
    }
    store_record(stick, &Record::new(record.node, &content))
}

fn store_record(partition: &Partition, record: &Record) -> io::Result<()> {
    partition.perform(&[Write::Remove(RECORD), Write::Create(RECORD, serde_json::to_vec(record)?)])
}
