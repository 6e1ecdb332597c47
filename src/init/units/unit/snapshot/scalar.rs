//! Encodes and decodes the single values of a snapshot: numbers, texts and times.

use std::fmt::Write;
use std::time::Duration;

use toml::de::DeValue;

use base::{Signal, Time};

/// A value that is stored as a single TOML value.
pub trait Scalar: Sized {
    fn write(&self, out: &mut String);
    /// Reads a value; `None` if it is invalid.
    fn read(value: &DeValue<'_>) -> Option<Self>;
}

/// Up to this length, a word is appended faster letter by letter than by a call of musl's `memcpy`.
const MAX_SHORT_WORD_BYTES: usize = 16;

/// Appends `word`, which is ASCII. A snapshot and a status document consist of short words.
pub fn push_word(word: &str, out: &mut String) {
    if word.len() > MAX_SHORT_WORD_BYTES {
        return out.push_str(word);
    }
    for byte in word.bytes() {
        out.push(ascii(byte));
    }
}

/// The letter of an ASCII `byte`. The mask tells the compiler that it is one byte in UTF-8.
#[inline(always)]
fn ascii(byte: u8) -> char {
    char::from(byte & 0x7f)
}

/// Writes `text` as a string that is valid in TOML and in JSON: quotes, backslashes and control characters are escaped.
/// That includes DEL and the C1 controls, because the text is also shown on terminals.
pub fn quote(text: &str, out: &mut String) {
    out.push('"');
    // Printable ASCII, except the quote and the backslash.
    let plain = |byte: u8| matches!(byte, b' ' | b'!' | b'#'..=b'[' | b']'..=b'~');
    if text.bytes().all(plain) {
        push_word(text, out);
        out.push('"');
        return;
    }

    for letter in text.chars() {
        match letter {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            '\n' => out.push_str("\\n"),
            // Every control character is below U+0100, so four hexadecimal digits are enough.
            letter if letter.is_control() => drop(write!(out, "\\u{:04x}", u32::from(letter))),
            letter => out.push(letter),
        }
    }
    out.push('"');
}

/// Writes a number of at most twenty digits. A snapshot has hundreds of numbers and is written at each event, and
/// `write!` is slower.
pub fn digits(number: i128, out: &mut String) {
    let mut buffer = [0; 20];
    let mut rest = u64::try_from(number.unsigned_abs()).unwrap_or(u64::MAX);
    let mut unused = buffer.len();
    for digit in buffer.iter_mut().rev() {
        *digit = b'0' + (rest % 10) as u8;
        rest /= 10;
        unused -= 1;
        if rest == 0 {
            break;
        }
    }
    if number < 0 {
        out.push('-');
    }
    for digit in buffer.get(unused..).unwrap_or_default() {
        out.push(ascii(*digit));
    }
}

macro_rules! numbers {
    ($($number:ty)*) => {$(
        impl Scalar for $number {
            fn write(&self, out: &mut String) {
                digits(i128::from(*self), out);
            }

            fn read(value: &DeValue<'_>) -> Option<Self> {
                value.as_integer()?.as_str().parse().ok()
            }
        }
    )*};
}

numbers! { u8 u16 u32 u64 i32 i64 }

impl Scalar for bool {
    fn write(&self, out: &mut String) {
        push_word(if *self { "true" } else { "false" }, out);
    }

    fn read(value: &DeValue<'_>) -> Option<bool> {
        value.as_bool()
    }
}

impl Scalar for String {
    fn write(&self, out: &mut String) {
        quote(self, out);
    }

    fn read(value: &DeValue<'_>) -> Option<String> {
        value.as_str().map(str::to_owned)
    }
}

impl Scalar for Box<str> {
    fn write(&self, out: &mut String) {
        quote(self, out);
    }

    fn read(value: &DeValue<'_>) -> Option<Box<str>> {
        value.as_str().map(Box::from)
    }
}

impl<T: Scalar> Scalar for Option<T> {
    fn write(&self, out: &mut String) {
        if let Some(value) = self {
            value.write(out);
        }
    }

    fn read(value: &DeValue<'_>) -> Option<Option<T>> {
        T::read(value).map(Some)
    }
}

/// Stored in nanoseconds.
impl Scalar for Time {
    fn write(&self, out: &mut String) {
        self.nanos().write(out);
    }

    fn read(value: &DeValue<'_>) -> Option<Time> {
        u64::read(value).map(Time::from_nanos)
    }
}

/// Stored in nanoseconds, at most `u64::MAX`.
impl Scalar for Duration {
    fn write(&self, out: &mut String) {
        u64::try_from(self.as_nanos()).unwrap_or(u64::MAX).write(out);
    }

    fn read(value: &DeValue<'_>) -> Option<Duration> {
        u64::read(value).map(Duration::from_nanos)
    }
}

impl Scalar for Signal {
    fn write(&self, out: &mut String) {
        self.0.write(out);
    }

    fn read(value: &DeValue<'_>) -> Option<Signal> {
        i32::read(value).filter(|number| (1..=64).contains(number)).map(Signal)
    }
}
