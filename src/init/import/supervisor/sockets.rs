//! Reads `[unix_http_server]` and `[inet_http_server]`.

use super::settings::Settings;
use crate::host::{Host, join};
use crate::server::{Address, Login, Socket};

/// Reads the section of a server.
pub fn socket(settings: &Settings<'_>, host: &Host<'_>) -> base::Result<Socket> {
    let address = if settings.section.name.starts_with("unix") {
        Address::Unix(join(&host.context.directory, &settings.required("file")?))
    } else {
        let address = Address::tcp(&settings.required("port")?.to_lowercase());
        address.ok_or_else(|| settings.mistake("port", "its value is not valid; write one such as 127.0.0.1:9001"))?
    };
    let octal = |text: &str| u32::from_str_radix(text.trim_start_matches("0o"), 8).ok();
    let mode = settings.parsed("chmod", "an octal number such as 0770", octal)?.unwrap_or(0o700);
    let unknown = || settings.mistake("chown", "the image has no such user or group; write USER or USER:GROUP");
    let owner = match settings.text("chown")? {
        Some(text) => Some(parse_owner(&text, host).ok_or_else(unknown)?),
        None => None,
    };
    Ok(Socket { address, login: login(settings)?, mode, owner })
}

/// Reads `username` and `password`. As in Supervisor, an empty name stands for no login.
pub fn login(settings: &Settings<'_>) -> base::Result<Option<Login>> {
    if !settings.take("username") && !settings.take("password") {
        return Ok(None);
    }
    let login = Login { user: settings.required("username")?, password: settings.required("password")? };
    if login.user.is_empty() { Ok(None) } else { Ok(Some(login)) }
}

/// Parses `USER` or `USER:GROUP`.
fn parse_owner(text: &str, host: &Host<'_>) -> Option<(u32, Option<u32>)> {
    let uid = |name: &str| name.parse().ok().or_else(|| Some(host.user(name)?.uid));
    let Some((user, group)) = text.split_once(':') else { return Some((uid(text)?, None)) };
    let groups = (host.read)("/etc/group").unwrap_or_default();
    let gid = group.parse().ok().or_else(|| units::unit::account::group(groups.as_bytes(), group.as_bytes()))?;
    Some((uid(user)?, Some(gid)))
}
