//! The template parser: builds a syntax tree from the lexer's segments.

use std::iter::Peekable;

use super::{
    error::{Mistake, TemplateError},
    functions::is_function,
    lexer::{Piece, Token},
};

/// A node of a template's syntax tree. Actions carry their line number, for error messages.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Node {
    /// Literal text, which is copied to the output unchanged.
    Text(String),
    /// An action `{{ … }}` that prints the value of a pipeline.
    Print(usize, Pipeline),
    /// `{{ $name := … }}` declares a variable; with `=`, it assigns to an existing one.
    Set { line: usize, name: String, new: bool, value: Pipeline },
    /// An `{{ if … }}`, `{{ with … }}` or `{{ range … }}` block, up to its `{{ end }}`.
    Block(Block),
}

/// An `if`, `with` or `range` block, whose body is rendered once, several times or not at all.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Block {
    pub(super) line: usize,
    pub(super) kind: Kind,
    /// The variables that the block declares; `range` may declare two.
    pub(super) names: Vec<String>,
    pub(super) over: Pipeline,
    pub(super) body: Vec<Node>,
    pub(super) otherwise: Vec<Node>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    If,
    With,
    Range,
}

/// Commands separated by `|`. Each receives the result of the previous one as its last argument.
pub(super) type Pipeline = Vec<Command>;

/// One command of a pipeline: a function with its arguments, or a single value.
pub(super) type Command = Vec<Operand>;

/// A term of a command, with the chain of fields to select from it, as in `$pair.Key`.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Operand {
    pub(super) what: What,
    pub(super) fields: Vec<String>,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum What {
    Dot,
    Variable(String),
    Text(String),
    Int(i64),
    Bool(bool),
    Function(String),
    Inner(Pipeline),
}

type Pieces = Peekable<std::vec::IntoIter<Piece>>;

/// The construct that ended a list of template nodes.
enum Close {
    /// The end of the template.
    Template,
    /// An `{{end}}` action.
    End,
    /// An `{{else}}` action, with its line and the tokens after `else`, which may start with `if`.
    Else(usize, Vec<Token>),
}

pub(super) fn parse(pieces: Vec<Piece>) -> Result<Vec<Node>, TemplateError> {
    let mut pieces = pieces.into_iter().peekable();
    match nodes(&mut pieces)? {
        (nodes, Close::Template, _) => Ok(nodes),
        (_, Close::End, line) => Err(wrong(line, Mistake::OutsideBlock("end"))),
        (_, Close::Else(..), line) => Err(wrong(line, Mistake::OutsideBlock("else"))),
    }
}

fn wrong(line: usize, mistake: Mistake) -> TemplateError {
    TemplateError { line, mistake }
}

/// Parses nodes up to `{{end}}`, `{{else}}` or the end of the template. Returns them, the
/// terminator and its line.
fn nodes(pieces: &mut Pieces) -> Result<(Vec<Node>, Close, usize), TemplateError> {
    let mut found = Vec::new();
    while let Some(piece) = pieces.next() {
        let (line, mut tokens) = match piece {
            Piece::Text(text) => {
                found.push(Node::Text(text));
                continue;
            }
            Piece::Action(line, tokens) => (line, tokens),
        };
        let first = match tokens.first() {
            Some(Token::Word(word)) => word.clone(),
            Some(_) => String::new(),
            None => return Err(wrong(line, Mistake::EmptyAction)),
        };
        match first.as_str() {
            "end" if tokens.len() == 1 => return Ok((found, Close::End, line)),
            "else" => return Ok((found, Close::Else(line, tokens.split_off(1)), line)),
            "if" => found.push(block(pieces, line, Kind::If, tokens.split_off(1))?),
            "with" => found.push(block(pieces, line, Kind::With, tokens.split_off(1))?),
            "range" => found.push(block(pieces, line, Kind::Range, tokens.split_off(1))?),
            _ => found.push(simple(line, tokens)?),
        }
    }
    Ok((found, Close::Template, 0))
}

fn block(
    pieces: &mut Pieces,
    line: usize,
    kind: Kind,
    tokens: Vec<Token>,
) -> Result<Node, TemplateError> {
    let (names, new, rest) = assignment(tokens);
    if !new || names.len() > if kind == Kind::Range { 2 } else { 1 } {
        return Err(wrong(line, Mistake::InvalidBlockVariables));
    }
    let over = pipeline(line, rest)?;
    let (body, end, _) = nodes(pieces)?;
    let otherwise = match end {
        Close::End => Vec::new(),
        Close::Template => return Err(wrong(line, Mistake::OpenBlock)),
        Close::Else(at, tokens) if tokens.is_empty() => match nodes(pieces)? {
            (nodes, Close::End, _) => nodes,
            (_, Close::Else(..), _) => return Err(wrong(at, Mistake::SecondElse)),
            (_, Close::Template, _) => return Err(wrong(line, Mistake::OpenBlock)),
        },
        // An `if` and its `else if` share one `{{end}}`.
        Close::Else(at, mut tokens) => match (tokens.first(), kind) {
            (Some(Token::Word(word)), Kind::If) if word == "if" => {
                vec![block(pieces, at, Kind::If, tokens.split_off(1))?]
            }
            _ => return Err(wrong(at, Mistake::InvalidElse)),
        },
    };
    Ok(Node::Block(Block { line, kind, names, over, body, otherwise }))
}

fn simple(line: usize, tokens: Vec<Token>) -> Result<Node, TemplateError> {
    let (mut names, new, rest) = assignment(tokens);
    let value = pipeline(line, rest)?;
    match (names.pop(), names.is_empty()) {
        (None, _) => Ok(Node::Print(line, value)),
        (Some(name), true) => Ok(Node::Set { line, name, new, value }),
        (Some(_), false) => Err(wrong(line, Mistake::TwoVariables)),
    }
}

/// Splits off the variables before `:=` or `=`. Returns their names, whether they are newly
/// declared, and the remaining tokens.
fn assignment(mut tokens: Vec<Token>) -> (Vec<String>, bool, Vec<Token>) {
    let count = match tokens.as_slice() {
        [Token::Variable(_), Token::Sign(":=" | "="), ..] => 1,
        [Token::Variable(_), Token::Sign(","), Token::Variable(_), Token::Sign(":=" | "="), ..] => {
            2
        }
        _ => return (Vec::new(), true, tokens),
    };
    let rest = tokens.split_off(2 * count);
    let new = tokens.last() == Some(&Token::Sign(":="));
    let names = tokens.into_iter().filter_map(|token| match token {
        Token::Variable(name) => Some(name),
        _ => None,
    });
    (names.collect(), new, rest)
}

fn pipeline(line: usize, tokens: Vec<Token>) -> Result<Pipeline, TemplateError> {
    let mut tokens = tokens.into_iter().peekable();
    let (found, closed) = commands(&mut tokens).map_err(|mistake| wrong(line, mistake))?;
    if closed { Err(wrong(line, Mistake::UnopenedParenthesis)) } else { Ok(found) }
}

/// Parses commands up to the end of the action or a `)`. Also returns whether a `)` ended them.
fn commands(
    tokens: &mut Peekable<impl Iterator<Item = Token>>,
) -> Result<(Pipeline, bool), Mistake> {
    let (mut found, mut command) = (Vec::new(), Vec::new());
    let closed = loop {
        let what = match tokens.next() {
            None => break false,
            Some(Token::Sign(")")) => break true,
            Some(Token::Sign("|")) if !command.is_empty() => {
                found.push(std::mem::take(&mut command));
                continue;
            }
            Some(Token::Sign("(")) => match commands(&mut *tokens)? {
                (inner, true) => What::Inner(inner),
                (_, false) => return Err(Mistake::UnclosedParenthesis),
            },
            Some(Token::Sign(sign)) => return Err(Mistake::MisplacedSign(sign)),
            Some(Token::Dot) => What::Dot,
            Some(Token::Field { name, follows: false }) => {
                command.push(Operand {
                    what: What::Dot,
                    fields: [vec![name], fields(tokens)].concat(),
                });
                continue;
            }
            Some(Token::Field { name, follows: true }) => {
                return Err(Mistake::MisplacedField(name));
            }
            Some(Token::Variable(name)) => What::Variable(name),
            Some(Token::Text(text)) => What::Text(text),
            Some(Token::Int(number)) => What::Int(number),
            Some(Token::Word(word)) => match word.as_str() {
                "true" => What::Bool(true),
                "false" => What::Bool(false),
                name if is_function(name) => What::Function(word),
                _ => return Err(Mistake::UnknownFunction(word)),
            },
        };
        command.push(Operand { what, fields: fields(tokens) });
    };
    if command.is_empty() {
        return Err(Mistake::MissingValue);
    }
    found.push(command);
    Ok((found, closed))
}

fn fields(tokens: &mut Peekable<impl Iterator<Item = Token>>) -> Vec<String> {
    let mut found = Vec::new();
    while let Some(Token::Field { name, .. }) =
        tokens.next_if(|token| matches!(token, Token::Field { follows: true, .. }))
    {
        found.push(name);
    }
    found
}
