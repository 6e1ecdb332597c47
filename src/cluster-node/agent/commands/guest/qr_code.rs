//! Draws a text as a QR code for a terminal, from which the WireGuard app of a phone imports a tunnel.

use qrcode::render::unicode::Dense1x2;
use qrcode::{EcLevel, QrCode};
use zeroize::Zeroizing;

/// Black on bright white, whatever the colours of the terminal are: a scanner expects dark modules on a light ground.
const COLOURS: &str = "\x1b[30;107m";
const RESET: &str = "\x1b[0m";

/// The lines of the code, with two modules in each character; `None` if the text is too long for a QR code.
pub(super) fn draw(text: &str) -> Option<Zeroizing<String>> {
    // A code on a screen cannot be torn or stained, so the lowest level of error correction is enough. It makes the
    // smallest code.
    let code = QrCode::with_error_correction_level(text, EcLevel::L).ok()?;
    let picture = Zeroizing::new(code.render::<Dense1x2>().build());
    Some(Zeroizing::new(picture.lines().flat_map(|line| [COLOURS, line, RESET, "\n"]).collect()))
}
