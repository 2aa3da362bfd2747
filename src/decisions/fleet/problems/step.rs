//! The one thing that a person has to do about a problem.

use lockkeeper_conditions::condition::{Condition, Ending, Subject};
use lockkeeper_core::{
    reason::Reason,
    text::{abbreviated_list, shell_operand},
};
use serde::Serialize;

use crate::overview::Fleet;

/// The starts of the commands that a verdict's sentence may name, because only it has their arguments.
const NAMED_COMMANDS: [(&str, &str); 5] = [
    ("rebootctl allow ", "To let it be installed"),
    ("rebootctl channel renew-root", "To sign it again, before you publish it"),
    ("apt-get update --allow-releaseinfo-change", "If you trust that change"),
    ("rebootctl forget ", "To go on without that machine"),
    ("kill ", "If it hangs"),
];

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct NextStep {
    /// When and where to run `command`, or else what lockkeeper will do.
    pub advice: String,
    /// Empty if nobody has to act.
    pub command: String,
    /// The name of the page's action that does the same.
    #[serde(skip)]
    pub action: Option<&'static str>,
}

impl NextStep {
    pub(crate) fn nothing(what_follows: &str) -> Self {
        Self { advice: format!("Nothing to do: {what_follows}"), ..Self::default() }
    }

    /// `machines` are the names of those on which the command is run; none for an administrator's command.
    pub(crate) fn run(
        fleet: &Fleet,
        machines: &[&str],
        advice: &str,
        command: impl Into<String>,
    ) -> Self {
        let place = match machines {
            _ if fleet.is_standalone => String::new(),
            [] => " as an administrator".to_owned(),
            _ => format!(" on {}", abbreviated_list(machines.iter().copied(), 3)),
        };
        Self { advice: format!("{advice}, run{place}"), command: command.into(), action: None }
    }

    pub(crate) fn with_button(self, action: &'static str) -> Self {
        Self { action: Some(action), ..self }
    }

    /// Returns the step of `condition`. `text` is the sentence of the first of the `machines`.
    pub(crate) fn for_condition(
        fleet: &Fleet,
        condition: Condition,
        machines: &[&str],
        text: &Reason,
    ) -> Self {
        let (advice, command) = match condition.ending {
            Ending::Itself(what_follows) => return Self::nothing(what_follows),
            Ending::Person(advice, command) => {
                find_named_command(text).unwrap_or((advice, command.to_owned()))
            }
        };
        match condition.subject {
            Subject::Machine => Self::run(fleet, machines, advice, command),
            Subject::Fleet => Self::run(fleet, &[], advice, command),
            Subject::Channel => Self::at_publisher(advice, command),
        }
    }

    pub(crate) fn at_publisher(advice: &str, command: String) -> Self {
        Self {
            advice: format!("{advice}, run in the publisher's directory"),
            command,
            action: None,
        }
    }

    /// Returns the step for the machine `id`, which is silent or has kept its slot for too long.
    pub(crate) fn past_missing_machine(fleet: &Fleet, id: &str, name: &str) -> Self {
        let operand = shell_operand(id);
        if fleet.machines.get(id).is_some_and(|machine| machine.silent_secs.is_some()) {
            let has_successor = fleet.reporting_names().contains(name);
            let advice = if has_successor {
                format!("Another {name} reports. If that has replaced the silent one")
            } else {
                format!("Start {name}, or its agent. If it is gone for good")
            };
            return Self::run(fleet, &[], &advice, format!("rebootctl forget {operand}"))
                .with_button("forget");
        }
        let advice = format!("To go on without waiting for {name}");
        Self::run(fleet, &[], &advice, format!("rebootctl unlock {operand}")).with_button("unlock")
    }

    #[must_use]
    pub fn needs_person(&self) -> bool {
        !self.command.is_empty()
    }
}

impl std::fmt::Display for NextStep {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { advice, command, .. } = self;
        if self.needs_person() {
            write!(out, "{advice}: {command}")
        } else {
            write!(out, "{advice}.")
        }
    }
}

/// A sentence also has the words of other programs, which must not become a command.
fn find_named_command(text: &Reason) -> Option<(&'static str, String)> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b" +-._:/=".contains(&byte);
    let summary = text.summary();
    let mut quoted =
        summary.split('`').skip(1).step_by(2).filter(|command| command.bytes().all(is_plain));
    quoted.find_map(|command| {
        let (_, advice) = NAMED_COMMANDS.iter().find(|(start, _)| command.starts_with(start))?;
        Some((*advice, command.to_owned()))
    })
}
