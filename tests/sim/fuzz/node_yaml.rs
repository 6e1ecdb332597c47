//! The target that parses arbitrary bytes as `node.yaml`, and as the `cluster.yaml` below it.

use config::shared_config::{self, Layer};
use config::{NodeYaml, Part};

/// Each error must be one printable line with a position in the file. For a valid file, the text that `node-agent init`
/// writes must be valid too, and must survive another round trip unchanged. No valid `cluster.yaml` may keep a machine
/// from booting.
pub fn file(bytes: &[u8]) {
    let parsed = NodeYaml::parse(bytes);
    let shared_mistakes = shared_config::mistakes(bytes);

    // The end of a file without a last newline may be reported on the line after it.
    let lines = bytes.iter().filter(|byte| b"\r\n".contains(byte)).count() + 2;
    for mistake in parsed.mistakes_alone().iter().chain(&parsed.warnings).chain(&shared_mistakes) {
        let message = mistake.to_string();
        assert!(!mistake.invalid.cause.is_empty(), "{message:?}");
        assert!(!message.contains(char::is_control), "{message:?}");
        assert!(mistake.line.is_none_or(|line| (1..=lines).contains(&line)), "{message}");
    }

    if parsed.mistakes.is_empty() {
        let written = parsed.config.text().expect("a valid configuration can be written");
        let again = NodeYaml::parse(written.as_bytes());
        assert_eq!(again.mistakes_in(Part::Node), [], "{}", *written);
        assert_eq!(*again.config.text().expect("a text"), *written);
    }

    if let Ok(text) = str::from_utf8(bytes)
        && shared_mistakes.is_empty()
    {
        let own = b"cluster: {auth_key: AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=}\n";
        let merged = NodeYaml::parse(&shared_config::effective(own, Some(&Layer::new(text))));
        assert!(merged.is_bootable(), "{:?}", merged.mistakes);
        assert_eq!(merged.config.gossip_key(), NodeYaml::parse(own).config.gossip_key());
    }
}
