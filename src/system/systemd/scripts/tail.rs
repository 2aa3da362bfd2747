//! Keeps the last part of a script's output. The pipe is read while the script runs, so that the
//! script never blocks on a write.

use std::{
    io::{self, PipeWriter},
    os::fd::OwnedFd,
    time::Duration,
};

use lockkeeper_core::text::{ControlCharReplacement, replace_control_chars};
use lockkeeper_host::command;
use tokio::{io::AsyncReadExt, net::unix::pipe, sync::watch, task::JoinHandle, time::timeout};

/// How many bytes from the end of a script's output are kept.
pub(super) const MAX_OUTPUT_TAIL_BYTES: usize = 8 << 10;
/// Limits for the excerpt of a script's output that an error message quotes.
const MAX_OUTPUT_EXCERPT_LINES: usize = 3;
const MAX_OUTPUT_EXCERPT_CHARS: usize = 300;
/// How long to wait for end of file after the script has exited. Its children may keep the pipe
/// open, but its own output has been read by then.
const SCRIPT_OUTPUT_EOF_TIMEOUT: Duration = Duration::from_millis(500);

/// Reads a pipe in the background, and keeps the last bytes.
pub(super) struct OutputTailReader {
    kept: watch::Receiver<Vec<u8>>,
    reading: JoinHandle<()>,
}

impl OutputTailReader {
    /// Creates a pipe and starts reading from it. Also returns the write end, for the script.
    pub fn start(limit: usize) -> io::Result<(Self, PipeWriter)> {
        let (reader, writer) = io::pipe()?;
        let reader = pipe::Receiver::from_owned_fd(OwnedFd::from(reader))?;
        let (sender, kept) = watch::channel(Vec::new());
        Ok((
            Self { kept, reading: tokio::spawn(read_pipe_keeping_tail(reader, sender, limit)) },
            writer,
        ))
    }

    /// Waits briefly for end of file, and returns the kept output with control characters replaced.
    pub async fn finish(mut self) -> String {
        let _ = timeout(SCRIPT_OUTPUT_EOF_TIMEOUT, &mut self.reading).await;
        replace_control_chars(
            &String::from_utf8_lossy(&self.kept.borrow()),
            ControlCharReplacement::Space,
            &['\n'],
        )
    }
}

impl Drop for OutputTailReader {
    fn drop(&mut self) {
        self.reading.abort();
    }
}

async fn read_pipe_keeping_tail(
    mut reader: pipe::Receiver,
    kept: watch::Sender<Vec<u8>>,
    limit: usize,
) {
    let mut buffer = vec![0; MAX_OUTPUT_TAIL_BYTES];
    while let Ok(count @ 1..) = reader.read(&mut buffer).await {
        kept.send_modify(|kept| {
            kept.extend_from_slice(&buffer[..count]);
            kept.drain(..kept.len().saturating_sub(limit));
        });
    }
}

/// Returns the last lines of `text`, shortened to fit into an error message.
pub(super) fn last_lines_excerpt(text: &str) -> String {
    let lines = command::last_lines(text, MAX_OUTPUT_EXCERPT_LINES);
    let over = lines.chars().count().saturating_sub(MAX_OUTPUT_EXCERPT_CHARS);
    if over == 0 {
        return lines;
    }
    format!("…{}", lines.chars().skip(over + 1).collect::<String>())
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[tokio::test]
    async fn end_of_a_long_output_is_kept_and_the_writer_never_blocks() {
        let (tail, mut writer) = OutputTailReader::start(MAX_OUTPUT_TAIL_BYTES).unwrap();
        let writing = tokio::task::spawn_blocking(move || {
            for _ in 0..100 {
                writer.write_all(&[b'x'; 10_000]).unwrap();
            }
            writer.write_all(b"\nthe \x1b[31mend\n").unwrap();
        });
        writing.await.unwrap();
        let output = tail.finish().await;
        assert!(
            output.len() == MAX_OUTPUT_TAIL_BYTES && output.ends_with("x\nthe  [31mend\n"),
            "{output}"
        );
    }

    #[tokio::test]
    async fn an_output_that_is_held_open_is_not_waited_for() {
        let (tail, mut writer) = OutputTailReader::start(MAX_OUTPUT_TAIL_BYTES).unwrap();
        writer.write_all(b"said").unwrap();
        assert_eq!(tail.finish().await, "said");
        drop(writer);
    }

    #[test]
    fn excerpt_is_limited_to_a_few_short_lines() {
        assert_eq!(last_lines_excerpt("a\nb\n c \n\nd\n"), "b; c; d");
        let long = last_lines_excerpt(&"ä".repeat(1000));
        assert_eq!(long.chars().count(), MAX_OUTPUT_EXCERPT_CHARS);
        assert!(long.starts_with('…'));
    }
}
