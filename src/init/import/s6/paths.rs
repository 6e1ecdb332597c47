//! The paths of s6-overlay. Scripts have them built in: linuxserver's `with-contenv` even tests the working directory.

/// The state of s6-overlay, which every start replaces.
pub const STATE: &str = "/run/s6";
/// The container's variables, one in each file.
pub const ENVIRONMENT: &str = "/run/s6/container_environment";
/// The directory of `halt`.
pub const PROGRAMS: &str = "/run/s6/basedir/bin";
/// The copies of `services.d`.
pub const LEGACY_SERVICES: &str = "/run/s6/legacy-services";
/// The compiled database of `s6-rc`.
pub const DATABASE: &str = "/run/s6/db";
/// The container's first working directory.
pub const WORKING_DIRECTORY: &str = "/run/s6/workdir";
/// The live directory of `s6-rc`.
pub const LIVE: &str = "/run/s6-rc";
/// The copies of `s6-rc.d`.
pub const SERVICE_DIRECTORIES: &str = "/run/s6-rc/servicedirs";
/// The working directory of oneshots.
pub const ONESHOT_RUNNER: &str = "/run/s6-rc/servicedirs/s6rc-oneshot-runner";
/// The scan directory, which has a link to each longrun.
pub const SCAN: &str = "/run/service";
/// The FIFO of `s6-svscanctl`.
pub const SCAN_CONTROL: &str = "/run/service/.s6-svscan/control";
/// The file that `s6-svscan` locks.
pub const SCAN_LOCK: &str = "/run/service/.s6-svscan/lock";
/// The container's exit status.
pub const EXIT_CODE: &str = "/run/s6-linux-init-container-results/exitcode";

/// The services and bundles of s6-overlay itself. Home Assistant's add-ons add theirs here.
pub(super) const OWN_SOURCES: &str = "/package/admin/s6-overlay/etc/s6-rc/sources";
/// The script that reads [`ENVIRONMENT`].
pub const WITH_CONTENV: &str = "/package/admin/s6-overlay/command/with-contenv";
/// The script that applies `fix-attrs.d`.
pub const FIX_ATTRS: &str = "/package/admin/s6-overlay/etc/s6-rc/scripts/fix-attrs";
/// The script that makes `/run` writable, and the set-user-ID program that runs it.
pub const PREINIT: &str = "/package/admin/s6-overlay/libexec/preinit";
pub const SUEXEC: &str = "/command/s6-overlay-suexec";

/// Our own files: the unit table, the record, the socket, and the logs if `/var/log` is read-only.
pub const PRIVATE: &str = "/run/s6/initctl";
