//! Runs lockkeeper's own executable as an unprivileged user, in a sandboxed transient unit with a
//! timeout. The size of the helper's response is limited.

use std::{io, os::fd::OwnedFd, path::Path, time::Duration};

use tokio::{io::AsyncReadExt, net::unix::pipe, time::timeout};
use zbus::Connection;

use crate::oneshot::{self, Oneshot, OneshotError};

/// The subcommand that starts the executable as a user helper.
pub const VERB: &str = "as-user";
const LONGEST: u64 = 1 << 20;
/// How long to wait for end of file after the helper has exited. Its children may keep the pipe
/// open, but its own output has been read by then.
const PATIENCE: Duration = Duration::from_secs(1);

/// Why the user helper returned no usable response.
#[derive(Debug, thiserror::Error)]
pub enum AskError {
    /// The helper's unit could not be run.
    #[error(transparent)]
    Run(#[from] OneshotError),
    /// The helper failed, timed out or was stopped.
    #[error("{unit} ended without a response: {word} (see its journal)")]
    Ended {
        unit: String,
        /// The unit's `Result` property, such as `timeout`.
        word: String,
    },
    /// The helper's output is too long, is not UTF-8, or could not be read to its end.
    #[error("the response of {unit} is too long or is not text")]
    Unfit {
        unit: String,
    },
}

/// The unit, user and timeout for one run of the user helper.
#[derive(Debug)]
pub struct Asked<'a> {
    /// The unit name. Callers must not run two units with the same name at once.
    pub unit: &'a str,
    /// The [`Path`] of lockkeeper's own executable.
    pub program: &'a Path,
    pub uid: u32,
    /// All of the unit's processes are killed after this long.
    pub limit: Duration,
}

/// Runs the helper as the user, with `request` on its standard input, and returns its output. The
/// user controls that output, so it must not be trusted.
pub async fn ask(bus: &Connection, asked: &Asked<'_>, order: &[u8]) -> Result<String, AskError> {
    let Asked { unit, program, uid, limit } = asked;
    let (reader, writer) = io::pipe().map_err(OneshotError::io(unit))?;
    let reader = pipe::Receiver::from_owned_fd(OwnedFd::from(reader));
    let reader = reader.map_err(OneshotError::io(unit))?;
    let reading = tokio::spawn(read(reader));
    let program = program.to_string_lossy();
    let oneshot = Oneshot {
        name: unit,
        description: "lockkeeper: helper for a user's rootless workloads",
        argv: &[&program, VERB],
        environment: &["LC_ALL=C.UTF-8"],
        limit: *limit,
        user: Some(*uid),
    };
    let ended = oneshot::run(bus, &oneshot, order, writer).await;
    let unfit = || AskError::Unfit { unit: (*unit).to_owned() };
    let ended = match ended {
        Ok(ended) => ended,
        Err(error) => {
            reading.abort();
            return Err(error.into());
        }
    };
    if ended.word != "success" {
        reading.abort();
        return Err(AskError::Ended { unit: (*unit).to_owned(), word: ended.word });
    }
    let abort = reading.abort_handle();
    let Ok(Ok(Ok(answer))) = timeout(PATIENCE, reading).await else {
        abort.abort();
        return Err(unfit());
    };
    if answer.len() as u64 > LONGEST {
        return Err(unfit());
    }
    String::from_utf8(answer).map_err(|_| unfit())
}

/// Reads at most one byte more than the size limit. A helper that keeps writing gets a broken pipe.
async fn read(reader: pipe::Receiver) -> io::Result<Vec<u8>> {
    let mut answer = Vec::new();
    reader.take(LONGEST + 1).read_to_end(&mut answer).await?;
    Ok(answer)
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[tokio::test]
    async fn an_endless_answer_is_read_to_its_bound_only() {
        let (reader, mut writer) = io::pipe().unwrap();
        let reader = pipe::Receiver::from_owned_fd(OwnedFd::from(reader)).unwrap();
        let flood = std::thread::spawn(move || {
            let chunk = vec![b'x'; 1 << 16];
            while writer.write_all(&chunk).is_ok() {}
        });
        let answer = read(reader).await.unwrap();
        assert_eq!(answer.len() as u64, LONGEST + 1);
        // The writer thread stops because the pipe is closed.
        flood.join().unwrap();
    }
}
