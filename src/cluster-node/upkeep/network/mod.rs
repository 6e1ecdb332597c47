//! The underlay network of a machine: from `node.yaml`, DHCP leases and router advertisements to the wanted addresses,
//! routes, name servers and time servers.
//!
//! `node-agent network`, the unit `dhcp` and udhcpc's hook each change their part of [`NetworkState`], and then make
//! the kernel match the whole. The state records what they have set, so they never remove what another program owns.

mod address;
pub mod advertisement;
pub mod assignment;
pub mod kernel_state;
pub mod lease;
pub mod plan;
mod servers;
mod state;
pub mod wanted;

pub use address::{NextHop, Prefix};
pub use state::NetworkState;

#[cfg(test)]
mod tests {
    use super::advertisement::DnsOption;
    use super::assignment::Interface;
    use super::kernel_state::Item;
    use super::lease::Lease;
    use super::plan::Plan;
    use super::state::NetworkState;
    use super::wanted::{Step, steps};
    use base::Time;
    use config::NodeYaml;
    use findings::Severity;

    fn interfaces() -> Vec<Interface> {
        let nic = |name: &str, index, carrier| Interface {
            name: name.to_owned(),
            index,
            mac: Some([0x52, 0x54, 0, 0, 0, index as u8]),
            is_nic: true,
            carrier,
            has_address: false,
        };
        vec![nic("eth0", 2, false), nic("eth1", 3, true)]
    }

    fn configure(state: &mut NetworkState, network: &str) {
        let file = NodeYaml::parse(format!("network: {network}\n").as_bytes());
        assert_eq!(file.mistakes, []);
        state.set_plan(Plan::new(&file.network, &interfaces(), vec![("10.42.0.0".parse().unwrap(), 16)]));
    }

    /// Parses `NAME=VALUE;...`.
    fn lease(variables: &str) -> Option<Lease> {
        Lease::parse(|name| {
            variables.split(';').find_map(|pair| Some(pair.strip_prefix(name)?.strip_prefix('=')?.to_owned()))
        })
    }

    fn leased(network: &str, variables: &str) -> NetworkState {
        let mut state = NetworkState::default();
        configure(&mut state, network);
        state.bind("eth1", lease(variables).unwrap());
        state
    }

    /// The steps to the wanted state, which is then taken as set.
    fn converge(state: &mut NetworkState) -> Vec<String> {
        let wanted = state.wanted(&interfaces());
        let text = |(link, step): &(String, Step)| match step {
            Step::Set(Item::Route(route)) if route.onlink => step.describe(link) + ", onlink",
            _ => step.describe(link),
        };
        let steps = steps(&state.owned, &wanted).iter().map(text).collect();
        state.owned = wanted;
        steps
    }

    /// The payload of the netlink message for one option of an advertisement on interface 3.
    fn option(kind: u8, lifetime: u32, body: &[u8]) -> Vec<u8> {
        let length = u16::try_from(8 + body.len()).unwrap();
        let header = [&[10, 0][..], &length.to_ne_bytes(), &3_u32.to_ne_bytes(), &[134, 0, 0, 0, 0, 0, 0, 0]].concat();
        // The kernel appends the router's address as an attribute.
        [&header[..], &[kind, (length / 8) as u8, 0, 0], &lifetime.to_be_bytes(), body, &[0x20; 20]].concat()
    }

    fn advertise(state: &mut NetworkState, servers: &[&str], lifetime: u32, now: u64) {
        let body: Vec<u8> =
            servers.iter().flat_map(|text| text.parse::<std::net::Ipv6Addr>().unwrap().octets()).collect();
        let option = DnsOption::parse(&option(25, lifetime, &body)).unwrap();
        assert_eq!(option.index, 3);
        state.advertised.learn("eth1", option, Time::from_secs(now));
    }

    #[test]
    fn classless_routes_without_a_default_route_keep_the_router() {
        let routes = "10.7.0.1/32 0.0.0.0 10.8.3.0/16 10.7.0.1 10.9.0.0/16 10.7.0.5";
        let expected = [
            "set the MTU 1450 on eth1",
            "set the address 10.7.0.5/32 on eth1",
            "set the route to 10.7.0.1/32 on eth1",
            "set the route to 10.8.0.0/16 over 10.7.0.1 on eth1, onlink",
            "set the route to 10.9.0.0/16 on eth1",
            "set the default route over 10.7.0.2 on eth1, onlink",
        ];

        for options in
            [format!("staticroutes={routes};msstaticroutes=0.0.0.0/0 10.7.0.9"), format!("msstaticroutes={routes}")]
        {
            let variables = format!("ip=10.7.0.5;mask=32;mtu=1450;router=10.7.0.2;{options}");
            assert_eq!(converge(&mut leased("{}", &variables)), expected);
        }
    }

    #[test]
    fn a_router_outside_the_subnet_is_on_the_link() {
        let route = |router: &str| converge(&mut leased("{}", &format!("ip=10.7.0.5;router={router}"))).pop().unwrap();
        assert_eq!(route("10.7.0.1 10.7.0.2"), "set the default route over 10.7.0.1 on eth1");
        assert_eq!(route("172.31.1.1"), "set the default route over 172.31.1.1 on eth1, onlink");
    }

    #[test]
    fn nothing_invalid_of_a_lease_is_used() {
        for address in ["", "0.0.0.0", "127.0.0.1", "224.0.0.1", "255.255.255.255", "10.0.0.1 x"] {
            assert_eq!(lease(&format!("ip={address}")), None);
        }

        let mut state = leased(
            "{}",
            "ip=10.7.0.5;mask=0;mtu=576;router=0.0.0.0;staticroutes=10.1.0.0/33 10.7.0.1 10.2.0.0/16 127.0.0.1 x;\
         dns=127.0.0.1 10.7.0.1 x;search=a.example. b\nnameserver c..d;domain=bad;ntpsrv=10.7.0.1\nlisten",
        );
        assert_eq!(converge(&mut state), ["set the address 10.7.0.5/24 on eth1"]);
        assert_eq!(state.resolv_conf(), "nameserver 10.7.0.1\nsearch a.example\n");
        let servers = state.time_servers();
        assert!(servers.is_empty(), "{servers:?}");
    }

    #[test]
    fn a_lease_cannot_divert_the_mesh() {
        let mut state =
            leased("{}", "ip=10.7.0.5;staticroutes=10.42.128.0/17 10.7.0.1 10.42.0.0/16 10.7.0.1 10.0.0.0/8 10.7.0.1");
        assert_eq!(converge(&mut state)[1..], ["set the route to 10.0.0.0/8 over 10.7.0.1 on eth1"]);
        let text = state.problems()[0].to_string();
        assert!(text.contains("a route to 10.42.128.0/17, which is ignored"), "{text}");
    }

    #[test]
    fn node_yaml_overrides_a_lease() {
        let network = "{mtu: 9000, routes: [{to: 10.8.0.0/16, via: 10.7.0.9}], dns: 9.9.9.9, ntp: pool.example}";
        let mut state = NetworkState::default();
        configure(&mut state, network);
        assert_eq!(converge(&mut state), ["set the MTU 9000 on eth1"], "the route waits for an address");

        let mut state =
            leased(network, "ip=10.7.0.5;mtu=1450;staticroutes=10.8.0.0/16 10.7.0.1;dns=10.7.0.1;ntpsrv=10.7.0.1");
        let expected = [
            "set the MTU 9000 on eth1",
            "set the address 10.7.0.5/24 on eth1",
            "set the route to 10.8.0.0/16 over 10.7.0.9 on eth1",
        ];
        assert_eq!(converge(&mut state), expected);
        assert_eq!(state.resolv_conf(), "nameserver 9.9.9.9\n".to_owned());
        assert_eq!(state.time_servers(), vec!["pool.example".to_owned()]);
    }

    #[test]
    fn a_new_file_removes_what_the_old_one_set() {
        let mut state = leased("{}", "ip=10.7.0.5;router=10.7.0.1;mtu=1450;dns=10.7.0.1;ntpsrv=10.7.0.1");
        converge(&mut state);

        configure(&mut state, "{address: 10.7.0.6/24}");
        let expected = [
            "set the address 10.7.0.6/24 on eth1",
            "remove the default route over 10.7.0.1 on eth1",
            "remove the address 10.7.0.5/24 on eth1",
            "remove the MTU 1450 on eth1",
            "set the address 10.7.0.6/24 on eth1",
        ];
        assert_eq!(converge(&mut state), expected);

        state.bind("eth1", lease("ip=10.7.0.5;dns=10.7.0.1").unwrap());
        assert_eq!(state.resolv_conf(), String::new(), "a late hook");
        assert_eq!(state.time_servers(), Vec::<String>::new(), "a late hook");

        configure(&mut state, "{address: 10.7.0.6/24, vlan: 20, mtu: 9000}");
        let expected = [
            "remove the address 10.7.0.6/24 on eth1",
            "set VLAN 20 on eth1",
            "set the MTU 9000 on eth1",
            "set the MTU 9000 on eth1.20",
            "set the address 10.7.0.6/24 on eth1.20",
        ];
        assert_eq!(converge(&mut state), expected);

        configure(&mut state, "{}");
        let expected = [
            "remove the address 10.7.0.6/24 on eth1.20",
            "remove the MTU 9000 on eth1.20",
            "remove the MTU 9000 on eth1",
            "remove VLAN 20 on eth1",
        ];
        assert_eq!(converge(&mut state), expected);
    }

    #[test]
    fn an_expired_lease_keeps_its_address_and_is_only_a_warning() {
        let mut state = leased("{}", "ip=10.7.0.5;router=10.7.0.1;dns=10.7.0.1");
        let before = converge(&mut state);

        state.expire("eth1");
        state.silent.extend(["eth0".to_owned(), "eth1".to_owned()]);
        configure(&mut state, "{links: {eth7: {}}}");
        assert_eq!(converge(&mut state), before);
        assert_eq!(state.resolv_conf(), String::new());

        let problems = state.problems();
        let expected = [
            "there is no link eth7, which node.yaml names; this machine has eth0 (52:54:00:00:00:02), eth1 (52:54:00:00:00:03)",
            "no DHCP server answers on eth1; it keeps the address 10.7.0.5",
        ];
        assert_eq!(problems.iter().map(ToString::to_string).collect::<Vec<_>>(), expected);
        assert!(problems.iter().all(|problem| problem.severity == Severity::Warning));

        configure(&mut state, "{}");
        state.bind("eth1", lease("ip=10.7.0.5").unwrap());
        assert_eq!(state.problems(), []);
    }

    #[test]
    fn the_name_servers_of_a_link_with_carrier_come_first() {
        let mut state = leased("{}", "ip=10.7.0.5;dns=10.7.0.1 10.7.0.2;search=a.example b.example;domain=a.example");
        state.bind("eth0", lease("ip=10.8.0.5;dns=10.7.0.1 10.8.0.1 10.8.0.2;domain=c.example").unwrap());
        let expected =
            "nameserver 10.7.0.1\nnameserver 10.7.0.2\nnameserver 10.8.0.1\nsearch a.example b.example c.example\n";
        assert_eq!(state.resolv_conf(), expected);
    }

    #[test]
    fn advertised_name_servers_last_for_their_lifetime() {
        let mut state = leased("{}", "ip=10.7.0.5");
        advertise(&mut state, &["fe80::1", "::1", "ff02::1"], u32::MAX, 0);
        assert_eq!(state.resolv_conf(), "nameserver fe80::1%eth1\n");

        advertise(&mut state, &["fd00::1", "fd00::2"], 60, 0);
        advertise(&mut state, &["fd00::1"], 60, 30);
        assert_eq!(state.resolv_conf(), "nameserver fd00::1\nnameserver fd00::2\n");
        assert_eq!(state.advertised.next_expiry(), Some(Time::from_secs(60)));

        state.advertised.expire(Time::from_secs(60));
        assert_eq!(state.resolv_conf(), "nameserver fd00::1\n");

        advertise(&mut state, &["fd00::1", "fe80::1"], 0, 61);
        assert_eq!(state.resolv_conf(), String::new());
        assert_eq!(state.advertised.next_expiry(), None);

        for host in 1..100 {
            advertise(&mut state, &[&format!("fd00::{host}")], 60, 70);
        }
        assert_eq!(state.advertised.on("eth1").count(), 16);
    }

    #[test]
    fn only_valid_advertised_domains_are_searched() {
        let mut state = leased("{}", "ip=10.7.0.5");
        let message = option(31, 60, b"\x01a\x07example\0\x03x\ny\0\x03lan\0\0\0\xc0\x0c\0");
        state.advertised.learn("eth1", DnsOption::parse(&message).unwrap(), Time::ZERO);
        assert_eq!(state.resolv_conf(), "search a.example lan\n");

        // The last 20 bytes are the attribute that follows the option. Each cut before them is refused.
        assert!((0..message.len() - 20).all(|length| DnsOption::parse(&message[..length]).is_none()));
        assert_eq!(DnsOption::parse(&option(38, 60, &[0; 8])), None);
    }
}
