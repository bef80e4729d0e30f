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
            let trim_end =
                self.looking_at("{{-") && self.peek("{{-".len()).is_some_and(char::is_whitespace);
            let mut chars = &self.chars[start..self.at];
            while trim_start && chars.first().is_some_and(|first| first.is_whitespace()) {
                chars = &chars[1..];
            }
            while trim_end && chars.last().is_some_and(|last| last.is_whitespace()) {
                chars = &chars[..chars.len() - 1];
            }
            if !chars.is_empty() {
                let length = chars.iter().copied().map(char::len_utf8).sum();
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
            if self.skip("}}") {
                self.push(Kind::Close, at, follows_space);
                return Ok(false);
            }
            if follows_space && self.skip("-}}") {
                self.push(Kind::Close, at, follows_space);
                return Ok(true);
            }
            let kind = self.token()?;
            self.push(kind, at, follows_space);
        }
    }

    fn rest_starts_comment(&self) -> bool {
        let rest = self.chars[self.at..].iter().skip_while(|next| next.is_whitespace());
        rest.take(2).eq(&['/', '*'])
    }

    /// Skips a comment and the end of its action. Returns true if the spaces after it are trimmed.
    fn comment(&mut self, opened_at: usize) -> Result<bool, TemplateError> {
        while self.at < self.chars.len() && !self.skip("*/") {
            self.at += 1;
        }
        self.skip_blanks();
        if self.skip("-}}") {
            return Ok(true);
        }
        if self.skip("}}") {
            return Ok(false);
        }
        Err(TemplateError::new(opened_at, "the comment is not closed by \"*/}}\""))
    }

    fn token(&mut self) -> Result<Kind, TemplateError> {
        let at = self.at;
        let Some(next) = self.peek(0) else {
            return Err(TemplateError::new(at, "the template ends inside an action"));
        };
        match next {
            _ if self.skip("|") => Ok(Kind::Pipe),
            _ if self.skip(",") => Ok(Kind::Comma),
            _ if self.skip("(") => Ok(Kind::LeftParen),
            _ if self.skip(")") => Ok(Kind::RightParen),
            _ if self.skip("=") => Ok(Kind::Assign),
            _ if self.skip(":=") => Ok(Kind::Declare),
            _ if self.skip(".") => {
                let name = self.name();
                Ok(if name.is_empty() { Kind::Dot } else { Kind::Field(name) })
            }
            _ if self.skip("$") => Ok(Kind::Variable(self.name())),
            '"' => self.quoted_string(),
            '`' => self.raw_string(),
            '-' | '+' | '0'..='9' => self.number(),
            _ => {
                let name = self.name();
                if name.is_empty() {
                    return Err(TemplateError::new(at, format!("unexpected character {next:?}")));
                }
                Ok(Kind::Word(name))
            }
        }
    }

    fn name(&mut self) -> String {
        let start = self.at;
        while self.peek(0).is_some_and(|next| next.is_alphanumeric() || next == '_') {
            self.at += 1;
        }
        self.chars[start..self.at].iter().collect()
    }

    fn number(&mut self) -> Result<Kind, TemplateError> {
        let start = self.at;
        self.at += 1;
        while self.peek(0).is_some_and(|next| next.is_ascii_alphanumeric() || next == '.') {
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
        while let Some(next) = self.peek(0) {
            self.at += 1;
            match next {
                '"' => return Ok(Kind::String(text)),
                '\\' => {
                    let backslash_at = self.at - 1;
                    let escaped = self.peek(0);
                    self.at += 1;
                    text.push(match escaped {
                        Some('n') => '\n',
                        Some('t') => '\t',
                        Some('r') => '\r',
                        Some(next @ ('"' | '\\' | '\'')) => next,
                        Some(_) | None => {
                            let problem =
                                "unknown escape: valid escapes are \\n, \\t, \\r, \\\" and \\\\";
                            return Err(TemplateError::new(backslash_at, problem));
                        }
                    });
                }
                next => text.push(next),
            }
        }
        Err(TemplateError::new(start, "the string is not closed by '\"'"))
    }

    fn raw_string(&mut self) -> Result<Kind, TemplateError> {
        let start = self.at;
        self.at += 1;
        while let Some(next) = self.peek(0) {
            self.at += 1;
            if next == '`' {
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
        text.chars().enumerate().all(|(ahead, next)| self.peek(ahead) == Some(next))
    }

    /// Consumes `text`, which is ASCII, if it comes next. Returns whether it did.
    fn skip(&mut self, text: &str) -> bool {
        let is_next = self.looking_at(text);
        if is_next {
            self.at += text.len();
        }
        is_next
    }

    fn push(&mut self, kind: Kind, at: usize, follows_space: bool) {
        self.tokens.push(Token { kind, at, follows_space });
    }
}
