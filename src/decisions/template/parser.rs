//! The template parser: builds a syntax tree from the lexer's segments.

use std::iter::Peekable;

use super::{
    error::{TemplateError, TemplateErrorKind},
    functions::is_template_function,
    lexer::{TemplateSegment, TemplateToken},
    value::TemplateValue,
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
    Block(TemplateControlBlock),
}

/// An `if`, `with` or `range` block, whose body is rendered once, several times or not at all.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct TemplateControlBlock {
    pub(super) line: usize,
    pub(super) kind: TemplateBlockKind,
    /// The variables that the block declares; `range` may declare two.
    pub(super) variables: Vec<String>,
    pub(super) subject: Pipeline,
    pub(super) body: Vec<TemplateNode>,
    pub(super) else_body: Vec<TemplateNode>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TemplateBlockKind {
    If,
    With,
    Range,
}

/// Commands separated by `|`. Each receives the result of the previous one as its last argument.
pub(super) type Pipeline = Vec<PipelineCommand>;

/// One command of a pipeline: a function with its arguments, or a single value.
pub(super) type PipelineCommand = Vec<TemplateOperand>;

/// A term of a command, with the chain of fields to select from it, as in `$pair.Key`.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct TemplateOperand {
    pub(super) term: OperandTerm,
    pub(super) fields: Vec<String>,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum OperandTerm {
    Dot,
    Variable(String),
    Literal(TemplateValue),
    Function(String),
    Parenthesized(Pipeline),
}

type SegmentStream = std::vec::IntoIter<TemplateSegment>;

/// The construct that ended a list of template nodes.
enum TemplateNodeListEnd {
    /// The end of the template.
    EndOfTemplate,
    /// An `{{end}}` action, with its line.
    End(usize),
    /// An `{{else}}` action, with its line and the tokens after `else`, which may start with `if`.
    Else(usize, Vec<TemplateToken>),
}

pub(super) fn parse_template_segments(
    segments: Vec<TemplateSegment>,
) -> Result<Vec<TemplateNode>, TemplateError> {
    match parse_template_nodes(&mut segments.into_iter())? {
        (nodes, TemplateNodeListEnd::EndOfTemplate) => Ok(nodes),
        (_, TemplateNodeListEnd::End(line)) => {
            Err(TemplateErrorKind::OutsideBlock("end").at_line(line))
        }
        (_, TemplateNodeListEnd::Else(line, _)) => {
            Err(TemplateErrorKind::OutsideBlock("else").at_line(line))
        }
    }
}

/// Parses nodes up to `{{end}}`, `{{else}}` or the end of the template. Returns them, and the
/// terminator.
fn parse_template_nodes(
    segments: &mut SegmentStream,
) -> Result<(Vec<TemplateNode>, TemplateNodeListEnd), TemplateError> {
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
            Some(TemplateToken::Identifier(word)) => word.clone(),
            Some(_) => String::new(),
            None => return Err(TemplateErrorKind::EmptyAction.at_line(line)),
        };
        let kind = match first.as_str() {
            "end" if tokens.len() == 1 => return Ok((found, TemplateNodeListEnd::End(line))),
            "else" => return Ok((found, TemplateNodeListEnd::Else(line, tokens.split_off(1)))),
            "if" => TemplateBlockKind::If,
            "with" => TemplateBlockKind::With,
            "range" => TemplateBlockKind::Range,
            _ => {
                found.push(parse_simple_action(line, tokens)?);
                continue;
            }
        };
        found.push(parse_template_block(segments, line, kind, tokens.split_off(1))?);
    }
    Ok((found, TemplateNodeListEnd::EndOfTemplate))
}

fn parse_template_block(
    segments: &mut SegmentStream,
    line: usize,
    kind: TemplateBlockKind,
    tokens: Vec<TemplateToken>,
) -> Result<TemplateNode, TemplateError> {
    let (variables, declares, rest) = split_variable_assignment(tokens);
    if !declares || variables.len() > if kind == TemplateBlockKind::Range { 2 } else { 1 } {
        return Err(TemplateErrorKind::InvalidBlockVariables.at_line(line));
    }
    let subject = parse_template_pipeline(line, rest)?;
    let (body, end) = parse_template_nodes(segments)?;
    let unclosed = TemplateErrorKind::UnclosedBlock.at_line(line);
    let else_body = match end {
        TemplateNodeListEnd::End(_) => Vec::new(),
        TemplateNodeListEnd::EndOfTemplate => return Err(unclosed),
        TemplateNodeListEnd::Else(at, mut tokens) => match (tokens.first(), kind) {
            (None, _) => match parse_template_nodes(segments)? {
                (nodes, TemplateNodeListEnd::End(_)) => nodes,
                (_, TemplateNodeListEnd::Else(..)) => {
                    return Err(TemplateErrorKind::SecondElse.at_line(at));
                }
                (_, TemplateNodeListEnd::EndOfTemplate) => return Err(unclosed),
            },
            // An `if` and its `else if` share one `{{end}}`.
            (Some(TemplateToken::Identifier(word)), TemplateBlockKind::If) if word == "if" => {
                vec![parse_template_block(segments, at, kind, tokens.split_off(1))?]
            }
            _ => return Err(TemplateErrorKind::InvalidElse.at_line(at)),
        },
    };
    let block = TemplateControlBlock { line, kind, variables, subject, body, else_body };
    Ok(TemplateNode::Block(block))
}

fn parse_simple_action(
    line: usize,
    tokens: Vec<TemplateToken>,
) -> Result<TemplateNode, TemplateError> {
    let (mut names, new, rest) = split_variable_assignment(tokens);
    let value = parse_template_pipeline(line, rest)?;
    match (names.pop(), names.is_empty()) {
        (None, _) => Ok(TemplateNode::Print(line, value)),
        (Some(name), true) => Ok(TemplateNode::Assign { line, name, declares: new, value }),
        (Some(_), false) => Err(TemplateErrorKind::TwoVariables.at_line(line)),
    }
}

/// Splits off the variables before `:=` or `=`. Returns their names, whether they are newly
/// declared, and the remaining tokens.
fn split_variable_assignment(
    mut tokens: Vec<TemplateToken>,
) -> (Vec<String>, bool, Vec<TemplateToken>) {
    let count = match tokens.as_slice() {
        [TemplateToken::Variable(_), TemplateToken::Punctuation(":=" | "="), ..] => 1,
        [
            TemplateToken::Variable(_),
            TemplateToken::Punctuation(","),
            TemplateToken::Variable(_),
            TemplateToken::Punctuation(":=" | "="),
            ..,
        ] => 2,
        _ => return (Vec::new(), true, tokens),
    };
    let rest = tokens.split_off(2 * count);
    let new = tokens.last() == Some(&TemplateToken::Punctuation(":="));
    let names = tokens.into_iter().filter_map(|token| match token {
        TemplateToken::Variable(name) => Some(name),
        _ => None,
    });
    (names.collect(), new, rest)
}

fn parse_template_pipeline(
    line: usize,
    tokens: Vec<TemplateToken>,
) -> Result<Pipeline, TemplateError> {
    let mut tokens = tokens.into_iter().peekable();
    let (found, closed) =
        parse_pipeline_commands(&mut tokens).map_err(|mistake| mistake.at_line(line))?;
    if closed { Err(TemplateErrorKind::UnopenedParenthesis.at_line(line)) } else { Ok(found) }
}

/// Parses the `|`-separated commands of a template pipeline, up to the closing `}}` or a `)`. Also
/// returns whether a `)` ended them.
fn parse_pipeline_commands(
    tokens: &mut Peekable<impl Iterator<Item = TemplateToken>>,
) -> Result<(Pipeline, bool), TemplateErrorKind> {
    let (mut found, mut command) = (Vec::new(), Vec::new());
    let closed = loop {
        let term = match tokens.next() {
            None => break false,
            Some(TemplateToken::Punctuation(")")) => break true,
            Some(TemplateToken::Punctuation("|")) if !command.is_empty() => {
                found.push(std::mem::take(&mut command));
                continue;
            }
            Some(TemplateToken::Punctuation("(")) => match parse_pipeline_commands(&mut *tokens)? {
                (inner, true) => OperandTerm::Parenthesized(inner),
                (_, false) => return Err(TemplateErrorKind::UnclosedParenthesis),
            },
            Some(TemplateToken::Punctuation(sign)) => {
                return Err(TemplateErrorKind::UnexpectedPunctuation(sign));
            }
            Some(TemplateToken::Dot) => OperandTerm::Dot,
            Some(TemplateToken::Field { name, is_chained: false }) => {
                command.push(TemplateOperand {
                    term: OperandTerm::Dot,
                    fields: [vec![name], parse_field_chain(tokens)].concat(),
                });
                continue;
            }
            Some(TemplateToken::Field { name, is_chained: true }) => {
                return Err(TemplateErrorKind::MisplacedField(name));
            }
            Some(TemplateToken::Variable(name)) => OperandTerm::Variable(name),
            Some(TemplateToken::Text(text)) => OperandTerm::Literal(TemplateValue::Text(text)),
            Some(TemplateToken::Int(number)) => OperandTerm::Literal(TemplateValue::Int(number)),
            Some(TemplateToken::Identifier(word)) => match word.as_str() {
                "true" => OperandTerm::Literal(TemplateValue::Bool(true)),
                "false" => OperandTerm::Literal(TemplateValue::Bool(false)),
                name if is_template_function(name) => OperandTerm::Function(word),
                _ => return Err(TemplateErrorKind::UnknownFunction(word)),
            },
        };
        command.push(TemplateOperand { term, fields: parse_field_chain(tokens) });
    };
    if command.is_empty() {
        return Err(TemplateErrorKind::MissingValue);
    }
    found.push(command);
    Ok((found, closed))
}

fn parse_field_chain(tokens: &mut Peekable<impl Iterator<Item = TemplateToken>>) -> Vec<String> {
    let mut found = Vec::new();
    while let Some(TemplateToken::Field { name, .. }) =
        tokens.next_if(|token| matches!(token, TemplateToken::Field { is_chained: true, .. }))
    {
        found.push(name);
    }
    found
}
