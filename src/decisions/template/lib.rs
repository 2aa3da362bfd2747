//! A confd-compatible template engine for `rebootctl balancer`: a subset of Go's text/template,
//! with confd's functions for reading keys.
//!
//! ```text
//! text ─► lexer: tokens ─► parser: nodes ─► render(dot, keys): text
//! ```
//!
//! Anything outside the subset is an error, and is never ignored; `docs/load-balancers.md` lists
//! what is supported. A missing value is an error too, where Go prints `<no value>`, because an
//! incomplete configuration is worse than keeping the previous one.

mod error;
mod functions;
pub mod keys;
mod lexer;
mod parser;
mod printf;
mod render;
mod value;

use self::parser::TemplateNode;
pub use self::{error::TemplateError, keys::TemplateEtcdKeys, value::TemplateValue};

/// A parsed template.
#[derive(Clone, Debug, PartialEq)]
pub struct ConfdTemplate(Vec<TemplateNode>);

impl ConfdTemplate {
    /// Parses a template.
    ///
    /// # Errors
    /// Returns the first syntax error or unsupported construct.
    pub fn parse(text: &str) -> Result<Self, TemplateError> {
        parser::parse_template_segments(lexer::lex_template(text)?).map(Self)
    }

    /// Renders the template with `dot` as the value of `.`, and with `keys` for confd's functions.
    ///
    /// # Errors
    /// Fails if a key, a field or a function's argument is missing or has the wrong type.
    pub fn render(
        &self,
        dot: &TemplateValue,
        keys: &TemplateEtcdKeys,
    ) -> Result<String, TemplateError> {
        render::render_template(&self.0, dot, keys)
    }
}
