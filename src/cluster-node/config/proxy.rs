//! Chooses the proxy of a download, from node.yaml and from the variables that curl reads.

use std::net::IpAddr;

use crate::reader::{Field, Reader};
use crate::url::Url;
use crate::{Invalid, value};
use base::text::pattern::matches_pattern;
use mesh::address::parse_cidr;
use mesh::peers::network;

/// The proxies as they are written. A URL may have a password, so there is no `Debug`.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Proxies {
    http: Option<String>,
    https: Option<String>,
    /// The domains, addresses and networks that are reached directly.
    exceptions: Vec<String>,
}

impl Proxies {
    pub(super) fn read(reader: &mut Reader, section: &Field) -> Proxies {
        let proxy = reader.unless_empty(&section.child("proxy"), validate);
        let exceptions = reader.list(&section.child("no_proxy"), |host| Ok(host.to_owned()));
        Proxies { http: proxy.clone(), https: proxy, exceptions }
    }

    /// Overrides node.yaml by variables. Like curl, this reads `http_proxy` only in lower case.
    pub fn with_environment(self, read: impl Fn(&str) -> Option<String>) -> Proxies {
        let first = |names: &[&str]| names.iter().find_map(|name| read(name).filter(|text| !text.trim().is_empty()));
        Proxies {
            http: first(&["http_proxy", "all_proxy", "ALL_PROXY"]).or(self.http),
            https: first(&["https_proxy", "HTTPS_PROXY", "all_proxy", "ALL_PROXY"]).or(self.https),
            exceptions: first(&["no_proxy", "NO_PROXY"]).map_or(self.exceptions, |text| value::parts(&text)),
        }
    }

    /// The variables that k3s needs besides those that `read` returns. Traffic to the `direct` networks bypasses every
    /// proxy. containerd pulls images through the proxy of node.yaml, unless a variable names another.
    pub fn for_k3s(&self, direct: &[String], read: impl Fn(&str) -> Option<String>) -> Vec<(&'static str, String)> {
        if has_proxy_variable("", &read) {
            return vec![no_proxy_variable("NO_PROXY", direct, &read)];
        }
        let Some(text) = self.https.as_deref() else { return Vec::new() };
        if has_proxy_variable("CONTAINERD_", &read) {
            return Vec::new();
        }
        // Go has another default port, so containerd gets the parsed URL, which has the port.
        let Ok(url) = parse(text).map(|url| url.origin_with_credentials()) else { return Vec::new() };

        let exceptions = [self.exceptions.as_slice(), direct].concat();
        vec![
            ("CONTAINERD_HTTP_PROXY", url.clone()),
            ("CONTAINERD_HTTPS_PROXY", url),
            no_proxy_variable("CONTAINERD_NO_PROXY", &exceptions, &read),
        ]
    }

    /// The proxy for a server; `None` if the server is reached directly.
    pub fn choose(&self, is_https: bool, host: &str) -> Option<Result<Url, Invalid>> {
        let proxy = if is_https { self.https.as_deref()? } else { self.http.as_deref()? };
        if self.exceptions.iter().any(|exception| covers(exception, host)) {
            return None;
        }
        Some(parse(proxy))
    }
}

/// Validates `network.proxy`, and returns it as it is written.
fn validate(text: &str) -> Result<String, Invalid> {
    // The scheme is required because `node-agent support` recognises a password only after a scheme.
    if text.contains('@') && !text.contains("://") {
        return Err(Invalid::new("a proxy with a password needs a scheme", "begin it with http://"));
    }
    parse(text)?;
    Ok(text.to_owned())
}

/// The value of the variable `name`, or else of its lower-case form. An empty value counts as unset.
fn variable(name: &str, read: &impl Fn(&str) -> Option<String>) -> Option<String> {
    [read(name), read(&name.to_lowercase())].into_iter().flatten().find(|value| !value.is_empty())
}

/// Whether `HTTP_PROXY` or `HTTPS_PROXY` is set with this prefix.
fn has_proxy_variable(prefix: &str, read: &impl Fn(&str) -> Option<String>) -> bool {
    ["HTTP", "HTTPS"].iter().any(|scheme| variable(&format!("{prefix}{scheme}_PROXY"), read).is_some())
}

/// The variable `name`, with `exceptions` appended to its present value.
fn no_proxy_variable(
    name: &'static str,
    exceptions: &[String],
    read: &impl Fn(&str) -> Option<String>,
) -> (&'static str, String) {
    let mut entries: Vec<String> = variable(name, read).into_iter().collect();
    entries.extend_from_slice(exceptions);
    (name, entries.join(","))
}

/// Parses the URL of a proxy, with curl's default scheme and port.
fn parse(text: &str) -> Result<Url, Invalid> {
    let invalid = |cause| Invalid::new(cause, "write http://HOST:PORT or http://USER:PASSWORD@HOST:PORT");
    let (scheme, rest) = text.trim().split_once("://").unwrap_or(("http", text.trim()));
    if !["http", "https"].iter().any(|known| scheme.eq_ignore_ascii_case(known)) {
        return Err(invalid("only http and https proxies are supported"));
    }

    let mut url = Url::parse(&format!("{scheme}://{rest}"))?;
    if !url.server.as_str().chars().all(|letter| letter.is_ascii_alphanumeric() || "-._:[]".contains(letter)) {
        return Err(invalid("its host is not valid"));
    }

    url.path.clear();
    if !url.is_https && url.server.port().is_none() {
        url.server = format!("{}:1080", url.server).parse().map_err(|_| invalid("its host is not valid"))?;
    }
    Ok(url)
}

/// Whether an entry of `no_proxy` applies to a host.
fn covers(exception: &str, host: &str) -> bool {
    let plain = |text: &str| text.trim_matches(['.', '[', ']']).to_ascii_lowercase();
    let exception = plain(exception);
    let host = plain(host);

    // curl knows only a single `*`, but version 0.1.0 accepted patterns such as `10.*`.
    if exception.contains('*') {
        return matches_pattern(&exception, &host);
    }
    let Ok(address) = host.parse::<IpAddr>() else {
        return host.strip_suffix(&exception).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'));
    };
    match parse_cidr(&exception) {
        Some((start, prefix)) => network(address, prefix) == network(start, prefix),
        None => exception.parse() == Ok(address),
    }
}

#[cfg(test)]
mod tests {
    use super::covers;
    use crate::{NodeYaml, joined};

    #[test]
    fn the_variable_of_the_scheme_wins() {
        for (variables, expected) in [
            ("", ["http://file:1", "http://file:1"]),
            ("https_proxy=a;HTTP_PROXY=b;http_proxy=", ["http://file:1", "http://a:1080"]),
            ("HTTPS_PROXY=https://a/;all_proxy=me:pw@b:2", ["http://b:2", "https://a"]),
            ("NO_PROXY=other, example", ["", ""]),
        ] {
            let read = |name: &str| variables.split(';').find_map(|it| it.strip_prefix(name)?.strip_prefix('='));
            let proxies = NodeYaml::parse(b"network: {proxy: 'file:1'}").proxies;
            let proxies = proxies.with_environment(|name| read(name).map(str::to_owned));

            let chosen = |is_https| proxies.choose(is_https, "nas.example").map(|url| url.unwrap().location());
            assert_eq!([false, true].map(chosen).map(Option::unwrap_or_default), expected, "{variables}");
        }
    }

    #[test]
    fn an_exception_is_a_domain_an_address_or_a_network() {
        for (exception, covered, other) in [
            ("home.example", "NAS.home.example.", "myhome.example"),
            (".home.example", "home.example", "example"),
            ("10.0.0.0/8", "10.1.2.3", "11.0.0.1"),
            ("10.0.0.1", "10.0.0.1", "110.0.0.1"),
            ("10.*", "10.1.2.3", "110.0.0.1"),
            ("*.home.example", "nas.home.example", "myhome.example"),
            ("fd00::/64", "[fd00::1]", "10.0.0.1"),
        ] {
            assert!(covers(exception, covered), "{exception} {covered}");
            assert!(!covers(exception, other), "{exception} {other}");
            assert!(covers("*", other), "{other}");
        }
    }

    #[test]
    fn a_mistake_shows_no_password() {
        for proxy in ["socks5://me:secret@a", "http://me:secret/@a", "http://me:secret@a b", "me:secret@a"] {
            let said = joined(&NodeYaml::parse(format!("network:\n  proxy: {proxy}").as_bytes()).mistakes);
            assert!(said.starts_with("line 2: network.proxy: "), "{said}");
            assert!(!said.contains("secret"), "{said}");
        }
    }
}
