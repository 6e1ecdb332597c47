//! Responds to Serf's internal queries: `_serf_ping`, `_serf_conflict` and those about keys.

use super::received::ReceivedQuery;
use crate::serf::config::MAX_RESPONSE_BYTES;
use crate::serf::warning::WarningKind;
use crate::serf::{KeyChange, Member, Output, Serf};
use crate::wire::serf::{ConflictMember, KeyResponse, QueryResponse, SerfMessage};
use crate::{Level, Name};
use base::Time;

/// Maximum number of listed keys: Serf estimates 25 bytes for the shortest one.
const MAX_LISTED_KEYS: usize = MAX_RESPONSE_BYTES / 25;

/// The result of a change of this node's keyring.
#[derive(Clone, PartialEq, Eq)]
pub enum KeyOutcome {
    /// The change succeeded.
    Done,
    /// The keys in base64, the primary first.
    Keys(Vec<Name>),
    /// The change failed, for this reason.
    Failed(String),
}

impl From<&Member> for ConflictMember {
    fn from(member: &Member) -> ConflictMember {
        let [protocol_min, protocol_max, protocol_cur, delegate_min, delegate_max, delegate_cur] = member.vsn;
        ConflictMember {
            name: member.name.clone(),
            addr: member.addr.clone(),
            port: member.port,
            tags: member.tags(),
            status: member.status as i64,
            protocol_min,
            protocol_max,
            protocol_cur,
            delegate_min,
            delegate_max,
            delegate_cur,
        }
    }
}

/// The response for a failed key operation.
fn failed(message: &str) -> KeyResponse {
    KeyResponse { message: message.into(), ..KeyResponse::default() }
}

impl Serf {
    /// Handles the internal query `_serf_` + `name`.
    pub(in crate::serf) fn handle_internal_query(
        &mut self,
        now: Time,
        name: &[u8],
        mut received: ReceivedQuery,
        payload: &[u8],
    ) {
        match name {
            // The ack is the only reply, and has been sent already.
            b"ping" => {}
            b"conflict" => self.answer_conflict_query(now, &received, payload),
            b"list-keys" => {
                self.log(Level::Info, "serf: Received list-keys query".to_owned());
                received.lists_keys = true;
                if self.config.encrypted {
                    let key = self.store_query(received);
                    self.out.push_back(Output::Ring { key, change: KeyChange::List });
                } else {
                    self.send_keys(now, &received, failed("Keyring is empty (encryption not enabled)"));
                }
            }
            b"install-key" | b"use-key" | b"remove-key" => {
                let name = String::from_utf8_lossy(name);
                let Ok(SerfMessage::KeyRequest(request)) = SerfMessage::decode(payload) else {
                    self.warn(now, WarningKind::Malformed, || "serf: Failed to decode key request".to_owned());
                    return self.send_keys(now, &received, KeyResponse::default());
                };
                if !self.config.encrypted {
                    let message = "No keyring to modify (encryption not enabled)";
                    self.log(Level::Err, format!("serf: {message}"));
                    return self.send_keys(now, &received, failed(message));
                }

                self.log(Level::Info, format!("serf: Received {name} query"));
                let change = match &*name {
                    "install-key" => KeyChange::Install(request.key),
                    "use-key" => KeyChange::Use(request.key),
                    _ => KeyChange::Remove(request.key),
                };
                let key = self.store_query(received);
                self.out.push_back(Output::Ring { key, change });
            }
            _ => self.warn(now, WarningKind::UnknownInternalQuery, || {
                format!("serf: Unhandled internal query '_serf_{}'", Name::from(name))
            }),
        }
    }

    /// Responds to a query about keys with the result of the keyring operation that it requested. `key` is the local
    /// id of the query, not an encryption key.
    pub fn key_changed(&mut self, now: Time, key: u64, outcome: KeyOutcome) {
        let Some(received) = self.received_queries.remove(&key) else { return };
        let response = match outcome {
            KeyOutcome::Done => KeyResponse { result: true, ..KeyResponse::default() },
            KeyOutcome::Failed(message) => {
                self.log(Level::Err, format!("serf: unable to change the keyring: {message}"));
                failed(&message)
            }
            KeyOutcome::Keys(keys) => {
                let primary = keys.first().cloned().unwrap_or_default();
                KeyResponse { result: true, message: Name::default(), keys: Some(keys), primary }
            }
        };
        self.send_keys(now, &received, response);
        self.record_clock(now);
    }

    /// Sends a response about keys. A list of keys that is too long is truncated.
    fn send_keys(&mut self, now: Time, received: &ReceivedQuery, mut response: KeyResponse) {
        let all = response.keys.as_ref().map_or(0, Vec::len);

        // Drop keys from the end until the encoded response fits. The loop decrements first, so a truncated list has
        // at most `MAX_LISTED_KEYS` keys.
        let mut packed = self.key_response(received, &response);
        let mut shown = all.min(MAX_LISTED_KEYS + 1);
        while !self.fits_size_limit(&packed) && shown > 0 {
            shown -= 1;
            if let Some(keys) = &mut response.keys {
                keys.truncate(shown);
            }
            let message = format!("truncated key list response, showing first {shown} of {all} keys");
            response.message = message.as_str().into();
            packed = self.key_response(received, &response);
        }

        if shown < all && received.lists_keys {
            self.log(Level::Warn, format!("serf: {}", response.message));
        }
        self.send_response(now, received, packed);
    }

    fn key_response(&self, received: &ReceivedQuery, payload: &KeyResponse) -> QueryResponse {
        self.response(received, SerfMessage::KeyResponse(payload.clone()).encode())
    }

    /// Answers a conflict query with the member that this node knows as `name`. A node does not vote on its own name.
    fn answer_conflict_query(&mut self, now: Time, received: &ReceivedQuery, name: &[u8]) {
        let name = Name::from(name);
        if name == self.config.name {
            return;
        }
        self.log(Level::Debug, format!("serf: Got conflict resolution query for '{name}'"));
        let member = self.member(&name).map(ConflictMember::from);
        let response = self.response(received, SerfMessage::Conflict(member).encode());
        if self.fits_size_limit(&response) {
            self.send_response(now, received, response);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::KeyOutcome;
    use crate::serf::config::Config;
    use crate::serf::machine::tests::{at, config, drain, lines, receive, serf, serf_with};
    use crate::serf::{KeyChange, Output, Serf};
    use crate::wire::message::Addr;
    use crate::wire::serf::{KeyRequest, KeyResponse, Query, QueryResponse, SerfMessage};

    fn ask(serf: &mut Serf, name: &str, payload: Vec<u8>) -> Vec<Output> {
        let query = Query {
            ltime: 5,
            id: 7,
            addr: Addr(vec![10, 0, 0, 9]),
            port: 7946,
            source: "asker".into(),
            timeout: Duration::from_secs(1),
            name: name.into(),
            payload,
            ..Query::default()
        };
        receive(serf, at(0), SerfMessage::Query(query));
        drain(serf)
    }

    /// The payload of the only response.
    fn payload(outputs: &[Output]) -> SerfMessage {
        let [Output::Send { bytes, .. }] = outputs else { panic!("{outputs:?}") };
        assert!(bytes.len() <= 1024, "{}", bytes.len());
        match SerfMessage::decode(bytes) {
            Ok(SerfMessage::Response(QueryResponse { flags: 0, payload, .. })) => {
                SerfMessage::decode(&payload).expect("a payload")
            }
            other => panic!("{other:?}"),
        }
    }

    fn request(key: &[u8]) -> Vec<u8> {
        SerfMessage::KeyRequest(KeyRequest { key: key.to_vec().into() }).encode()
    }

    #[test]
    fn a_ping_query_has_no_response_but_an_ack() {
        assert_eq!(ask(&mut serf(&["a"]), "_serf_ping", vec![]), []);
    }

    #[test]
    fn an_unknown_internal_query_is_ignored() {
        let mut serf = serf(&["a"]);
        receive(
            &mut serf,
            at(0),
            SerfMessage::Query(Query { ltime: 1, name: "_serf_later".into(), ..Query::default() }),
        );
        let logged = lines(&mut serf);
        assert!(logged.contains(&"serf: Unhandled internal query '_serf_later'".to_owned()), "{logged:?}");
        assert_eq!(ask(&mut serf, "_serf_later", vec![]), []);
    }

    #[test]
    fn a_conflict_query_is_answered_with_the_known_member() {
        let mut serf = serf(&["a"]);
        let SerfMessage::Conflict(Some(member)) = payload(&ask(&mut serf, "_serf_conflict", b"a".to_vec())) else {
            panic!("no member")
        };
        assert_eq!(member.name, "a".into());
        assert_eq!(member.addr, Addr(vec![10, 0, 0, 2]));
        assert_eq!(member.port, 7946);
        assert_eq!(member.status, 1);
        assert_eq!(member.protocol_max, 5);
        assert_eq!(member.delegate_cur, 5);
    }

    #[test]
    fn a_conflict_query_gets_no_response_for_the_own_name_and_nil_for_an_unknown_name() {
        assert_eq!(ask(&mut serf(&["a"]), "_serf_conflict", b"me".to_vec()), []);
        let outputs = ask(&mut serf(&["a"]), "_serf_conflict", b"stranger".to_vec());
        assert_eq!(payload(&outputs), SerfMessage::Conflict(None));
    }

    #[test]
    fn key_queries_fail_without_a_keyring() {
        for name in ["install-key", "use-key", "remove-key"] {
            let outputs = ask(&mut serf(&["a"]), &format!("_serf_{name}"), request(b"0123456789abcdef"));
            let message = "No keyring to modify (encryption not enabled)".into();
            assert_eq!(payload(&outputs), SerfMessage::KeyResponse(KeyResponse { message, ..KeyResponse::default() }));
        }
        let outputs = ask(&mut serf(&["a"]), "_serf_list-keys", request(b""));
        let message = "Keyring is empty (encryption not enabled)".into();
        assert_eq!(payload(&outputs), SerfMessage::KeyResponse(KeyResponse { message, ..KeyResponse::default() }));
    }

    fn encrypted() -> Serf {
        serf_with(Config { encrypted: true, ..config() }, &["a"])
    }

    #[test]
    fn key_queries_change_the_keyring_of_the_node() {
        let key = b"0123456789abcdef".to_vec();
        let changes = [
            ("install-key", KeyChange::Install(key.clone().into())),
            ("use-key", KeyChange::Use(key.clone().into())),
            ("remove-key", KeyChange::Remove(key.clone().into())),
            ("list-keys", KeyChange::List),
        ];
        for (name, change) in changes {
            let mut serf = encrypted();
            let outputs = ask(&mut serf, &format!("_serf_{name}"), request(&key));
            assert_eq!(outputs, [Output::Ring { key: 1, change }]);

            serf.key_changed(at(0), 1, KeyOutcome::Done);
            let done = KeyResponse { result: true, ..KeyResponse::default() };
            assert_eq!(payload(&drain(&mut serf)), SerfMessage::KeyResponse(done));
            serf.key_changed(at(0), 1, KeyOutcome::Done);
            assert_eq!(drain(&mut serf), []);
        }

        let mut serf = encrypted();
        ask(&mut serf, "_serf_remove-key", request(&key));
        serf.key_changed(at(0), 1, KeyOutcome::Failed("Removing the primary key is not allowed".to_owned()));
        let message = "Removing the primary key is not allowed".into();
        let failed = KeyResponse { message, ..KeyResponse::default() };
        assert_eq!(payload(&drain(&mut serf)), SerfMessage::KeyResponse(failed));
    }

    #[test]
    fn an_invalid_key_request_fails() {
        let mut serf = encrypted();
        let outputs = ask(&mut serf, "_serf_use-key", vec![7, 0xc1]);
        assert_eq!(payload(&outputs), SerfMessage::KeyResponse(KeyResponse::default()));
    }

    #[test]
    fn keys_are_listed_as_far_as_they_fit() {
        let list = |count: usize| {
            let mut serf = encrypted();
            ask(&mut serf, "_serf_list-keys", request(b""));
            let keys = (0..count).map(|n| format!("{n:043}=").as_str().into()).collect();
            serf.key_changed(at(0), 1, KeyOutcome::Keys(keys));
            match payload(&drain(&mut serf)) {
                SerfMessage::KeyResponse(response) => response,
                other => panic!("{other:?}"),
            }
        };

        let two = list(2);
        assert!(two.result);
        assert_eq!(two.keys.map(|keys| keys.len()), Some(2));
        assert_eq!(two.message, "".into());
        assert_eq!(two.primary, "0000000000000000000000000000000000000000000=".into());

        let many = list(60);
        let shown = many.keys.map_or(0, |keys| keys.len());
        let message = format!("truncated key list response, showing first {shown} of 60 keys");
        assert!(many.result);
        assert_eq!(many.message.to_string(), message);
        assert_eq!(shown, 17);
    }
}
