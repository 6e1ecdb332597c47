//! `node-agent network`: configures the underlay network on a machine without a network manager: `lo`, and the
//! addresses from the environment or from node.yaml. Running it again changes nothing. The unit `dhcp` of the
//! appliance uses the same functions.

mod apply;
mod store;

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use log::info;
use tokio::time::timeout;

pub use apply::{converge, interfaces, log_problem, read_interfaces, read_settings};
pub use store::Store;

use crate::wg::{Changes, Error, Link, Links};
use apply::{failed, refused};
use mesh::address::parse_cidr;
use node::{Failure, Paths, runtime};

/// Timeout for an interface to appear. A USB or virtual one takes a few seconds after boot.
const INTERFACE_TIMEOUT: Duration = Duration::from_secs(30);

/// Brings up `lo`, and if NODE_ADDRESS is set, an interface with that address. Exit code 78 if the environment is
/// invalid, 1 if the interface did not appear. Without NODE_ADDRESS the interfaces get what `network:` in node.yaml
/// says. With `dhcp` the command also prints the interfaces that need an address by DHCP.
pub fn network(paths: &Paths, dhcp: bool) -> Result<(), Failure> {
    let env_settings = EnvSettings::read(|name| std::env::var(name).ok().filter(|value| !value.is_empty()))
        .map_err(|cause| Failure::configuration(format!("unable to use the environment: {cause}; correct it")))?;
    runtime()?.block_on(bring_up(paths, env_settings, dhcp))
}

#[derive(Debug, PartialEq, Eq)]
struct EnvSettings {
    address: Option<(Ipv4Addr, u8)>,
    interface: Option<String>,
    gateway: Option<Ipv4Addr>,
}

impl EnvSettings {
    /// Reads and validates the variables.
    fn read(variable: impl Fn(&str) -> Option<String>) -> base::Result<EnvSettings> {
        let address = match variable("NODE_ADDRESS") {
            Some(text) => Some(with_prefix(&text).ok_or(format!(
                "NODE_ADDRESS is {text:?}, which is not an IPv4 address with a prefix (10.0.0.1/24)"
            ))?),
            None => None,
        };
        let gateway = match variable("NODE_GATEWAY") {
            Some(text) => {
                Some(text.parse().map_err(|_| format!("NODE_GATEWAY is {text:?}, which is not an IPv4 address"))?)
            }
            None => None,
        };
        let interface = variable("NODE_INTERFACE");

        if address.is_none() && gateway.is_some() {
            base::bail!("NODE_GATEWAY is set and NODE_ADDRESS is not, so there is no route to it");
        }
        Ok(EnvSettings { address, interface, gateway })
    }
}

/// Parses `ADDRESS/PREFIX`.
fn with_prefix(text: &str) -> Option<(Ipv4Addr, u8)> {
    match parse_cidr(text)? {
        (IpAddr::V4(address), prefix @ 1..=32) => Some((address, prefix)),
        _ => None,
    }
}

/// Configures `lo`, then the interface of the environment, or those of node.yaml.
async fn bring_up(paths: &Paths, env_settings: EnvSettings, dhcp: bool) -> Result<(), Failure> {
    let links = Links::open().map_err(|cause| failed("read the links", refused(cause)))?;
    let lo = links.find("lo").await.map_err(|cause| failed("read the links", refused(cause)))?;
    if let Some(lo) = lo.filter(|lo| !lo.up) {
        links.set_up(lo.index).await.map_err(|cause| failed("bring lo up", refused(cause)))?;
    }
    match env_settings.address {
        // With a fixed address no interface needs DHCP, so there is nothing to print.
        Some(_) if dhcp => Ok(()),
        Some(address) => set_fixed_address(&links, &env_settings, address).await,
        None => apply::bring_up(paths, &links, dhcp).await,
    }
}

/// Gives the interface of the environment its address and the default route.
async fn set_fixed_address(
    links: &Links,
    env_settings: &EnvSettings,
    (address, prefix): (Ipv4Addr, u8),
) -> Result<(), Failure> {
    let link = wait_for_interface(links, env_settings.interface.as_deref()).await?;
    let name = &link.name;
    if !link.up {
        links.set_up(link.index).await.map_err(|cause| failed(&format!("bring {name} up"), refused(cause)))?;
    }

    let added = links.add_address(link.index, address.into(), prefix).await;
    added.map_err(|cause| failed(&format!("give {name} the address {address}/{prefix}"), refused(cause)))?;

    if let Some(gateway) = env_settings.gateway {
        // Hosting providers often assign a /32, whose gateway must be set `onlink`.
        let onlink = prefix == 32;
        let default_route = (IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);
        let set = links.set_route(link.index, default_route, Some(gateway.into()), 0, onlink).await;
        set.map_err(|cause| {
            let what = format!("set the default route over {gateway} on {name}");
            match cause.raw_os_error() {
                Some(libc::ENETUNREACH) => Failure::configuration(format!(
                    "unable to {what}: it is not in the network of {address}/{prefix}; correct NODE_GATEWAY or NODE_ADDRESS"
                )),
                _ => failed(&what, refused(cause)),
            }
        })?;
    }

    let over = env_settings.gateway.map(|gateway| format!(", default route over {gateway}")).unwrap_or_default();
    info!("{name} is up: {address}/{prefix}{over}");
    Ok(())
}

/// Waits until the wanted interface exists.
async fn wait_for_interface(links: &Links, wanted: Option<&str>) -> Result<Link, Failure> {
    // Subscribes before the first read, so that no new interface is missed.
    let mut changes = Changes::listen(wanted).map_err(|error| failed("listen for links", error))?;
    let found = async {
        loop {
            let all = links.all().await.map_err(|cause| failed("read the links", refused(cause)))?;
            if let Some(link) = chosen(all, wanted) {
                return Ok(link);
            }
            if !changes.next().await {
                let ended = Error::Refused("hearing of links".to_owned(), io::ErrorKind::BrokenPipe.into());
                return Err(failed("wait for an interface", ended));
            }
        }
    };

    timeout(INTERFACE_TIMEOUT, found).await.unwrap_or_else(|_| {
        let text = match wanted {
            Some(name) => format!(
                "unable to find the interface {name}: it did not appear within {} s; correct NODE_INTERFACE, or load its driver",
                INTERFACE_TIMEOUT.as_secs()
            ),
            None => format!(
                "unable to find an interface: no Ethernet interface appeared within {} s; load its driver, or name another kind with NODE_INTERFACE",
                INTERFACE_TIMEOUT.as_secs()
            ),
        };
        Err(Failure::failed(text))
    })
}

/// The interface with the wanted name. Without a name, the first Ethernet interface that is physical or belongs to a
/// container.
fn chosen(links: Vec<Link>, wanted: Option<&str>) -> Option<Link> {
    links.into_iter().filter(|link| is_candidate(link, wanted)).min_by_key(|link| link.index)
}

fn is_candidate(link: &Link, wanted: Option<&str>) -> bool {
    match wanted {
        Some(name) => link.name == name,
        None => link.ethernet && matches!(link.kind.as_deref(), None | Some("veth" | "macvlan" | "ipvlan")),
    }
}

#[cfg(test)]
mod tests {
    use super::{EnvSettings, Link, chosen};

    fn env_settings(variables: &[(&str, &str)]) -> base::Result<EnvSettings> {
        let find =
            |name: &str| variables.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned());
        EnvSettings::read(find)
    }

    fn link(index: u32, name: &str, kind: Option<&str>, ethernet: bool) -> Link {
        let kind = kind.map(str::to_owned);
        Link {
            index,
            name: name.to_owned(),
            kind,
            alias: None,
            up: false,
            mtu: None,
            ethernet,
            mac: None,
            carrier: false,
        }
    }

    #[test]
    fn all_variables_are_optional() {
        assert_eq!(env_settings(&[]), Ok(EnvSettings { address: None, interface: None, gateway: None }));
        assert!(env_settings(&[("NODE_INTERFACE", "eth1")]).is_ok());
    }

    #[test]
    fn an_address_and_a_gateway_are_read() {
        let read = env_settings(&[("NODE_ADDRESS", "10.0.0.1/24"), ("NODE_GATEWAY", "10.0.0.254")]).expect("a wish");
        assert_eq!(read.address, Some(("10.0.0.1".parse().expect("an address"), 24)));
        assert_eq!(read.gateway, Some("10.0.0.254".parse().expect("an address")));
    }

    #[test]
    fn the_error_for_an_invalid_value_names_the_variable() {
        for text in ["10.0.0.1", "10.0.0.1/33", "10.0.0.1/0", "10.0.0/24", "fd00::1/64", "dhcp"] {
            let expected =
                format!("NODE_ADDRESS is {text:?}, which is not an IPv4 address with a prefix (10.0.0.1/24)");
            assert_eq!(env_settings(&[("NODE_ADDRESS", text)]), Err(expected.into()));
        }

        assert_eq!(
            env_settings(&[("NODE_ADDRESS", "10.0.0.1/24"), ("NODE_GATEWAY", "router")]),
            Err("NODE_GATEWAY is \"router\", which is not an IPv4 address".into())
        );
        assert_eq!(
            env_settings(&[("NODE_GATEWAY", "10.0.0.254")]),
            Err("NODE_GATEWAY is set and NODE_ADDRESS is not, so there is no route to it".into())
        );
    }

    #[test]
    fn the_first_ethernet_interface_is_chosen() {
        let links = || {
            vec![
                link(1, "lo", None, false),
                link(2, "docker0", Some("bridge"), true),
                link(5, "eth1", None, true),
                link(4, "eth0", None, true),
                link(3, "tun0", Some("tun"), false),
            ]
        };

        assert_eq!(chosen(links(), None).map(|link| link.name).as_deref(), Some("eth0"));
        assert_eq!(chosen(links(), Some("docker0")).map(|link| link.name).as_deref(), Some("docker0"));
        assert_eq!(chosen(links(), Some("eth9")), None);
        assert_eq!(chosen(vec![link(1, "lo", None, false)], None), None);
    }
}
