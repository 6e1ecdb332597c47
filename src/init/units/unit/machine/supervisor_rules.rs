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

    /// The later units with `supervisor`, which a shutdown stops first. Dependents are later in the same order, so no
    /// two units can wait for each other.
    pub(super) fn later_groups(&self, id: UnitId) -> impl Iterator<Item = UnitId> {
        let group_of = |id: UnitId| Some(&self.unit(id)?.supervisor.as_ref()?.stop_group);
        group_of(id).into_iter().flat_map(move |own_group| {
            // Only units of the same `stop-group` stop together. A unit without a `stop-group` stops alone.
            let later_units = self.dependency_index.order.iter().skip(self.dependency_index.position(id) + 1);
            later_units
                .copied()
                .filter(move |later| group_of(*later).is_some_and(|group| group.is_none() || group != own_group))
        })
    }
}
