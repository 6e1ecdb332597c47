//! The notation of `last_exit` in the status document: `exit CODE`, `signal NAME`, `signal NAME, core dumped`,
//! `signal KILL, out of memory` or `not known`.

use serde::{Deserialize, Deserializer};

use super::json::Json;
use crate::unit::ExitReason;
use base::signal::{self, Signal};

const OUT_OF_MEMORY: &str = "signal KILL, out of memory";
const CORE_DUMPED: &str = ", core dumped";

impl ExitReason {
    /// The exit in the notation of the document.
    pub fn notation(self) -> String {
        match self {
            ExitReason::Code(code) => format!("exit {code}"),
            ExitReason::Lost => "not known".to_owned(),
            ExitReason::Signal { signal, core } => {
                let name = signal::name(signal);
                let name = name.trim_prefix("signal ");
                format!("signal {name}{}", if core { CORE_DUMPED } else { "" })
            }
            ExitReason::OutOfMemory => OUT_OF_MEMORY.to_owned(),
        }
    }

    /// The inverse of [`ExitReason::notation`]. Any other text is [`ExitReason::Lost`].
    pub fn from_notation(text: &str) -> ExitReason {
        if text == OUT_OF_MEMORY {
            return ExitReason::OutOfMemory;
        }

        let without_core = text.trim_suffix(CORE_DUMPED);
        let known = match without_core.split_once(' ') {
            Some(("exit", code)) => code.parse().ok().map(ExitReason::Code),
            Some(("signal", name)) => signal::parse(name)
                .or_else(|| name.parse::<u8>().ok().map(|number| Signal(number.into())))
                .map(|signal| ExitReason::Signal { signal, core: text.ends_with(CORE_DUMPED) }),
            _ => None,
        };
        known.unwrap_or(ExitReason::Lost)
    }
}

impl Json for ExitReason {
    fn write(&self, out: &mut String) {
        self.notation().write(out);
    }
}

impl<'de> Deserialize<'de> for ExitReason {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<ExitReason, D::Error> {
        Ok(ExitReason::from_notation(&String::deserialize(from)?))
    }
}

#[cfg(test)]
mod tests {
    use super::{ExitReason, Signal};

    #[test]
    fn every_exit_is_read_as_it_was_written() {
        let signals =
            (1..=64).flat_map(|number| [false, true].map(|core| ExitReason::Signal { signal: Signal(number), core }));
        for exit in (0..=255).map(ExitReason::Code).chain(signals).chain([ExitReason::Lost, ExitReason::OutOfMemory]) {
            assert_eq!(ExitReason::from_notation(&exit.notation()), exit);
        }
        for text in ["", "exit", "exit 256", "signal NONE", "signal 2147483647"] {
            assert_eq!(ExitReason::from_notation(text), ExitReason::Lost, "{text}");
        }
    }
}
