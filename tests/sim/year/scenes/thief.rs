//! A thief has a machine and every removed key, while the owner replaces the keys again and again. The other machines
//! lose their power, also between two writes, and are cut off. The audit checks the logins after each event.

use std::collections::BTreeSet;

use clusteros_init::base::rng::{Rng, SplitMix64};
use clusteros_init::upkeep::settings::shared_config::history::Chain;
use clusteros_init::upkeep::settings::shared_config::link::{Link, Statement, digest_of, signers_of};

use crate::calendar::{Calendar, HOUR};
use crate::configuration::CLUSTER;
use crate::owner::{Edit, FIRST_KEY, login, sign};
use crate::script::Tear;
use crate::world::World;

/// The number of the thief's machine. All lower numbers are the owner's.
const THIEF: usize = 4;

/// The chain with a version by `signer` that lets the thief in.
fn forge(chain: &Chain, signer: u8) -> Chain {
    let file = login(&[signer, b'X']);
    let statement = Statement {
        cluster: CLUSTER.id.clone(),
        serial: chain.links.len() as u64 + 1,
        parent: chain.links.last().map(Link::digest),
        ends: BTreeSet::new(),
        signers: signers_of(file.as_bytes()),
        file: digest_of(&file),
    };
    let mut links = chain.links.clone();
    links.push(sign(statement, signer));
    Chain { links, file }
}

impl World {
    /// The number of versions of cluster.yaml on each of the owner's machines.
    fn serials(&self) -> [usize; THIEF] {
        std::array::from_fn(|at| self.chain(at).links.len())
    }

    fn disturb(&mut self) {
        let at = 1 + self.rng.below(THIEF - 1);
        match self.rng.below(6) {
            0 => self.cut_power(&[at]),
            1 => self.machines[at].script.tear = Some((Tear::PowerCut, 0)),
            2 => self.machines[at].script.tear = Some((Tear::AgentCrash, 0)),
            3 => self.partition(&[at]),
            _ => self.end_outages(),
        }
    }

    /// Offers one of the owner's chains again, or continues it with a key whose removal every machine knows.
    fn offer_stolen(&mut self, chains: &[Chain]) {
        let base = &chains[self.rng.below(chains.len())];
        let removed_count = self.serials().into_iter().min().expect("a machine") - 1;
        // Draws one of the removed keys, or else the number `removed_count` itself, which stands for no forgery.
        let key = self.rng.below(removed_count + 1);
        let chain = if key < removed_count { forge(base, FIRST_KEY + key as u8) } else { base.clone() };

        let head = chain.links.last().map(Link::digest);
        self.machines[THIEF].script.forged = Some(chain);
        self.pass_until(|world| world.machines[THIEF].agent.is_some());
        (0..THIEF).for_each(|to| self.poll_config(THIEF, to, head));
    }
}

#[test]
fn no_machine_takes_a_stolen_or_an_older_version_and_all_end_with_the_last() {
    let mut fetches = 0;
    for seed in 0..6 {
        let mut world = World::settled(Calendar::weekly(0, (THIEF + 1, 1)));
        world.seed = seed;
        world.rng = SplitMix64(seed);
        world.audit.skips_alerts = true;
        let mut chains = vec![world.chain(0)];

        for _ in 0..6 {
            let edit = [Edit::Keys, Edit::Firewall, Edit::Option][world.rng.below(3)];
            world.edit_on(0, edit);
            chains.push(world.chain(0));

            for _ in 0..4 {
                let before = world.serials();
                let secs = world.rng.next() % 120;
                world.disturb();
                world.offer_stolen(&chains);
                world.pass(secs);
                // Each machine has one of the owner's chains, and none older than before.
                assert!((0..THIEF).all(|at| chains[before[at] - 1..].contains(&world.chain(at))));
            }
        }

        world.end_outages();
        world.pass(2 * HOUR);
        assert_eq!(world.serials(), [chains.len(); THIEF]);
        assert!(world.followers().starts_with(&[0, 1, 2, 3]), "{:?}", world.followers());
        fetches += world.machines[THIEF].script.forged_fetches;
    }
    assert!(fetches >= 50, "only {fetches} of the thief's chains were judged");
}
