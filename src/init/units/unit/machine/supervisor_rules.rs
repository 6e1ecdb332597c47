//! The retries and the order of stops for units with the key `supervisor`.

use std::time::Duration;

use super::Machine;
use super::restart_policy::is_resource_shortage;
use super::state::{DownReason, State};
use crate::unit::table::give_up::IN_A_ROW;
use crate::unit::{GiveUp, GiveUpAction, Level, UnitId, messages};
use base::Time;

/// Each failed start in a row adds this to the delay. It is also the shortest time between two starts.
const RETRY_STEP: Duration = Duration::from_secs(1);

impl Machine {
    /// Enters `backoff`, or gives up after more than `retries` failed starts in a row.
    pub(super) fn retry_as_supervisor(&mut self, now: Time, id: UnitId, retries: u32, why: DownReason) {
        let Some((unit, runtime)) = self.unit_mut(id) else { return };

        let until = match why {
            _ if is_resource_shortage(&why) => now + RETRY_STEP,
            DownReason::EarlyEnd(_) | DownReason::Fork(_) | DownReason::Exec(_) | DownReason::StartTimeout(_) => {
                runtime.failures = runtime.failures.saturating_add(1);
                runtime.history.failed_starts = runtime.failures;
                if runtime.failures > retries {
                    let rule = GiveUp { after: runtime.failures, within: IN_A_ROW, then: GiveUpAction::Stay };
                    // A reload can start the unit again without a request, and its count then begins anew.
                    runtime.failures = 0;
                    return self.give_up(now, id, rule, why);
                }
                now + RETRY_STEP.saturating_mul(runtime.failures)
            }
            _ => {
                runtime.failures = 0;
                runtime.history.failed_starts = 0;
                (runtime.last_start + RETRY_STEP).max(now)
            }
        };

        let (level, text) = match why {
            DownReason::Ended(how) if unit.succeeded(how) => {
                (Level::Info, messages::again(unit, how, now.since(runtime.last_start), until.since(now)))
            }
            _ => (Level::Warning, messages::retrying(unit, &why, until.since(now))),
        };
        let because = messages::cause(unit, &why);
        runtime.enter_because(State::Backoff { until, why }, now, &because);
        self.log(level, text);
    }

    /// Whether a shutdown must first stop a later unit with `supervisor`. Dependents are later in the same order, so no
    /// two units can wait for each other.
    pub(super) fn waits_for_later_group(&self, id: UnitId) -> bool {
        let group_of = |id: UnitId| Some(&self.unit(id)?.supervisor.as_ref()?.stop_group);
        let Some(own_group) = group_of(id) else { return false };
        // Only units of the same `stop-group` stop together. A unit without a `stop-group` stops alone.
        let mut later_units = self.dependency_index.order.iter().skip(self.dependency_index.position(id) + 1);
        later_units.any(|later| {
            self.runtime(*later).is_some_and(|runtime| !runtime.down())
                && group_of(*later).is_some_and(|group| group.is_none() || group != own_group)
        })
    }

    /// Whether a further shutdown request is ignored, which is so if a unit has `supervisor`. Wrapper scripts for
    /// supervisord send such a request when their program is stopped, and that must not hurry the shutdown.
    pub(super) fn ignores_shutdown_request(&self) -> bool {
        let mut units = self.table.units.iter().zip(&*self.runtimes);
        self.goal().is_some() && units.any(|(unit, runtime)| unit.supervisor.is_some() && !runtime.removed)
    }
}
