//! Runs a subcommand of the executor without privileges, in a transient unit with a timeout, and
//! reads its response. The size of the response is limited.

use std::{io, os::fd::OwnedFd, time::Duration};

use tokio::{io::AsyncReadExt, net::unix::pipe, time::timeout};
use zbus::Connection;

use crate::oneshot::{self, OneshotError, OneshotSpec};

const MAX_HELPER_RESPONSE_BYTES: u64 = 1 << 20;
/// How long to wait for end of file after the helper has exited. Its children may keep the pipe
/// open, but its own output has been read by then.
const HELPER_OUTPUT_EOF_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a helper returned no usable response.
#[derive(Debug, thiserror::Error)]
pub enum UserHelperError {
    /// The helper's unit could not be run.
    #[error(transparent)]
    Run(#[from] OneshotError),
    /// The helper failed, timed out or was stopped.
    #[error("{unit} ended without a response: {result} (see its journal)")]
    Failed {
        unit: String,
        /// The unit's `Result` property, such as `timeout`.
        result: String,
    },
    /// The helper's output is too long, is not UTF-8, or could not be read to its end.
    #[error("the response of {unit} is too long or is not text")]
    InvalidResponse { unit: String },
}

/// The unit, user and timeout for one run of a helper.
#[derive(Debug)]
pub struct UserHelperSpec<'a> {
    /// The unit name. Callers must not run two units with the same name at once.
    pub unit: &'a str,
    pub description: &'a str,
    pub argv: &'a [&'a str],
    /// The user to run as. `None` if a drop-in for the unit's name sets the user and the sandbox.
    pub uid: Option<u32>,
    /// A directory below `/var/lib` that only the user can enter, for the helper's files.
    pub state_dir: Option<&'a str>,
    /// All of the unit's processes are killed after this long.
    pub limit: Duration,
}

/// Runs the helper as the user, with `request` on its standard input, and returns its output. The
/// user controls that output, so it must not be trusted.
pub async fn run_helper_as_user(
    bus: &Connection,
    helper: &UserHelperSpec<'_>,
    request: &[u8],
) -> Result<String, UserHelperError> {
    let UserHelperSpec { unit, description, argv, uid, state_dir, limit } = helper;
    let input = oneshot::create_stdin(request).map_err(OneshotError::wrap_io_error(unit))?;
    let state = |dir: &&str| {
        [
            ("StateDirectory", vec![(*dir).to_owned()].into()),
            ("StateDirectoryMode", 0o700_u32.into()),
        ]
    };
    let more = state_dir.iter().flat_map(state).collect();
    let (reader, writer) = io::pipe().map_err(OneshotError::wrap_io_error(unit))?;
    let reader = pipe::Receiver::from_owned_fd(OwnedFd::from(reader));
    let reader = reader.map_err(OneshotError::wrap_io_error(unit))?;
    let mut reading = tokio::spawn(read_capped_helper_output(reader));
    let oneshot = OneshotSpec {
        name: unit,
        description,
        argv,
        environment: &["LC_ALL=C.UTF-8"],
        limit: *limit,
        user: *uid,
    };
    let invalid_response = || UserHelperError::InvalidResponse { unit: (*unit).to_owned() };
    let response =
        match oneshot::run_oneshot_with_stdin_fd(bus, &oneshot, input, writer, more).await {
            Err(error) => Err(error.into()),
            Ok(ended) if ended.result != "success" => {
                Err(UserHelperError::Failed { unit: (*unit).to_owned(), result: ended.result })
            }
            Ok(_) => match timeout(HELPER_OUTPUT_EOF_TIMEOUT, &mut reading).await {
                Ok(Ok(Ok(response))) => Ok(response),
                _ => Err(invalid_response()),
            },
        };
    reading.abort();
    let response = response?;
    if response.len() as u64 > MAX_HELPER_RESPONSE_BYTES {
        return Err(invalid_response());
    }
    String::from_utf8(response).map_err(|_| invalid_response())
}

/// Reads at most one byte more than the size limit. A helper that keeps writing gets a broken pipe.
async fn read_capped_helper_output(reader: pipe::Receiver) -> io::Result<Vec<u8>> {
    let mut response = Vec::new();
    reader.take(MAX_HELPER_RESPONSE_BYTES + 1).read_to_end(&mut response).await?;
    Ok(response)
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[tokio::test]
    async fn endless_response_is_read_only_up_to_the_limit() {
        let (reader, mut writer) = io::pipe().unwrap();
        let reader = pipe::Receiver::from_owned_fd(OwnedFd::from(reader)).unwrap();
        let flood = std::thread::spawn(move || {
            let chunk = vec![b'x'; 1 << 16];
            while writer.write_all(&chunk).is_ok() {}
        });
        let response = read_capped_helper_output(reader).await.unwrap();
        assert_eq!(response.len() as u64, MAX_HELPER_RESPONSE_BYTES + 1);
        // The writer thread stops because the pipe is closed.
        flood.join().unwrap();
    }
}
