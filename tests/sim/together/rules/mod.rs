//! The rules of membership, on simulated clusters of 3 to 30 nodes with a model of the expelled node.
//!
//! 1. No key that is chosen after a node knew of an expulsion reaches the expelled identity.
//! 2. If an expelled identity may know the key in use, the cluster changes it. Until then the status fails.
//! 3. After any fault, the nodes that can reach each other share one key within a minute.
//! 4. A node that was away returns by itself, closes its tunnel to an expelled node at once, and admits no identity
//!    that it met under a superseded key.
//! 5. A statement by an expelled node counts nowhere, unless the cluster accepted it before. A dispute is shown.
//! 6. Any node that was ever a member can be expelled, and `expel` lists the nodes that get the new key.
//! 7. A stored key is never replaced by an older configured one.
//! 8. Nothing that a node signed or learnt in another cluster, or while it was left out, changes the members of the
//!    cluster that invites it.
//!
//! A *keeper* is one of the initial nodes that has not been stolen. A *thief* holds a stolen node, and can start new
//! identities. A *barrier* is a statement of an expulsion or a rotation.
//!
//! `RULES_RUNS` and `MOVES_RUNS` are the numbers of the random scenarios.

mod damage;
mod ephemeral;
mod fixed_scenarios;
mod injected_bugs;
mod oracle;
mod random;
mod scenario;
mod steps;
mod thief;
mod two_clusters;
