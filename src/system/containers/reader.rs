//! Parses the files of other users in a helper, which runs as their owner under limits of memory and time.
//! A few lines of YAML can expand to gigabytes.

use std::{
    io,
    path::PathBuf,
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

use lockkeeper_systemd::scripts::{self, READER_MEGABYTES, Rights, ScriptExit, ScriptSpec};
use lockkeeper_workloads::container::ComposeSource;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use zbus::Connection;

use super::{compose_files::ProjectFiles, user_files::MAX_FILE_MEGABYTES, yaml};

/// The executor's subcommand that runs [`main`].
pub const READER_SUBCOMMAND: &str = "read-files";
const READER_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Serialize, Deserialize)]
enum Task {
    Digest(ComposeSource),
    Yaml(String),
}

/// Starts the helper.
#[derive(Clone, Debug)]
pub struct Reader<'a> {
    pub bus: &'a Connection,
    pub executor: PathBuf,
}

impl Reader<'_> {
    pub(super) async fn digest(&self, uid: u32, source: &ComposeSource) -> Result<String, String> {
        self.run(uid, &Task::Digest(source.clone())).await
    }

    /// Returns the documents in `text`. Without a `uid`, it is trusted.
    pub(super) async fn parse_yaml(
        &self,
        uid: Option<u32>,
        text: &str,
    ) -> Result<Vec<Value>, String> {
        match uid {
            Some(uid) => self.run(uid, &Task::Yaml(text.to_owned())).await,
            None => yaml::read_documents(text),
        }
    }

    async fn run<T: DeserializeOwned>(&self, uid: u32, task: &Task) -> Result<T, String> {
        static RUNS: AtomicU32 = AtomicU32::new(0);
        let (process, run) =
            (rustix::process::getpid().as_raw_nonzero(), RUNS.fetch_add(1, Ordering::Relaxed));
        let spec = ScriptSpec {
            unit: &format!("lockkeeper-read-{process}-{run}.service"),
            description: "lockkeeper: reading a user's files",
            program: &self.executor,
            arguments: &[READER_SUBCOMMAND],
            environment: &[],
            input: &serde_json::to_vec(task).map_err(|error| error.to_string())?,
            limit: READER_TIMEOUT,
        };
        let ended = scripts::run_script_as(self.bus, &spec, Rights::Reader(uid)).await;
        let (ended, output) = ended.map_err(|error| error.to_string())?;
        let too_much = format!(
            "that takes more than {READER_MEGABYTES} MB or {} s; look for YAML aliases that repeat each other",
            READER_TIMEOUT.as_secs()
        );
        match (ended.exit, ended.failure()) {
            (ScriptExit::Signal(_) | ScriptExit::TimedOut(_), _) => Err(too_much),
            (_, Some(failure)) => Err(format!("the helper {failure}")),
            (_, None) => serde_json::from_str(&output).map_err(|error| error.to_string())?,
        }
    }
}

/// In the helper: carries out the task on standard input.
pub fn main() -> Result<(), serde_json::Error> {
    let answer = match serde_json::from_reader(io::stdin().lock())? {
        Task::Digest(source) => ProjectFiles::digest_untrusted(&source).map(Value::from),
        Task::Yaml(text) => yaml::read_documents(&text).map(Value::from),
    };
    let mut answer = json!(answer).to_string();
    if answer.len() as u64 > MAX_FILE_MEGABYTES << 20 {
        answer =
            json!({"Err": format!("it expands to more than {MAX_FILE_MEGABYTES} MB")}).to_string();
    }
    io::Write::write_all(&mut io::stdout(), answer.as_bytes()).map_err(serde_json::Error::io)
}
