//! The certificates of k3s on a node: where they are, how long they are valid, and when the node warns of their expiry
//! and renews them.
//!
//! When k3s starts on a server, it renews the server's certificates that expire within 120 days, or within 90 days in
//! releases before May 2025 (`pkg/daemons/control/deps` of k3s). Every node gets new agent certificates from a server
//! at each start. Nothing renews a CA.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use der::asn1::{AnyRef, GeneralizedTime, UtcTime};
use der::{DateTime, Decode, Reader, SliceReader, Tag, Tagged};

use crate::role::Role;
use base::UnixTime;
use findings::{Finding, Kind, Severity};

pub(super) const DAY: Duration = Duration::from_secs(86_400);
/// `status` warns this long before a CA expires. Replacing one needs a restart of every node.
const CA_WARNING_TIME: Duration = DAY.saturating_mul(180);
/// A certificate that becomes valid this soon is not reported: clocks differ a little.
const MAX_SKEW: Duration = Duration::from_secs(3600);

/// The files of every node, below the data directory.
const AGENT_FILES: &[&str] = &[
    "agent/client-kubelet.crt",
    "agent/serving-kubelet.crt",
    "agent/client-kube-proxy.crt",
    "agent/client-k3s-controller.crt",
];
const AGENT_CAS: &[&str] = &["agent/server-ca.crt", "agent/client-ca.crt"];
/// The further files of a server. They are listed, because the directory may have files that k3s no longer renews.
const SERVER_FILES: &[&str] = &[
    "server/tls/client-admin.crt",
    "server/tls/client-auth-proxy.crt",
    "server/tls/client-controller.crt",
    "server/tls/client-k3s-cloud-controller.crt",
    "server/tls/client-kube-apiserver.crt",
    "server/tls/client-scheduler.crt",
    "server/tls/client-supervisor.crt",
    "server/tls/serving-kube-apiserver.crt",
    "server/tls/kube-controller-manager/kube-controller-manager.crt",
    "server/tls/kube-scheduler/kube-scheduler.crt",
    "server/tls/etcd/client.crt",
    "server/tls/etcd/peer-server-client.crt",
    "server/tls/etcd/server-client.crt",
];
const SERVER_CAS: &[&str] =
    &["server/tls/request-header-ca.crt", "server/tls/etcd/peer-ca.crt", "server/tls/etcd/server-ca.crt"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    pub not_before: UnixTime,
    pub not_after: UnixTime,
}

/// How near a certificate is to its expiry, in the order in which it passes the stages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// A start of k3s might not renew it yet.
    Fresh,
    /// A start of any version of k3s renews it. The owner may choose the time.
    Renewable,
    /// The node restarts k3s while all servers are Ready.
    Due,
    /// The node restarts k3s even if another server is not Ready.
    Urgent,
    Expired,
}

impl Validity {
    /// Parses the first certificate of a PEM file, in which k3s puts the certificates of the CAs after it.
    pub fn parse(pem: &str) -> Option<Validity> {
        let certificate = first_certificate(pem)?;
        let validity = Fields::parse(&certificate)?.validity;
        let [not_before, not_after] = children(validity)?[..] else { return None };
        Some(Validity { not_before: parse_time(not_before)?, not_after: parse_time(not_after)? })
    }

    /// When the stage begins. Each stage begins a fixed number of days before the expiry. For a short-lived certificate
    /// it begins a fraction of the lifetime before the expiry instead: otherwise the certificate would be due as soon
    /// as it is issued.
    fn start_of(self, stage: Stage) -> UnixTime {
        let life = self.not_after.since(self.not_before);
        let share =
            |divisor: u64, max_days| Duration::from_secs(life.as_secs() / divisor).min(DAY.saturating_mul(max_days));
        let before_expiry = match stage {
            Stage::Fresh => return UnixTime::EPOCH,
            Stage::Renewable => share(2, 89),
            Stage::Due => share(3, 60),
            Stage::Urgent => share(12, 14),
            Stage::Expired => Duration::ZERO,
        };
        self.not_after - before_expiry
    }

    pub fn stage(self, now: UnixTime) -> Stage {
        let stages = [Stage::Expired, Stage::Urgent, Stage::Due, Stage::Renewable];
        stages.into_iter().find(|stage| now >= self.start_of(*stage)).unwrap_or(Stage::Fresh)
    }
}

/// The name of the Node for which kubelet's client certificate was issued.
pub fn node_name(pem: &str) -> Option<String> {
    let certificate = first_certificate(pem)?;
    let subject = Fields::parse(&certificate)?.subject;

    for attribute_set in children(subject)? {
        for attribute in children(attribute_set)? {
            if let [_type, value] = children(attribute)?[..]
                && let Some(name) = value.value().strip_prefix(b"system:node:")
            {
                return String::from_utf8(name.to_vec()).ok();
            }
        }
    }
    None
}

/// The first certificate of a PEM file, as DER.
fn first_certificate(pem: &str) -> Option<Vec<u8>> {
    let (_, rest) = pem.split_once("-----BEGIN CERTIFICATE-----")?;
    let (base64, _) = rest.split_once("-----END")?;
    STANDARD.decode(base64.split_whitespace().collect::<String>()).ok()
}

/// The fields that we need of a certificate (RFC 5280, 4.1). The crate x509-cert would refuse the whole certificate
/// for a date before 1970, which a backdated one has if its issuer's clock was not set.
struct Fields<'a> {
    validity: AnyRef<'a>,
    subject: AnyRef<'a>,
}

impl Fields<'_> {
    fn parse(certificate: &[u8]) -> Option<Fields<'_>> {
        let certificate = AnyRef::from_der(certificate).ok()?;
        let [signed_part, ..] = children(certificate)?[..] else { return None };

        let mut fields = children(signed_part)?;
        // Drops the optional fields, such as the version.
        fields.retain(|field| !field.tag().is_context_specific());
        let [_serial, _algorithm, _issuer, validity, subject, ..] = fields[..] else { return None };
        Some(Fields { validity, subject })
    }
}

/// The elements of a sequence or a set.
fn children(parent: AnyRef<'_>) -> Option<Vec<AnyRef<'_>>> {
    let mut reader = SliceReader::new(parent.value()).ok()?;
    let mut children = Vec::new();
    while !reader.is_finished() {
        children.push(AnyRef::decode(&mut reader).ok()?);
    }
    Some(children)
}

/// Parses a time of Kubernetes, such as `2026-01-02T03:04:05Z`.
pub fn parse_api_time(text: &str) -> Option<UnixTime> {
    let time: DateTime = text.parse().ok()?;
    Some(UnixTime::EPOCH + time.unix_duration())
}

/// Parses a `UTCTime` or a `GeneralizedTime`. The years 1950 to 1969 count as the start of 1970.
fn parse_time(time: AnyRef<'_>) -> Option<UnixTime> {
    let since_epoch = match (time.tag(), time.value()) {
        (Tag::UtcTime, [b'5' | b'6', ..]) => Duration::ZERO,
        (Tag::UtcTime, _) => time.decode_as::<UtcTime>().ok()?.to_unix_duration(),
        _ => time.decode_as::<GeneralizedTime>().ok()?.to_unix_duration(),
    };
    Some(UnixTime::EPOCH + since_epoch)
}

/// A certificate of this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// Its file, below the data directory.
    pub file: &'static str,
    pub validity: Validity,
}

/// The certificates that k3s uses on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Certificates {
    /// Those that a start of k3s renews.
    pub leaves: Vec<Certificate>,
    /// Those of the CAs.
    pub authorities: Vec<Certificate>,
}

impl Certificates {
    /// Collects the certificates of a node with this role. `read` returns the text of a file below the data directory.
    /// Missing and damaged files are left out: the files differ between versions, and k3s reports a damaged one.
    pub fn collect(role: Role, read: impl Fn(&str) -> Option<String>) -> Certificates {
        Certificates {
            leaves: read_all(role, AGENT_FILES, SERVER_FILES, &read),
            authorities: read_all(role, AGENT_CAS, SERVER_CAS, &read),
        }
    }

    /// The leaf that is nearest to its renewal.
    pub fn oldest(&self, now: UnixTime) -> Option<Certificate> {
        let age = |leaf: &&Certificate| (leaf.validity.stage(now), std::cmp::Reverse(leaf.validity.not_after));
        self.leaves.iter().max_by_key(age).copied()
    }

    /// The warnings for `node-agent status`. `has_restarted`: whether the node has restarted k3s for the leaves.
    pub fn findings(&self, now: UnixTime, has_restarted: bool) -> Vec<Finding> {
        let mut findings = Vec::new();
        let mut all = self.leaves.iter().chain(&self.authorities);
        if let Some(early) = all.find(|one| one.validity.not_before > now + MAX_SKEW) {
            let message = format!(
                "the k3s certificate {} is not valid for another {}; check the clocks of this node and of the k3s \
                 servers, then run 'initctl restart k3s'",
                early.file,
                span(early.validity.not_before.since(now))
            );
            findings.push(Finding::from_message(Severity::Warning, Kind::Certificates, "early", message));
        }

        if let Some(leaf) = self.oldest(now).filter(|leaf| leaf.validity.stage(now) > Stage::Fresh) {
            let next = match leaf.validity.start_of(Stage::Due).since(now) {
                left if !left.is_zero() => {
                    format!("this node restarts k3s for that in {}, and pods keep running", span(left))
                }
                _ if has_restarted => "a restart of k3s has not renewed it yet: see 'initctl logs k3s'".to_owned(),
                _ => "a restart of k3s is due: 'initctl logs node-agent' says what it waits for".to_owned(),
            };
            let message =
                format!("the k3s certificate {}; {next}; to renew it now: 'initctl restart k3s'", leaf.expiry(now));
            // Before the stage `Urgent`, the node renews the certificate by itself.
            let severity = if leaf.validity.stage(now) >= Stage::Urgent { Severity::Warning } else { Severity::Note };
            findings.push(Finding::from_message(severity, Kind::Certificates, "leaf", message));
        }

        if let Some(message) = self.authority_warning(now) {
            findings.push(Finding::from_message(Severity::Warning, Kind::Certificates, "ca", message).cluster_wide());
        }

        findings
    }

    /// The warning about a CA that expires soon.
    fn authority_warning(&self, now: UnixTime) -> Option<String> {
        let first = self.authorities.iter().min_by_key(|ca| ca.validity.not_after);
        let ca = first.filter(|ca| ca.validity.not_after.since(now) < CA_WARNING_TIME)?;
        Some(format!(
            "the k3s CA certificate {}; no restart renews it: on a server, see 'k3s certificate rotate-ca --help'",
            ca.expiry(now)
        ))
    }
}

impl Certificate {
    /// The file, and when it expires or has expired.
    pub fn expiry(&self, now: UnixTime) -> String {
        let end = self.validity.not_after;
        if now <= end {
            format!("{} expires in {}", self.file, span(end.since(now)))
        } else {
            format!("{} expired {} ago", self.file, span(now.since(end)))
        }
    }
}

/// Parses the files `of_all`, and on a server also those `of_servers`.
fn read_all(
    role: Role,
    of_all: &[&'static str],
    of_servers: &[&'static str],
    read: impl Fn(&str) -> Option<String>,
) -> Vec<Certificate> {
    let further = if role == Role::Server { of_servers } else { &[] };
    let files = of_all.iter().chain(further);
    files.filter_map(|file| Some(Certificate { file, validity: Validity::parse(&read(file)?)? })).collect()
}

fn span(time: Duration) -> String {
    let secs = time.as_secs();
    if time < DAY.saturating_mul(2) {
        format!("{} h", secs.div_ceil(3600))
    } else {
        format!("{} days", secs / DAY.as_secs())
    }
}

#[cfg(test)]
mod tests {
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;

    use super::{AnyRef, Certificate, Certificates, DAY, Role, Stage, Tag, UnixTime, Validity, parse_time};

    const fn midnight(day: u64) -> UnixTime {
        UnixTime::from_secs(day * DAY.as_secs())
    }

    /// Made by openssl. It is valid from 2024-02-29 12:00:01, a `UTCTime`, to 2051-01-01, a `GeneralizedTime`.
    const BASE64: &str = "\
MIIBBzCBuqADAgECAhQpDMQCBUkOn+OikCRSydccIMysWzAFBgMrZXAwDDEKMAgG
A1UEAwwBYTAgFw0yNDAyMjkxMjAwMDFaGA8yMDUxMDEwMTAwMDAwMFowDDEKMAgG
A1UEAwwBYTAqMAUGAytlcAMhAMhYeNWlFatE/16t67IKJwXYLM1F0nidYVim+Yk8
e4rNoywwKjAJBgNVHRMEAjAAMB0GA1UdDgQWBBQfIYzq++aU9te20lC71+32bF8o
zDAFBgMrZXADQQC0QE0ktMiXWBlRyBYMuJ8iW/hbDFsWKVOUtfwON34I/ioHffO+
IRmYdOmNuDUFWQnrmfWjzQqj5O/1hCJSi7wO";
    const DATES: Validity =
        Validity { not_before: UnixTime::from_secs(1_709_208_001), not_after: UnixTime::from_secs(2_556_144_000) };
    const YEAR: Validity = Validity { not_before: midnight(1000), not_after: midnight(1365) };

    fn time(tag: Tag, text: &[u8]) -> Option<UnixTime> {
        parse_time(AnyRef::new(tag, text).unwrap())
    }

    fn pem(base64: &str) -> String {
        format!("-----BEGIN CERTIFICATE-----\n{base64}\n-----END CERTIFICATE-----\n")
    }

    #[test]
    fn the_first_certificate_of_a_file_counts() {
        assert_eq!(Validity::parse(&(pem(BASE64) + &pem("AAAA"))), Some(DATES));
        assert_eq!(Validity::parse(&(pem("AAAA") + &pem(BASE64))), None);
        assert_eq!(time(Tag::UtcTime, b"691231235959Z"), Some(UnixTime::EPOCH));
        assert_eq!(time(Tag::GeneralizedTime, b"99991231235959Z"), Some(UnixTime::from_secs(253_402_300_799)));
        assert_eq!(time(Tag::UtcTime, b"241301000000Z"), None);
    }

    #[test]
    fn a_damaged_file_causes_no_panic() {
        let der = STANDARD.decode(BASE64.replace('\n', "")).unwrap();
        for at in 0..der.len() {
            assert_eq!(Validity::parse(&pem(&STANDARD.encode(&der[..at]))), None);
            for byte in [0, b'9', 0x83, 0xff] {
                let damaged = [&der[..at], &[byte], &der[at + 1..]].concat();
                Validity::parse(&pem(&STANDARD.encode(damaged))).map(|validity| validity.stage(UnixTime::EPOCH));
            }
        }
    }

    #[test]
    fn an_agent_ignores_the_files_of_a_former_server() {
        let counts = |role| {
            let found = Certificates::collect(role, |file| (!file.contains("proxy")).then(|| pem(BASE64)));
            (found.leaves.len(), found.authorities.len())
        };
        assert_eq!(counts(Role::Agent), (3, 2));
        assert_eq!(counts(Role::Server), (15, 5));
    }

    #[test]
    fn the_stages_follow_the_life_of_a_certificate() {
        let stages = [275, 276, 305, 351, 365].map(|day| YEAR.stage(YEAR.not_before + DAY * day));
        assert_eq!(stages, [Stage::Fresh, Stage::Renewable, Stage::Due, Stage::Urgent, Stage::Expired]);
        let month = Validity { not_before: UnixTime::EPOCH, not_after: midnight(30) };
        assert_eq!([1, 20].map(|day| month.stage(midnight(day))), [Stage::Fresh, Stage::Due]);
    }

    #[test]
    fn a_warning_says_what_happens_next() {
        let leaves = vec![
            Certificate { file: "new", validity: Validity { not_before: UnixTime::EPOCH, ..DATES } },
            Certificate { file: "a", validity: YEAR },
        ];
        let node = Certificates { leaves, authorities: Vec::new() };
        let on = |day: u64, has_restarted| {
            node.findings(midnight(day), has_restarted).iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
        };

        assert_eq!(on(1275, false), "");
        assert_eq!(
            on(1285, false),
            "the k3s certificate a expires in 80 days; this node restarts k3s for that in 20 days, and pods keep \
             running; to renew it now: 'initctl restart k3s'"
        );

        let text = on(1305, false);
        assert!(text.contains("in 60 days; a restart of k3s is due: "), "{text}");
        let text = on(1366, true);
        assert!(text.contains("a expired 24 h ago; a restart of k3s has not renewed it yet: "), "{text}");
        let text = on(997, false);
        assert!(text.starts_with("the k3s certificate a is not valid for another 3 days; check the clocks"), "{text}");
    }

    #[test]
    fn a_ca_is_only_a_warning() {
        let node = Certificates { leaves: Vec::new(), authorities: vec![Certificate { file: "ca", validity: YEAR }] };
        let findings = node.findings(midnight(1100), false);
        assert!(findings.is_empty(), "{findings:?}");
        let text = node.findings(midnight(1200), false)[0].to_string();
        assert!(text.starts_with("the k3s CA certificate ca expires in 165 days; "), "{text}");
        assert_eq!(node.oldest(midnight(1400)), None);
    }
}
