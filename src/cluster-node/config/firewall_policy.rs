//! What the firewall enforces, which follows from the whole file and not only from its section.

use crate::{Mistake, NodeYaml, Platform, inherited};
use mesh::firewall::Policy;

impl NodeYaml {
    /// The policy on this kind of node; `None` if the firewall is off. SSH stays open if the file has a mistake, and
    /// unless the mesh works, which may be the owner's only other way in.
    pub fn policy(&self, platform: Platform, mesh_works: bool) -> Option<Policy> {
        let mut policy = Policy { open_api: self.config.roles.opens_api(), ..self.firewall.policy.clone()? };
        if platform != Platform::Machine && inherited::has_invited_ports(self) {
            policy.open_api |= inherited::lists_api_of_virtual_ip(self);
            policy.allow = None;
        }
        if !mesh_works || self.mistakes.iter().any(Mistake::invalidates) {
            policy.open_ssh();
        }
        Some(policy)
    }
}
