//! The command lines of `reboot`, `poweroff`, `halt` and `shutdown`, and the events of a power button.

use units::unit::Goal;

/// The text of `--help`.
pub const USAGE: &str = "\
Usage: reboot|poweroff|halt [-p] [-f [-f]]
       shutdown [-h|-P|-r|-H] [now]

Stops the units in order, and then reboots, powers off or halts the machine.

  -p, -P, -h   power off
  -r           reboot
  -H           halt
  -f           give each unit only a second to stop
  -f -f        do not ask PID 1: sync the disks, and do it at once
";

/// How fast the machine goes down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Urgency {
    /// The units stop in order, with their timeouts.
    Orderly,
    /// The units stop in order, with a timeout of a second.
    Hurried,
    /// PID 1 is not asked, since it may hang.
    Immediate,
}

/// Parses the arguments of `command`; `None` for `--help`. Anything unknown is refused, because it may mean that the
/// machine is to stay up, as `shutdown -c` and `halt -w` do.
///
/// # Errors
/// The cause, with a remedy.
pub fn parse(command: &str, arguments: &[&str]) -> base::Result<Option<(Goal, Urgency)>> {
    let is_shutdown = command == "shutdown";
    let mut goal = match command {
        "reboot" => Goal::Reboot,
        "halt" => Goal::Halt,
        _ => Goal::PowerOff,
    };
    let mut force = 0_usize;
    let mut has_time = false;
    let unknown = |argument: &str| format!("there is no option {argument}; run '{command} --help'");

    for argument in arguments {
        let letters = match *argument {
            "--help" => return Ok(None),
            "--force" => "f",
            "--poweroff" => "p",
            "--reboot" => "r",
            "--halt" => "H",
            "--no-wall" => "",
            "now" | "+0" | "0" => {
                has_time = true;
                ""
            }
            long if long.starts_with("--") => return Err(unknown(long).into()),
            other => match other.strip_prefix('-') {
                Some(letters) => letters,
                // The words behind the time are a message for the users who are logged in.
                None if is_shutdown && has_time => "",
                None => {
                    base::bail!("the only time is 'now', not {other}; for a delay: sleep 300 && {command}");
                }
            },
        };

        for letter in letters.chars() {
            match letter {
                'f' => force += 1,
                'p' | 'P' => goal = Goal::PowerOff,
                'r' => goal = Goal::Reboot,
                'H' => goal = Goal::Halt,
                // `shutdown` powers off unless -H or -r is given, also without -h. With sysvinit's other
                // commands, -h parks the disks and -i takes the interfaces down. The kernel does both anyway.
                'h' | 'i' => {}
                _ => return Err(unknown(&format!("-{letter}")).into()),
            }
        }
    }

    let urgency = match force {
        0 => Urgency::Orderly,
        1 => Urgency::Hurried,
        _ => Urgency::Immediate,
    };
    Ok(Some((goal, urgency)))
}

/// `EV_KEY` and `KEY_POWER` of `linux/input-event-codes.h`.
const EV_KEY: u16 = 1;
const KEY_POWER: u16 = 116;

/// The size of `struct input_event`: a time of two longs, then type, code and value.
pub const INPUT_EVENT_BYTES: usize = 2 * size_of::<usize>() + 8;

/// Whether an input device has a power key. `bitmap` is its `capabilities/key` in sysfs: longs in hexadecimal, the
/// highest first.
pub fn has_power_key(bitmap: &str) -> bool {
    let index = u32::from(KEY_POWER) / usize::BITS;
    let bit = u32::from(KEY_POWER) % usize::BITS;
    let Some(digits) = bitmap.split_whitespace().rev().nth(index as usize) else { return false };
    usize::from_str_radix(digits, 16).is_ok_and(|word| (word >> bit) & 1 == 1)
}

/// Whether the bytes that were read from an event device contain a press of the power key.
pub fn is_power_press(events: &[u8]) -> bool {
    let press = [EV_KEY.to_ne_bytes().as_slice(), &KEY_POWER.to_ne_bytes(), &1_i32.to_ne_bytes()].concat();
    events.as_chunks::<INPUT_EVENT_BYTES>().0.iter().any(|event| event.ends_with(&press))
}

#[cfg(test)]
mod tests {
    use super::Urgency::{Hurried, Immediate, Orderly};
    use super::*;
    use units::unit::Goal::{Halt, PowerOff, Reboot};

    fn typed(line: &str) -> base::Result<Option<(Goal, Urgency)>> {
        let words: Vec<&str> = line.split(' ').collect();
        parse(words[0], &words[1..])
    }

    #[test]
    fn the_usual_command_lines_work() {
        let cases = [
            ("reboot", Reboot, Orderly),
            ("reboot now", Reboot, Orderly),
            ("reboot -h", Reboot, Orderly),
            ("reboot -f", Reboot, Hurried),
            ("reboot -ff", Reboot, Immediate),
            ("poweroff --force --force", PowerOff, Immediate),
            ("poweroff", PowerOff, Orderly),
            ("halt", Halt, Orderly),
            ("halt -p", PowerOff, Orderly),
            ("shutdown", PowerOff, Orderly),
            ("shutdown -h now", PowerOff, Orderly),
            ("shutdown -H -h +0", Halt, Orderly),
            ("shutdown -r now new kernel", Reboot, Orderly),
            ("shutdown now -r", Reboot, Orderly),
        ];

        for (line, goal, urgency) in cases {
            assert_eq!(typed(line), Ok(Some((goal, urgency))), "{line}");
        }
    }

    #[test]
    fn delays_and_unknown_options_are_refused() {
        assert_eq!(typed("reboot --help"), Ok(None));
        for line in
            ["shutdown -c", "shutdown -k now", "shutdown -h +5", "shutdown 23:00", "halt -w", "reboot --dry-run"]
        {
            assert!(typed(line).is_err(), "{line}");
        }
    }

    #[test]
    fn only_a_press_of_the_power_key_counts() {
        assert!(has_power_key("10000000000000 0\n"));
        for keys in ["10000000000000\n", "4000 0 0\n", ""] {
            assert!(!has_power_key(keys), "{keys:?}");
        }

        let event = |kind: u16, code: u16, value: i32| {
            [&[7; INPUT_EVENT_BYTES - 8][..], &kind.to_ne_bytes(), &code.to_ne_bytes(), &value.to_ne_bytes()].concat()
        };
        assert!(is_power_press(&[event(4, 4, 1), event(1, 116, 1), event(0, 0, 0)].concat()));
        assert!(!is_power_press(&[event(1, 116, 0), event(1, 116, 2), event(1, 28, 1), event(2, 116, 1)].concat()));
    }
}
