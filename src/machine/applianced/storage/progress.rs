//! Shows the owner what the boot or an install is doing.

use std::fs::File;
use std::io::{IsTerminal, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::time::{Duration, Instant};

use base::text;
use node::Paths;
use node::machine::appliance_status;
use upkeep::machine_status::InstallStep;

/// The interval between two lines of progress where a line cannot be overwritten.
const LINE_INTERVAL: Duration = Duration::from_secs(5);
/// A copy of fewer bytes shows no progress.
const MIN_SHOWN_BYTES: u64 = 1 << 20;

/// Where messages go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Display {
    /// To the console, which is the serial port, and to the screen.
    Boot,
    /// To standard output.
    Command,
    /// To standard output. The progress also goes into the status document, for the unit `screen`.
    Screen,
}

impl Display {
    /// Shows what happens next.
    pub fn announce(self, text: &str) {
        self.show("info", text);
    }

    /// Shows a message of this log level.
    pub fn show(self, level: &str, text: &str) {
        let text = text::printable(text);
        match self {
            Display::Boot => {
                write_to_stdout(&format!("clusteros: {level}: {text}\n"));
                Display::write_to_screen(&format!("{level}: {text}\n"));
            }
            Display::Command | Display::Screen => write_to_stdout(&format!("{text}\n")),
        }
    }

    /// Writes to the screen, if there is one. Scroll Lock must not stop the boot, so the write does not block.
    pub fn write_to_screen(text: &str) {
        let screen = File::options().write(true).custom_flags(libc::O_NOCTTY | libc::O_NONBLOCK).open("/dev/tty1");
        drop(screen.and_then(|mut screen| screen.write_all(text.as_bytes())));
    }
}

/// Writes, and ignores a failure. The work must go on if the reader has gone, as when an SSH session ends.
fn write_to_stdout(text: &str) {
    let mut stdout = std::io::stdout();
    drop(stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush()));
}

/// The progress of a copy.
pub struct Progress {
    display: Display,
    total_bytes: u64,
    last_line: Instant,
    /// Whether the cursor is at the end of a progress line that the next one overwrites.
    is_line_open: bool,
}

impl Progress {
    pub fn new(display: Display, total_bytes: u64) -> Progress {
        Progress { display, total_bytes, last_line: Instant::now(), is_line_open: false }
    }

    pub fn show(&mut self, copied_bytes: u64) {
        let text = format!("{} of {} MB", copied_bytes.min(self.total_bytes) >> 20, self.total_bytes >> 20);
        if self.total_bytes < MIN_SHOWN_BYTES {
            return;
        }
        if self.display == Display::Screen {
            publish(copied_bytes.min(self.total_bytes) * 100 / self.total_bytes);
        }
        if self.display == Display::Command && std::io::stdout().is_terminal() {
            write_to_stdout(&format!("\r{text}"));
            self.is_line_open = true;
        } else if self.last_line.elapsed() >= LINE_INTERVAL || copied_bytes >= self.total_bytes {
            self.display.announce(&text);
            self.last_line = Instant::now();
        }
    }
}

fn publish(percent: u64) {
    // The next figure replaces one that is lost.
    drop(appliance_status::update(&Paths::new("/".into()), |status| {
        if let Some(install) = &mut status.install {
            install.step = InstallStep::Writing { percent };
        }
    }));
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.is_line_open {
            write_to_stdout("\n");
        }
    }
}
