//! Makes files and signed versions of cluster.yaml. A letter names an SSH key.

use std::collections::BTreeSet;

use clusteros_init::config::NodeYaml;
use clusteros_init::upkeep::settings::shared_config::history::{Chain, Cluster};
use clusteros_init::upkeep::settings::shared_config::link::{Link, Statement, digest_of, signers_of};
use clusteros_init::upkeep::upgrade::ssh_format::line_of_key;
use clusteros_init::upkeep::upgrade::ssh_signature::SshSignature;
use ed25519_dalek::{Signer, SigningKey};

/// A further line for the section `login` of [`file`].
pub const PASSWORD: &str = "  password_hash: $5$salt$xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx";

/// The SSH key that a letter names.
fn key(letter: char) -> SigningKey {
    SigningKey::from_bytes(&[letter as u8; 32])
}

/// A cluster.yaml that lists the SSH keys of these letters, followed by the lines `more`.
pub fn file(letters: &str, more: &str) -> String {
    let line = |letter| format!("  - {} {letter}\n", line_of_key(key(letter).verifying_key().as_bytes()));
    format!("login:\n  ssh_authorized_keys:\n{}{more}\n", letters.chars().map(line).collect::<String>())
}

pub fn node_yaml(letters: &str, more: &str) -> Vec<u8> {
    format!("cluster: {{auth_key: {}}}\n{}", crate::KEY, file(letters, more)).into_bytes()
}

pub fn cluster(id: &str) -> Cluster {
    Cluster { id: id.to_owned(), lineage: BTreeSet::from([id.to_owned()]) }
}

pub fn sign(statement: Statement, letter: char) -> Link {
    let signature = key(letter).sign(&statement.signed_data()).to_bytes();
    Link::new(statement, SshSignature { key: key(letter).verifying_key().to_bytes(), signature: signature.into() })
}

/// `chain` with one more version of `file`, which the key `letter` signs. `change` can alter the statement first. None
/// of the checks that the real command makes is applied.
pub fn signed(chain: &Chain, letter: char, file: &str, change: impl FnOnce(&mut Statement)) -> Chain {
    let mut statement = Statement {
        cluster: "home".to_owned(),
        serial: chain.links.last().map_or(1, |head| head.statement.serial + 1),
        parent: chain.links.last().map(Link::digest),
        ends: BTreeSet::new(),
        signers: signers_of(file.as_bytes()),
        file: digest_of(file),
    };
    change(&mut statement);

    let mut links = chain.links.clone();
    links.push(sign(statement, letter));
    Chain { links, file: file.to_owned() }
}

/// The letters of the SSH keys that a file lists.
pub fn letters(content: &[u8]) -> String {
    NodeYaml::parse(content).login.keys.iter().filter_map(|line| line.chars().last()).collect()
}
