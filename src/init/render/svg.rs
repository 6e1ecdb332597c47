//! Writes SVG pictures element by element. Escapes all text, and has colours for light and dark mode.

use std::fmt::{Display, Write};

use crate::columns;
use base::text::replace_control;

/// The font size in pixels.
pub const FONT_SIZE_PX: f64 = 13.0;
/// The width of a monospaced character, as a fraction of the font size. DejaVu, Liberation, Menlo and Consolas stay
/// within it.
const CHAR_WIDTH_EM: f64 = 0.62;

/// The stylesheet of every picture. Colours are set by class, so that browsers in dark mode can use others. Viewers
/// without media queries use the light ones.
const STYLE: &str = "\
text{font-family:ui-monospace,'DejaVu Sans Mono','Liberation Mono',Menlo,Consolas,monospace;font-size:13px;fill:#1f2328}\
.small{font-size:11px;fill:#59636e}.paper{fill:#ffffff}.rule{stroke:#d1d9e0;fill:none}.line{stroke:#59636e;fill:none}.tip{fill:#59636e}\
.good{fill:#d4f0dc;stroke:#1a7f37}.going{fill:#fff1c2;stroke:#9a6700}.bad{fill:#ffdcd7;stroke:#cf222e}\
.none{fill:#eef1f4;stroke:#818b98}.plain{fill:#ddeeff;stroke:#0969da}.wait{fill:#dfe3e8;stroke:none}\
.begin{fill:#f2c94c;stroke:none}.ready{fill:#74c98a;stroke:none}.fail{fill:#e5736b;stroke:none}\
@media (prefers-color-scheme:dark){text{fill:#e6edf3}.small{fill:#9ba5b1}.paper{fill:#0d1117}.rule{stroke:#30363d}\
.line{stroke:#9ba5b1}.tip{fill:#9ba5b1}.good{fill:#12351f;stroke:#3fb950}.going{fill:#3b2e05;stroke:#d29922}\
.bad{fill:#4a1512;stroke:#f85149}.none{fill:#1b2027;stroke:#6e7681}.plain{fill:#0c2d51;stroke:#4493f8}\
.wait{fill:#343b44}.begin{fill:#b58a12}.ready{fill:#2a8a45}.fail{fill:#b3362d}}";

/// A picture that is being written.
#[derive(Debug)]
pub struct Svg {
    text: String,
}

impl Svg {
    /// Begins a picture of this size in pixels.
    pub fn new(width: f64, height: f64, title: &str) -> Svg {
        let w = width.ceil();
        let h = height.ceil();
        let text = format!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{w}\" height=\"{h}\" viewBox=\"0 0 {w} {h}\" role=\"img\">\n\
             <title>{}</title>\n<style>{STYLE}</style>\n<rect class=\"paper\" width=\"{w}\" height=\"{h}\"/>\n",
            escaped(title)
        );
        Svg { text }
    }

    /// Adds a description of the picture for screen readers.
    pub fn describe(&mut self, text: &str) {
        self.line(format_args!("<desc>{}</desc>", escaped(text)));
    }

    /// Adds a rectangle. `attributes` is inserted into the tag unescaped; `title` is its tooltip.
    pub fn rect(&mut self, class: &str, bounds: Rect, attributes: &str, title: &str) {
        let Rect { x, y, width, height } = bounds;
        self.line(format_args!(
            "<rect class=\"{class}\" x=\"{x:.1}\" y=\"{y:.1}\" width=\"{:.1}\" height=\"{height:.1}\" {attributes}>\
             <title>{}</title></rect>",
            width.max(0.0),
            escaped(title)
        ));
    }

    /// Adds a path. `data` is its attribute `d`; `attributes` is inserted into the tag unescaped.
    pub fn path(&mut self, class: &str, data: &str, attributes: &str) {
        self.line(format_args!("<path class=\"{class}\" d=\"{data}\" {attributes}/>"));
    }

    /// Adds a line of text with its baseline at `y`. `attributes` is inserted into the tag unescaped.
    pub fn text(&mut self, class: &str, x: f64, y: f64, attributes: &str, text: &str) {
        self.line(format_args!(
            "<text class=\"{class}\" x=\"{x:.1}\" y=\"{y:.1}\" {attributes}>{}</text>",
            escaped(text)
        ));
    }

    /// Ends the picture and returns its text.
    pub fn finish(mut self) -> String {
        self.text.push_str("</svg>\n");
        self.text
    }

    fn line(&mut self, what: impl Display) {
        // Writing to a String does not fail.
        let _ = writeln!(self.text, "{what}");
    }
}

/// The position of a rectangle, in pixels from the left and the top, and its size.
#[derive(Clone, Copy, Debug)]
pub struct Rect {
    /// Its left edge.
    pub x: f64,
    /// Its top edge.
    pub y: f64,
    pub width: f64,
    pub height: f64,
}

/// The largest width that `text` can have, in pixels, at this font size.
pub fn text_width(text: &str, size: f64) -> f64 {
    to_f64(columns::width(text)) * size * CHAR_WIDTH_EM
}

/// Converts a count to a floating-point number.
pub fn to_f64(count: usize) -> f64 {
    f64::from(u32::try_from(count).unwrap_or(u32::MAX))
}

/// Escapes `text` for XML. Characters that XML does not allow become `?`.
pub fn escaped(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '&' => out.push_str("&amp;"),
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            '"' => out.push_str("&quot;"),
            '\'' => out.push_str("&#39;"),
            '\u{fffe}' | '\u{ffff}' => out.push('?'),
            character => out.push(replace_control(character)),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::escaped;

    #[test]
    fn markup_is_escaped() {
        assert_eq!(escaped("<a href=\"x\">&'\u{1b}\u{ffff}ä"), "&lt;a href=&quot;x&quot;&gt;&amp;&#39;??ä");
    }
}
