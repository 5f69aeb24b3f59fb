//! `--pipe`: sends standard input as it is, and counts the replies.
//!
//! The input is not parsed, so the number of commands is unknown. An ECHO of a random text follows
//! it, and that text's return marks the end. Replies are read while the input is sent, so that
//! neither side waits for the other with a full buffer.

use std::hash::{BuildHasher, RandomState};
use std::io::{self, Read};
use std::time::Duration;

use anyhow::{Context, Result};
use ochre_net::client::Client;
use ochre_resp::parse::Value;
use ochre_resp::push_command;
use rustix::event::{PollFd, PollFlags, poll};

use crate::connection::broken;
use crate::options::Options;
use crate::{Reported, out, say, warn};

/// Bytes per write. A socket that is writable takes so many without blocking.
const BLOCK: usize = 16 << 10;

#[derive(Default)]
struct Counts {
    replies: u64,
    errors: u64,
}

impl Counts {
    fn add(&mut self, reply: &Value) {
        if !matches!(reply, Value::Push(_)) {
            self.replies += 1;
        }
        if let Some(error) = reply.error() {
            out::write_error(&[error, b"\n"].concat());
            self.errors += 1;
        }
    }

    /// Waits until the socket is writable, and counts the replies that come meanwhile.
    fn until_writable(&mut self, client: &mut Client) -> io::Result<()> {
        loop {
            let mut socket = [PollFd::new(client.stream(), PollFlags::IN | PollFlags::OUT)];
            rustix::io::retry_on_intr(|| poll(&mut socket, None))?;
            let events = socket[0].revents();
            if events != PollFlags::OUT {
                // Under TLS, the readable bytes may be no reply.
                client.receive(Duration::from_millis(1))?;
                while let Some(reply) = client.received_reply()? {
                    self.add(&reply);
                }
            }
            if events.contains(PollFlags::OUT) {
                return Ok(());
            }
        }
    }
}

pub(super) fn run(options: &Options) -> Result<()> {
    let mut client = options.target.connect()?.client;
    let mut counts = Counts::default();
    let size = rustix::fs::fstat(io::stdin()).map_or(0, |file| file.st_size.unsigned_abs());
    let bar =
        if size > 0 { out::progress(size, "bytes") } else { indicatif::ProgressBar::hidden() };

    let mut block = vec![0; BLOCK];
    while let count @ 1.. = io::stdin().read(&mut block).context("Error reading from stdin")? {
        counts.until_writable(&mut client).map_err(broken)?;
        client.send(&block[..count]).map_err(broken)?;
        bar.inc(count as u64);
    }
    drop(bar);

    let mark = format!("{:020}", RandomState::new().hash_one(()));
    // The line end completes an inline command at the end of the input.
    let mut echo = b"\r\n".to_vec();
    push_command(&mut echo, &["ECHO", &mark]);
    counts.until_writable(&mut client).map_err(broken)?;
    client.send(&echo).map_err(broken)?;
    say!("All data transferred. Waiting for the last reply...");

    let limit = Some(options.pipe_timeout).filter(|limit| !limit.is_zero());
    loop {
        match client.reply(limit.unwrap_or(Duration::from_secs(3600))).map_err(broken)? {
            Some(Value::Bulk(text)) if text == mark.as_bytes() => {
                say!("Last reply received from server.");
                break;
            }
            Some(reply) => counts.add(&reply),
            None if limit.is_none() => {}
            None => {
                counts.errors += 1;
                warn!("No replies for {} seconds: exiting.", options.pipe_timeout.as_secs());
                break;
            }
        }
    }

    say!("errors: {}, replies: {}", counts.errors, counts.replies);
    if counts.errors == 0 { Ok(()) } else { Err(Reported.into()) }
}
