//! Tests the shipped unit table, and the parser on damaged copies of it.

use std::path::PathBuf;

use clusteros_init::base::rng::{Rng, SplitMix64};
use clusteros_init::k3s_policy::stop_budget::{DRAIN_STOP_TIMEOUT, FULL_BUDGET, PODS_STOP_TIMEOUT};
use clusteros_init::units::unit::parser::parse_table;

/// The shipped unit table.
fn shipped_text() -> String {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("rootfs/etc/cluster-os/units.toml");
    std::fs::read_to_string(&path).unwrap_or_else(|e| panic!("unable to read {}: {e}", path.display()))
}

#[test]
fn the_shipped_table_is_valid_and_in_start_order() {
    let table =
        parse_table(&[("units.toml".to_owned(), shipped_text())]).unwrap_or_else(|errors| panic!("{errors:#?}"));
    let name = |id: clusteros_init::units::unit::UnitId| table.units[id.index()].name.as_str();
    let order: Vec<&str> = table.order().into_iter().map(name).collect();
    assert_eq!(order, ["identity", "wg0", "gossip", "node-agent", "k3s-pods", "k3s", "k3s-node"]);
}

/// PID 1 gives each of `k3s-node` and `k3s-pods` at most half of the remaining shutdown budget.
#[test]
fn the_full_budget_covers_the_grace_periods_of_pods() {
    let table =
        parse_table(&[("units.toml".to_owned(), shipped_text())]).unwrap_or_else(|errors| panic!("{errors:#?}"));
    let timeout = |name: &str| table.units.iter().find(|unit| unit.name == name).expect(name).stop_timeout;

    assert_eq!([timeout("k3s-node"), timeout("k3s-pods")], [DRAIN_STOP_TIMEOUT, PODS_STOP_TIMEOUT]);
    let total = timeout("k3s-node") + timeout("k3s") + 2 * timeout("k3s-pods");
    assert!(total <= FULL_BUDGET, "{total:?}");
}

/// `gossipd` does not need the cluster key.
#[test]
fn gossip_does_not_inherit_the_key_of_the_cluster() {
    let table =
        parse_table(&[("units.toml".to_owned(), shipped_text())]).unwrap_or_else(|errors| panic!("{errors:#?}"));
    let gossip = table.units.iter().find(|unit| unit.name == "gossip").expect("the unit");
    assert!(gossip.attributes.clear_env);
    assert!(
        !gossip.attributes.pass_env.iter().any(|name| name == "CLUSTER_AUTH_KEY"),
        "{:?}",
        gossip.attributes.pass_env
    );
}

/// Damages the shipped table in 20,000 ways, from a single bit to whole moved pieces. The parser must not panic, and
/// every error must name an existing line.
#[test]
fn damaged_bytes_never_panic() {
    let whole = shipped_text().into_bytes();
    let rng = &mut SplitMix64(0x5eed_0f7a_b1e5);
    let mut good = 0;
    let mut bad = 0;

    for round in 0..20_000 {
        let mut bytes = whole.clone();
        for _ in 0..=below(rng, 6) {
            damage(&mut bytes, rng);
        }
        let text = String::from_utf8_lossy_owned(bytes);
        let lines = text.split('\n').count();

        match parse_table(&[("units.toml".to_owned(), text)]) {
            Ok(table) => {
                assert_eq!(table.order().len(), table.units.len(), "round {round}");
                good += 1;
            }
            Err(errors) => {
                assert!(!errors.is_empty(), "round {round}: refused without a reason");
                for error in errors {
                    assert!((1..=lines).contains(&error.line), "round {round}: {error}");
                    assert!(error.column >= 1, "round {round}: {error}");
                    assert!(!error.to_string().contains('\n'), "round {round}: {error}");
                }
                bad += 1;
            }
        }
    }

    // The damage resulted in valid tables as well as in invalid ones.
    assert!(good > 1000, "{good} good, {bad} bad");
    assert!(bad > 1000, "{good} good, {bad} bad");
}

/// Applies one random change.
fn damage(bytes: &mut Vec<u8>, rng: &mut SplitMix64) {
    const PIECES: &[&str] =
        &["[", "]", "\"", "\"\"\"", "=", "\n", "\0", "[unit.x]", "{", "}", "?", "..", "\u{feff}", "\\u0000", "\r"];
    if bytes.is_empty() {
        return;
    }
    let at = below(rng, bytes.len());
    // Flips a bit, replaces a byte, removes a byte, inserts a piece, moves a range, or cuts off the end.
    match below(rng, 6) {
        0 => bytes[at] ^= 1 << below(rng, 8),
        1 => bytes[at] = u8::try_from(below(rng, 256)).unwrap_or(0),
        2 => drop(bytes.remove(at)),
        3 => drop(bytes.splice(at..at, PIECES[below(rng, PIECES.len())].bytes())),
        4 => {
            let end = (at + below(rng, 80)).min(bytes.len());
            let piece: Vec<u8> = bytes.drain(at..end).collect();
            let to = below(rng, bytes.len() + 1);
            drop(bytes.splice(to..to, piece));
        }
        _ => bytes.truncate(at),
    }
}

/// A random index below `limit`.
fn below(rng: &mut SplitMix64, limit: usize) -> usize {
    (rng.next() % limit as u64) as usize
}
