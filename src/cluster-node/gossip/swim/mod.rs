//! memberlist's protocol: which members are alive. It knows nothing of Serf.
//!
//! [`Swim`] takes the time, random numbers and events, and returns [`Action`]s. The delegate implements [`Delegate`].

pub(super) mod broadcast;
mod congestion;
mod dead_notice;
mod delegate;
mod dissemination;
mod event;
mod evidence;
mod leave;
mod machine;
mod member;
mod member_table;
mod origins;
mod probe;
mod profile;
mod push_pull;
mod relocation;
mod suspicion;
#[cfg(test)]
mod test_support;
mod transitions;
mod version;

pub use broadcast::{Queue, retransmit_limit};
pub use delegate::Delegate;
pub use event::{Action, Event, Notice, Outcome, ProbeId, Warning};
pub use machine::{Config, Local, Swim};
pub use member::{Member, Record, State};
pub use profile::{LAN, LOCAL, Profile, WAN};
