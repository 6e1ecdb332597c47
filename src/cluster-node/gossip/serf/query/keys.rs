//! Cluster-wide key operations, and their results.

use std::collections::BTreeMap;

use zeroize::Zeroizing;

use super::purpose::{KeyResponses, Purpose};
use crate::serf::{KeyOperation, KeyReport, QueryParams, Refusal, Serf};
use crate::wire::serf::{KeyRequest, SerfMessage};
use crate::{Level, Name};
use base::Time;

/// Decodes base64. The error is the offset of the first wrong byte, as Go counts it. Line breaks are ignored.
pub fn base64(text: &[u8]) -> Result<Zeroizing<Vec<u8>>, usize> {
    // The capacity must suffice: a reallocation would leave a copy that is not zeroized.
    let mut bytes = Zeroizing::new(Vec::with_capacity(text.len() / 4 * 3 + 3));
    // The current group of four characters: its bits so far, the number of its data characters, and the number of its
    // `=`.
    let mut word: u32 = 0;
    let mut data_chars: usize = 0;
    let mut padding: usize = 0;

    for (at, letter) in text.iter().enumerate().filter(|(_, letter)| !b"\r\n".contains(letter)) {
        // No bytes may follow the padding.
        if data_chars + padding == 4 && padding > 0 {
            return Err(at);
        }

        let value = match letter {
            b'A'..=b'Z' => letter - b'A',
            b'a'..=b'z' => letter - b'a' + 26,
            b'0'..=b'9' => letter - b'0' + 52,
            b'+' => 62,
            b'/' => 63,
            b'=' if data_chars >= 2 => {
                padding += 1;
                continue;
            }
            _ => return Err(at),
        };
        if padding > 0 {
            // Another `=` was expected. Go reports the offset before it.
            return Err(at - 1);
        }

        word = word << 6 | u32::from(value);
        data_chars += 1;
        if data_chars == 4 {
            let [_, whole @ ..] = word.to_be_bytes();
            bytes.extend_from_slice(&whole);
            word = 0;
            data_chars = 0;
        }
    }

    match (data_chars, padding) {
        (0, _) => Ok(bytes),
        (2, 2) | (3, 1) => {
            let [_, whole @ ..] = (word << (6 * (4 - data_chars))).to_be_bytes();
            bytes.extend(whole.iter().take(data_chars - 1));
            Ok(bytes)
        }
        (2, 1) => Err(text.len()),
        // Go reports the start of the last group of four.
        _ => Err(text.len() - data_chars),
    }
}

impl Serf {
    /// Starts a key operation on all members. Returns the id under which its report is output.
    pub fn keys(&mut self, now: Time, operation: KeyOperation) -> Result<u64, Refusal> {
        let (name, text) = match &operation {
            KeyOperation::Install(key) => ("_serf_install-key", key.as_slice()),
            KeyOperation::Use(key) => ("_serf_use-key", key.as_slice()),
            KeyOperation::Remove(key) => ("_serf_remove-key", key.as_slice()),
            KeyOperation::List => ("_serf_list-keys", &[][..]),
        };
        let key = base64(text).map_err(Refusal::Base64)?;
        let payload = Some(SerfMessage::KeyRequest(KeyRequest { key }).encode());
        let keys = if operation == KeyOperation::List { Some(BTreeMap::new()) } else { None };
        // The operation waits for the members that are present now, not for later ones.
        let responses = KeyResponses(KeyReport { nodes: self.members.present(), keys, ..KeyReport::default() });
        let request = QueryParams { name: name.into(), payload, ..QueryParams::default() };
        let id = self.send_query(now, request, Purpose::Keys(responses))?;
        self.record_clock(now);
        Ok(id)
    }

    /// Counts a response about keys. The operation ends when all members have responded.
    pub(in crate::serf) fn handle_key_response(&mut self, now: Time, ltime: u64, from: Name, payload: &[u8]) {
        let purpose = self.sent_queries.get_mut(&ltime).map(|sent| &mut sent.purpose);
        let Some(Purpose::Keys(KeyResponses(report))) = purpose else { return };

        report.responses += 1;
        let mut warning = None;
        match SerfMessage::decode(payload) {
            Ok(SerfMessage::KeyResponse(response)) => {
                if !response.result {
                    report.errors += 1;
                    report.messages.insert(from, response.message);
                } else if !response.message.is_empty() {
                    warning = Some(format!("serf: {}", response.message));
                    report.messages.insert(from, response.message);
                }
                for key in response.keys.unwrap_or_default() {
                    *report.keys.get_or_insert_default().entry(key).or_default() += 1;
                }
            }
            Ok(_) => {
                report.errors += 1;
                report.messages.insert(from, "Invalid key query response type".into());
            }
            Err(malformed) => {
                report.errors += 1;
                let message = format!("Failed to decode key query response: {malformed}");
                report.messages.insert(from, message.as_str().into());
            }
        }

        let have_all_responded = report.responses == report.nodes;
        if let Some(text) = warning {
            self.log(Level::Warn, text);
        }
        if have_all_responded {
            self.finish_query(now, ltime);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::base64;
    use crate::Name;
    use crate::serf::config::Config;
    use crate::serf::machine::tests::{at, config, drain, known, queued, receive, serf, serf_with};
    use crate::serf::{KeyChange, KeyOperation, KeyOutcome, KeyReport, Output, Refusal, Serf};
    use crate::swim::{Delegate, Notice};
    use crate::wire::serf::{KeyRequest, KeyResponse, Query, QueryResponse, SerfMessage};

    const KEY: &[u8] = b"dGVzdGtleTE2Ynl0ZXMhIQ==";

    fn asked(serf: &mut Serf) -> Query {
        match &queued(serf)[..] {
            [SerfMessage::Query(query)] => query.clone(),
            other => panic!("{other:?}"),
        }
    }

    fn answer(serf: &mut Serf, query: &Query, from: &str, payload: Vec<u8>) {
        let response = QueryResponse { ltime: query.ltime, id: query.id, from: from.into(), flags: 0, payload };
        receive(serf, at(1), SerfMessage::Response(response));
    }

    fn payload_of(response: KeyResponse) -> Vec<u8> {
        SerfMessage::KeyResponse(response).encode()
    }

    fn report(serf: &mut Serf) -> KeyReport {
        match &drain(serf)[..] {
            [Output::Keys { key: 1, report }] => report.clone(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn the_error_for_invalid_base64_has_the_same_offset_as_in_go() {
        // From the tests of Go's standard library.
        let cases = [
            ("!!!!", Some(0)),
            ("====", Some(0)),
            ("x===", Some(1)),
            ("=AAA", Some(0)),
            ("A=AA", Some(1)),
            ("AA=A", Some(2)),
            ("AA==A", Some(4)),
            ("AAA=AAAA", Some(4)),
            ("AAAAA", Some(4)),
            ("AAAAAA", Some(4)),
            ("A=", Some(1)),
            ("A==", Some(1)),
            ("AA=", Some(3)),
            ("AA==", None),
            ("AAA=", None),
            ("AAAA", None),
            ("AAAAA=", Some(5)),
            ("A", Some(0)),
            ("AB\nCD E", Some(5)),
            ("YWJjZA=====", Some(8)),
        ];

        for (text, at) in cases {
            assert_eq!(base64(text.as_bytes()).err(), at, "{text}");
        }

        assert_eq!(base64(b""), Ok(vec![].into()));
        assert_eq!(base64(KEY), Ok(b"testkey16bytes!!".to_vec().into()));
        assert_eq!(base64(b"YWJj\r\nZA\n=\n="), Ok(b"abcd".to_vec().into()));
        assert_eq!(base64(b"+/+/YWI="), Ok(vec![0xfb, 0xff, 0xbf, b'a', b'b'].into()));
        assert_eq!(serf(&[]).keys(at(0), KeyOperation::Use(b"a b".to_vec().into())), Err(Refusal::Base64(1)));
    }

    #[test]
    fn a_key_operation_ends_when_all_members_have_answered() {
        let mut serf = serf_with(Config { encrypted: true, ..config() }, &["a", "b"]);
        serf.notice(at(0), &Notice::Left(known("b", 3)));
        drain(&mut serf);
        assert_eq!(serf.keys(at(0), KeyOperation::Install(KEY.to_vec().into())), Ok(1));

        let query = asked(&mut serf);
        assert_eq!(query.name.clone(), "_serf_install-key".into());
        assert_eq!(query.flags, 0);
        let request = KeyRequest { key: b"testkey16bytes!!".to_vec().into() };
        assert_eq!(query.payload, SerfMessage::KeyRequest(request).encode());

        let change = KeyChange::Install(b"testkey16bytes!!".to_vec().into());
        assert_eq!(drain(&mut serf), [Output::Ring { key: 1, change }]);
        serf.key_changed(at(0), 1, KeyOutcome::Done);
        assert_eq!(drain(&mut serf), []);

        answer(&mut serf, &query, "a", payload_of(KeyResponse { result: true, ..KeyResponse::default() }));
        assert_eq!(report(&mut serf), KeyReport { nodes: 2, responses: 2, ..KeyReport::default() });
    }

    #[test]
    fn a_failed_key_operation_is_reported() {
        let mut serf = serf(&["a", "b"]);
        serf.keys(at(0), KeyOperation::Remove(KEY.to_vec().into())).expect("a query");
        let query = asked(&mut serf);
        let message: Name = "Removing the primary key is not allowed".into();

        answer(&mut serf, &query, "a", payload_of(KeyResponse { message: message.clone(), ..KeyResponse::default() }));
        answer(&mut serf, &query, "b", vec![6, 0xc0]);

        let report = report(&mut serf);
        assert_eq!(report.error.as_str(), "3/3 nodes reported failure");
        assert_eq!(report.keys, None);
        assert_eq!(report.messages.get(&"a".into()), Some(&message));
        assert_eq!(report.messages.get(&"b".into()), Some(&"Invalid key query response type".into()));
        let own = report.messages.get(&"me".into()).map(ToString::to_string);
        assert_eq!(own.as_deref(), Some("No keyring to modify (encryption not enabled)"));
    }

    #[test]
    fn a_late_member_counts_as_missing() {
        let mut serf = serf_with(Config { encrypted: true, ..config() }, &["a"]);
        serf.keys(at(0), KeyOperation::Use(KEY.to_vec().into())).expect("a query");
        drain(&mut serf);
        serf.key_changed(at(0), 1, KeyOutcome::Done);
        serf.tick(at(3200));
        assert_eq!(report(&mut serf).error, "1/2 nodes reported success");
    }

    #[test]
    fn a_list_counts_keys() {
        let mut serf = serf_with(Config { encrypted: true, ..config() }, &["a"]);
        serf.keys(at(0), KeyOperation::List).expect("a query");
        let query = asked(&mut serf);
        assert_eq!(query.payload, [7, 0x81, 0xa3, b'K', b'e', b'y', 0xa0]);
        assert_eq!(drain(&mut serf), [Output::Ring { key: 1, change: KeyChange::List }]);

        let key = |text: &str| Name::from(text);
        serf.key_changed(at(0), 1, KeyOutcome::Keys(vec![key("one"), key("two")]));
        let keys = Some(vec![key("one")]);
        let message = key("truncated key list response, showing first 1 of 2 keys");
        let list = KeyResponse { result: true, keys, message: message.clone(), primary: key("one") };
        answer(&mut serf, &query, "a", payload_of(list));

        let report = report(&mut serf);
        let counts = report.keys.expect("keys");
        assert_eq!(counts.get(&key("one")), Some(&2));
        assert_eq!(counts.get(&key("two")), Some(&1));
        assert_eq!(report.error.as_str(), "");
        assert_eq!(report.messages.get(&"a".into()), Some(&message));
    }
}
