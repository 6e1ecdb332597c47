//! Finds the lines of a table's file that belong to one unit.

use toml::de::{DeTable, DeValue};

use units::unit::parser::diagnostic::line_starts;
use units::unit::parser::value::Value;

/// The lines of `text`, a file of a unit table, that belong to the unit `name`, with the comments above and between
/// them; `None` if there are none.
pub fn excerpt(text: &str, name: &str) -> Option<String> {
    let (root, _) = DeTable::parse_recoverable(text);
    let starts = line_starts(text);
    let line_of = |byte: usize| starts.partition_point(|start| *start <= byte).saturating_sub(1);
    let lines: Vec<&str> = text.lines().collect();

    let mut owners: Vec<LineOwner> = vec![LineOwner::None; starts.len()];
    // The lines with `[unit]` alone, above keys that define the unit.
    let mut headers = Vec::new();
    for (key, value) in root.get_ref() {
        let DeValue::Table(units) = value.get_ref() else { continue };
        for (unit, value) in units {
            let is_requested = key.get_ref() == "unit" && unit.get_ref() == name;
            let owner = if is_requested { LineOwner::Requested } else { LineOwner::Other };
            let mut add = |start: usize, end: usize| {
                let last = line_of(end.saturating_sub(1).max(start));
                for known in owners.iter_mut().take(last + 1).skip(line_of(start)) {
                    *known = owner.max(*known);
                }
            };
            add(unit.span().start, unit.span().end);
            spans(value, &mut add);
            let is_header = |at: usize| lines.get(at).is_some_and(|line| line.trim_start().starts_with('['));
            if is_requested && !is_header(line_of(unit.span().start)) {
                headers.push(line_of(key.span().start));
            }
        }
    }

    for header in headers {
        if let Some(owner @ LineOwner::None) = owners.get_mut(header) {
            *owner = LineOwner::Requested;
        }
    }

    let mut out = String::new();
    // The owner of the last line before the present one; `None` until the requested unit has had a line.
    let mut before = None;
    // The comments and empty lines since the last line that belongs to any unit.
    let mut between: Vec<&str> = Vec::new();
    for (text, owner) in lines.iter().zip(owners) {
        let bare = matches!(text.trim_start().as_bytes(), [] | [b'#', ..]);
        match owner {
            LineOwner::None if bare => between.push(text),
            LineOwner::None | LineOwner::Other => {
                between.clear();
                if before.is_some() {
                    before = Some(LineOwner::Other);
                }
            }
            LineOwner::Requested => {
                if before != Some(LineOwner::Requested) {
                    // Only the comments directly above its line belong to the unit.
                    let above = between.iter().rev().take_while(|line| !line.trim_start().is_empty()).count();
                    between.drain(..between.len() - above);
                    if before.is_some() {
                        out.push('\n');
                    }
                }
                for line in between.drain(..).chain([*text]) {
                    out.push_str(line);
                    out.push('\n');
                }
                before = Some(LineOwner::Requested);
            }
        }
    }

    before.is_some().then_some(out)
}

/// The unit to which a line belongs: the requested one, another, or none. A line of several units belongs to the
/// requested one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum LineOwner {
    None,
    Other,
    Requested,
}

/// Calls `add` with the start and the end of each key and value in `value`.
fn spans(value: &Value<'_>, add: &mut dyn FnMut(usize, usize)) {
    match value.get_ref() {
        DeValue::Table(keys) => {
            for (key, value) in keys {
                add(key.span().start, key.span().end);
                spans(value, add);
            }
        }
        _ => add(value.span().start, value.span().end),
    }
}

#[cfg(test)]
mod tests {
    use super::excerpt;

    #[test]
    fn every_way_to_write_a_unit() {
        let text = "\
# Of the file.

# Of a.
[unit.a] # a
exec = [
  \"x\",

  \"[unit.b]\",
]
# Of b.
[unit.b]
exec = [\"y\"]

[unit.a.env]
# Of X.
X = \"\"\"
[unit.b]
\"\"\"
[unit]
c.exec = [\"z\"]
d = { exec = [\"v\"] }
c.cwd = \"/\"
";
        let a = "# Of a.\n[unit.a] # a\nexec = [\n  \"x\",\n\n  \"[unit.b]\",\n]\n\n[unit.a.env]\n# Of X.\nX = \"\"\"\n[unit.b]\n\"\"\"\n";

        assert_eq!(excerpt(text, "a").as_deref(), Some(a));
        assert_eq!(excerpt(text, "b").as_deref(), Some("# Of b.\n[unit.b]\nexec = [\"y\"]\n"));
        assert_eq!(excerpt(text, "c").as_deref(), Some("[unit]\nc.exec = [\"z\"]\n\nc.cwd = \"/\"\n"));
        assert_eq!(excerpt(text, "d").as_deref(), Some("[unit]\n\nd = { exec = [\"v\"] }\n"));
        assert_eq!(excerpt(text, "e"), None);
        assert_eq!(excerpt("", "a"), None);
        assert_eq!(excerpt("unit = 3", "a"), None);
    }
}
