//! Decides which SSH connections end after a key has lost its login.
//!
//! dropbear checks a key only at the login, and only its log says which key a connection has used. A full disk may
//! have lost that line, so a connection stays only if the log shows a remaining key.

use std::collections::BTreeSet;

use super::change::State;
use crate::upgrade::ssh_format::fingerprint_of_line;
use config::NodeYaml;

/// The fingerprints of the keys whose connections stay. A key that a trial removes is still the owner's way back.
pub fn allowed_keys(state: &State) -> BTreeSet<String> {
    let confirmed = state.effective_with(state.confirmed());
    let lines = [state.effective(), &confirmed].into_iter().flat_map(|content| NodeYaml::parse(content).login.keys);
    lines.filter_map(|line| fingerprint_of_line(&line)).collect()
}

/// The fingerprint of the key with which root has last logged in through the dropbear process `pid`.
pub fn logged_key(log: &str, pid: i32) -> Option<&str> {
    let process = format!("[{pid}] ");
    let is_login = |line: &&str| line.contains("Pubkey auth succeeded for 'root'");
    let is_connection_start = |line: &&str| line.contains("Child connection from");
    // Reads the log backwards to the start of the connection, since an earlier process may have had the same pid.
    let mut own_lines =
        log.lines().rev().filter(|line| line.contains(&process)).take_while(|line| !is_connection_start(line));
    let login = own_lines.find(is_login)?;
    login.split(' ').find(|word| word.starts_with("SHA256:"))
}
