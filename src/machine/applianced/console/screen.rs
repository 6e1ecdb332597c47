//! The unit `screen`: keeps the page on the first virtual terminal, and logs it after each change that has lasted
//! [`LOG_DELAY`], and at each step of an install.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

use nix::sys::termios::{InputFlags, LocalFlags, SetArg, SpecialCharacterIndices, tcgetattr, tcsetattr};

use super::facts::{self, Inputs};
use super::{has_login, log_in, open_terminal};
use appliance::console::{Facts, Size, shutdown_page};
use node::{Failure, Paths, supervisor};
use sys::{Wait, terminal};

const TERMINAL: &str = "tty1";

/// The interval at which the inputs that are cheap to read are compared.
const POLL_INTERVAL: Duration = Duration::from_secs(3);
/// The same interval during an install, whose countdown changes each second.
const INSTALL_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The interval at which the page is drawn even if those inputs are unchanged. The state of the tunnels changes with
/// time, and the kernel may have written over the page.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);
/// A change is logged when it has lasted this long.
const LOG_DELAY: Duration = Duration::from_secs(10);

const RESET: &str = "\x1bc";
const HIDE_CURSOR: &str = "\x1b[?25l";
const SHOW_CURSOR: &str = "\x1b[?25h";

/// What the user has typed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Key {
    Enter,
    Other,
}

/// The virtual terminal, in a mode in which each key is read at once and has no effect of its own.
struct Screen(File);

impl Screen {
    /// Opens and clears the screen; `None` if the machine has none.
    fn open() -> Option<Screen> {
        let mut screen = Screen(open_terminal(TERMINAL).ok()?);
        screen.set_line_mode(false).ok()?;
        screen.write(&format!("{RESET}{HIDE_CURSOR}"));
        Some(screen)
    }

    fn set_line_mode(&self, is_on: bool) -> nix::Result<()> {
        let mut mode = tcgetattr(&self.0)?;
        mode.local_flags.set(LocalFlags::ICANON | LocalFlags::ECHO | LocalFlags::ISIG, is_on);
        mode.input_flags.set(InputFlags::IXON, is_on);
        mode.control_chars[SpecialCharacterIndices::VMIN as usize] = 1;
        tcsetattr(&self.0, SetArg::TCSANOW, &mode)
    }

    fn size(&self) -> Size {
        terminal::size(&self.0).map_or(Size::VGA, |(columns, rows)| Size { columns, rows })
    }

    /// Writes, and ignores a failure: Scroll Lock causes one, and the next refresh draws the whole page again.
    fn write(&mut self, text: &str) {
        drop(self.0.write_all(text.as_bytes()));
    }

    /// Waits for a key.
    fn key(&mut self, timeout: Duration) -> io::Result<Option<Key>> {
        let mut wait = Wait::default();
        wait.add(self.0.as_raw_fd());
        wait.sleep(Some(timeout))?;
        let mut typed = [0; 256];
        match self.0.read(&mut typed) {
            Ok(0) => Err(ErrorKind::UnexpectedEof.into()),
            Ok(_) if typed.contains(&b'\n') || typed.contains(&b'\r') => Ok(Some(Key::Enter)),
            Ok(_) => Ok(Some(Key::Other)),
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Runs a login below the page.
    fn log_in(mut self) {
        self.write(&format!("{SHOW_CURSOR}\r\n"));
        // getty sets most of the mode itself.
        self.set_line_mode(true).unwrap_or_default();
        drop(self);
        log_in(&[], TERMINAL, "linux");
    }
}

/// Runs until it is stopped. On a machine without a screen it only logs.
pub fn run(paths: &Paths) -> Result<(), Failure> {
    let mut screen = Screen::open();
    let mut last_inputs = None;
    let mut refreshed_at = Instant::now();
    let mut facts = Facts::default();
    let mut changed_at = Instant::now();
    let mut logged = Facts::default();

    loop {
        let inputs = Inputs::read(paths);
        let interval = if inputs.is_installing() { INSTALL_POLL_INTERVAL } else { POLL_INTERVAL };
        let has_changed = last_inputs.as_ref() != Some(&inputs);
        if has_changed || refreshed_at.elapsed() >= REFRESH_INTERVAL || facts.install.is_some() {
            let before = std::mem::replace(&mut facts, inputs.facts(paths));
            last_inputs = Some(inputs);
            refreshed_at = Instant::now();
            if before.news() != facts.news() {
                changed_at = refreshed_at;
            }
            if let Some(screen) = &mut screen {
                screen.write(&facts.page(Some(screen.size())).drawn());
            }
        }

        let is_log_due = changed_at.elapsed() >= LOG_DELAY || facts.install.is_some();
        if is_log_due && logged != facts.news() {
            logged = facts.news();
            // Standard output is the log, so a failure cannot be logged.
            drop(io::stdout().write_all(facts.page(None).plain().as_bytes()));
        }

        match screen.as_mut().map(|screen| screen.key(interval)) {
            Some(Ok(None)) => continue,
            // A login would hide the countdown.
            Some(Ok(Some(Key::Enter))) if has_login() && facts.install.is_none() => {
                if let Some(screen) = screen.take() {
                    screen.log_in();
                }
                screen = Screen::open();
            }
            Some(Ok(Some(_))) => {}
            // Another program has hung the terminal up.
            Some(Err(_)) => {
                std::thread::sleep(POLL_INTERVAL);
                screen = Screen::open();
            }
            None => {
                std::thread::sleep(interval);
                continue;
            }
        }
        // The next round draws the page again.
        last_inputs = None;
    }
}

/// The unit's `stop` command. It replaces the page, which would go on saying that the node is healthy.
pub fn stop() -> Result<(), Failure> {
    if let Ok(terminal) = open_terminal(TERMINAL) {
        let mut screen = Screen(terminal);
        screen.write(RESET);
        screen.set_line_mode(true).unwrap_or_default();
        if supervisor::is_stop_command_of_shutdown() {
            screen.write(&(shutdown_page(&facts::host_name(), screen.size()).drawn() + "\r\n"));
        }
    }
    Ok(())
}
