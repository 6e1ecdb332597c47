//! The main files that the packages of Supervisor bring, for an image that no longer has the package.

use crate::host::Host;

/// For Debian and Alpine: the main file, the directory that it includes, and its settings.
const PACKAGES: [(&str, &str, &str); 2] = [
    (
        "/etc/supervisor/supervisord.conf",
        "/etc/supervisor/conf.d",
        "[unix_http_server]\nfile=/var/run/supervisor.sock\n[include]\nfiles=/etc/supervisor/conf.d/*.conf\n\
         [supervisord]\nlogfile=/var/log/supervisor/supervisord.log\npidfile=/var/run/supervisord.pid\n",
    ),
    (
        "/etc/supervisord.conf",
        "/etc/supervisor.d",
        "[unix_http_server]\nfile=/run/supervisord.sock\n[include]\nfiles=/etc/supervisor.d/*.ini\n\
         [supervisord]\nlogfile=/var/log/supervisord.log\n",
    ),
];

/// The text that stands for the missing main file at `path`, if the directory that it includes exists.
pub fn packaged_file(path: &str, host: &Host<'_>) -> Option<&'static str> {
    let (_, directory, text) = PACKAGES.iter().find(|(file, ..)| *file == path)?;
    (!(host.exists)(path) && (host.exists)(directory)).then_some(text)
}
