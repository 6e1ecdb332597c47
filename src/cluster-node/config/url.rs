//! The URL of a download, an alert or a proxy. Its password and its query, which may be a token, are secrets.

use http::uri::Authority;
use percent_encoding::percent_decode_str;

/// Whether `source` is a URL, of any scheme, and not a path.
pub fn is_url(source: &str) -> bool {
    let is_scheme = |scheme: &str| !scheme.is_empty() && scheme.bytes().all(|byte| byte.is_ascii_alphanumeric());
    source.split_once("://").is_some_and(|(scheme, _)| is_scheme(scheme))
}

pub(crate) fn is_http(source: &str) -> bool {
    source
        .split_once("://")
        .is_some_and(|(scheme, _)| ["http", "https"].contains(&scheme.to_ascii_lowercase().as_str()))
}

/// `source` as it may be shown: without its password and its query. A user without a password is a token, too.
pub fn redacted(source: &str) -> String {
    // A text without `://` is redacted, too: a mistyped URL is taken for a path, and the error message shows that path.
    let scheme_length = source.find("://").map_or(0, |at| at + 3);
    let (scheme, rest) = source.split_at(scheme_length);
    // The last `@` counts, because a password may contain an unescaped `/`, `?` or `@`.
    let (user, rest) = match rest.rsplit_once('@') {
        Some((credentials, host)) => match credentials.split_once(':') {
            Some((user, _)) if !user.contains('?') => (format!("{user}@"), host),
            None if scheme_length > 0 && !credentials.contains(['/', '?']) => (String::new(), host),
            // The `@` is taken for a part of the path or the query.
            _ => (String::new(), rest),
        },
        None => (String::new(), rest),
    };
    match rest.split_once('?') {
        Some((location, _)) if scheme_length > 0 => format!("{scheme}{user}{location}?..."),
        _ => format!("{scheme}{user}{rest}"),
    }
}

/// Whether every node may be told to fetch `source` itself. The URL must not contain a secret. It must not be https
/// either: a node may lack the CA certificate, and older nodes do not check certificates.
pub fn is_plain_http(source: &str) -> bool {
    source.starts_with("http://") && redacted(source) == source
}

/// An http or https URL, split for a request. It has no `Debug`, because of its secrets.
pub struct Url {
    pub is_https: bool,
    /// The host and the port.
    pub server: Authority,
    /// The path and the query. They are not validated, since restic accepts more than our own client.
    pub(crate) path: String,
    /// `USER:PASSWORD` or `USER`, as it is written.
    user_info: Option<String>,
}

impl Url {
    /// Splits a URL. The error has cause and remedy, and no part of the URL.
    pub fn parse(source: &str) -> Result<Url, &'static str> {
        if !is_http(source) {
            return Err("its scheme is neither http nor https; name a file, or such a URL");
        }
        let (scheme, rest) = source.split_once("://").unwrap_or_default();
        let is_https = scheme.eq_ignore_ascii_case("https");

        // `http` does not get the password: it refuses characters such as `^`, `[` and `ä`, which curl accepts.
        let rest = rest.split('#').next().unwrap_or_default();
        let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let (user_info, server) = authority.rsplit_once('@').unzip();

        // `Authority` ignores a port that is no number. Such a port may be the start of a password.
        let server = server.unwrap_or(authority).parse::<Authority>().ok();
        let server = server.filter(|server| server.port().is_some() || server.host() == server.as_str()).ok_or(
            "its host or port is not valid; write an international name in its xn-- form, and in a password write / \
                 as %2F, ? as %3F, and # as %23",
        )?;
        Ok(Url { is_https, server, path: path.to_owned(), user_info: user_info.map(str::to_owned) })
    }

    fn scheme(&self) -> &'static str {
        if self.is_https { "https" } else { "http" }
    }

    /// The URL without credentials and fragment.
    pub fn location(&self) -> String {
        format!("{}://{}{}", self.scheme(), self.server, self.path)
    }

    /// `USER:PASSWORD`, percent-decoded.
    pub fn credentials(&self) -> Option<Vec<u8>> {
        let written = self.user_info.as_deref()?;
        let missing_colon = if written.contains(':') { None } else { Some(b':') };
        Some(percent_decode_str(written).chain(missing_colon).collect())
    }

    /// The URL of the server alone, with the credentials as they are written.
    pub(crate) fn origin_with_credentials(&self) -> String {
        let user_info = self.user_info.as_ref().map(|written| format!("{written}@")).unwrap_or_default();
        format!("{}://{user_info}{}", self.scheme(), self.server)
    }
}

#[cfg(test)]
mod tests {
    use super::{Url, is_plain_http, is_url, redacted};

    #[test]
    fn no_secret_is_shown() {
        for (source, shown) in [
            ("http://me:secret@host/a", "http://me@host/a"),
            ("HTTPS://me:sec@r/e?t#@host:8443/a", "HTTPS://me@host:8443/a"),
            ("https://me@example.org:secret@host/a", "https://me@example.org@host/a"),
            ("https://secret@host/a", "https://host/a"),
            ("https://host/a?token=secret", "https://host/a?..."),
            ("https://host/a?token=sec:r@et", "https://host/a?..."),
            ("ftp://me:secret@host/a", "ftp://me@host/a"),
            ("me:secret@host/a", "me@host/a"),
            ("http:/me:secret@host/a", "http@host/a"),
        ] {
            assert_eq!(redacted(source), shown);
            assert!(!is_plain_http(source), "{source}");
        }

        for source in ["http://host:80/a", "http://[fd00::1]/a", "http://host/@me/a", "/var/a@b?c", "a.upgrade"] {
            assert_eq!(redacted(source), source);
            assert_eq!(is_plain_http(source), source.starts_with("http"), "{source}");
            assert_eq!(is_url(source), source.starts_with("http"), "{source}");
        }
        assert!(!is_plain_http("https://host/a"));
    }

    #[test]
    fn credentials_are_taken_out_and_decoded() {
        let parse = |source| {
            Url::parse(source)
                .map(|url| (url.location(), url.credentials().map(|bytes| String::from_utf8(bytes).unwrap())))
        };

        assert_eq!(
            parse("HTTP://me:a%2Fb@c%@host:81/a?b#c"),
            Ok(("http://host:81/a?b".into(), Some("me:a/b@c%".into())))
        );
        assert_eq!(parse("https://token@[fd00::1]/a"), Ok(("https://[fd00::1]/a".into(), Some("token:".into()))));
        assert_eq!(parse("http://[fd00::1]:81"), Ok(("http://[fd00::1]:81".into(), None)));

        assert_eq!(parse("http://me:ä ^[\"%+1@Host/ü"), Ok(("http://Host/ü".into(), Some("me:ä ^[\"%+1".into()))));

        for source in ["http://me:sec/ret@host/a", "http://", "http://host:99999/", "http://a b/", "ftp://host/a"] {
            assert!(parse(source).is_err(), "{source}");
        }
    }
}
