//! Decides which interface of the host gets which settings.

use config::network::{LinkSettings, Selector};

/// An interface of the host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Interface {
    pub name: String,
    pub index: u32,
    pub mac: Option<[u8; 6]>,
    /// Whether it is a physical Ethernet NIC, not a virtual interface.
    pub is_nic: bool,
    pub carrier: bool,
    /// Whether an earlier run has given it an address of [`Selector::WithCarrier`].
    pub has_address: bool,
}

/// The configuration that an interface is assigned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Assignment<'a> {
    /// These settings.
    Set(&'a LinkSettings),
    /// An address by DHCP.
    Dhcp,
    /// Nothing yet: no NIC has carrier, and this one may be the first to get it.
    Pending,
}

/// Returns each interface to configure, with its assignment. `interfaces` must be sorted by index.
pub fn assignments<'a, 'p>(
    settings: &'a [LinkSettings],
    interfaces: &'p [Interface],
) -> Vec<(&'p Interface, Assignment<'a>)> {
    let with_carrier = settings.iter().find(|setting| setting.of == Selector::WithCarrier);
    let free: Vec<&Interface> =
        interfaces.iter().filter(|interface| interface.is_nic && own_settings(settings, interface).is_none()).collect();
    let chosen = default_interface(&free);

    let mut assigned = Vec::new();
    for interface in interfaces {
        let assignment = match (own_settings(settings, interface), with_carrier) {
            (Some(setting), _) => Assignment::Set(setting),
            (None, _) if !interface.is_nic => continue,
            (None, None) => Assignment::Dhcp,
            (None, Some(setting)) if chosen == Some(interface) => Assignment::Set(setting),
            (None, Some(_)) if chosen.is_none() => Assignment::Pending,
            (None, Some(_)) => Assignment::Dhcp,
        };
        assigned.push((interface, assignment));
    }
    assigned
}

/// The NIC that gets the settings of [`Selector::WithCarrier`], among the `free` ones that no other settings select.
fn default_interface<'a>(free: &[&'a Interface]) -> Option<&'a Interface> {
    if let [only] = free {
        return Some(*only);
    }

    let configured = free.iter().find(|interface| interface.has_address);
    configured.or_else(|| free.iter().find(|interface| interface.carrier)).copied()
}

/// The settings that select `interface` by its name or its MAC address.
fn own_settings<'a>(settings: &'a [LinkSettings], interface: &Interface) -> Option<&'a LinkSettings> {
    settings.iter().find(|setting| match &setting.of {
        Selector::WithCarrier => false,
        Selector::Name(name) => *name == interface.name,
        Selector::Mac(mac) => interface.is_nic && interface.mac == Some(*mac),
    })
}

#[cfg(test)]
mod tests {
    use super::{Assignment, Interface, LinkSettings, Selector, assignments};

    /// Parses a list of interfaces. `eth0+` has carrier, `eth0*` has the address, and `br0-` is not a NIC.
    fn interfaces(names: &str) -> Vec<Interface> {
        let interface = |(at, text): (usize, &str)| Interface {
            name: text.trim_end_matches(['+', '*', '-']).to_owned(),
            index: u32::try_from(at).expect("a few"),
            mac: Some([0, 0, 0, 0, 0, u8::try_from(at).expect("a few")]),
            is_nic: !text.ends_with('-'),
            carrier: text.contains('+'),
            has_address: text.contains('*'),
        };
        names.split(' ').enumerate().map(interface).collect()
    }

    /// The assignment of each interface, as `NAME:dhcp`, `NAME:waits`, or `NAME:N` with N an index into `settings`.
    fn summary(settings: &[Selector], names: &str) -> String {
        let settings: Vec<_> =
            settings.iter().map(|of| LinkSettings { of: of.clone(), ..LinkSettings::default() }).collect();
        let interfaces = interfaces(names);
        let word = |(interface, assignment): &(&Interface, Assignment)| {
            let assignment = match assignment {
                Assignment::Set(setting) => {
                    format!("{}", settings.iter().position(|one| one == *setting).expect("ours"))
                }
                Assignment::Dhcp => "dhcp".to_owned(),
                Assignment::Pending => "waits".to_owned(),
            };
            format!("{}:{assignment}", interface.name)
        };
        assignments(&settings, &interfaces).iter().map(word).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn without_settings_each_nic_uses_dhcp() {
        assert_eq!(summary(&[], "eth0+ br0- eth1"), "eth0:dhcp eth1:dhcp");
    }

    #[test]
    fn the_only_card_needs_no_carrier_and_no_name() {
        assert_eq!(summary(&[Selector::WithCarrier], "eth0 docker0-"), "eth0:0");
    }

    #[test]
    fn of_several_cards_the_one_with_a_carrier_is_chosen() {
        let with_carrier = [Selector::WithCarrier];
        assert_eq!(summary(&with_carrier, "eth0 eth1"), "eth0:waits eth1:waits");
        assert_eq!(summary(&with_carrier, "eth0 eth1+"), "eth0:dhcp eth1:0");
        assert_eq!(summary(&with_carrier, "eth0+ eth1+"), "eth0:0 eth1:dhcp");
        // The address stays on the interface that has it.
        assert_eq!(summary(&with_carrier, "eth0+ eth1*"), "eth0:dhcp eth1:0");
    }

    #[test]
    fn names_and_hardware_addresses_go_first() {
        let settings = [Selector::WithCarrier, Selector::Name("br0".to_owned()), Selector::Mac([0, 0, 0, 0, 0, 1])];
        assert_eq!(summary(&settings, "eth0 eth1+ br0-"), "eth0:0 eth1:2 br0:1");
        assert_eq!(summary(&settings[1..], "eth0 eth1 br0-"), "eth0:dhcp eth1:1 br0:0");
    }
}
