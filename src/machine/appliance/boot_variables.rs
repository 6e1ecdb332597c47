//! The variables of UEFI's boot manager that an install writes. Chapter 3 of the UEFI specification has their format,
//! and chapter 10 that of a device path.

use std::collections::BTreeMap;

use crate::layout::{ESP, Guid, Partition};

/// The number of the entry from which the firmware has booted.
const CURRENT: &str = "BootCurrent";
/// The number of the entry for the next boot alone.
const NEXT: &str = "BootNext";
/// The numbers of the entries that the firmware tries.
const ORDER: &str = "BootOrder";

/// The name of the disk in the boot menu.
pub const DESCRIPTION: &str = "ClusterOS";
/// The offset of the description in an `EFI_LOAD_OPTION`: behind the attributes and the length of the path.
const DESCRIPTION_OFFSET: usize = 6;
/// `LOAD_OPTION_ACTIVE`.
const ACTIVE: u32 = 1;
/// The types and subtypes of the nodes of a device path.
const HARD_DRIVE: [u8; 2] = [4, 1];
const FILE_PATH: [u8; 2] = [4, 4];
const END: [u8; 2] = [0x7f, 0xff];
/// The end of a [`HARD_DRIVE`] node: the table is a GPT, and the signature is the GUID of the partition.
const GPT_SIGNATURE: [u8; 2] = [2, 2];

/// The values of the global variables whose names begin with `Boot`.
pub type Variables = BTreeMap<String, Vec<u8>>;

/// A variable to write, with its value. An empty value deletes the variable.
pub type Write = (String, Vec<u8>);

/// The write that makes the next boot use the same entry as this boot. It is needed because a choice in the boot menu
/// holds for one boot only.
///
/// # Errors
/// The firmware has not kept that entry.
pub fn boot_again(variables: &Variables) -> base::Result<Vec<Write>> {
    match numbers(variables, CURRENT).as_slice() {
        [current] if entry(variables, *current).is_some() => Ok(vec![(NEXT.to_owned(), current.to_le_bytes().into())]),
        _ => Err("it has no entry for this boot".into()),
    }
}

/// The writes that make the firmware boot the file `loader` of this ESP first. If the boot order has such an entry at
/// any position, nothing is written, because the owner may have moved the entry on purpose. The entries of earlier
/// installs are deleted, unless their ESP is among the partitions `present`.
///
/// # Errors
/// Every number is taken.
pub fn add_entry(variables: &Variables, esp: &Partition, loader: &str, present: &[Guid]) -> base::Result<Vec<Write>> {
    let option = load_option(esp, loader);
    let order = numbers(variables, ORDER);

    let boots_this_esp = |number: &u16| entry(variables, *number).is_some_and(|it| boots_from(it, esp.guid));
    if order.iter().any(boots_this_esp) {
        return Ok(Vec::new());
    }

    let used = Vec::from_iter(variables.keys().filter_map(|name| number_of(name)));
    let is_free = |number: &u16| entry(variables, *number).is_none() && !order.contains(number);
    // A power cut may have left the entry without its place in the order.
    let existing = used.iter().copied().find(boots_this_esp);
    let number = existing.or_else(|| (0..=u16::MAX).find(is_free)).ok_or("it has no free number")?;

    let is_dead = |other: &u16| *other != number && entry(variables, *other).is_some_and(|it| is_orphan(it, present));
    let mut new_order = vec![number];
    new_order.extend(order.iter().copied().filter(|other| !is_dead(other)));
    let order_bytes = new_order.into_iter().flat_map(u16::to_le_bytes).collect();

    let mut writes = vec![(name_of(number), option), (ORDER.to_owned(), order_bytes)];
    writes.extend(used.into_iter().filter(is_dead).map(|dead| (name_of(dead), Vec::new())));
    Ok(writes)
}

/// Whether an entry boots from `partition`. Some firmware extends the device path, so only the GUID is compared.
fn boots_from(option: &[u8], partition: Guid) -> bool {
    let guid = partition.to_disk();
    option.windows(guid.len()).any(|bytes| bytes == guid)
}

/// Whether an install has written this entry, and its partition is not among those `present`.
fn is_orphan(option: &[u8], present: &[Guid]) -> bool {
    let is_ours = option.get(DESCRIPTION_OFFSET..).is_some_and(|rest| rest.starts_with(&ucs2(DESCRIPTION)));
    is_ours && !present.iter().any(|partition| boots_from(option, *partition))
}

fn name_of(number: u16) -> String {
    format!("Boot{number:04X}")
}

/// The number in the name of an entry.
fn number_of(name: &str) -> Option<u16> {
    let digits = name.strip_prefix("Boot")?;
    if digits.len() == 4 { u16::from_str_radix(digits, 16).ok() } else { None }
}

fn entry(variables: &Variables, number: u16) -> Option<&[u8]> {
    variables.iter().find(|(name, _)| number_of(name) == Some(number)).map(|(_, value)| value.as_slice())
}

fn numbers(variables: &Variables, name: &str) -> Vec<u16> {
    let pairs = variables.get(name).into_iter().flat_map(|value| value.as_chunks().0);
    pairs.copied().map(u16::from_le_bytes).collect()
}

/// An `EFI_LOAD_OPTION`. Its path begins with the partition, so the firmware finds the disk at any port.
fn load_option(esp: &Partition, loader: &str) -> Vec<u8> {
    let sectors = esp.end.saturating_sub(esp.start);
    let extent = [esp.start.to_le_bytes(), sectors.to_le_bytes()].concat();
    let partition = [ESP.to_le_bytes().as_slice(), &extent, &esp.guid.to_disk(), &GPT_SIGNATURE].concat();
    let path = [node(HARD_DRIVE, &partition), node(FILE_PATH, &ucs2(loader)), node(END, &[])].concat();

    [ACTIVE.to_le_bytes().as_slice(), &(path.len() as u16).to_le_bytes(), &ucs2(DESCRIPTION), &path].concat()
}

/// A node of a device path. Its header has 4 bytes: the type, the subtype and the length.
fn node(kind: [u8; 2], data: &[u8]) -> Vec<u8> {
    let length = 4 + data.len() as u16;
    [kind.as_slice(), &length.to_le_bytes(), data].concat()
}

fn ucs2(text: &str) -> Vec<u8> {
    text.encode_utf16().chain([0]).flat_map(u16::to_le_bytes).collect()
}

#[cfg(test)]
mod tests {
    use super::{Partition, Variables, add_entry, boot_again, load_option};
    use crate::layout::Guid;

    fn variables(list: &[(&str, &[u8])]) -> Variables {
        list.iter().map(|(name, value)| ((*name).to_owned(), value.to_vec())).collect()
    }

    fn esp() -> Partition {
        let guid = Guid(0x0011_2233_4455_6677_8899_aabb_ccdd_eeff);
        Partition { kind: Guid(0), guid, start: 2048, end: 1_050_624, attributes: 0, name: "esp".to_owned() }
    }

    #[test]
    fn the_next_boot_needs_the_entry_of_this_one() {
        let usual = variables(&[("BootCurrent", &[0x0a, 0x20]), ("Boot200A", b"stick")]);
        assert_eq!(boot_again(&usual), Ok(vec![("BootNext".to_owned(), vec![0x0a, 0x20])]));

        assert!(boot_again(&variables(&[("BootCurrent", &[1, 0]), ("Boot0002", b"disk")])).is_err());
        assert!(boot_again(&variables(&[("Boot0000", b"disk")])).is_err());
    }

    #[test]
    fn the_entry_has_the_format_of_the_specification() {
        let expected = [
            &b"\x01\0\0\0\x38\0C\0l\0u\0s\0t\0e\0r\0O\0S\0\0\0"[..],
            b"\x04\x01\x2a\0\x01\0\0\0\0\x08\0\0\0\0\0\0\0\0\x10\0\0\0\0\0",
            b"\x33\x22\x11\x00\x55\x44\x77\x66\x88\x99\xaa\xbb\xcc\xdd\xee\xff\x02\x02",
            b"\x04\x04\x0a\0\\\0A\0\0\0\x7f\xff\x04\0",
        ];
        let writes = add_entry(&Variables::new(), &esp(), "\\A", &[]);
        assert_eq!(writes, Ok(vec![("Boot0000".to_owned(), expected.concat()), ("BootOrder".to_owned(), vec![0, 0])]));
    }

    #[test]
    fn the_entry_comes_first_and_once_and_replaces_no_other() {
        let before = variables(&[("BootOrder", &[2, 0, 0, 0]), ("Boot0000", b"Windows"), ("Boot0001", b"unlisted")]);
        let writes = add_entry(&before, &esp(), "\\A", &[]).unwrap();
        assert_eq!(writes[0].0.as_str(), "Boot0003");
        assert_eq!(writes[1].1.as_slice(), &[3, 0, 2, 0, 0, 0][..]);

        // Only the entry was written, not the order: the same writes are repeated.
        let mut after = before;
        after.extend([writes[0].clone()]);
        assert_eq!(add_entry(&after, &esp(), "\\A", &[]), Ok(writes));

        after.insert("BootOrder".to_owned(), vec![0, 0, 3, 0]);
        assert_eq!(add_entry(&after, &esp(), "\\A", &[]), Ok(Vec::new()));
    }

    #[test]
    fn a_reinstall_deletes_the_entry_of_the_former_esp_and_no_other() {
        let option = |guid| load_option(&Partition { guid: Guid(guid), ..esp() }, "\\A");
        let before = variables(&[
            ("BootOrder", &[1, 0, 2, 0, 0, 0]),
            ("Boot0000", b"Windows"),
            ("Boot0001", &option(0xdead)),
            ("Boot0002", &option(0x2222)),
        ]);

        let writes = add_entry(&before, &esp(), "\\A", &[esp().guid, Guid(0x2222)]).unwrap();

        let order = ("BootOrder".to_owned(), vec![3, 0, 2, 0, 0, 0]);
        assert_eq!(writes[1..], [order, ("Boot0001".to_owned(), Vec::new())]);
    }
}
