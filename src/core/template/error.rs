//! A mistake in a template, with its line.

/// What is wrong with a template, or with what it was given.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {mistake}")]
pub struct TemplateError {
    /// Counted from 1.
    pub line: usize,
    pub(super) mistake: Mistake,
}

/// A mistake in a template. Values are described by their kind: `a list`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Mistake {
    #[error("a comment has no end")]
    OpenComment,
    #[error("a comment does not end with */}}}}")]
    TextAfterComment,
    #[error("{{{{ without }}}}")]
    OpenAction,
    #[error("a text has no end")]
    OpenText,
    #[error("{0:?} is not known here")]
    UnknownCharacter(char),
    #[error("\\{0} is not known here")]
    UnknownEscape(char),
    #[error("{0} is no whole number")]
    InvalidNumber(String),
    #[error("nothing between {{{{ and }}}}")]
    EmptyAction,
    #[error("{0} without if, with or range")]
    OutsideBlock(&'static str),
    #[error("there is no end to this")]
    OpenBlock,
    #[error("two times else")]
    SecondElse,
    #[error("only \"else\" and \"else if\" are known here")]
    InvalidElse,
    #[error("these variables are not known here")]
    InvalidBlockVariables,
    #[error("two variables are for range only")]
    TwoVariables,
    #[error("\")\" without \"(\"")]
    UnopenedParenthesis,
    #[error("\"(\" without \")\"")]
    UnclosedParenthesis,
    #[error("{0:?} is not known in this place")]
    MisplacedSign(&'static str),
    #[error(".{0} is not known in this place")]
    MisplacedField(String),
    #[error("{0:?} is not known here")]
    UnknownFunction(String),
    #[error("a value is missing")]
    MissingValue,
    #[error("there is no variable ${0}")]
    UnknownVariable(String),
    #[error("{kind} has no field .{field}")]
    UnknownField { kind: &'static str, field: String },
    #[error("range needs a list, and this is {0}")]
    RangeNeedsList(&'static str),
    #[error("arguments are given to what is no function")]
    NotAFunction,
    #[error("{function} is given {given} arguments")]
    ArgumentCount { function: &'static str, given: usize },
    #[error("{function}: {mistake}")]
    InFunction { function: &'static str, mistake: Box<Self> },
    #[error("there is no key {0}")]
    MissingKey(String),
    #[error("pattern {0:?}: only * and ? are known here")]
    InvalidPattern(String),
    #[error("needs a text, and this is {0}")]
    NeedsText(&'static str),
    #[error("needs a list, and this is {0}")]
    NeedsList(&'static str),
    #[error("how often must be a number")]
    NeedsCount,
    #[error("needs a list and a number")]
    NeedsListAndIndex,
    #[error("{0} has no length")]
    NoLength(&'static str),
    #[error("{index} of {length} is not there")]
    OutOfRange { index: i64, length: usize },
    #[error("{0} and {1} are not compared")]
    NotComparable(&'static str, &'static str),
    #[error("nothing is given for %{0}")]
    VerbWithoutArgument(char),
    #[error("%{verb} does not go with {kind}")]
    VerbMismatch { verb: char, kind: &'static str },
    #[error("%{0} is not known here")]
    UnknownVerb(char),
    #[error("more is given than the format names")]
    ExtraArguments,
}
