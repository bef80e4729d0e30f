//! Splits a Go template into text and the tokens of its actions, the parts between `{{` and `}}`.

use zeroize::Zeroizing;

use super::TemplateError;

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Token {
    pub(super) kind: Kind,
    /// Position in characters.
    pub(super) at: usize,
    /// True after a space, which distinguishes `.A .B` from `.A.B`.
    pub(super) follows_space: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Kind {
    /// Wiped from memory, because templates can contain secrets.
    Text(Zeroizing<String>),
    /// `{{` and `}}`.
    Open,
    Close,
    Dot,
    /// `.Name`
    Field(String),
    /// `$` or `$name`
    Variable(String),
    /// A keyword, a function name, `true`, `false` or `nil`.
    Word(String),
    String(String),
    Number(serde_json::Number),
    Pipe,
    Comma,
    /// `:=`
    Declare,
    Assign,
    LeftParen,
    RightParen,
}

pub(super) fn tokens(text: &str) -> Result<Vec<Token>, TemplateError> {
    // Allocated with the final size, because growing would leave copies of secrets in memory.
    let mut chars = Zeroizing::new(Vec::with_capacity(text.len()));
    chars.extend(text.chars());
    let mut lexer = Lexer { chars, at: 0, tokens: vec![] };
    lexer.run()?;
    Ok(lexer.tokens)
}

struct Lexer {
    chars: Zeroizing<Vec<char>>,
    /// Index of the next character.
    at: usize,
    tokens: Vec<Token>,
}

impl Lexer {
    fn run(&mut self) -> Result<(), TemplateError> {
        // `{{- ` trims the white space before an action, and ` -}}` the white space after it.
        let mut trim_start = false;
        while self.at < self.chars.len() {
            let start = self.at;
            while self.at < self.chars.len() && !self.looking_at("{{") {
                self.at += 1;
            }
            let is_last_text = self.at == self.chars.len();
            let trim_end = !is_last_text
                && self.looking_at("{{-")
                && self.peek(3).is_some_and(char::is_whitespace);
            let mut chars = &self.chars[start..self.at];
            while trim_start
                && let [c, rest @ ..] = chars
                && c.is_whitespace()
            {
                chars = rest;
            }
            while trim_end
                && let [rest @ .., c] = chars
                && c.is_whitespace()
            {
                chars = rest;
            }
            if !chars.is_empty() {
                let length = chars.iter().map(|c| c.len_utf8()).sum();
                let mut text = Zeroizing::new(String::with_capacity(length));
                text.extend(chars);
                self.tokens.push(Token { kind: Kind::Text(text), at: start, follows_space: false });
            }
            if is_last_text {
                break;
            }
            let opening = if trim_end { "{{-" } else { "{{" };
            trim_start = self.action(opening.len())?;
        }
        Ok(())
    }

    /// Reads an action `{{ … }}`. Returns true if the spaces after it are trimmed.
    fn action(&mut self, opening_len: usize) -> Result<bool, TemplateError> {
        let opened_at = self.at;
        self.at += opening_len;
        if self.rest_starts_comment() {
            return self.comment(opened_at);
        }
        self.tokens.push(Token { kind: Kind::Open, at: opened_at, follows_space: false });
        loop {
            let blanks_start = self.at;
            self.skip_blanks();
            let follows_space = self.at > blanks_start;
            let at = self.at;
            if self.at >= self.chars.len() {
                return Err(TemplateError::new(opened_at, "\"{{\" is not closed by \"}}\""));
            }
            if self.looking_at("}}") {
                self.at += 2;
                self.push(Kind::Close, at, follows_space);
                return Ok(false);
            }
            if follows_space && self.looking_at("-}}") {
                self.at += 3;
                self.push(Kind::Close, at, follows_space);
                return Ok(true);
            }
            let kind = self.token()?;
            self.push(kind, at, follows_space);
        }
    }

    fn rest_starts_comment(&self) -> bool {
        let mut at = self.at;
        while self.chars.get(at).is_some_and(|c| c.is_whitespace()) {
            at += 1;
        }
        self.chars.get(at) == Some(&'/') && self.chars.get(at + 1) == Some(&'*')
    }

    /// Skips a comment and the end of its action. Returns true if the spaces after it are trimmed.
    fn comment(&mut self, opened_at: usize) -> Result<bool, TemplateError> {
        while self.at < self.chars.len() && !self.looking_at("*/") {
            self.at += 1;
        }
        self.at = (self.at + 2).min(self.chars.len());
        self.skip_blanks();
        if self.looking_at("-}}") {
            self.at += 3;
            return Ok(true);
        }
        if self.looking_at("}}") {
            self.at += 2;
            return Ok(false);
        }
        Err(TemplateError::new(opened_at, "the comment is not closed by \"*/}}\""))
    }

    fn token(&mut self) -> Result<Kind, TemplateError> {
        let at = self.at;
        let Some(c) = self.peek(0) else {
            return Err(TemplateError::new(at, "the template ends inside an action"));
        };
        let single = match c {
            '|' => Some(Kind::Pipe),
            ',' => Some(Kind::Comma),
            '(' => Some(Kind::LeftParen),
            ')' => Some(Kind::RightParen),
            '=' => Some(Kind::Assign),
            _ => None,
        };
        if let Some(kind) = single {
            self.at += 1;
            return Ok(kind);
        }
        match c {
            ':' if self.peek(1) == Some('=') => {
                self.at += 2;
                Ok(Kind::Declare)
            }
            '.' => {
                self.at += 1;
                let name = self.name();
                Ok(if name.is_empty() { Kind::Dot } else { Kind::Field(name) })
            }
            '$' => {
                self.at += 1;
                Ok(Kind::Variable(self.name()))
            }
            '"' => self.quoted_string(),
            '`' => self.raw_string(),
            '-' | '+' | '0'..='9' => self.number(),
            _ => {
                let name = self.name();
                if name.is_empty() {
                    return Err(TemplateError::new(at, format!("unexpected character {c:?}")));
                }
                Ok(Kind::Word(name))
            }
        }
    }

    fn name(&mut self) -> String {
        let start = self.at;
        while self.peek(0).is_some_and(|c| c.is_alphanumeric() || c == '_') {
            self.at += 1;
        }
        self.chars[start..self.at].iter().collect()
    }

    fn number(&mut self) -> Result<Kind, TemplateError> {
        let start = self.at;
        self.at += 1;
        while self.peek(0).is_some_and(|c| c.is_ascii_alphanumeric() || c == '.') {
            self.at += 1;
        }
        let text: String = self.chars[start..self.at].iter().collect();
        let unsigned = text.strip_prefix('+').unwrap_or(&text);
        serde_json::from_str(unsigned)
            .map(Kind::Number)
            .map_err(|_| TemplateError::new(start, format!("{text:?} is not a number")))
    }

    fn quoted_string(&mut self) -> Result<Kind, TemplateError> {
        let start = self.at;
        self.at += 1;
        let mut text = String::new();
        while let Some(c) = self.peek(0) {
            self.at += 1;
            match c {
                '"' => return Ok(Kind::String(text)),
                '\\' => {
                    let escaped = self.peek(0);
                    self.at += 1;
                    text.push(match escaped {
                        Some('n') => '\n',
                        Some('t') => '\t',
                        Some('r') => '\r',
                        Some(c @ ('"' | '\\' | '\'')) => c,
                        Some(_) | None => {
                            return Err(TemplateError::new(
                                self.at - 2,
                                "unknown escape: valid escapes are \\n, \\t, \\r, \\\" and \\\\",
                            ));
                        }
                    });
                }
                c => text.push(c),
            }
        }
        Err(TemplateError::new(start, "the string is not closed by '\"'"))
    }

    fn raw_string(&mut self) -> Result<Kind, TemplateError> {
        let start = self.at;
        self.at += 1;
        while let Some(c) = self.peek(0) {
            self.at += 1;
            if c == '`' {
                return Ok(Kind::String(self.chars[start + 1..self.at - 1].iter().collect()));
            }
        }
        Err(TemplateError::new(start, "the string is not closed by '`'"))
    }

    fn skip_blanks(&mut self) {
        while self.peek(0).is_some_and(char::is_whitespace) {
            self.at += 1;
        }
    }

    fn peek(&self, ahead: usize) -> Option<char> {
        self.chars.get(self.at + ahead).copied()
    }

    fn looking_at(&self, text: &str) -> bool {
        text.chars().enumerate().all(|(ahead, c)| self.peek(ahead) == Some(c))
    }

    fn push(&mut self, kind: Kind, at: usize, follows_space: bool) {
        self.tokens.push(Token { kind, at, follows_space });
    }
}
