//! Parses the tokens of a Go template into text, outputs and blocks. An action is a part between
//! `{{` and `}}`. Each `at` is a position in the template in characters, for errors.

use std::collections::VecDeque;

use serde_json::Value;
use zeroize::Zeroizing;

use super::TemplateError;
use super::lex::{Kind, Token};

/// A part of a template. Each of the `branches` of `if` and `else if` is a condition with its body.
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

/// Parses the tokens of a whole template.
pub(super) fn template(tokens: Vec<Token>) -> Result<Vec<Node>, TemplateError> {
    let last_at = tokens.last().map_or(0, |token| token.at);
    let mut parser = Parser { tokens: tokens.into(), last_at, depth: 0 };
    let (nodes, closing) = parser.nodes()?;
    match closing {
        None => Ok(nodes),
        Some(Keyword { word, at }) => {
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

struct Keyword {
    word: &'static str,
    at: usize,
}

/// The `else` or `end` that has ended a list of nodes; `None` at the end of the template.
type Closing = Option<Keyword>;

type Parsed<T> = Result<T, TemplateError>;

impl Parser {
    fn next_if(&mut self, wanted: impl Fn(&Token) -> bool) -> Option<Token> {
        self.tokens.pop_front_if(|token| wanted(token))
    }

    /// Runs `parse` one level deeper. The depth has a limit, because untrusted templates must not
    /// exhaust the stack.
    fn nested<T>(&mut self, parse: fn(&mut Self) -> Parsed<T>) -> Parsed<T> {
        if self.depth == DEPTH_MAX {
            let problem = format!("more than {DEPTH_MAX} nested blocks and parentheses");
            return Err(TemplateError::new(self.position(), problem));
        }
        self.depth += 1;
        let parsed = parse(self);
        self.depth -= 1;
        parsed
    }

    /// Parses nodes up to the end of the template or an `else` or `end`, and returns this keyword.
    /// After `else`, the caller parses the rest of the action.
    fn nodes(&mut self) -> Parsed<(Vec<Node>, Closing)> {
        let mut nodes = vec![];
        while let Some(token) = self.tokens.pop_front() {
            match token.kind {
                Kind::Text(text) => nodes.push(Node::Text(text)),
                Kind::Open => match self.keyword() {
                    Some(keyword @ Keyword { word: "end" | "else", .. }) => {
                        if keyword.word == "end" {
                            self.expect_close()?;
                        }
                        return Ok((nodes, Some(keyword)));
                    }
                    Some(keyword) => nodes.push(self.opened_block(&keyword)?),
                    None => {
                        let pipeline = self.pipeline()?;
                        self.expect_close()?;
                        nodes.push(Node::Output(pipeline));
                    }
                },
                _ => return Err(TemplateError::new(token.at, "expected text or an action")),
            }
        }
        Ok((nodes, None))
    }

    /// Parses the block that a keyword opens.
    fn opened_block(&mut self, keyword: &Keyword) -> Parsed<Node> {
        let at = keyword.at;
        let with = |pipeline, body, otherwise| Node::With { pipeline, body, otherwise };
        let range = |pipeline, body, otherwise| Node::Range { pipeline, body, otherwise };
        match keyword.word {
            "if" => self.if_block(at),
            "with" => self.block(at, with),
            "range" => self.block(at, range),
            word => Err(TemplateError::new(at, format!("{{{{{word}}}}} is not supported"))),
        }
    }

    /// Consumes the next token if it is one of Go's keywords.
    fn keyword(&mut self) -> Option<Keyword> {
        const KEYWORDS: [&str; 10] = [
            "if", "else", "end", "range", "with", "define", "template", "block", "break",
            "continue",
        ];
        let Kind::Word(next) = &self.tokens.front()?.kind else { return None };
        let word = KEYWORDS.into_iter().find(|keyword| *keyword == next.as_str())?;
        self.tokens.pop_front().map(|token| Keyword { word, at: token.at })
    }

    fn if_block(&mut self, at: usize) -> Parsed<Node> {
        let mut branches = vec![];
        loop {
            let pipeline = self.pipeline()?;
            self.expect_close()?;
            let (body, closing) = self.nested(Self::nodes)?;
            branches.push((pipeline, body));
            match closing {
                None => return Err(unclosed(at, "if")),
                Some(Keyword { word: "end", .. }) => {
                    return Ok(Node::If { branches, otherwise: vec![] });
                }
                Some(_) => {
                    match self.keyword() {
                        Some(Keyword { word: "if", .. }) => continue,
                        Some(Keyword { word, at }) => {
                            let problem = format!("{{{{else {word}}}}} is not supported");
                            return Err(TemplateError::new(at, problem));
                        }
                        None => self.expect_close()?,
                    }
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
    ) -> Parsed<Node> {
        let pipeline = self.pipeline()?;
        self.expect_close()?;
        let (body, closing) = self.nested(Self::nodes)?;
        match closing {
            None => Err(unclosed(at, "range or with")),
            Some(Keyword { word: "end", .. }) => Ok(make(pipeline, body, vec![])),
            Some(_) => {
                self.expect_close()?;
                let otherwise = self.else_branch(at, "range or with")?;
                Ok(make(pipeline, body, otherwise))
            }
        }
    }

    /// Parses the nodes between `{{else}}` and `{{end}}`.
    fn else_branch(&mut self, at: usize, block: &str) -> Parsed<Vec<Node>> {
        let (nodes, closing) = self.nested(Self::nodes)?;
        match closing {
            Some(Keyword { word: "end", .. }) => Ok(nodes),
            Some(keyword) => Err(TemplateError::new(keyword.at, "a second {{else}}")),
            None => Err(unclosed(at, block)),
        }
    }

    fn pipeline(&mut self) -> Parsed<Pipeline> {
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
    fn variables(&mut self) -> Parsed<(Vec<String>, bool)> {
        use Kind::{Assign, Comma, Declare, Variable};
        let mut kinds = self.tokens.iter().map(|token| &token.kind);
        let next_kinds = [kinds.next(), kinds.next(), kinds.next(), kinds.next()];
        let (count, operator) = match next_kinds {
            [Some(Variable(_)), Some(operator @ (Declare | Assign)), ..] => (1, operator),
            [
                Some(Variable(_)),
                Some(Comma),
                Some(Variable(_)),
                Some(operator @ (Declare | Assign)),
            ] => (2, operator),
            _ => return Ok((vec![], false)),
        };
        let is_assignment = *operator == Assign;
        let at = self.position();
        // Each variable is followed by a comma or an operator.
        let name_of =
            |token: Token| if let Variable(name) = token.kind { Some(name) } else { None };
        let names: Vec<String> = self.tokens.drain(..2 * count).filter_map(name_of).collect();
        if names.iter().any(String::is_empty) {
            return Err(TemplateError::new(at, "$ alone cannot be set"));
        }
        Ok((names, is_assignment))
    }

    fn command(&mut self) -> Parsed<Command> {
        let mut operands = vec![];
        while let Some(operand) = self.operand()? {
            operands.push(operand);
        }
        if operands.is_empty() {
            return Err(TemplateError::new(self.position(), "a value is missing"));
        }
        Ok(Command { operands })
    }

    fn operand(&mut self) -> Parsed<Option<Operand>> {
        let starts_operand = |token: &Token| {
            use Kind::{Close, Open, Pipe, RightParen, Text};
            !matches!(token.kind, Text(_) | Open | Close | Pipe | RightParen)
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
                let group = self.nested(Self::pipeline)?;
                if self.next_if(|token| token.kind == Kind::RightParen).is_none() {
                    return Err(TemplateError::new(at, "\"(\" is not closed by \")\""));
                }
                OperandKind::Group(group)
            }
            // Only `,`, `:=` and `=` remain.
            _ => return Err(TemplateError::new(at, "unexpected operator")),
        };
        // In `.A.B`, the field `B` belongs to this operand. In `.A .B`, it starts the next one.
        let is_attached_field =
            |token: &Token| !token.follows_space && matches!(token.kind, Kind::Field(_));
        while let Some(Token { kind: Kind::Field(name), .. }) = self.next_if(is_attached_field) {
            fields.push(name);
        }
        Ok(Some(Operand { at, kind, fields }))
    }

    fn expect_close(&mut self) -> Parsed<()> {
        match self.tokens.pop_front() {
            Some(Token { kind: Kind::Close, .. }) => Ok(()),
            Some(token) => Err(TemplateError::new(token.at, "expected \"}}\"")),
            None => Err(TemplateError::new(self.last_at, "\"}}\" is missing")),
        }
    }

    /// The position of the next token, or else of the last one.
    fn position(&self) -> usize {
        self.tokens.front().map_or(self.last_at, |token| token.at)
    }
}

fn unclosed(at: usize, block: &str) -> TemplateError {
    TemplateError::new(at, format!("the {block} block is not closed by {{{{end}}}}"))
}
