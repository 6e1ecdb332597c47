//! Formats the dependencies of a unit as a tree, for `systemctl list-dependencies`.

use super::page::glyph;
use super::property::all_dependencies;
use super::{systemd_state, unit_id};
use crate::display::status_table::coloured;
use base::text::printable;
use units::control::status::{Status, UnitStatus};

/// Formatting options.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Style {
    /// Show the units that start after this one instead of its dependencies.
    pub reverse: bool,
    /// Show only indented names, without symbols and lines.
    pub plain: bool,
    /// Colours for a terminal.
    pub colours: bool,
}

/// Formats `unit`, a unit of this status, and below it the units that it needs, is bound to and wants, recursively.
/// The dependencies of a unit are shown only where it appears first. So there are no more lines than references.
pub fn tree(status: &Status, unit: &UnitStatus, style: Style) -> String {
    let mut text = format!("{}\n", printable(&unit_id(&unit.name)));
    branch(status, unit, style, "", &mut vec![&unit.name], &mut vec![&unit.name], &mut text);
    text
}

/// Adds the lines below `unit`. `path` contains the units from the root to `unit`; they are left out, which ends
/// cycles. `expanded` contains the units whose dependencies are already shown.
fn branch<'a>(
    status: &'a Status,
    unit: &'a UnitStatus,
    style: Style,
    prefix: &str,
    path: &mut Vec<&'a str>,
    expanded: &mut Vec<&'a str>,
    text: &mut String,
) {
    let next: Vec<&UnitStatus> = if style.reverse {
        status.units.iter().filter(|other| all_dependencies(other).contains(&unit.name.as_str())).collect()
    } else {
        all_dependencies(unit)
            .into_iter()
            .filter_map(|name| status.units.iter().find(|other| other.name == name))
            .collect()
    };
    let next: Vec<&UnitStatus> = next.into_iter().filter(|other| !path.contains(&other.name.as_str())).collect();

    for (index, other) in next.iter().enumerate() {
        let last = index + 1 == next.len();
        let name = printable(&unit_id(&other.name));
        if style.plain {
            text.push_str(&format!("{}{name}\n", "  ".repeat(path.len())));
        } else {
            let mark = glyph(systemd_state(other)).to_string();
            let mark = if style.colours { coloured(&mark, other.state) } else { mark };
            text.push_str(&format!("{mark} {prefix}{}{name}\n", if last { "└─" } else { "├─" }));
        }

        if expanded.contains(&other.name.as_str()) {
            continue;
        }
        expanded.push(&other.name);
        path.push(&other.name);
        branch(status, other, style, &format!("{prefix}{}", if last { "  " } else { "│ " }), path, expanded, text);
        path.pop();
    }
}

#[cfg(test)]
mod tests {
    use super::{Status, Style, UnitStatus};

    #[test]
    fn a_unit_is_expanded_once() {
        // Each unit needs all later ones: there are 2^27 paths through them.
        let name = |at: usize| format!("u{at:02}");
        let unit = |at| UnitStatus { name: name(at), needs: (at + 1..28).map(name).collect(), ..UnitStatus::default() };
        let status = Status { units: (0..28).map(unit).collect(), ..Status::default() };
        let plain = Style { plain: true, ..Style::default() };
        let first = status.units.first().expect("a unit");
        assert_eq!(super::tree(&status, first, plain).lines().count(), 1 + 28 * 27 / 2);
        let last = status.units.last().expect("a unit");
        assert_eq!(super::tree(&status, last, Style { reverse: true, ..plain }).lines().count(), 1 + 28 * 27 / 2);
    }
}
