//! The parts of the status document that PID 1 keeps in its snapshot.

use super::{Change, Node, ReexecCounts, Reload};
use crate::unit::snapshot::codec::record;

record! {
    Node {
        program: required "program",
        pid: skip,
        started: required "started",
        requests: skip,
        table: flat,
        renewals: flat,
        locks: skip,
        time_zone: skip,
        time_zone_directory: skip,
        shutdown_signal: skip,
        logd_idle_since: skip,
    }
    ReexecCounts { done: defaulted "renewals", refused: defaulted "renewals-refused", refusal: defaulted "refusal", broken: defaulted "broken", }
    Reload {
        generation: required "generation",
        ended: defaulted "reloads",
        reading: defaulted "reading",
        file: defaulted "table-file",
        mistakes: defaulted "mistakes",
        error: defaulted "reload-error",
        changes: list "change",
    }
    Change { unit: required "unit", fate: required "fate", keys: scalars "keys" "key", }
}
