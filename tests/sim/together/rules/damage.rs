//! Damages the `membership.json` of a node.

use clusteros_init::base::rng::Rng;
use clusteros_init::cluster::membership::Stored;

use super::scenario::Scenario;
use crate::regression::Regression;

impl Scenario {
    /// Powers the keeper `at` off, changes a bit of its file or truncates it, and boots the node. Does nothing unless
    /// another keeper has stored the same statements: the rules do not cover the loss of an only copy.
    pub fn damage_file(&mut self, at: usize) {
        let file = |at: usize| self.cluster.agents[at].disk.stored.as_ref().filter(|stored| !stored.damaged);
        let Some(stored) = file(at) else { return };
        let ledger = stored.ledger();
        let mut bytes = stored.text().as_bytes().to_vec();
        let mut copies = self.keepers.iter().filter(|other| **other != at).filter_map(|other| file(*other));
        if !copies.any(|copy| ledger.valid().is_subset(copy.ledger().valid())) {
            return;
        }

        self.power_off(at);
        let offset = self.cluster.rng.below(bytes.len());
        if self.cluster.rng.below(4) == 0 {
            bytes.truncate(offset);
        } else {
            bytes[offset] ^= 1;
        }
        self.record_step(format!("the file of n{at} is damaged at byte {offset}, and has {} bytes", bytes.len()));

        // With the regression, the node takes the file without verifying its statements.
        let skips_check = self.cluster.regression == Some(Regression::TrustsStoredStatements);
        let unverified = serde_json::from_slice::<Stored>(&bytes).ok();
        let loaded = match unverified {
            Some(stored) if skips_check && Stored::parse(stored.text().as_bytes()).is_ok() => stored,
            _ => Stored::load(&bytes, &self.key(at)).0,
        };
        self.cluster.agents[at].disk.stored = Some(loaded);
        self.boot(at);
    }
}
