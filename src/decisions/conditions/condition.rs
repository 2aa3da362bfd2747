//! The columns of the table of conditions.

/// How soon a condition is shown, and how soon it is bad.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    Normal,
    /// It keeps no update from being installed, but `doctor` mentions it.
    Note,
    /// A wait that usually ends by itself.
    Transient,
    /// A check that often fails for a while. Its message is that of the problem `unchecked`.
    Lapse,
    /// The same, but meanwhile the machine would seem up to date.
    Gap,
    /// A fault that may clear by itself.
    Warning,
    /// It will stop updates later.
    Notice,
    /// It keeps a fix back.
    Risk,
    /// Updates are stuck until a person acts.
    Stuck,
    /// The same, and there is no time to lose.
    Urgent,
}

/// After how many minutes a condition is listed, causes a message, and is trouble for `doctor`. `None` is never.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delays {
    pub listed: Option<u16>,
    pub message: Option<u16>,
    pub trouble: Option<u16>,
}

impl Level {
    #[must_use]
    pub const fn delays(self) -> Delays {
        let (now, day) = (Some(0), Some(24 * 60));
        let (listed, message, trouble) = match self {
            Self::Normal | Self::Note => (None, None, None),
            Self::Transient => (day, day, day),
            Self::Lapse => (day, None, day),
            Self::Gap => (now, None, day),
            Self::Warning => (now, day, day),
            Self::Notice => (now, now, None),
            Self::Risk => (now, now, day),
            Self::Stuck => (now, Some(30), now),
            Self::Urgent => (now, now, now),
        };
        Delays { listed, message, trouble }
    }
}

/// The subject of a condition, which decides where its command is run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    Machine,
    Fleet,
    Channel,
}

/// Who can end a condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// Has what lockkeeper will do.
    Itself(&'static str),
    /// Has the words before "run", and the command.
    Person(&'static str, &'static str),
}

/// A claim that is false for a machine with the condition. Each also rules out "patched".
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claim {
    Patched,
    /// The verdict `up-to-date`.
    UpToDate,
    /// That the numbers of its pending updates are complete.
    Counted,
}

/// The work that waits while a machine has the condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// The next cycle, whatever it is for.
    Cycle,
    /// Some updates, which are kept back.
    Updates,
    /// A fix that needs a reboot.
    Reboot,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Condition {
    pub level: Level,
    /// A few words for a heading or a table.
    pub label: &'static str,
    pub subject: Subject,
    pub ending: Ending,
    pub rules_out: &'static [Claim],
    /// It often follows from another condition of the same machine, and is then told as a part of that.
    pub may_follow: bool,
    /// It explains why this work is overdue.
    pub holds_up: Option<Work>,
}

/// The advice of a condition whose text says what to repair.
pub const AFTER_REPAIR: &str = "Once that is repaired";

impl Condition {
    pub(crate) const fn new(level: Level, label: &'static str) -> Self {
        let ending = Ending::Person(AFTER_REPAIR, "rebootctl check");
        Self {
            level,
            label,
            subject: Subject::Machine,
            ending,
            rules_out: &[],
            may_follow: false,
            holds_up: None,
        }
    }

    /// Returns the label as the start of a headline.
    #[must_use]
    pub fn title(&self) -> String {
        let (first, rest) = self.label.split_at(1);
        first.to_uppercase() + rest
    }

    pub(crate) const fn run(self, advice: &'static str, command: &'static str) -> Self {
        Self { ending: Ending::Person(advice, command), ..self }
    }

    pub(crate) const fn ends(self, how: &'static str) -> Self {
        Self { ending: Ending::Itself(how), ..self }
    }

    pub(crate) const fn about(self, subject: Subject) -> Self {
        Self { subject, ..self }
    }

    pub(crate) const fn not(self, rules_out: &'static [Claim]) -> Self {
        Self { rules_out, ..self }
    }

    pub(crate) const fn holding(self, work: Work) -> Self {
        Self { holds_up: Some(work), ..self }
    }

    pub(crate) const fn following(self) -> Self {
        Self { may_follow: true, ..self }
    }
}
