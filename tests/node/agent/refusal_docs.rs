//! Tests that the table of refusals in the documentation lists exactly the messages that the programs print.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use clusteros_init::cluster::{Original, Refusal};
use clusteros_init::mesh::record::RecordError;
use clusteros_init::mesh::{Identity, Subnet};

use crate::page::{quoted, rows};

const PAGE: &str = include_str!("../../../src/docs/reference/mesh.md");

/// Each kind of refusal with its name in the source. Kinds with two messages are listed twice.
fn all() -> Vec<(&'static str, Refusal)> {
    let id = Identity::from_seed(&[1; 32]).node_id().clone();
    let address = Ipv4Addr::new(10, 42, 0, 1);
    let name = "node2".to_owned();
    vec![
        ("None", Refusal::Record(RecordError::None)),
        ("Version", Refusal::Record(RecordError::Version("2".to_owned()))),
        ("Missing", Refusal::Record(RecordError::Missing("sig"))),
        ("Malformed", Refusal::Record(RecordError::Malformed("sig"))),
        ("Forged", Refusal::Record(RecordError::Forged(id))),
        ("Foreign", Refusal::Record(RecordError::Foreign(Vec::new()))),
        ("Copied", Refusal::Copied { signed_for: name.clone() }),
        ("Own", Refusal::Own { settled: false }),
        ("Copy", Refusal::Copy(Original { name: name.clone(), addr: address.into() })),
        ("Expelled", Refusal::Expelled),
        ("Superseded", Refusal::Superseded),
        ("WeakKey", Refusal::WeakKey),
        ("Outside", Refusal::Outside(address, Subnet::DEFAULT)),
        ("OwnAddress", Refusal::OwnAddress { address, kept: true }),
        ("OwnAddress", Refusal::OwnAddress { address, kept: false }),
        ("NoCommonKey", Refusal::NoCommonKey(Vec::new())),
        ("Loop", Refusal::Loop(address.into())),
        ("Unreachable", Refusal::Unreachable(address.into())),
        ("IdHeld", Refusal::IdHeld(name.clone())),
        ("KeyHeld", Refusal::KeyHeld(name.clone())),
        ("AddressHeld", Refusal::AddressHeld(address, name)),
        ("Older", Refusal::Older { carries: 1, seen: 2 }),
    ]
}

/// The names of the variants of an enum, read from its source.
fn variants(source: &'static str, name: &str) -> BTreeSet<&'static str> {
    let (_, rest) = source.split_once(&format!("pub enum {name} {{\n")).expect("the enum");
    let (body, _) = rest.split_once("\n}\n").expect("its end");
    let lines = body.lines().filter_map(|line| line.strip_prefix("    "));
    let named = lines.filter(|line| line.starts_with(|c: char| c.is_ascii_uppercase()));
    named.filter_map(|line| line.split(|c: char| !c.is_ascii_alphanumeric()).next()).collect()
}

/// Whether a text of the table describes `message`. The text has `...` in place of the variable parts.
fn describes(text: &str, message: &str) -> bool {
    text.split("...").all(|part| message.contains(part))
}

#[test]
fn the_docs_have_every_refusal() {
    let refusals = variants(include_str!("../../../src/cluster-node/cluster/member.rs"), "Refusal");
    let record_errors = variants(include_str!("../../../src/cluster-node/mesh/record.rs"), "RecordError");
    let named: BTreeSet<&str> = all().iter().map(|(name, _)| *name).chain(["Record"]).collect();
    assert_eq!(named, refusals.union(&record_errors).copied().collect(), "a refusal is missing in this test");

    let listed = Vec::from_iter(rows(PAGE, "what it says", "").iter().flat_map(|row| quoted(row[0])));
    for (name, refusal) in all() {
        let message = refusal.to_string();
        assert_eq!(listed.iter().filter(|text| describes(text, &message)).count(), 1, "{name}: {message}");
    }
    for text in listed {
        let is_printed = all().iter().any(|(_, refusal)| describes(text, &refusal.to_string()));
        assert!(is_printed, "nothing says {text:?}");
    }
}
