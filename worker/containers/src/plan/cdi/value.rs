//! Reads typed values from the device descriptions of the Container Device Interface (CDI), which
//! are YAML or JSON.

use std::cell::OnceCell;

use yaml::{Budget, Node, Position};

/// Maximum number of values, including those that aliases repeat.
const VALUES_MAX: usize = 1_000_000;

/// A value of a document. Scalars stay text until the caller requests a type: `name: 0` is a text.
#[derive(Clone, Copy, Debug)]
pub(super) struct Value<'a>(pub(super) &'a Node);

/// Parses a file with one document.
pub(super) fn parse(text: &str) -> Result<Node, String> {
    let first_error = OnceCell::new();
    let report = |position: &Position, message: &str| {
        first_error.get_or_init(|| format!("line {}: {message}", position.line));
    };
    // The caller adds the name of the file to errors.
    let documents = yaml::documents(text, &Default::default(), &Budget::new(VALUES_MAX), &report);
    if let Some(error) = first_error.into_inner() {
        return Err(error);
    }
    let mut present = documents.into_iter().flatten().filter(is_present);
    let document = present.next().ok_or("the file is empty")?;
    match present.next() {
        Some(next) => {
            Err(format!("line {}: a file can only have one document", next.position.line))
        }
        None => Ok(document),
    }
}

fn is_present(node: &Node) -> bool {
    !matches!(node.value, yaml::Value::Null)
}

impl Value<'_> {
    /// Reads a field of a map. A field without a value is absent.
    pub(super) fn optional<T>(
        &self,
        key: &str,
        read: impl Fn(&Self) -> Result<T, String>,
    ) -> Result<Option<T>, String> {
        let fields = self.0.map().ok_or_else(|| self.expected("a map"))?;
        let field = fields.get(key).filter(|field| is_present(field));
        field
            .map(|field| read(&Self(field)))
            .transpose()
            .map_err(|problem| format!("{key}: {problem}"))
    }

    pub(super) fn required<T>(
        &self,
        key: &str,
        read: impl Fn(&Self) -> Result<T, String>,
    ) -> Result<T, String> {
        self.optional(key, read)?
            .ok_or_else(|| format!("line {}: the field {key} is missing", self.0.position.line))
    }

    /// Reads a field of a map, or returns the default value.
    pub(super) fn or_default<T: Default>(
        &self,
        key: &str,
        read: impl Fn(&Self) -> Result<T, String>,
    ) -> Result<T, String> {
        self.optional(key, read).map(Option::unwrap_or_default)
    }

    pub(super) fn list<T>(&self, read: fn(&Self) -> Result<T, String>) -> Result<Vec<T>, String> {
        match &self.0.value {
            yaml::Value::List(items) => items.iter().map(|item| read(&Self(item))).collect(),
            _ => Err(self.expected("a list")),
        }
    }

    pub(super) fn texts(&self) -> Result<Vec<String>, String> {
        self.list(Self::text)
    }

    pub(super) fn text(&self) -> Result<String, String> {
        self.0.text().map(str::to_owned).ok_or_else(|| self.expected("a text"))
    }

    pub(super) fn number(&self) -> Result<u32, String> {
        let invalid = || self.expected("a number of 32 bits, such as 438, 0o666 or 0x1b6");
        let text = self.0.text().ok_or_else(invalid)?;
        let literal = text.trim().trim_start_matches('+').replace('_', "");
        let (digits, radix) = match literal.split_at_checked(2) {
            Some(("0x" | "0X", digits)) => (digits, 16),
            Some(("0o" | "0O", digits)) => (digits, 8),
            Some(("0b" | "0B", digits)) => (digits, 2),
            // `0666` is ambiguous: it is octal in YAML 1.1, and decimal in YAML 1.2.
            Some(_) if literal.starts_with('0') => return Err(invalid()),
            _ => (literal.as_str(), 10),
        };
        u32::from_str_radix(digits, radix).map_err(|_| invalid())
    }

    fn expected(&self, what: &str) -> String {
        let line = self.0.position.line;
        match self.0.text() {
            Some(text) => format!("line {line}: expected {what}, not {text:?}"),
            None => format!("line {line}: expected {what}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(document: &str, key: &str) -> Option<String> {
        Value(&parse(document).unwrap()).optional(key, Value::text).unwrap()
    }

    #[test]
    fn files_from_windows_are_read() {
        for document in ["\u{feff}a: x\r\nb: y\r\n", "\u{feff}{\r\n\t\"a\": \"x\"\r\n}\r\n"] {
            assert_eq!(text(document, "a").unwrap(), "x", "{document:?}");
        }
    }

    #[test]
    fn scalars_keep_their_text() {
        let document = "{a: 007, b: null, c: 'null', d: }";
        let texts = ["a", "b", "c", "d"].map(|key| text(document, key));
        assert_eq!(texts, [Some("007".into()), None, Some("null".into()), None]);
    }

    #[test]
    fn numbers_have_a_base() {
        let number = |text: &str| Value(&parse(text).unwrap()).number().ok();
        for valid in ["438", "+4_38", "0o666", "0x1B6", "0b110110110"] {
            assert_eq!(number(valid), Some(438), "{valid}");
        }
        assert_eq!(number("0"), Some(0));
        for invalid in ["0666", "-1", "4294967296", "1.5", "0x", "€", "[1]"] {
            assert_eq!(number(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn own_fields_and_earlier_maps_win_a_merge() {
        let document = "x: &x {a: x, b: x}\ny: &y {b: y, c: y}\n<<: [*x, *y]\na: own";
        let texts = ["a", "b", "c"].map(|key| text(document, key).unwrap());
        assert_eq!(texts, ["own", "x", "y"]);
    }

    #[test]
    fn errors_name_field_line_and_value() {
        let document = parse("a:\n  b: x").unwrap();
        let error = Value(&document).or_default("a", |outer| outer.or_default("b", Value::texts));
        assert_eq!(error.unwrap_err(), "a: b: line 2: expected a list, not \"x\"");
    }

    #[test]
    fn invalid_and_excessive_documents_are_refused() {
        // A "billion laughs" document: each level repeats an alias of the previous level.
        let chain = |levels: usize, repetitions: usize| {
            let line = |level: usize| {
                let aliases = format!("*a{level},").repeat(repetitions);
                format!("- &a{} [{aliases}]\n", level + 1)
            };
            "- &a0 x\n".to_owned() + &(0..levels).map(line).collect::<String>()
        };
        // Few values, but 1024 aliases of a text of 64 KiB count as more than `VALUES_MAX`.
        let repeated_text = format!("[&a {}{}]", "x".repeat(64 << 10), ", *a".repeat(1024));
        for (document, problem) in [
            ("# nothing", "is empty"),
            ("a: 1\n---\na: 2", "one document"),
            ("a: 1\na: 2", "already defined"),
            ("&a [*a]", "its own anchor"),
            (&("[".repeat(100) + &"]".repeat(100)), "nested deeper"),
            (&chain(100, 1), "nested deeper"),
            (&chain(9, 9), "values, including"),
            (&repeated_text, "values, including"),
        ] {
            let error = parse(document).map(drop).unwrap_err();
            assert!(error.contains(problem), "{problem}: {error}");
        }
    }
}
