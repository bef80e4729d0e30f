//! Parses the tokens of a Go template into text, outputs and blocks. An action is a part between
//! `{{` and `}}`. Each `at` is a position in the template in characters, for errors.

use std::collections::VecDeque;

use serde_json::Value;
use zeroize::Zeroizing;

use super::TemplateError;
use super::lex::{Kind, Token};

#[derive(Clone, Debug)]
pub(super) enum Node {
    Text(Zeroizing<String>),
    Output(Pipeline),
    If { branches: Vec<(Pipeline, Vec<Node>)>, otherwise: Vec<Node> },
    With { pipeline: Pipeline, body: Vec<Node>, otherwise: Vec<Node> },
    Range { pipeline: Pipeline, body: Vec<Node>, otherwise: Vec<Node> },
}

/// `$x := .A | upper`: the result of each command is the last argument of the next one.
#[derive(Clone, Debug)]
pub(super) struct Pipeline {
    pub(super) at: usize,
    /// Variables to set. Only `range` can set two.
    pub(super) variables: Vec<String>,
    /// Whether existing variables are assigned (`=`) instead of new ones declared (`:=`).
    pub(super) is_assignment: bool,
    pub(super) commands: Vec<Command>,
}

/// An operand, or a function and its arguments.
#[derive(Clone, Debug)]
pub(super) struct Command {
    pub(super) operands: Vec<Operand>,
}

#[derive(Clone, Debug)]
pub(super) struct Operand {
    pub(super) at: usize,
    pub(super) kind: OperandKind,
    /// Fields to access, in this order.
    pub(super) fields: Vec<String>,
}

#[derive(Clone, Debug)]
pub(super) enum OperandKind {
    /// `.`, the current value.
    Dot,
    Variable(String),
    Literal(Value),
    Function(String),
    /// A pipeline in parentheses.
    Group(Pipeline),
}

/// Maximum number of nested blocks and parentheses.
const DEPTH_MAX: usize = 100;

pub(super) fn template(tokens: Vec<Token>) -> Result<Vec<Node>, TemplateError> {
    let last_at = tokens.last().map_or(0, |token| token.at);
    let mut parser = Parser { tokens: tokens.into(), last_at, depth: 0 };
    let (nodes, closing) = parser.nodes()?;
    match closing {
        None => Ok(nodes),
        Some((word, at)) => {
            Err(TemplateError::new(at, format!("{{{{{word}}}}} does not belong to any block")))
        }
    }
}

struct Parser {
    tokens: VecDeque<Token>,
    /// Position of the last token, for errors at the end of the template.
    last_at: usize,
    /// Number of open blocks and parentheses.
    depth: usize,
}

/// The keyword `else` or `end` that has ended a list of nodes, with its position; `None` at the end
/// of the template.
type Closing = Option<(String, usize)>;

impl Parser {
    fn next_if(&mut self, wanted: impl Fn(&Token) -> bool) -> Option<Token> {
        self.tokens.pop_front_if(|token| wanted(token))
    }

    /// Limits the recursion, because untrusted templates must not exhaust the stack.
    fn enter_nesting(&mut self) -> Result<(), TemplateError> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            let problem = format!("more than {DEPTH_MAX} nested blocks and parentheses");
            return Err(TemplateError::new(self.position(), problem));
        }
        Ok(())
    }

    /// Parses nodes up to the end of the template or an `else` or `end`, and returns this keyword.
    /// After `else`, the caller parses the rest of the action.
    fn nodes(&mut self) -> Result<(Vec<Node>, Closing), TemplateError> {
        let mut nodes = vec![];
        while let Some(token) = self.tokens.pop_front() {
            match token.kind {
                Kind::Text(text) => nodes.push(Node::Text(text)),
                Kind::Open => match self.keyword() {
                    Some((word, at)) => match word.as_str() {
                        "end" => {
                            self.expect_close()?;
                            return Ok((nodes, Some((word, at))));
                        }
                        "else" => return Ok((nodes, Some((word, at)))),
                        "if" => nodes.push(self.if_block(at)?),
                        "with" => nodes.push(self.block(at, |pipeline, body, otherwise| {
                            Node::With { pipeline, body, otherwise }
                        })?),
                        "range" => nodes.push(self.block(at, |pipeline, body, otherwise| {
                            Node::Range { pipeline, body, otherwise }
                        })?),
                        _ => {
                            let problem = format!("{{{{{word}}}}} is not supported");
                            return Err(TemplateError::new(at, problem));
                        }
                    },
                    None => {
                        let pipeline = self.pipeline()?;
                        self.expect_close()?;
                        nodes.push(Node::Output(pipeline));
                    }
                },
                _ => {
                    return Err(TemplateError::new(token.at, "expected text or an action"));
                }
            }
        }
        Ok((nodes, None))
    }

    fn block_nodes(&mut self) -> Result<(Vec<Node>, Closing), TemplateError> {
        self.enter_nesting()?;
        let nodes = self.nodes()?;
        self.depth -= 1;
        Ok(nodes)
    }

    /// Consumes the next token if it is one of Go's keywords, and returns it with its position.
    fn keyword(&mut self) -> Option<(String, usize)> {
        const KEYWORDS: [&str; 10] = [
            "if", "else", "end", "range", "with", "define", "template", "block", "break",
            "continue",
        ];
        let token = self.next_if(
            |token| matches!(&token.kind, Kind::Word(word) if KEYWORDS.contains(&word.as_str())),
        )?;
        match token.kind {
            Kind::Word(word) => Some((word, token.at)),
            _ => None,
        }
    }

    fn if_block(&mut self, at: usize) -> Result<Node, TemplateError> {
        let mut branches = vec![];
        loop {
            let pipeline = self.pipeline()?;
            self.expect_close()?;
            let (body, closing) = self.block_nodes()?;
            branches.push((pipeline, body));
            match closing {
                None => return Err(unclosed(at, "if")),
                Some((word, _)) if word == "end" => {
                    return Ok(Node::If { branches, otherwise: vec![] });
                }
                Some(_else) => {
                    if matches!(self.keyword(), Some((word, _)) if word == "if") {
                        continue;
                    }
                    self.expect_close()?;
                    let otherwise = self.else_branch(at, "if")?;
                    return Ok(Node::If { branches, otherwise });
                }
            }
        }
    }

    /// Parses the rest of a `range` or `with` block, from which `make` builds the node.
    fn block(
        &mut self,
        at: usize,
        make: impl Fn(Pipeline, Vec<Node>, Vec<Node>) -> Node,
    ) -> Result<Node, TemplateError> {
        let pipeline = self.pipeline()?;
        self.expect_close()?;
        let (body, closing) = self.block_nodes()?;
        match closing {
            None => Err(unclosed(at, "range or with")),
            Some((word, _)) if word == "end" => Ok(make(pipeline, body, vec![])),
            Some(_else) => {
                self.expect_close()?;
                let otherwise = self.else_branch(at, "range or with")?;
                Ok(make(pipeline, body, otherwise))
            }
        }
    }

    /// Parses the nodes between `{{else}}` and `{{end}}`.
    fn else_branch(&mut self, at: usize, block: &str) -> Result<Vec<Node>, TemplateError> {
        let (nodes, closing) = self.block_nodes()?;
        match closing {
            Some((word, _)) if word == "end" => Ok(nodes),
            Some((_, at)) => Err(TemplateError::new(at, "a second {{else}}")),
            None => Err(unclosed(at, block)),
        }
    }

    fn pipeline(&mut self) -> Result<Pipeline, TemplateError> {
        let at = self.position();
        let (variables, is_assignment) = self.variables()?;
        let mut commands = vec![self.command()?];
        while self.next_if(|token| token.kind == Kind::Pipe).is_some() {
            commands.push(self.command()?);
        }
        Ok(Pipeline { at, variables, is_assignment, commands })
    }

    /// Parses `$x :=`, `$x =` or `$i, $x :=` at the start of a pipeline. Returns the names, and
    /// whether the operator is `=`.
    fn variables(&mut self) -> Result<(Vec<String>, bool), TemplateError> {
        use Kind::{Assign, Comma, Declare, Variable};
        let mut kinds = self.tokens.iter().map(|token| &token.kind);
        let ahead = [kinds.next(), kinds.next(), kinds.next(), kinds.next()];
        let (count, operator) = match ahead {
            [Some(Variable(_)), Some(operator @ (Declare | Assign)), ..] => (1, operator),
            [
                Some(Variable(_)),
                Some(Comma),
                Some(Variable(_)),
                Some(last @ (Declare | Assign)),
            ] => (2, last),
            _ => return Ok((vec![], false)),
        };
        let is_assignment = *operator == Assign;
        let at = self.position();
        // Each variable is followed by a comma or an operator.
        let names: Vec<String> = self
            .tokens
            .drain(..2 * count)
            .filter_map(|token| match token.kind {
                Variable(name) => Some(name),
                _ => None,
            })
            .collect();
        if names.iter().any(String::is_empty) {
            return Err(TemplateError::new(at, "$ alone cannot be set"));
        }
        Ok((names, is_assignment))
    }

    fn command(&mut self) -> Result<Command, TemplateError> {
        let mut operands = vec![];
        while let Some(operand) = self.operand()? {
            operands.push(operand);
        }
        if operands.is_empty() {
            return Err(TemplateError::new(self.position(), "a value is missing"));
        }
        Ok(Command { operands })
    }

    fn operand(&mut self) -> Result<Option<Operand>, TemplateError> {
        let starts_operand = |token: &Token| {
            !matches!(
                token.kind,
                Kind::Text(_) | Kind::Open | Kind::Close | Kind::Pipe | Kind::RightParen
            )
        };
        let Some(Token { kind, at, .. }) = self.next_if(starts_operand) else { return Ok(None) };
        let mut fields = vec![];
        let kind = match kind {
            Kind::Dot => OperandKind::Dot,
            Kind::Field(name) => {
                fields.push(name);
                OperandKind::Dot
            }
            Kind::Variable(name) => OperandKind::Variable(name),
            Kind::String(text) => OperandKind::Literal(Value::String(text)),
            Kind::Number(number) => OperandKind::Literal(Value::Number(number)),
            Kind::Word(word) => match word.as_str() {
                "true" => OperandKind::Literal(Value::Bool(true)),
                "false" => OperandKind::Literal(Value::Bool(false)),
                "nil" => OperandKind::Literal(Value::Null),
                _ => OperandKind::Function(word),
            },
            Kind::LeftParen => {
                self.enter_nesting()?;
                let group = self.pipeline()?;
                self.depth -= 1;
                if self.next_if(|token| token.kind == Kind::RightParen).is_none() {
                    return Err(TemplateError::new(at, "\"(\" is not closed by \")\""));
                }
                OperandKind::Group(group)
            }
            Kind::Comma | Kind::Declare | Kind::Assign => {
                return Err(TemplateError::new(at, "unexpected operator"));
            }
            Kind::Text(_) | Kind::Open | Kind::Close | Kind::Pipe | Kind::RightParen => {
                return Ok(None);
            }
        };
        let chained = |token: &Token| !token.follows_space && matches!(token.kind, Kind::Field(_));
        while let Some(Token { kind: Kind::Field(name), .. }) = self.next_if(chained) {
            fields.push(name);
        }
        Ok(Some(Operand { at, kind, fields }))
    }

    fn expect_close(&mut self) -> Result<(), TemplateError> {
        match self.tokens.pop_front() {
            Some(Token { kind: Kind::Close, .. }) => Ok(()),
            Some(token) => Err(TemplateError::new(token.at, "expected \"}}\"")),
            None => Err(TemplateError::new(self.last_at, "\"}}\" is missing")),
        }
    }

    fn position(&mut self) -> usize {
        self.tokens.front().map_or(self.last_at, |token| token.at)
    }
}

fn unclosed(at: usize, block: &str) -> TemplateError {
    TemplateError::new(at, format!("the {block} block is not closed by {{{{end}}}}"))
}
