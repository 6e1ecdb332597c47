//! Tests the signatures of every kind of SSH key, and which versions a machine takes after it has lost its own.

use std::fs;
use std::process::Command;

use clusteros_init::upkeep::settings::change::State;
use clusteros_init::upkeep::settings::shared_config::authoring::Draft;
use clusteros_init::upkeep::settings::shared_config::history::{Chain, Cluster, History};
use clusteros_init::upkeep::settings::shared_config::link::{Link, NAMESPACE, only_ed25519};
use clusteros_init::upkeep::settings::shared_config::view::View;
use clusteros_init::upkeep::upgrade::TrustedKeys;
use clusteros_init::upkeep::upgrade::ssh_signature::{SshSignature, verify};
use sha2::{Digest, Sha512};
use tempfile::TempDir;

/// Signatures by hardware keys. The columns: whether the key was touched, the public key, and its signature of the text
/// `content`. OpenSSL has signed in place of a hardware token, and `ssh-keygen -Y check-novalidate` accepts all three.
const HARDWARE: [(bool, &str, &str); 3] = [
    (
        true,
        "sk-ssh-ed25519@openssh.com \
         AAAAGnNrLXNzaC1lZDI1NTE5QG9wZW5zc2guY29tAAAAIHkVhkaVHhHakDiw2xQJlsSJh3kIrraY83BT3NOYwDZyAAAABHNzaDo=",
        "-----BEGIN SSH SIGNATURE-----
U1NIU0lHAAAAAQAAAEoAAAAac2stc3NoLWVkMjU1MTlAb3BlbnNzaC5jb20AAAAgeRWGRp
UeEdqQOLDbFAmWxImHeQiutpjzcFPc05jANnIAAAAEc3NoOgAAABFjbHVzdGVyb3MtdXBn
cmFkZQAAAAAAAAAGc2hhNTEyAAAAZwAAABpzay1zc2gtZWQyNTUxOUBvcGVuc3NoLmNvbQ
AAAEAP1pdyuD91HMIh/X5QlmEZzap3N/gTBDGs8qiE5XBNzcSlv9xa+9Lq9gnyah+v4x2/
B6En3bqN5EsS7701mPwAAQAAAAc=
-----END SSH SIGNATURE-----
",
    ),
    (
        true,
        "sk-ecdsa-sha2-nistp256@openssh.com \
         AAAAInNrLWVjZHNhLXNoYTItbmlzdHAyNTZAb3BlbnNzaC5jb20AAAAIbmlzdHAyNTYAAABBBI9tqboYJ8mAqISBc9IvHQdxNywC\
         mo5FPl68wCdMO1qRQ6I35w8zzUC5/SXVtJsTDZY3ffl5RqrM67mBJWnSxZIAAAAEc3NoOg==",
        "-----BEGIN SSH SIGNATURE-----
U1NIU0lHAAAAAQAAAH8AAAAic2stZWNkc2Etc2hhMi1uaXN0cDI1NkBvcGVuc3NoLmNvbQ
AAAAhuaXN0cDI1NgAAAEEEj22puhgnyYCohIFz0i8dB3E3LAKajkU+XrzAJ0w7WpFDojfn
DzPNQLn9JdW0mxMNljd9+XlGqszruYEladLFkgAAAARzc2g6AAAAEWNsdXN0ZXJvcy11cG
dyYWRlAAAAAAAAAAZzaGE1MTIAAAB3AAAAInNrLWVjZHNhLXNoYTItbmlzdHAyNTZAb3Bl
bnNzaC5jb20AAABIAAAAICyqjVwcgjiBM4nvzvQvcbJQ9iH5Uljkxa1Hcq9z/jxhAAAAIB
nJKk0Y4iPKewQ4dC1FelPehX1doCk1/gIXseJiM1d0AQAAAAc=
-----END SSH SIGNATURE-----
",
    ),
    (
        false,
        "sk-ssh-ed25519@openssh.com \
         AAAAGnNrLXNzaC1lZDI1NTE5QG9wZW5zc2guY29tAAAAIPCU+BaKSkFOPfCsrfyxvRvyEAAkqlgbQ6DbWGk/Q8FBAAAABHNzaDo=",
        "-----BEGIN SSH SIGNATURE-----
U1NIU0lHAAAAAQAAAEoAAAAac2stc3NoLWVkMjU1MTlAb3BlbnNzaC5jb20AAAAg8JT4Fo
pKQU498Kyt/LG9G/IQACSqWBtDoNtYaT9DwUEAAAAEc3NoOgAAABFjbHVzdGVyb3MtdXBn
cmFkZQAAAAAAAAAGc2hhNTEyAAAAZwAAABpzay1zc2gtZWQyNTUxOUBvcGVuc3NoLmNvbQ
AAAEDKzQSl38AvfpCaKWuPqVJEzNYct+H5Ho1zN1D0h2hZ1hSyQ+N4gMU2o+eQ72hpHRFw
OIYThLPDSIopylVbnrYLAAAAAAc=
-----END SSH SIGNATURE-----
",
    ),
];

/// A directory with the Ed25519 key `a`, and the key `b` of another kind.
struct Keys(TempDir);

impl Keys {
    fn new(test: &str, kind: &str) -> Option<Keys> {
        if Command::new("ssh-keygen").arg("-?").output().is_err() {
            kit::skip::skip(test, "ssh-keygen is not installed");
            return None;
        }

        let keys = Keys(TempDir::new().expect("a directory"));
        keys.run(&format!("ssh-keygen -q -t ed25519 -N '' -C a -f a && ssh-keygen -q -t {kind} -N '' -C b -f b"));
        Some(keys)
    }

    #[track_caller]
    fn run(&self, script: &str) -> String {
        let output = Command::new("sh").args(["-c", script]).current_dir(&self.0).output().expect("a shell");
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8(output.stdout).expect("text")
    }

    fn sign(&self, key: char, namespace: &str, text: &str) -> Vec<u8> {
        fs::write(self.0.path().join("text"), text).expect("a file");
        self.run(&format!("ssh-keygen -q -Y sign -n {namespace} -f {key} <text")).into_bytes()
    }

    /// A file whose login keys are those named by the letters in `keys`.
    fn file(&self, keys: &str) -> String {
        format!("login:\n  ssh_authorized_keys:\n{}", self.run(&format!("sed 's/^/  - /' [{keys}].pub")))
    }

    /// The chain with a next version, as a peer receives it. `signer` signs the version, which lists the keys `listed`.
    /// With `is_older`, its statement names only the Ed25519 keys, as an older release does.
    fn next(&self, history: &History, signer: char, listed: &str, is_older: bool) -> Chain {
        let file = self.file(listed);
        let state = State::booted(self.file("a").as_bytes());
        let draft = Draft::new(file.as_bytes(), history, &state, &View::default(), &home()).expect("a draft");
        let mut statement = draft.statement.clone();
        if is_older {
            statement.signers = only_ed25519(&statement.signers);
        }

        let signature = SshSignature::parse(&self.sign(signer, NAMESPACE, &statement.text()), NAMESPACE);
        let chain = history.extended(&Link::new(statement, signature.expect("a signature")), &file);
        serde_json::from_str(&serde_json::to_string(&chain).expect("JSON")).expect("a chain")
    }

    /// The history after it has accepted `chain`, on a machine whose node.yaml has the key `a`. `None` if it refuses.
    fn after_accepting(&self, history: &History, chain: Chain) -> Option<History> {
        let mut history = history.clone();
        history.accept(chain, &home(), self.file("a").as_bytes()).ok()?;
        Some(history)
    }

    /// The history after `signer` has signed a version with the keys `listed`. `None` if the version is refused.
    fn after_signing(&self, history: &History, signer: char, listed: &str) -> Option<History> {
        self.after_accepting(history, self.next(history, signer, listed, false))
    }
}

fn home() -> Cluster {
    Cluster { id: "home".to_owned(), lineage: ["home".to_owned()].into() }
}

fn is_accepted(signature: &[u8], content: &str, key: &str) -> bool {
    verify(signature, &Sha512::digest(content), &TrustedKeys::parse(key).expect("a key")).is_ok()
}

#[test]
fn a_hardware_key_signs_when_it_is_touched() {
    for (is_touched, key, signature) in HARDWARE {
        assert_eq!(is_accepted(signature.as_bytes(), "content", key), is_touched, "{key}");
        assert!(!is_accepted(signature.as_bytes(), "other", key));
    }
}

#[test]
fn every_kind_of_key_signs_upgrades_and_versions_until_it_is_removed() {
    for kind in ["rsa -b 2048", "ecdsa -b 256", "ecdsa -b 384", "ecdsa -b 521", "rsa -b 1024"] {
        let Some(keys) = Keys::new("every_kind_of_key_signs", kind) else { return };
        let signature = keys.sign('b', "clusteros-upgrade", "content");
        assert!(is_accepted(&signature, "content", &keys.run("cat b.pub")), "{kind}");
        assert!(!is_accepted(&signature, "other", &keys.run("cat b.pub")));
        assert!(!is_accepted(&signature, "content", &keys.run("cat a.pub")));

        let none = History::default();
        let both = keys.after_signing(&none, 'a', "ab").expect(kind);
        let replaced = keys.after_signing(&both, 'b', "b").expect(kind);
        assert!(keys.after_accepting(&none, replaced.chain().clone()).is_some(), "a machine that was off: {kind}");

        let removed = keys.after_signing(&both, 'a', "a").expect(kind);
        let back = keys.next(&removed, 'b', "ab", false);
        assert!(keys.after_accepting(&removed, back.clone()).is_none(), "{kind}");
        assert!(keys.after_accepting(&both, back).is_none(), "{kind}");
    }
}

#[test]
fn a_key_that_an_older_machine_has_listed_can_sign() {
    let Some(keys) = Keys::new("a_key_that_an_older_machine_has_listed", "ecdsa") else { return };
    let none = History::default();
    let both = keys.after_accepting(&none, keys.next(&none, 'a', "ab", true)).expect("the older statement");
    assert!(keys.after_signing(&both, 'b', "b").is_some());
}

#[test]
fn lost_or_outdated_versions_bring_back_no_removed_key() {
    let Some(keys) = Keys::new("lost_or_outdated_versions", "ecdsa") else { return };
    let first = keys.after_signing(&History::default(), 'a', "ab").expect("a version");
    let second = keys.after_signing(&first, 'a', "a").expect("a version");
    // The node.yaml that the machine has stored after the removal of `b`.
    let own = State::booted_from(keys.file("ab").as_bytes(), &second).mirrored().expect("other keys");

    // The stored history is lost, or is older than node.yaml.
    for mut stored in [History::default(), first.clone()] {
        stored.forget_if_outdated(&own);
        kit::assert_lacks(String::from_utf8_lossy(State::booted_from(&own, &stored).effective()), "ecdsa");
        assert_ne!(stored.accept(first.chain().clone(), &home(), &own), Ok(()));
        assert_ne!(stored.accept(keys.next(&first, 'b', "b", false), &home(), &own), Ok(()));
        assert_eq!(stored.accept(second.chain().clone(), &home(), &own), Ok(()));
    }
}
