//! Makes the last good node.yaml readable for an image of 0.1.0c, which the boot menu starts without any check.
//!
//! That image refuses a file with a key that it does not know, and would lose its addresses or its cluster. So the file
//! that it reads lacks those keys, and a second file has the whole text.

use serde_json::Value;

use config::tree;

/// The file without the keys that 0.1.0c does not know.
pub fn reduced(content: &[u8]) -> Vec<u8> {
    let edited = tree::edit(content, |sections| {
        sections.retain(|key, _| !["kernel_arguments", "gpu", "install"].contains(&key.as_str()));
        if let Some(network) = sections.get_mut("network").and_then(Value::as_object_mut) {
            network.retain(|key, _| key != "proxy" && key != "no_proxy");
        }
    });
    edited.unwrap_or_else(|_| content.to_vec())
}
