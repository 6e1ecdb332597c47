//! `/var/lib/cluster-os/keyring`: the gossip keys in Serf's format, the primary key first. `node-agent init` creates
//! the file from the configured key. Later only gossip writes it: on request of this node's `node-agent start`, or for
//! a Serf key operation from any node.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use log::{info, warn};
use zeroize::Zeroizing;

use super::{expelled, left, membership_file, node_restore, seeds, serf_config};
use crate::files::{self, Location};
use crate::{Failure, Paths, failure};
use cluster::membership::{Configured, Secret, Stored};
use config::{Config, published};
use mesh::Keyring;

const DAMAGE_ADVICE: &str = "move it away, and it is made anew from the last key of the cluster (nothing was changed)";
/// `serf agent` truncates the file, and then writes it. A file that has been incomplete for this long is damaged.
const REWRITE_TIMEOUT: Duration = Duration::from_secs(2);
const REWRITE_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Reads the keyring; `None` if there is no file. A damaged file is an error and is not changed.
pub fn read(path: &Path) -> Result<Option<Keyring>, Failure> {
    Ok(keys(path)?.map(|keys| keyring(&keys)))
}

/// The keys that this node uses, even if the disk has not taken them.
pub fn in_use(paths: &Paths) -> Result<Option<Keyring>, Failure> {
    match read(&unsaved_path(paths)) {
        Ok(Some(keyring)) => Ok(Some(keyring)),
        _ => read(&paths.keyring()),
    }
}

/// The file in `/run` with the key that gossip uses and has not saved.
pub fn unsaved_path(paths: &Paths) -> PathBuf {
    paths.runtime("unsaved-key")
}

/// Publishes the key that gossip uses and has not saved, or that there is none.
pub fn set_unsaved(paths: &Paths, key: Option<&Secret>) -> std::io::Result<()> {
    let path = unsaved_path(paths);
    let Some(key) = key else { return files::ignore_missing(std::fs::remove_file(path)) };
    let text = text_of(key.bytes());
    if files::read(&path)?.as_ref() == Some(&text) {
        return Ok(());
    }
    files::replace(&path, &text, true, Location::Run)
}

/// Whether gossip accepts a key that the manual has printed.
pub fn has_published_key(paths: &Paths) -> bool {
    keys(&paths.keyring()).ok().flatten().is_some_and(|keys| keys.iter().any(|key| published::is_key(key)))
}

/// Converts the keys of the file to the mesh's keyring, which leaves out duplicates and keys beyond the maximum number.
fn keyring(keys: &[Zeroizing<Vec<u8>>]) -> Keyring {
    Keyring::new(keys.iter().map(|key| key.as_slice()))
}

/// Reads all keys in the file; `None` if there is no file.
fn keys(path: &Path) -> Result<Option<Vec<Zeroizing<Vec<u8>>>>, Failure> {
    let Some(text) = read_whole(path).map_err(|error| failure::unreadable(path, &error, DAMAGE_ADVICE))? else {
        return Ok(None);
    };
    parse(&text)
        .map(Some)
        .map_err(|cause| Failure::configuration(format!("unable to read {}: {cause}; {DAMAGE_ADVICE}", path.display())))
}

/// Reads the file. Retries while the file is incomplete because gossip is rewriting it.
fn read_whole(path: &Path) -> std::io::Result<Option<Zeroizing<String>>> {
    let began = Instant::now();
    loop {
        let text = files::read(path)?;
        // If gossip truncates the file while it is being read, the text is only the start of the file.
        let is_cut = text.as_ref().is_some_and(|text| !text.trim_end().ends_with(']'));
        let is_being_rewritten =
            is_cut && began.elapsed() <= REWRITE_TIMEOUT && path.metadata()?.modified().is_ok_and(is_recent);
        if !is_being_rewritten {
            return Ok(text);
        }
        std::thread::sleep(REWRITE_POLL_INTERVAL);
    }
}

fn is_recent(modified: SystemTime) -> bool {
    // A time in the future has the age zero.
    let age = modified.elapsed().unwrap_or_default();
    age <= REWRITE_TIMEOUT
}

/// Parses the content of the file. The error never contains a value, which may be a key.
fn parse(text: &str) -> base::Result<Vec<Zeroizing<Vec<u8>>>> {
    let texts: Vec<Zeroizing<String>> = serde_json::from_str(text).map_err(|error| describe_damage(text, &error))?;

    let mut keys = Vec::new();
    for (at, text) in texts.iter().enumerate() {
        keys.push(config::value::gossip_key(text).map_err(|cause| format!("key {}: {cause}", at + 1))?);
    }
    if keys.is_empty() {
        return Err("it holds no key".into());
    }
    Ok(keys)
}

fn describe_damage(text: &str, error: &serde_json::Error) -> String {
    if text.trim().is_empty() {
        "the file is empty".to_owned()
    } else {
        format!("line {}, column {}: not a list of keys in base64", error.line(), error.column())
    }
}

/// Creates the keyring if it does not exist. Replaces it if the configured key has changed since the keyring was made,
/// and is neither in the keyring nor an older key of the cluster. `made_of` is the fingerprint of the key from which
/// the keyring was made. Returns how a changed configured key was classified.
pub fn ensure(paths: &Paths, config: &Config, made_of: Option<String>) -> Result<Option<Configured>, Failure> {
    let path = paths.keyring();
    let key = serf_config::gossip_key(config)
        .map_err(|cause| Failure::configuration(format!("unable to make the configuration of gossip: {cause}")))?;
    let configured = serf_config::configured(config);
    let held_keys = keys(&path)?;
    if held_keys.is_some() {
        files::restrict_secret_file(&path, "the cluster's key");
    }

    // A node may be configured with the new key during or after a rotation. That must not undo the rotation.
    if held_keys.as_ref().is_some_and(|held| held.contains(&key)) {
        return Ok(None);
    }

    let first_held = held_keys.iter().flatten().find_map(|held| Secret::new(held));
    let primary = first_held.or_else(|| Secret::new(&key));
    let mut stored = match primary {
        Some(primary) => membership_file::load(&paths.membership(), &primary)?,
        None => None,
    };

    let shown = path.display();
    // The fingerprint of the previous configured key; `None` unless the configured key has changed.
    let mut changed_from = made_of.filter(|made_of| *made_of != configured);
    // An older agent may have recorded the configured key in the membership before `init` applied the key. That entry
    // is removed, so that the key counts as changed. The entry stays on a first node, which waits for no invitation,
    // and on a node whose seeds show that it has met other nodes.
    if let (Some(stored), Some(key)) = (&mut stored, Secret::new(&key))
        && config.discovery.bootstrap != Some(true)
        && seeds::read(paths).is_empty()
        && stored.forget_unused(&key)
    {
        changed_from = Some(stored.key.fingerprint().to_string());
    }

    let verdict = match (&changed_from, Secret::new(&key)) {
        (Some(_), Some(key)) => Some(classify_configured_key(paths, stored.as_ref(), &key, held_keys.is_some())?),
        // The operator may have removed the keyring and the membership to return to the previous cluster.
        (None, Some(key)) if held_keys.is_none() && stored.is_none() => {
            let verdict = classify_configured_key(paths, None, &key, false)?;
            if verdict == Configured::Back { Some(verdict) } else { None }
        }
        _ => None,
    };

    // A restored node goes on with the cluster of its predecessor, whatever its key.
    let is_new_cluster =
        verdict == Some(Configured::New) || (verdict.is_none() && held_keys.is_none() && stored.is_none());
    if is_new_cluster && published::is_configured(config) && node_restore::unfinished(paths).is_none() {
        return Err(Failure::configuration(format!(
            "unable to use the configured key: everybody knows it, because it was an example in the manual; {}",
            published::ADVICE
        )));
    }

    let held = held_keys.map(|keys| keyring(&keys));
    match (verdict, held, stored) {
        (Some(Configured::New), held, stored) => {
            // Move the statements aside first: they must never be found beside the key of another cluster.
            if let Some(stored) = stored {
                membership_file::set_aside(paths, &stored)?;
            }
            write(&path, &key)?;
            let former = changed_from.unwrap_or_default();
            let held = held.unwrap_or_default();
            warn!(
                "the configured key is {configured} now and was {former}: {shown} held {held}, and is made anew from it"
            );
        }
        (Some(Configured::Back), ..) => {
            let previous = membership_file::read(&paths.previous_membership())?;
            write(&path, previous.as_ref().map_or(&key, |previous| previous.key.bytes()))?;
            membership_file::restore(paths)?;
            warn!("the configured key is {configured} again: this node returns to the cluster that it was in before");
        }
        (Some(Configured::Older), Some(held), _) => warn!(
            "the configured key {configured} is an older key of this cluster: {shown} keeps {held}; to use the older one \
             all the same, remove that file and {}; if another cluster has invited this node, run 'node-agent keys \
             rotate' there instead, and invite it again",
            paths.membership().display()
        ),
        (_, Some(held), _) => {
            info!("the cluster's key was changed: {shown} holds {held}, and counts before the configured {configured}")
        }
        (_, None, Some(stored)) => {
            write(&path, stored.key.bytes())?;
            info!("made {shown} from the last key of the cluster, {}", stored.key.fingerprint());
        }
        (_, None, None) => {
            membership_file::start_over(paths, &key)?;
            left::end(paths).map_err(|error| failure::unwritable(&path, &error))?;
            write(&path, &key)?;
            info!("made {shown} from the configured key: gossip keeps it from now on");
        }
    }
    Ok(verdict)
}

/// Classifies a configured key that has changed. `has_keyring` is true if the keyring file exists.
fn classify_configured_key(
    paths: &Paths,
    stored: Option<&Stored>,
    key: &Secret,
    has_keyring: bool,
) -> Result<Configured, Failure> {
    let previous = membership_file::read(&paths.previous_membership())?;
    Ok(match stored {
        Some(stored) => stored.classify(key, previous.as_ref()),
        // `node-agent start` has not run since the configured key changed, or the file was removed.
        None if previous.as_ref().is_some_and(|previous| previous.has_had(key)) => Configured::Back,
        None if previous.is_some() => Configured::New,
        // An older version has expelled a node, and has not recorded the keys which that node knows.
        None if has_keyring && expelled::Reader::new(paths).read().is_some_and(|all| !all.is_empty()) => {
            Configured::Older
        }
        None => Configured::New,
    })
}

fn write(path: &Path, key: &[u8]) -> Result<(), Failure> {
    files::replace(path, &text_of(key), true, Location::State).map_err(|error| failure::unwritable(path, &error))
}

/// A keyring with one key, in Serf's format.
fn text_of(key: &[u8]) -> Zeroizing<String> {
    let encoded = Zeroizing::new(STANDARD.encode(key));
    Zeroizing::new(format!("[\n  \"{}\"\n]", encoded.as_str()))
}

/// Reads the keyring repeatedly while gossip may write it, and logs a problem only once.
pub struct Reader {
    path: PathBuf,
    last_error: String,
}

impl Reader {
    /// Creates a reader for the file at `path`.
    pub fn new(path: PathBuf) -> Reader {
        Reader { path, last_error: String::new() }
    }

    /// The keys in the file. `None` if it cannot be read: the caller then keeps the previous keys. Logs a new problem
    /// once.
    pub fn read(&mut self) -> Option<Keyring> {
        match read(&self.path) {
            Ok(keyring) => {
                self.last_error.clear();
                keyring
            }
            Err(failure) => {
                if self.last_error != failure.text {
                    warn!("{}; this node goes on with the keys that it has", failure.text);
                    self.last_error = failure.text;
                }
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{keyring, parse};
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;
    use mesh::Keyring;

    #[test]
    fn a_keyring_is_read_as_serf_writes_it() {
        let one = STANDARD.encode([1; 32]);
        let two = STANDARD.encode([2; 16]);
        let text = format!("[\n  \"{one}\",\n  \"{two}\"\n]");
        assert_eq!(parse(&text).map(|keys| keyring(&keys)), Ok(Keyring::new([&[1; 32][..], &[2; 16]])));
    }

    #[test]
    fn the_keyring_keeps_only_the_first_four_keys_of_the_file() {
        let keys: Vec<[u8; 32]> = (1..=5).map(|key| [key; 32]).collect();
        let text = serde_json::to_string(&keys.iter().map(|key| STANDARD.encode(key)).collect::<Vec<_>>()).unwrap();
        let read = parse(&text).unwrap();
        assert_eq!(keyring(&read), Keyring::new(keys.iter().take(4).map(<[u8; 32]>::as_slice)));
        assert_eq!(read.len(), 5, "the parser itself keeps all keys");
    }

    #[test]
    fn a_keyring_that_serf_rewrites_in_place_is_never_taken_for_empty() {
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join("file");
        let rewrite = || std::fs::write(&path, format!("[\"{}\"]", STANDARD.encode([1; 32]))).unwrap();
        rewrite();

        std::thread::scope(|scope| {
            let serf = scope.spawn(|| (0..200).for_each(|_| rewrite()));
            while !serf.is_finished() {
                assert_eq!(super::read(&path).map_err(|it| it.text), Ok(Some(Keyring::new([&[1; 32][..]]))));
            }
        });
    }

    #[test]
    fn damage_is_reported_without_a_key() {
        let key = STANDARD.encode([1; 32]);

        for (text, message) in [
            ("", "the file is empty"),
            ("[]", "it holds no key"),
            (&format!("[\"{key}"), "line 1, column 46: not a list of keys in base64"),
            (&format!("{key:?}"), "line 1, column 46: not a list of keys in base64"),
            ("[\"c2VjcmV0\"]", "key 1: 6 bytes, not 16, 24 or 32"),
            (&format!("[\"{key}\", \"!\"]"), "key 2: not base64"),
        ] {
            assert_eq!(parse(text), Err(message.into()), "{text}");
        }
    }
}
