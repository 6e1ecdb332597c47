//! Tests of a node whose `membership.json` was damaged.

use super::{Action, Node, Refused, Stored, four, key};

/// The last state that `node` asks to store, without the thefts, which go into another file.
fn stored(node: &mut Node) -> Stored {
    let last =
        node.drain().into_iter().rev().find_map(|one| if let Action::Store(all) = one { Some(all) } else { None });
    let mut stored = *last.unwrap();
    stored.thefts = mesh::thefts::Thefts::default();
    stored
}

#[test]
fn a_changed_bit_is_noticed_and_costs_at_most_one_statement() {
    let mut one = Node::new(1, &[2]);
    one.expel("node2").unwrap();
    let whole = stored(&mut one);
    let text = whole.text();

    for at in (0..text.len()).step_by(11) {
        let mut bytes = text.as_bytes().to_vec();
        bytes[at] ^= 1 << (at % 8);
        let (read, cause) = Stored::load(&bytes, &key(7));
        if read != whole {
            assert!(read.damaged, "{at}: {cause:?}");
            assert!(cause.is_some(), "{at}");
        }
        assert_eq!(read.key, whole.key, "{at}");
        assert!(read.statements.len() + 1 >= whole.statements.len(), "{at}");
        let is_original = |body| whole.statements.iter().any(|entry| entry.statement.body == body);
        assert!(read.statements.into_iter().map(|entry| entry.statement.body).all(is_original), "{at}");
    }
}

#[test]
fn damage_is_noticed_in_a_file_without_a_checksum() {
    let [mut one, ..] = four();
    one.rotate();
    let text = serde_json::to_string(&stored(&mut one)).unwrap();
    // Each pair is a text in the file and its damaged form: a name, a barrier's time, and the key in base64.
    for (right, wrong) in [("node2", "node0"), ("\"at_ms\":1", "\"at_ms\":3"), ("\"key\":\"Bw", "\"key\":\"Cw")] {
        let (read, _) = Stored::load(text.replace(right, wrong).as_bytes(), &key(7));
        assert!(read.damaged, "{wrong}");
        assert_eq!(read.key, key(7), "{wrong}");
        assert!(!read.text().contains(wrong), "{wrong}");
    }
}

#[test]
fn a_node_that_lacks_statements_takes_no_command_and_sends_no_key() {
    let [mut one, two, ..] = four();
    one.rotate();
    one.0.stored.damaged = true;
    assert_eq!(one.expel("node3"), Err(Refused::Damaged));
    assert_eq!(one.response_to(&two).report.unwrap().target, None);
}
