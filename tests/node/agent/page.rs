//! Reads the tables and examples of a page of the manual, and compares them with what the code knows.

use std::collections::BTreeSet;
use std::fmt::Debug;

/// The rows of all tables whose first column is headed `title`. Asserts that each cell has text, except in the column
/// headed `optional`, and that no two rows have the same first cell.
pub fn rows<'a>(page: &'a str, title: &str, optional: &str) -> Vec<Vec<&'a str>> {
    let cells = |line: &'a str| line.trim_matches('|').split('|').map(str::trim).collect::<Vec<_>>();
    let mut rows: Vec<Vec<&str>> = Vec::new();
    for table in page.split("\n\n").filter(|block| block.starts_with(&format!("| {title} |"))) {
        let titles = cells(table.lines().next().expect("a line"));
        for row in table.lines().skip(2).map(cells) {
            let is_filled = titles.iter().zip(&row).all(|(column, cell)| *column == optional || !cell.is_empty());
            assert_eq!(row.len(), titles.len(), "a cell is missing: {row:?}");
            assert!(is_filled, "a cell is missing: {row:?}");
            assert!(rows.iter().all(|earlier| earlier[0] != row[0]), "{} has two rows", row[0]);
            rows.push(row);
        }
    }
    rows
}

/// The texts in backquotes.
pub fn quoted(cell: &str) -> Vec<&str> {
    cell.split('`').skip(1).step_by(2).collect()
}

/// The contents of the YAML blocks.
pub fn examples(page: &str) -> impl Iterator<Item = &str> {
    page.split("```yaml\n").skip(1).filter_map(|rest| rest.split("```").next())
}

/// Fails with the differences unless the page lists exactly what the code knows.
#[track_caller]
pub fn assert_same<T: Ord + Debug>(listed: impl IntoIterator<Item = T>, known: impl IntoIterator<Item = T>) {
    let listed = BTreeSet::from_iter(listed);
    let known = BTreeSet::from_iter(known);
    assert!(!known.is_empty(), "the test finds nothing in the code");
    let lacking = Vec::from_iter(known.difference(&listed));
    let unknown = Vec::from_iter(listed.difference(&known));
    assert!(listed == known, "the page lacks {lacking:?}, and the code does not know {unknown:?}");
}
