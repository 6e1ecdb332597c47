//! The boot chart: a bar for each unit, with the times of waiting, starting and being up; as SVG, and as text.

use std::time::Duration;

use base::duration::short;
use base::text::printable;
use render::columns::{padded, truncated, width};
use render::svg::{FONT_SIZE_PX, Rect, Svg, text_width, to_f64};
use units::control::{Status, UnitStatus};
use units::unit::{RECOVERED_AFTER, UnitState};

/// The space around the picture.
const MARGIN_PX: f64 = 24.0;
const ROW_HEIGHT_PX: f64 = 26.0;
const BAR_HEIGHT_PX: f64 = 16.0;
const AXIS_WIDTH_PX: f64 = 640.0;
const NAME_GAP_PX: f64 = 12.0;
/// The font size beside a bar.
const SMALL_FONT_SIZE_PX: f64 = 11.0;

/// The boot of one unit, in microseconds since the start of PID 1.
struct UnitBoot<'a> {
    unit: &'a UnitStatus,
    waiting: u64,
    starting: Option<u64>,
    ready: Option<u64>,
    /// Whether the unit is down although it should run, or restarts repeatedly.
    fails: bool,
}

/// All units that were ever to be started, in the order of their starts.
pub(crate) struct Chart<'a> {
    status: &'a Status,
    boots: Vec<UnitBoot<'a>>,
    /// The end of the time axis in microseconds; never 0.
    end: u64,
}

impl<'a> Chart<'a> {
    /// The chart of a node.
    pub fn new(status: &'a Status) -> Chart<'a> {
        let mut boots: Vec<UnitBoot<'_>> = status
            .units
            .iter()
            .filter_map(|unit| {
                let starting = unit.first_start_us;
                let ready = unit.first_ready_us;
                let fails = fails(unit, status.written);
                Some(UnitBoot { unit, waiting: unit.first_waiting_us.or(starting)?, starting, ready, fails })
            })
            .collect();
        boots.sort_by_key(|boot| (boot.starting.unwrap_or(u64::MAX), boot.waiting, boot.ready));
        let last = boots.iter().flat_map(|boot| [Some(boot.waiting), boot.starting, boot.ready]).flatten().max();
        // A tenth of the axis stays free for units that are not ready yet.
        let last = last.unwrap_or(0).max(1_000);
        Chart { status, boots, end: last.saturating_add(last / 10) }
    }

    /// A summary in one line.
    fn title(&self) -> String {
        let ready = self.boots.iter().filter(|boot| !boot.fails).filter_map(|boot| boot.ready);
        let count = ready.clone().count();
        let all = self.boots.len();
        let program = printable(&self.status.program);
        match ready.max() {
            Some(last) => format!("{program}: {count} of {all} units ready after {}", format_micros(last)),
            None => format!("{program}: 0 of {all} units ready"),
        }
    }

    pub fn svg(&self) -> String {
        let name_width = self.boots.iter().map(|boot| text_width(&boot.unit.name, FONT_SIZE_PX)).fold(60.0, f64::max);
        let left = MARGIN_PX + name_width + NAME_GAP_PX;
        let label_width =
            self.boots.iter().map(|boot| text_width(&boot.label(), SMALL_FONT_SIZE_PX)).fold(66.0, f64::max);
        let total_width = left + AXIS_WIDTH_PX + 8.0 + label_width + 2.0 * MARGIN_PX;
        let top = MARGIN_PX + 52.0;
        let total_height = top + to_f64(self.boots.len()) * ROW_HEIGHT_PX + 2.0 * MARGIN_PX + 14.0;

        let mut svg = Svg::new(total_width, total_height, &self.title());
        svg.text("head", MARGIN_PX, MARGIN_PX + 2.0, "font-weight=\"bold\"", &self.title());

        let x = |at: u64| left + AXIS_WIDTH_PX * self.fraction(at);
        let bottom = top + to_f64(self.boots.len()) * ROW_HEIGHT_PX;
        for tick in ticks(self.end, 8) {
            svg.path("rule", &format!("M{:.1} {:.1} V{bottom:.1}", x(tick), top - 6.0), "");
            svg.text("small", x(tick), top - 12.0, "text-anchor=\"middle\"", &format_micros(tick));
        }

        for (index, boot) in self.boots.iter().enumerate() {
            let y = top + to_f64(index) * ROW_HEIGHT_PX + (ROW_HEIGHT_PX - BAR_HEIGHT_PX) / 2.0;
            let bar =
                |from: u64, to: u64| Rect { x: x(from), y, width: (x(to) - x(from)).max(1.0), height: BAR_HEIGHT_PX };
            svg.text("name", left - NAME_GAP_PX, y + BAR_HEIGHT_PX - 4.0, "text-anchor=\"end\"", &boot.unit.name);

            let started = boot.starting.unwrap_or(self.end);
            svg.rect("wait", bar(boot.waiting, started), "", &format!("{} waits", boot.unit.name));
            if let Some(from) = boot.starting {
                let until = boot.ready.unwrap_or(self.end);
                let (class, does) =
                    if boot.fails && boot.ready.is_none() { ("fail", "fails") } else { ("begin", "starts") };
                svg.rect(class, bar(from, until), "", &format!("{} {does}", boot.unit.name));
            }
            if let Some(from) = boot.ready {
                let (class, does) = if boot.fails { ("fail", "fails") } else { ("ready", "is up") };
                svg.rect(class, bar(from, self.end), "", &format!("{} {does}", boot.unit.name));
            }

            svg.text("small", x(self.end) + 8.0, y + BAR_HEIGHT_PX - 4.0, "", &boot.label());
        }

        let y = bottom + MARGIN_PX + 4.0;
        let mut classes = vec![("wait", "waiting"), ("begin", "starting"), ("ready", "up or done")];
        if self.boots.iter().any(|boot| boot.fails) {
            classes.push(("fail", "failing"));
        }
        for (index, (class, name)) in classes.into_iter().enumerate() {
            let at = left + to_f64(index) * 120.0;
            svg.rect(class, Rect { x: at, y: y - 10.0, width: 22.0, height: 12.0 }, "", name);
            svg.text("small", at + 30.0, y, "", name);
        }

        svg.finish()
    }

    /// The chart as text in lines of at most `limit` columns.
    pub fn text(&self, limit: usize) -> String {
        let limit = limit.max(40);
        let widest = self.boots.iter().map(|boot| width(&boot.unit.name)).max().unwrap_or(4);
        let name_width = widest.min(limit / 4);
        let label_width = self.boots.iter().map(|boot| width(&boot.label())).max().unwrap_or(0).min(limit / 4);
        let cells = limit.saturating_sub(name_width + label_width + 4);

        let mut text = truncated(&self.title(), limit) + "\n";
        text.push_str(&self.axis(name_width + 2, cells));
        for boot in &self.boots {
            let name = padded(&truncated(&printable(&boot.unit.name), name_width), name_width);
            let bar: String = (0..cells).map(|cell| boot.mark(self.end, cell, cells)).collect();
            let line = format!("{name}  {bar}  {}", truncated(&boot.label(), label_width));
            text.push_str(line.trim_end());
            text.push('\n');
        }

        let failing = if self.boots.iter().any(|boot| boot.fails) { "  × failing" } else { "" };
        text.push_str(&truncated(&format!("░ waiting  █ starting  ─ up or done{failing}"), limit));
        text.push('\n');
        text
    }

    /// The line of times above the bars: `left` columns of space, then `cells` columns of axis.
    fn axis(&self, left: usize, cells: usize) -> String {
        let mut line = " ".repeat(left);
        for tick in ticks(self.end, cells / 12) {
            let at = left + (self.fraction(tick) * to_f64(cells)) as usize;
            let label = format_micros(tick);
            if at >= width(&line) && at + width(&label) <= left + cells {
                line = padded(&line, at) + &label + " ";
            }
        }
        line.trim_end().to_owned() + "\n"
    }

    /// The position of the time `at` on the axis, from 0 to 1.
    fn fraction(&self, at: u64) -> f64 {
        at.min(self.end) as f64 / self.end as f64
    }
}

impl UnitBoot<'_> {
    /// The text beside the bar: how long the unit took to start, or its state.
    fn label(&self) -> String {
        match (self.starting, self.ready) {
            _ if self.fails && self.unit.restarts > 0 => {
                let restarts = if self.unit.restarts == 1 { "restart" } else { "restarts" };
                format!("{}, {} {restarts}", self.unit.state, self.unit.restarts)
            }
            _ if self.fails => self.unit.state.to_string(),
            (Some(from), Some(to)) => format_micros(to.saturating_sub(from)),
            (Some(_), None) | (None, _) => self.unit.state.to_string(),
        }
    }

    /// The character for the cell with the index `cell`, in a bar that is `cells` wide.
    fn mark(&self, end: u64, cell: usize, cells: usize) -> char {
        let edge = |cell: usize| u64::try_from(u128::from(end) * cell as u128 / cells.max(1) as u128).unwrap_or(end);
        let from = edge(cell);
        let to = edge(cell + 1);
        let starting = self.starting.unwrap_or(u64::MAX);
        let ready = self.ready.unwrap_or(u64::MAX);
        // The cell covers the times `from..to`. It shows a failure, a start, the time up, or the wait, in this order of
        // precedence. Even the shortest start gets a cell.
        if self.fails && starting < from && self.ready.is_none_or(|ready| ready <= from) {
            '×'
        } else if starting < to && (ready > from || starting >= from) {
            '█'
        } else if ready <= from {
            '─'
        } else if self.waiting < to {
            '░'
        } else {
            ' '
        }
    }
}

/// Whether `unit` does not run at the time `now` although it should, or has restarted by itself and has not been up for
/// [`RECOVERED_AFTER`] since.
fn fails(unit: &UnitStatus, now: u64) -> bool {
    let recovered = u64::try_from(RECOVERED_AFTER.as_millis()).unwrap_or(u64::MAX);
    use UnitState::{Backoff, Done, Failed, Off, Skipped, Starting, Stopping, Stuck, Up, Waiting};
    let states: Vec<UnitState> = unit.history.iter().map(|entry| entry.state).collect();
    // A requested restart has a `stopping` between the two starts.
    let has_restarted_itself = states.windows(2).any(|pair| matches!(pair, [Up | Starting, Starting] | [Backoff, _]));
    match unit.state {
        Backoff | Failed | Stuck => true,
        Starting | Up => has_restarted_itself && now.saturating_sub(unit.since) < recovered,
        Off | Skipped | Waiting | Done | Stopping => false,
    }
}

/// The tick marks of the axis: round times from 0 to `end`, about `max_count` of them.
fn ticks(end: u64, max_count: usize) -> impl Iterator<Item = u64> {
    let min_step = end / u64::try_from(max_count.max(1)).unwrap_or(1);
    // The step is the first of 1, 2, 5, 10, 20, 50 and so on that is large enough.
    let mut step: u64 = 1;
    let mut factors = [2, 5, 10].into_iter().cycle();
    let mut power: u64 = 1;
    while step < min_step {
        let factor = factors.next().unwrap_or(10);
        step = power.saturating_mul(factor);
        if factor == 10 {
            power = step;
        }
    }
    (0..).map_while(move |tick: u64| step.checked_mul(tick)).take_while(move |at| *at <= end)
}

fn format_micros(micros: u64) -> String {
    match micros {
        0 => "0".to_owned(),
        1..1_000 => format!("{micros}us"),
        1_000..10_000 if micros % 1_000 >= 100 => format!("{}.{}ms", micros / 1_000, micros % 1_000 / 100),
        _ => short(Duration::from_micros(micros)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use units::control::UnitStatus;
    use units::control::status::HistoryEntry;
    use units::unit::UnitState;

    #[test]
    fn a_unit_counts_as_failing_while_it_is_down_or_has_just_crashed() {
        let entry = |state: &&str| HistoryEntry { state: UnitState::named(state).unwrap(), ..HistoryEntry::default() };
        let unit = |history: &[&str]| UnitStatus {
            state: UnitState::named(history.last().unwrap()).unwrap(),
            since: 100_000,
            history: history.iter().map(entry).collect(),
            ..UnitStatus::default()
        };

        for (history, soon, later) in [
            (&["waiting", "starting", "up"][..], false, false),
            (&["starting", "up", "starting", "up"], true, false),
            (&["starting", "up", "backoff", "starting", "up"], true, false),
            (&["starting", "up", "backoff"], true, true),
            (&["starting", "up", "stopping", "starting", "up"], false, false),
            (&["starting", "failed"], true, true),
        ] {
            assert_eq!([101_000, 200_000].map(|now| fails(&unit(history), now)), [soon, later], "{history:?}");
        }
    }

    #[test]
    fn ticks_are_round_and_few() {
        let all = |end, max_count| ticks(end, max_count).collect::<Vec<_>>();
        assert_eq!(all(1_000, 4), [0, 500, 1_000]);
        assert_eq!(all(1_700_000, 8), [0, 500_000, 1_000_000, 1_500_000]);
        assert_eq!(all(9, 20), (0..=9).collect::<Vec<_>>());
        for end in [1, 7, 999, 123_456_789, 86_400_000_000] {
            assert!(all(end, 8).len() <= 9, "{end}");
        }
        // A damaged document may contain such a time.
        let tick_count = ticks(u64::MAX, 8).take(10).count();
        assert!(tick_count < 10, "{tick_count:?}");
    }

    #[test]
    fn spans() {
        let shown = [0, 7, 999, 1_000, 1_540, 41_000, 1_700_000].map(format_micros);
        assert_eq!(shown, ["0", "7us", "999us", "1ms", "1.5ms", "41ms", "1.7s"]);
    }
}
