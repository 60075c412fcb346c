//! Controls the terminal while `tidelog top` runs.

use std::io::{self, IsTerminal as _, Read as _, Write as _};
use std::sync::Arc;
use std::thread;

use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use tokio::sync::Notify;

/// Switches to the alternate screen and hides the cursor.
const ENTER: &str = "\x1b[?1049h\x1b[?25l";
const LEAVE: &str = "\x1b[?25h\x1b[?1049l";

/// The screen size to assume if the terminal does not report one.
const DEFAULT_SIZE: Size = Size { rows: 24, columns: 80 };

/// The size of the screen, in characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Size {
    pub(super) rows: usize,
    pub(super) columns: usize,
}

/// The alternate screen. Dropping it restores the terminal.
#[derive(Debug)]
pub(super) struct Screen {
    /// The previous settings of the terminal; `None` if standard input is not a terminal.
    before: Option<Termios>,
    quit: Arc<Notify>,
}

impl Screen {
    /// Opens the alternate screen; `None` if standard output is not a terminal.
    pub(super) fn open() -> Option<Self> {
        if !io::stdout().is_terminal() {
            return None;
        }
        let quit = Arc::new(Notify::new());
        let before = tcgetattr(io::stdin()).ok();
        if let Some(mut keys) = before.clone() {
            keys.local_modes.remove(LocalModes::ICANON | LocalModes::ECHO);
            // Turn off line buffering, so that `q` works without the enter key.
            let _ = tcsetattr(io::stdin(), OptionalActions::Now, &keys);
            let quit = Arc::clone(&quit);
            // The thread waits for keys until the process ends.
            drop(thread::Builder::new().name("keys".to_owned()).spawn(move || wait_for_q(&quit)));
        }
        write(ENTER);
        Some(Self { before, quit })
    }

    /// Waits until `q` is pressed.
    pub(super) async fn quit(&self) {
        self.quit.notified().await;
    }

    pub(super) fn size() -> Size {
        match tcgetwinsize(io::stdout()) {
            Ok(size) if size.ws_row > 0 && size.ws_col > 0 => {
                Size { rows: size.ws_row.into(), columns: size.ws_col.into() }
            }
            _ => DEFAULT_SIZE,
        }
    }

    /// Redraws the screen.
    pub(super) fn draw(&self, lines: &[String]) {
        // Overwrite each row and clear only its remainder. Clearing the whole screen first would flicker.
        write(&format!("\x1b[H{}\x1b[K\x1b[J", lines.join("\x1b[K\r\n")));
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        write(LEAVE);
        if let Some(before) = &self.before {
            // Ignore the error: if the terminal is closed, there are no settings to restore.
            let _ = tcsetattr(io::stdin(), OptionalActions::Now, before);
        }
    }
}

fn write(text: &str) {
    let mut stdout = io::stdout().lock();
    // Ignore write errors: if the terminal is closed, a signal ends the command.
    drop(stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush()));
}

fn wait_for_q(quit: &Notify) {
    let mut key = [0];
    while io::stdin().read_exact(&mut key).is_ok() {
        if key[0].eq_ignore_ascii_case(&b'q') {
            quit.notify_one();
            return;
        }
    }
}
