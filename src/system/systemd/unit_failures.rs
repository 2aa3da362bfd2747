//! Reads from the fields of systemd's journal entries how units have failed.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use serde::Deserialize;

use super::{
    Systemd,
    journal::{UNIT_FAILED_MESSAGE_ID, read_journal},
};

const OUT_OF_MEMORY_MESSAGE_ID: &str = "fe6faa94e7774663a0da52717891d8ef";
const PROCESS_EXIT_MESSAGE_ID: &str = "98e322203f7a4ed290d09fe03c09fe15";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnitFailure {
    /// By SIGKILL, which no program gets for a fault of its own. A shell reports that as status 137.
    Killed,
    TimedOut,
    /// With status 127: the dynamic loader, or a shell, could not run the program.
    NotLoadable,
    Other,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct UnitFailures {
    /// The latest failure of each unit.
    pub last: BTreeMap<String, UnitFailure>,
    /// The units in which the kernel has killed a process for lack of memory, whether or not they have failed.
    pub out_of_memory: BTreeSet<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
struct Entry {
    message_id: String,
    #[serde(alias = "USER_UNIT")]
    unit: String,
    unit_result: Option<String>,
    exit_code: Option<String>,
    exit_status: Option<String>,
}

impl Systemd {
    /// Returns the failures since `since`, in any boot, of the system's units, or of those of the user `uid`.
    pub async fn unit_failures_since(&self, since: Timestamp, uid: Option<u32>) -> UnitFailures {
        let messages = [OUT_OF_MEMORY_MESSAGE_ID, PROCESS_EXIT_MESSAGE_ID, UNIT_FAILED_MESSAGE_ID];
        let mut arguments = vec![
            "--output-fields=MESSAGE_ID,UNIT,USER_UNIT,UNIT_RESULT,EXIT_CODE,EXIT_STATUS"
                .to_owned(),
            format!("--since=@{}.{:06}", since.as_second(), since.subsec_microsecond()),
        ];
        match uid {
            None => arguments.push("_PID=1".to_owned()),
            Some(uid) => arguments
                .extend([format!("_UID={uid}"), "_SYSTEMD_USER_UNIT=init.scope".to_owned()]),
        }
        arguments.extend(messages.map(|id| format!("MESSAGE_ID={id}")));
        parse_unit_failures(&read_journal(arguments).await)
    }
}

fn parse_unit_failures(journal: &str) -> UnitFailures {
    let (mut found, mut exits) = (UnitFailures::default(), BTreeMap::new());
    for entry in journal.lines().filter_map(|line| serde_json::from_str::<Entry>(line).ok()) {
        match (entry.message_id.as_str(), entry.unit_result.as_deref()) {
            (OUT_OF_MEMORY_MESSAGE_ID, _) => drop(found.out_of_memory.insert(entry.unit)),
            (PROCESS_EXIT_MESSAGE_ID, _) => {
                let exit = match (entry.exit_code.as_deref(), entry.exit_status.as_deref()) {
                    (Some("killed"), Some("9")) | (Some("exited"), Some("137")) => {
                        UnitFailure::Killed
                    }
                    (Some("exited"), Some("127")) => UnitFailure::NotLoadable,
                    _ => UnitFailure::Other,
                };
                exits.insert(entry.unit, exit);
            }
            (_, result) => {
                let failure = match (result, exits.remove(&entry.unit)) {
                    (Some("timeout"), _) => UnitFailure::TimedOut,
                    (Some("signal" | "exit-code"), Some(exit)) => exit,
                    // systemd refuses a further start, and repeats the last result or names its limit.
                    (Some("signal" | "exit-code" | "start-limit-hit"), None) => continue,
                    _ => UnitFailure::Other,
                };
                found.last.insert(entry.unit, failure);
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns the entry of `web.service` for `oom`, for a result such as `timeout`, or for an exit such as `killed=9`.
    fn entry(word: &str) -> String {
        let mut entry = match word.split_once('=') {
            Some((code, status)) => {
                json!({"MESSAGE_ID": PROCESS_EXIT_MESSAGE_ID, "EXIT_CODE": code, "EXIT_STATUS": status})
            }
            None if word == "oom" => json!({"MESSAGE_ID": OUT_OF_MEMORY_MESSAGE_ID}),
            None => json!({"MESSAGE_ID": UNIT_FAILED_MESSAGE_ID, "UNIT_RESULT": word}),
        };
        entry["UNIT"] = "web.service".into();
        format!("{entry}\n-- no entry --\n")
    }

    #[test]
    fn the_last_failure_of_a_process_counts() {
        use UnitFailure::{Killed, NotLoadable, Other, TimedOut};
        for (words, expected) in [
            ("killed=9 signal", Some(Killed)),
            ("exited=137 exit-code", Some(Killed)),
            ("killed=11 signal", Some(Other)),
            ("killed=9 timeout", Some(TimedOut)),
            ("exited=127 exit-code exit-code start-limit-hit", Some(NotLoadable)),
            ("killed=9 signal exited=1 exit-code", Some(Other)),
            ("oom killed=9 oom-kill", Some(Other)),
            ("oom", None),
        ] {
            let found = parse_unit_failures(&words.split(' ').map(entry).collect::<String>());
            assert_eq!(found.last.get("web.service").copied(), expected, "{words}");
            assert_eq!(!found.out_of_memory.is_empty(), words.contains("oom"), "{words}");
        }
    }
}
