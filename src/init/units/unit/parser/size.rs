//! Parses sizes in the unit table.

/// How to write a size, for the end of a message.
pub const SYNTAX_HINT: &str = "a whole number and K, M or G, such as \"4M\"";

/// Parses a size: `64K`, `4M`, `1G` (K is 1,024 bytes), also as `4m`, `4MB` and `4MiB`, which mean the same in compose
/// files and in supervisord. `None` for any other text.
pub fn parse(text: &str) -> Option<u64> {
    let digit_count = text.bytes().take_while(u8::is_ascii_digit).count();
    let (number, suffix) = text.split_at_checked(digit_count)?;
    let (unit, rest) = suffix.split_at_checked(1)?;
    if !["", "B", "iB"].iter().any(|ending| rest.eq_ignore_ascii_case(ending)) {
        return None;
    }
    let factor = match unit {
        "K" | "k" => 1 << 10,
        "M" | "m" => 1 << 20,
        "G" | "g" => 1 << 30,
        _ => return None,
    };
    number.parse::<u64>().ok()?.checked_mul(factor)
}

#[cfg(test)]
mod tests {
    use super::parse;

    #[test]
    fn sizes_need_a_whole_number_and_a_unit() {
        assert_eq!(parse("64K"), Some(65_536));
        assert_eq!(parse("4M"), Some(4 << 20));
        assert_eq!(parse("1G"), Some(1 << 30));
        for same in ["4m", "4MB", "4mb", "4MiB"] {
            assert_eq!(parse(same), parse("4M"), "{same}");
        }
        for bad in ["", "M", "4", "4B", "4 M", "-4M", "+4M", "1.5M", "4Mi", "4MM", "4µ", "99999999999999999999K"] {
            assert_eq!(parse(bad), None, "{bad}");
        }
        assert_eq!(parse("18446744073709551615G"), None);
    }
}
