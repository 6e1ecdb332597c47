//! Formats sizes in bytes.

/// Formats `bytes` in the largest unit that gives at least one: `0`, `512K`, `12M`, `1.5G`.
pub fn format(bytes: u64) -> String {
    for (shift, unit) in [(30, "G"), (20, "M"), (10, "K")] {
        let whole = bytes >> shift;
        let remainder_in_1024ths = (bytes >> (shift - 10)) & 1023;
        let tenths = remainder_in_1024ths * 10 / 1024;
        match (whole, tenths) {
            (0, _) => {}
            (1..10, 1..) => return format!("{whole}.{tenths}{unit}"),
            _ => return format!("{whole}{unit}"),
        }
    }
    bytes.to_string()
}

#[cfg(test)]
mod tests {
    use super::format;

    #[test]
    fn sizes_use_binary_units() {
        let all = [0, 1023, 1024, 1536, 4 << 20, (4 << 20) - 1, 12_345_678, (3 << 30) - (1 << 28), u64::MAX];
        assert_eq!(all.map(format), ["0", "1023", "1K", "1.5K", "4M", "3.9M", "11M", "2.7G", "17179869183G"]);
    }
}
