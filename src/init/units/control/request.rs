//! Encodes a request to PID 1 as a number, which is queued with [`SIGNAL`].
//!
//! A signal carries only one number, so the unit is given by its index in the status document. The number includes the
//! generation of that document: a number made for an older table is refused, not misapplied.

use crate::unit::{Operation, Request, UnitId};
use base::signal::{RTMIN, Signal};

/// The signal of requests. Real-time signals are queued, so none is merged with another or lost.
pub const SIGNAL: i32 = RTMIN + 8;

/// The version of the layout. From the lowest bit up, a number has 16 bits for the unit, 2 for the operation, 6 for the
/// generation, 4 for the checksum, and 4 for this version.
const LAYOUT: u32 = 0xA;
/// The layout of the messages with a value, which 0.4.1 refuses as unknown. It has 12 bits for the unit, and 6 for the
/// signal less one. With [`NO_UNIT`], the exit status takes the place of the signal and the generation.
const VALUE_LAYOUT: u32 = 0xB;
/// The version that later programs use for requests that do not fit into these layouts.
const NEXT_LAYOUT: u32 = 0xC;
/// No table has so many units, even with those that reloads have removed.
const NO_UNIT: u32 = 0xfff;
const VALUE_SHIFT: u32 = 12;
const VALUE_MASK: u32 = 0xfff;
const SIGNAL_MASK: u32 = 0x3f;
const OPERATION_SHIFT: u32 = 16;
const OPERATION_MASK: u32 = 0x3;
const GENERATION_SHIFT: u32 = 18;
const GENERATION_MASK: u32 = 0x3f;
const CHECKSUM_SHIFT: u32 = 24;
const CHECKSUM_MASK: u32 = 0xf;
const LAYOUT_SHIFT: u32 = 28;

/// Why a number is refused: there is none (the signal was sent by `kill`), or no `initctl` makes it.
const NOT_A_REQUEST: &str = "its number is not a request; \"initctl help\" lists what can be asked";
/// Why a number is refused that was made for a newer `clusteros-init`.
const UNKNOWN_LAYOUT: &str = "it asks for what this version does not know; nothing was changed";
/// Why a number is refused that was made for another unit table.
const STALE_GENERATION: &str = "it was made for another unit table; nothing was changed, ask again";

/// What a number asks of PID 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Message {
    Request(Request),
    /// Send `signal` to the main process of `unit`.
    Kill {
        unit: UnitId,
        signal: Signal,
    },
    /// Shut down, and exit with `status`.
    Shutdown {
        status: u8,
    },
}

impl From<Request> for Message {
    fn from(request: Request) -> Message {
        Message::Request(request)
    }
}

impl Message {
    /// The unit that it is about.
    pub fn unit(self) -> Option<UnitId> {
        match self {
            Message::Request(Request { unit, .. }) | Message::Kill { unit, .. } => Some(unit),
            Message::Shutdown { .. } => None,
        }
    }
}

/// Encodes `message` for the unit table of this generation.
pub fn number(message: impl Into<Message>, generation: u64) -> i32 {
    let generation = generation_bits(generation) << GENERATION_SHIFT;
    let (layout, fields) = match message.into() {
        Message::Request(Request { unit, wish }) => {
            let wish: u32 = match wish {
                Operation::Start => 0,
                Operation::Stop => 1,
                Operation::Restart => 2,
                Operation::Reload => 3,
            };
            (LAYOUT, u32::from(unit.0) | wish << OPERATION_SHIFT | generation)
        }
        Message::Kill { unit, signal } => {
            let unit = u32::from(unit.0).min(NO_UNIT - 1);
            let signal = signal.0.cast_unsigned().wrapping_sub(1) & SIGNAL_MASK;
            (VALUE_LAYOUT, unit | signal << VALUE_SHIFT | generation)
        }
        Message::Shutdown { status } => (VALUE_LAYOUT, NO_UNIT | u32::from(status) << VALUE_SHIFT),
    };
    let payload = fields | layout << LAYOUT_SHIFT;
    (payload | checksum(payload) << CHECKSUM_SHIFT).cast_signed()
}

/// Decodes `number` for the unit table of this generation, which has `units` units.
///
/// # Errors
/// Why the number is refused.
pub fn read(number: Option<i32>, generation: u64, units: usize) -> Result<Message, String> {
    let bits = number.ok_or(NOT_A_REQUEST)?.cast_unsigned();
    let payload = bits & !(CHECKSUM_MASK << CHECKSUM_SHIFT);
    if (bits >> CHECKSUM_SHIFT) & CHECKSUM_MASK != checksum(payload) {
        return Err(NOT_A_REQUEST.to_owned());
    }

    let value = bits >> VALUE_SHIFT & VALUE_MASK;
    let message = match bits >> LAYOUT_SHIFT {
        LAYOUT => {
            let wish = match bits >> OPERATION_SHIFT & OPERATION_MASK {
                0 => Operation::Start,
                1 => Operation::Stop,
                2 => Operation::Restart,
                _ => Operation::Reload,
            };
            Message::Request(Request { unit: UnitId((bits & 0xffff) as u16), wish })
        }
        VALUE_LAYOUT if bits & NO_UNIT == NO_UNIT => {
            Message::Shutdown { status: u8::try_from(value).map_err(|_| UNKNOWN_LAYOUT)? }
        }
        VALUE_LAYOUT => {
            let signal = Signal((value & SIGNAL_MASK).cast_signed() + 1);
            Message::Kill { unit: UnitId((bits & NO_UNIT) as u16), signal }
        }
        NEXT_LAYOUT => return Err(UNKNOWN_LAYOUT.to_owned()),
        _ => return Err(NOT_A_REQUEST.to_owned()),
    };

    let Some(unit) = message.unit() else { return Ok(message) };
    if bits >> GENERATION_SHIFT & GENERATION_MASK != generation_bits(generation) {
        return Err(STALE_GENERATION.to_owned());
    }
    if unit.index() >= units {
        return Err(format!("there is no unit number {}; nothing was changed", unit.0));
    }
    Ok(message)
}

/// The lowest 6 bits of a generation. An outdated number is accepted by mistake only after 64 reloads.
fn generation_bits(generation: u64) -> u32 {
    (generation & u64::from(GENERATION_MASK)) as u32
}

/// A checksum: the exclusive or of all nibbles of `payload`. It detects a change of any single nibble.
fn checksum(payload: u32) -> u32 {
    (0..8).fold(0x5, |folded, nibble| folded ^ (payload >> (4 * nibble) & 0xf))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::unit::Operation;

    const OPERATIONS: [Operation; 4] = [Operation::Start, Operation::Stop, Operation::Restart, Operation::Reload];
    const ALL: usize = 1 << 16;

    #[test]
    fn every_request_is_decoded_as_it_was_encoded() {
        for unit in 0..=u16::MAX {
            for wish in OPERATIONS {
                let request = Request { unit: UnitId(unit), wish };
                for generation in [0, 1, 63, 64, u64::MAX] {
                    assert_eq!(read(Some(number(request, generation)), generation, ALL), Ok(request.into()));
                }
            }
        }

        for generation in 0..=GENERATION_MASK {
            let request = Request { unit: UnitId(7), wish: Operation::Stop };
            assert_eq!(read(Some(number(request, generation.into())), generation.into(), ALL), Ok(request.into()));
        }
    }

    #[test]
    fn every_signal_and_status_is_decoded_and_has_the_layout_that_0_4_1_refuses() {
        let kill = |unit| (1..=64).map(move |signal| Message::Kill { unit: UnitId(unit), signal: Signal(signal) });
        let shutdowns = (0..=u8::MAX).map(|status| Message::Shutdown { status });
        for message in kill(0).chain(kill(3_100)).chain(shutdowns) {
            let number = number(message, 63);
            assert_eq!(read(Some(number), 63, ALL), Ok(message));
            assert_eq!(number.cast_unsigned() >> 28, 0xb);
            // A shutdown names no unit, so a reload does not make it stale.
            assert_eq!(read(Some(number), 64, ALL).is_ok(), message.unit().is_none());
        }
    }

    #[test]
    fn no_two_requests_share_a_number() {
        let mut seen = std::collections::HashSet::new();
        for unit in (0..=u16::MAX).step_by(97) {
            for wish in OPERATIONS {
                for generation in 0..64 {
                    assert!(seen.insert(number(Request { unit: UnitId(unit), wish }, generation)));
                }
            }
        }
    }

    #[test]
    fn a_number_of_another_table_is_refused() {
        let request = Request { unit: UnitId(0), wish: Operation::Restart };
        for made in 0..64_u64 {
            for running in 0..64_u64 {
                let expected = if made == running { Ok(request.into()) } else { Err(STALE_GENERATION.to_owned()) };
                assert_eq!(read(Some(number(request, made)), running, 1), expected, "{made} {running}");
            }
        }

        let beyond = Request { unit: UnitId(3), wish: Operation::Stop };
        assert_eq!(
            read(Some(number(beyond, 1)), 1, 3),
            Err("there is no unit number 3; nothing was changed".to_owned())
        );
        assert_eq!(read(Some(number(beyond, 1)), 1, 4), Ok(beyond.into()));
    }

    #[test]
    fn stray_numbers_are_refused() {
        assert_eq!(read(None, 1, ALL), Err(NOT_A_REQUEST.to_owned()));
        for stray in [0, 1, -1, 42, i32::MIN, i32::MAX] {
            assert_eq!(read(Some(stray), 1, ALL), Err(NOT_A_REQUEST.to_owned()), "{stray}");
        }
        for wish in OPERATIONS {
            let good = number(Request { unit: UnitId(0x1234), wish }, 1);
            for bit in 0..32 {
                assert_eq!(read(Some(good ^ 1 << bit), 1, ALL), Err(NOT_A_REQUEST.to_owned()), "{good:#x} {bit}");
            }
        }
    }

    #[test]
    fn almost_all_arbitrary_numbers_are_refused() {
        // Tries every 251st number. 251 has no factor in common with the sizes of the fields, so each field takes
        // every value.
        let all = (0..=u32::MAX).step_by(251);
        let taken = all.clone().filter(|bits| read(Some(bits.cast_signed()), 1, 10).is_ok()).count();
        // Of all numbers, 936 are valid for ten units, so about four of these.
        assert!(taken <= 8, "{taken} of {}", all.count());
    }

    #[test]
    fn the_layout_is_what_older_programs_know() {
        let number = |unit, wish, generation| number(Request { unit: UnitId(unit), wish }, generation).cast_unsigned();
        assert_eq!(number(0, Operation::Start, 1), 0xab04_0000);
        assert_eq!(number(1, Operation::Stop, 1), 0xab05_0001);
        assert_eq!(number(0xffff, Operation::Restart, 63), 0xaefe_ffff);
        assert_eq!(number(1, Operation::Reload, 1), 0xa907_0001);
        let newer = 0xcf07_0001_u32;
        assert_eq!(read(Some(newer.cast_signed()), 1, 10), Err(UNKNOWN_LAYOUT.to_owned()));
    }
}
