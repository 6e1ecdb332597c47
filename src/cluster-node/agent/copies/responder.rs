//! Answers the requests of other nodes about copies.

use std::mem::discriminant;
use std::net::Ipv4Addr;
use std::time::Duration;

use super::peers::{Peer, Peers, REQUEST, RESPONSE};
use super::store::{self, Shelf};
use crate::backup::{restic, sources};
use crate::envelope;
use base::logging::reason;
use base::{Error, bail};
use config::Config;
use mesh::NodeId;
use node::state::copies::{self, ADOPTIONS, LAST_COPY, Record, SERVED, STORE};
use node::state::{backup, node_restore};
use node::{Host, Paths, clock};
use upkeep::copies::adoption::Adoption;
use upkeep::copies::held::{Fate, Held};
use upkeep::copies::messages::{Access, Answer, Offer, Request};

/// A removal that was declined or cancelled leaves its request for a last copy behind, so that counts only for this long.
const LEAVING_TIME: Duration = Duration::from_secs(60 * 60);

/// The sealed response; `None` unless a member has sealed the request, and has sent it from its own address.
pub(super) fn respond(paths: &Paths, peers: &Peers, from: Ipv4Addr, sealed: &[u8]) -> Option<Vec<u8>> {
    let (key, request) = envelope::open::<Request>(REQUEST, &peers.identity, sealed)?;
    let client = peers.all.iter().find(|peer| peer.key == key && peer.address == from)?;
    let answer = answer(&Host::new(paths), peers, client, request.body).map_err(String::from);
    envelope::seal(RESPONSE, &peers.identity, key, request.nonce, answer)
}

fn answer(host: &Host, peers: &Peers, client: &Peer, request: Request) -> base::Result<Answer> {
    let paths = &host.paths;
    let config = host.config()?;
    let unwritable = |error| Error::from(format!("{STORE}: {}", reason(&error)));
    let own_copy = Shelf::new(paths, &client.id);

    match request {
        Request::Offer => return Ok(Answer::Offer(offer(paths, config))),
        Request::Open => {
            require_willing(paths, config)?;
            return own_copy.open(&client.name).map(Answer::Access).map_err(unwritable);
        }
        Request::Read(source) => {
            let record = Record::read(paths, &source).map_err(unwritable)?.ok_or("it has no such copy")?;
            return Ok(Answer::Access(Access { password: record.password, unrecorded_bytes: 0 }));
        }
        Request::LastCopy(number) => return last_copy(paths, config, number),
        Request::NoPods if k3s::runs_pods(paths) => bail!("they still run"),
        Request::NoPods => {}
        Request::Report(contents) => own_copy.update(|held| held.contents = Some(contents)).map_err(unwritable)?,
        Request::Release(source) => release(paths, peers, client, &source)?,
        Request::Adopt(adoption) => {
            require_willing(paths, config)?;
            if restic::is_too_old() {
                bail!("its restic is too old to fetch the data; name another node with --move-to");
            }
            adopt(paths, adoption)?;
        }
        Request::Abandon(source) => {
            copies::change_adoptions(paths, |all| all.retain(|it| it.id != source)).map_err(|error| reason(&error))?;
        }
    }
    Ok(Answer::Done)
}

/// Fails unless this node takes the data of others.
fn require_willing(paths: &Paths, config: &Config) -> base::Result<()> {
    if let Some(cause) = copies::exemption(paths, config) {
        bail!("{cause}");
    }
    if config.roles.is_ephemeral() {
        bail!("it is ephemeral");
    }
    sources::require_data_partition(paths)
}

fn offer(paths: &Paths, config: &Config) -> Offer {
    let asked = LAST_COPY.path(paths).metadata().and_then(|found| found.modified());
    Offer {
        refusal: require_willing(paths, config).err().map(String::from),
        room: store::disk(paths, STORE).map_or(0, |disk| disk.room()),
        room_for_volumes: store::disk(paths, backup::volume_directory(config))
            .map_or(0, |disk| disk.room_for_volumes()),
        runs_k3s: config.is_k3s_enabled(),
        is_source: copies::exemption(paths, config).is_none(),
        is_leaving: asked.is_ok_and(|time| time.elapsed().is_ok_and(|age| age < LEAVING_TIME)),
        held: copies::held(paths),
        adoptions: ADOPTIONS.intact(paths).unwrap_or_default().iter().map(Adoption::progress).collect(),
    }
}

fn release(paths: &Paths, peers: &Peers, client: &Peer, source: &NodeId) -> base::Result<()> {
    let now = clock::unix_time();
    let fate = match client.id == *source {
        true => Fate::Released(now),
        false if peers.is_member(source) => bail!("that node is still a member"),
        false => Fate::Adopted(now),
    };
    // A repeated request does not prolong the grace.
    let change = |held: &mut Held| {
        if discriminant(&held.fate) != discriminant(&fate) {
            held.fate = fate;
        }
    };
    Shelf::new(paths, source).update(change).map_err(|error| reason(&error).into())
}

fn last_copy(paths: &Paths, config: &Config, number: u64) -> base::Result<Answer> {
    if copies::exemption(paths, config).is_some() {
        return Ok(Answer::Done);
    }
    if node_restore::unfinished(paths).is_some() {
        bail!("it is being restored");
    }

    match SERVED.intact(paths) {
        Some((served, None)) if served == number => Ok(Answer::Done),
        Some((served, Some(failure))) if served == number => Err(failure.into()),
        _ => {
            if LAST_COPY.intact(paths) != Some(number) {
                LAST_COPY.write(paths, &number).map_err(|error| reason(&error))?;
            }
            Ok(Answer::Pending)
        }
    }
}

/// Stores the intent. A repeated one keeps what has arrived.
fn adopt(paths: &Paths, wanted: Adoption) -> base::Result<()> {
    // The name becomes part of a path.
    config::value::name(&wanted.name).map_err(|invalid| format!("its name: {invalid}"))?;

    let change = |all: &mut Vec<Adoption>| {
        let earlier = all.extract_if(.., |it| it.id == wanted.id).last();
        let (arrived, volumes) = earlier.map(|it| (it.arrived, it.volumes)).unwrap_or_default();
        all.push(Adoption { accepted: clock::unix_time(), arrived, volumes, ..wanted });
    };
    copies::change_adoptions(paths, change).map_err(|error| reason(&error).into())
}
