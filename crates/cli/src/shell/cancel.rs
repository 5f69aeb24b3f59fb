//! The time while a reply is awaited: a running clock, and Ctrl-C.
//!
//! Ctrl-C unblocks a blocking command, and offers to kill a script. Any other command cannot be
//! stopped. The shell then gives up its connection, and says that the command goes on.

use std::time::Duration;

use anyhow::{Result, bail};
use ochre_resp::parse::Value;
use rustix::termios::LocalModes;

use super::{Messages, Side, pager};
use crate::out::{self, TerminalMode};
use crate::session::{Observer, Session};
use crate::words::{Word, begins};
use crate::{interrupt, warn};

/// Time without a reply after which the elapsed time is shown.
const SLOW: Duration = Duration::from_millis(500);

/// Time limit for the reply to a kill command. A busy server reads it only after
/// `busy-reply-threshold`, 5 s by default.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

const ERASE_LINE: &str = "\r\x1b[K";

pub(super) struct Waiter<'a> {
    messages: Messages<'a>,
    side: &'a mut Side,
    command: &'a [Word],
    /// The connection's id, until a redirection replaces the connection.
    id: Option<&'a String>,
    /// The terminal mode that keeps keystrokes and `^C` out of the elapsed-time display.
    quiet: Option<TerminalMode>,
}

impl<'a> Waiter<'a> {
    pub(super) fn new(
        messages: Messages<'a>,
        side: &'a mut Side,
        command: &'a [Word],
        id: Option<&'a String>,
    ) -> Self {
        Waiter { messages, side, command, id, quiet: TerminalMode::without(LocalModes::ECHO) }
    }

    /// Erases the elapsed-time display. Returns the output for messages that arrived before the
    /// reply.
    pub(super) fn finish(self) -> Vec<u8> {
        out::styled(ERASE_LINE);
        drop(self.quiet);
        self.messages.text
    }

    fn cancel(&mut self, session: &Session) -> Result<()> {
        let kill = [
            ("eval", "SCRIPT KILL"),
            ("eval_ro", "SCRIPT KILL"),
            ("evalsha", "SCRIPT KILL"),
            ("evalsha_ro", "SCRIPT KILL"),
            ("fcall", "FUNCTION KILL"),
            ("fcall_ro", "FUNCTION KILL"),
        ];

        if let Some((_, kill)) = kill.iter().find(|(name, _)| begins(self.command, name)) {
            if pager::ask_key(&format!("The script is still running. Send {kill}? [y/N] "))
                == Some(b'y')
            {
                // The script's reply follows, or the user can press Ctrl-C again.
                let killed = self.side.with(session, |connection| {
                    let usual = connection.read_timeout.replace(KILL_TIMEOUT);
                    connection.ask_line(kill)?;
                    connection.read_timeout = usual;
                    Ok(())
                });
                if let Err(error) = killed {
                    warn!("{error:#}");
                }
                return Ok(());
            }
        } else if let Some(id) = self.id {
            let unblocked = self.side.with(session, |it| it.call(&["CLIENT", "UNBLOCK", id]));
            if unblocked.is_ok_and(|reply| reply.integer() == Some(1)) {
                return Ok(());
            }
        }

        bail!(
            "Stopped waiting, and closed the connection. The server may go on with the command, and keep its keys busy."
        )
    }
}

impl Observer for Waiter<'_> {
    fn message(&mut self, message: &Value) {
        self.messages.message(message);
    }

    fn push(&mut self, push: &Value) {
        self.messages.push(push);
    }

    fn redirected(&mut self, slot: &str, address: &str) {
        self.id = None;
        self.messages.redirected(slot, address);
    }

    fn waiting(&mut self, session: &Session, time: Duration) -> Result<()> {
        if interrupt::take() {
            out::styled(ERASE_LINE);
            self.cancel(session)?;
        } else if time >= SLOW {
            out::styled(&format!("{ERASE_LINE}{:.1} s. Ctrl-C cancels.", time.as_secs_f64()));
        }
        Ok(())
    }
}
