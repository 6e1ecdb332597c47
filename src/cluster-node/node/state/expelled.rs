//! `/var/lib/cluster-os/expelled`: the expelled identities, one on each line. The signed membership statements are
//! authoritative. This file mirrors them for operators, and for an older version after a rollback.

use std::io;
use std::path::PathBuf;

use log::warn;

use crate::Paths;
use crate::files::{self, Location};
use mesh::{Expelled, Expulsion};

/// Reads the file repeatedly, and logs a problem only once.
pub struct Reader {
    path: PathBuf,
    last_error: Option<String>,
}

impl Reader {
    pub fn new(paths: &Paths) -> Reader {
        Reader { path: paths.expelled(), last_error: None }
    }

    /// The identities in the file. `None` if it cannot be read: the caller then keeps the previous ones. Logs a new
    /// problem once.
    pub fn read(&mut self) -> Option<Expelled> {
        let (found, problem) = match files::read(&self.path) {
            Ok(text) => {
                let (all, wrong) = Expelled::parse(text.as_deref().map_or("", String::as_str));
                (Some(all), wrong.map(|cause| format!("{cause}; the other lines count; correct it")))
            }
            Err(error) => (None, Some(format!("{error}; the identities that were refused before still are"))),
        };

        if let Some(cause) = &problem
            && problem != self.last_error
        {
            warn!("unable to read {}: {cause}", self.path.display());
        }
        self.last_error = problem;
        found
    }
}

/// Rewrites the file to list exactly `all`. Existing lines for these identities are preserved, as are lines that cannot
/// be parsed.
pub fn write(paths: &Paths, all: &Expelled) -> io::Result<()> {
    let path = paths.expelled();
    let old = files::read(&path)?.unwrap_or_default();
    let (listed, _) = Expelled::parse(&old);

    let kept = old.lines().filter(|line| stays(line, all)).map(str::to_owned);
    let added = all.iter().filter(|one| listed.of(&one.node_id).is_none()).map(ToString::to_string);

    let text: String = kept.chain(added).map(|line| line + "\n").collect();
    files::replace(&path, &text, false, Location::State)
}

/// Whether a line of the file stays: it names one of `all`, or cannot be parsed.
fn stays(line: &str, all: &Expelled) -> bool {
    match line.parse::<Expulsion>() {
        Ok(expulsion) => all.of(&expulsion.node_id).is_some(),
        Err(_) => true,
    }
}

#[cfg(test)]
mod tests {
    use super::{Reader, write};
    use crate::Paths;
    use mesh::{Expelled, Expulsion, Identity};

    fn expulsion(seed: u8) -> Expulsion {
        let identity = Identity::from_seed(&[seed; 32]);
        let node_id = identity.node_id().clone();
        let key = identity.wireguard_key();
        Expulsion { node_id, key, at: 1_798_000_000, by: "node1".to_owned(), name: format!("node{seed}") }
    }

    fn all(seeds: &[u8]) -> Expelled {
        Expelled::parse(&seeds.iter().map(|seed| format!("{}\n", expulsion(*seed))).collect::<String>()).0
    }

    #[test]
    fn the_file_follows_the_statements_and_keeps_what_a_person_wrote() {
        let scratch = tempfile::tempdir().unwrap();
        let root = scratch.path().to_owned();
        let paths = Paths::new(root.clone());
        assert!(Reader::new(&paths).read().unwrap().is_empty());

        write(&paths, &all(&[3, 5])).unwrap();
        let by_hand = format!("{}a line of a person", std::fs::read_to_string(paths.expelled()).unwrap());
        std::fs::write(paths.expelled(), by_hand).unwrap();

        write(&paths, &all(&[4, 3])).unwrap();

        let expected = format!("{}\na line of a person\n{}\n", expulsion(3), expulsion(4));
        assert_eq!(std::fs::read_to_string(paths.expelled()).unwrap(), expected);
        assert_eq!(Reader::new(&paths).read(), Some(all(&[3, 4])));
    }
}
