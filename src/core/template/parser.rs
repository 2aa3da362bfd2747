//! The template parser: builds a syntax tree from the lexer's segments.

use std::iter::Peekable;

use super::{
    error::{TemplateError, TemplateErrorKind},
    functions::is_function,
    lexer::{TemplateSegment, Token},
};

/// A node of a template's syntax tree. Actions carry their line number, for error messages.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum TemplateNode {
    /// Literal text, which is copied to the output unchanged.
    Text(String),
    /// An action `{{ … }}` that prints the value of a pipeline.
    Print(usize, Pipeline),
    /// `{{ $name := … }}` declares a variable; with `=`, it assigns to an existing one.
    Assign { line: usize, name: String, declares: bool, value: Pipeline },
    /// An `{{ if … }}`, `{{ with … }}` or `{{ range … }}` block, up to its `{{ end }}`.
    Block(ControlBlock),
}

/// An `if`, `with` or `range` block, whose body is rendered once, several times or not at all.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct ControlBlock {
    pub(super) line: usize,
    pub(super) kind: ControlBlockKind,
    /// The variables that the block declares; `range` may declare two.
    pub(super) variables: Vec<String>,
    pub(super) subject: Pipeline,
    pub(super) body: Vec<TemplateNode>,
    pub(super) else_body: Vec<TemplateNode>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ControlBlockKind {
    If,
    With,
    Range,
}

/// Commands separated by `|`. Each receives the result of the previous one as its last argument.
pub(super) type Pipeline = Vec<PipelineCommand>;

/// One command of a pipeline: a function with its arguments, or a single value.
pub(super) type PipelineCommand = Vec<Operand>;

/// A term of a command, with the chain of fields to select from it, as in `$pair.Key`.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Operand {
    pub(super) term: OperandTerm,
    pub(super) fields: Vec<String>,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum OperandTerm {
    Dot,
    Variable(String),
    Text(String),
    Int(i64),
    Bool(bool),
    Function(String),
    Parenthesized(Pipeline),
}

type SegmentStream = Peekable<std::vec::IntoIter<TemplateSegment>>;

/// The construct that ended a list of template nodes.
enum NodeListEnd {
    /// The end of the template.
    EndOfTemplate,
    /// An `{{end}}` action.
    End,
    /// An `{{else}}` action, with its line and the tokens after `else`, which may start with `if`.
    Else(usize, Vec<Token>),
}

pub(super) fn parse(segments: Vec<TemplateSegment>) -> Result<Vec<TemplateNode>, TemplateError> {
    let mut segments = segments.into_iter().peekable();
    match parse_nodes(&mut segments)? {
        (nodes, NodeListEnd::EndOfTemplate, _) => Ok(nodes),
        (_, NodeListEnd::End, line) => {
            Err(error_at_line(line, TemplateErrorKind::OutsideBlock("end")))
        }
        (_, NodeListEnd::Else(..), line) => {
            Err(error_at_line(line, TemplateErrorKind::OutsideBlock("else")))
        }
    }
}

fn error_at_line(line: usize, mistake: TemplateErrorKind) -> TemplateError {
    TemplateError { line, kind: mistake }
}

/// Parses nodes up to `{{end}}`, `{{else}}` or the end of the template. Returns them, the
/// terminator and its line.
fn parse_nodes(
    segments: &mut SegmentStream,
) -> Result<(Vec<TemplateNode>, NodeListEnd, usize), TemplateError> {
    let mut found = Vec::new();
    while let Some(segment) = segments.next() {
        let (line, mut tokens) = match segment {
            TemplateSegment::Text(text) => {
                found.push(TemplateNode::Text(text));
                continue;
            }
            TemplateSegment::Action(line, tokens) => (line, tokens),
        };
        let first = match tokens.first() {
            Some(Token::Identifier(word)) => word.clone(),
            Some(_) => String::new(),
            None => return Err(error_at_line(line, TemplateErrorKind::EmptyAction)),
        };
        match first.as_str() {
            "end" if tokens.len() == 1 => return Ok((found, NodeListEnd::End, line)),
            "else" => return Ok((found, NodeListEnd::Else(line, tokens.split_off(1)), line)),
            "if" => {
                found.push(parse_block(segments, line, ControlBlockKind::If, tokens.split_off(1))?);
            }
            "with" => found.push(parse_block(
                segments,
                line,
                ControlBlockKind::With,
                tokens.split_off(1),
            )?),
            "range" => found.push(parse_block(
                segments,
                line,
                ControlBlockKind::Range,
                tokens.split_off(1),
            )?),
            _ => found.push(parse_simple_action(line, tokens)?),
        }
    }
    Ok((found, NodeListEnd::EndOfTemplate, 0))
}

fn parse_block(
    segments: &mut SegmentStream,
    line: usize,
    kind: ControlBlockKind,
    tokens: Vec<Token>,
) -> Result<TemplateNode, TemplateError> {
    let (names, new, rest) = split_assignment(tokens);
    if !new || names.len() > if kind == ControlBlockKind::Range { 2 } else { 1 } {
        return Err(error_at_line(line, TemplateErrorKind::InvalidBlockVariables));
    }
    let over = parse_pipeline(line, rest)?;
    let (body, end, _) = parse_nodes(segments)?;
    let otherwise = match end {
        NodeListEnd::End => Vec::new(),
        NodeListEnd::EndOfTemplate => {
            return Err(error_at_line(line, TemplateErrorKind::UnclosedBlock));
        }
        NodeListEnd::Else(at, tokens) if tokens.is_empty() => match parse_nodes(segments)? {
            (nodes, NodeListEnd::End, _) => nodes,
            (_, NodeListEnd::Else(..), _) => {
                return Err(error_at_line(at, TemplateErrorKind::SecondElse));
            }
            (_, NodeListEnd::EndOfTemplate, _) => {
                return Err(error_at_line(line, TemplateErrorKind::UnclosedBlock));
            }
        },
        // An `if` and its `else if` share one `{{end}}`.
        NodeListEnd::Else(at, mut tokens) => match (tokens.first(), kind) {
            (Some(Token::Identifier(word)), ControlBlockKind::If) if word == "if" => {
                vec![parse_block(segments, at, ControlBlockKind::If, tokens.split_off(1))?]
            }
            _ => return Err(error_at_line(at, TemplateErrorKind::InvalidElse)),
        },
    };
    Ok(TemplateNode::Block(ControlBlock {
        line,
        kind,
        variables: names,
        subject: over,
        body,
        else_body: otherwise,
    }))
}

fn parse_simple_action(line: usize, tokens: Vec<Token>) -> Result<TemplateNode, TemplateError> {
    let (mut names, new, rest) = split_assignment(tokens);
    let value = parse_pipeline(line, rest)?;
    match (names.pop(), names.is_empty()) {
        (None, _) => Ok(TemplateNode::Print(line, value)),
        (Some(name), true) => Ok(TemplateNode::Assign { line, name, declares: new, value }),
        (Some(_), false) => Err(error_at_line(line, TemplateErrorKind::TwoVariables)),
    }
}

/// Splits off the variables before `:=` or `=`. Returns their names, whether they are newly
/// declared, and the remaining tokens.
fn split_assignment(mut tokens: Vec<Token>) -> (Vec<String>, bool, Vec<Token>) {
    let count = match tokens.as_slice() {
        [Token::Variable(_), Token::Punctuation(":=" | "="), ..] => 1,
        [
            Token::Variable(_),
            Token::Punctuation(","),
            Token::Variable(_),
            Token::Punctuation(":=" | "="),
            ..,
        ] => 2,
        _ => return (Vec::new(), true, tokens),
    };
    let rest = tokens.split_off(2 * count);
    let new = tokens.last() == Some(&Token::Punctuation(":="));
    let names = tokens.into_iter().filter_map(|token| match token {
        Token::Variable(name) => Some(name),
        _ => None,
    });
    (names.collect(), new, rest)
}

fn parse_pipeline(line: usize, tokens: Vec<Token>) -> Result<Pipeline, TemplateError> {
    let mut tokens = tokens.into_iter().peekable();
    let (found, closed) =
        parse_commands(&mut tokens).map_err(|mistake| error_at_line(line, mistake))?;
    if closed {
        Err(error_at_line(line, TemplateErrorKind::UnopenedParenthesis))
    } else {
        Ok(found)
    }
}

/// Parses commands up to the end of the action or a `)`. Also returns whether a `)` ended them.
fn parse_commands(
    tokens: &mut Peekable<impl Iterator<Item = Token>>,
) -> Result<(Pipeline, bool), TemplateErrorKind> {
    let (mut found, mut command) = (Vec::new(), Vec::new());
    let closed = loop {
        let term = match tokens.next() {
            None => break false,
            Some(Token::Punctuation(")")) => break true,
            Some(Token::Punctuation("|")) if !command.is_empty() => {
                found.push(std::mem::take(&mut command));
                continue;
            }
            Some(Token::Punctuation("(")) => match parse_commands(&mut *tokens)? {
                (inner, true) => OperandTerm::Parenthesized(inner),
                (_, false) => return Err(TemplateErrorKind::UnclosedParenthesis),
            },
            Some(Token::Punctuation(sign)) => {
                return Err(TemplateErrorKind::UnexpectedPunctuation(sign));
            }
            Some(Token::Dot) => OperandTerm::Dot,
            Some(Token::Field { name, is_chained: false }) => {
                command.push(Operand {
                    term: OperandTerm::Dot,
                    fields: [vec![name], parse_field_chain(tokens)].concat(),
                });
                continue;
            }
            Some(Token::Field { name, is_chained: true }) => {
                return Err(TemplateErrorKind::MisplacedField(name));
            }
            Some(Token::Variable(name)) => OperandTerm::Variable(name),
            Some(Token::Text(text)) => OperandTerm::Text(text),
            Some(Token::Int(number)) => OperandTerm::Int(number),
            Some(Token::Identifier(word)) => match word.as_str() {
                "true" => OperandTerm::Bool(true),
                "false" => OperandTerm::Bool(false),
                name if is_function(name) => OperandTerm::Function(word),
                _ => return Err(TemplateErrorKind::UnknownFunction(word)),
            },
        };
        command.push(Operand { term, fields: parse_field_chain(tokens) });
    };
    if command.is_empty() {
        return Err(TemplateErrorKind::MissingValue);
    }
    found.push(command);
    Ok((found, closed))
}

fn parse_field_chain(tokens: &mut Peekable<impl Iterator<Item = Token>>) -> Vec<String> {
    let mut found = Vec::new();
    while let Some(Token::Field { name, .. }) =
        tokens.next_if(|token| matches!(token, Token::Field { is_chained: true, .. }))
    {
        found.push(name);
    }
    found
}
