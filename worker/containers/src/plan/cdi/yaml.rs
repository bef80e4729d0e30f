//! Reads the device descriptions of the Container Device Interface (CDI), which are YAML or JSON,
//! with limits on size, depth and aliases.

use std::collections::HashMap;

use granit_parser::{Event, Parser, ScalarStyle, Tag, options};

/// Maximum depth of nested maps and lists. CDI descriptions need seven levels.
const DEPTH_MAX: usize = 64;

/// Maximum number of values, including the copies that are stored for anchors and made for aliases.
const VALUES_MAX: usize = 1_000_000;

/// A long text counts as several values toward [`VALUES_MAX`]: one more for each so many bytes.
const TEXT_BYTES_PER_VALUE: usize = 64;

/// The parser's anchor ID of a value without an anchor.
const NO_ANCHOR: usize = 0;

/// A value of a document. Scalars stay text until the caller requests a type: `name: 0` is a text.
#[derive(Clone, Debug)]
pub(super) struct Value {
    line: usize,
    content: Content,
    /// The number of values in it, including itself, for [`VALUES_MAX`].
    value_count: usize,
    /// The levels of maps and lists in it.
    depth: usize,
}

#[derive(Clone, Debug)]
enum Content {
    Null,
    Text(String),
    List(Vec<Value>),
    Map(HashMap<String, Value>),
}

/// Parses a file with one document.
pub(super) fn parse(text: &str) -> Result<Value, String> {
    let mut reader = Reader::default();
    let mut document = None;
    for event in Parser::new_from_str_with_options(text, options! { emit_comments: false }) {
        let (event, span) = event.map_err(|error| error.to_string())?;
        let line = span.start.line();
        let finished_document =
            reader.process(event, line).map_err(|problem| format!("line {line}: {problem}"))?;
        // Empty documents are skipped.
        let Some(value) = finished_document.filter(Value::is_present) else { continue };
        if document.is_some() {
            return Err(format!("line {line}: a file can only have one document"));
        }
        document = Some(value);
    }
    document.ok_or_else(|| "the file is empty".to_owned())
}

impl Value {
    /// Reads a field of a map. A field without a value is absent.
    pub(super) fn optional<T>(
        &self,
        key: &str,
        read: impl Fn(&Self) -> Result<T, String>,
    ) -> Result<Option<T>, String> {
        let Content::Map(fields) = &self.content else { return Err(self.expected("a map")) };
        let field = fields.get(key).filter(|field| field.is_present());
        field.map(read).transpose().map_err(|problem| format!("{key}: {problem}"))
    }

    pub(super) fn required<T>(
        &self,
        key: &str,
        read: impl Fn(&Self) -> Result<T, String>,
    ) -> Result<T, String> {
        self.optional(key, read)?
            .ok_or_else(|| format!("line {}: the field {key} is missing", self.line))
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
        match &self.content {
            Content::List(items) => items.iter().map(read).collect(),
            _ => Err(self.expected("a list")),
        }
    }

    pub(super) fn texts(&self) -> Result<Vec<String>, String> {
        self.list(Self::text)
    }

    pub(super) fn text(&self) -> Result<String, String> {
        match &self.content {
            Content::Text(text) => Ok(text.clone()),
            _ => Err(self.expected("a text")),
        }
    }

    pub(super) fn number(&self) -> Result<u32, String> {
        let invalid = || self.expected("a number of 32 bits, such as 438, 0o666 or 0x1b6");
        let Content::Text(text) = &self.content else { return Err(invalid()) };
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

    fn is_present(&self) -> bool {
        !matches!(self.content, Content::Null)
    }

    fn expected(&self, what: &str) -> String {
        let line = self.line;
        match &self.content {
            Content::Text(text) => format!("line {line}: expected {what}, not {text:?}"),
            _ => format!("line {line}: expected {what}"),
        }
    }
}

/// Builds values from the events of the parser.
#[derive(Default)]
struct Reader {
    /// Maps and lists that are not complete yet.
    open: Vec<Collection>,
    anchors: HashMap<usize, Value>,
    /// The number of values so far, for [`VALUES_MAX`].
    value_count: usize,
}

/// A map or list whose end has not been read yet.
struct Collection {
    line: usize,
    /// The parser's ID of its anchor, or [`NO_ANCHOR`].
    anchor: usize,
    /// In a map, keys and values alternate.
    items: Vec<Value>,
}

impl Reader {
    /// Processes an event of the parser. Returns the document if the event completes it.
    fn process(&mut self, event: Event, line: usize) -> Result<Option<Value>, String> {
        let (value, anchor) = match event {
            Event::SequenceStart { anchor_id, .. } | Event::MappingStart { anchor_id, .. } => {
                self.open.push(Collection { line, anchor: anchor_id, items: Vec::new() });
                self.add_to_limits(1, 0)?;
                return Ok(None);
            }
            Event::SequenceEnd { .. } => self.close(|items| Ok(Content::List(items)))?,
            Event::MappingEnd { .. } => self.close(build_map)?,
            Event::Scalar { value, style, anchor_id, tag, .. } => {
                let scalar = build_scalar(value.into_owned(), style, tag.as_deref(), line);
                self.add_to_limits(scalar.value_count, scalar.depth)?;
                (scalar, anchor_id)
            }
            Event::Alias { anchor_id, .. } => {
                let target = self
                    .anchors
                    .get(&anchor_id)
                    .cloned()
                    .ok_or("the alias is part of its own anchor")?;
                self.add_to_limits(target.value_count, target.depth)?;
                (target, NO_ANCHOR)
            }
            // The other events, such as the start of a document, carry no value.
            _ => return Ok(None),
        };
        if anchor != NO_ANCHOR {
            // The copy for the anchor takes memory too.
            self.add_to_limits(value.value_count, 0)?;
            self.anchors.insert(anchor, value.clone());
        }
        let Some(parent) = self.open.last_mut() else { return Ok(Some(value)) };
        parent.items.push(value);
        Ok(None)
    }

    /// Counts values that reach `added_levels` below the open collections, and checks both limits.
    fn add_to_limits(&mut self, added_values: usize, added_levels: usize) -> Result<(), String> {
        self.value_count += added_values;
        if self.value_count > VALUES_MAX {
            return Err(format!(
                "the file has more than {VALUES_MAX} values, including those that aliases repeat"
            ));
        }
        if self.open.len() + added_levels > DEPTH_MAX {
            return Err(format!("values are nested deeper than {DEPTH_MAX} levels"));
        }
        Ok(())
    }

    /// Completes the innermost map or list, and returns it with its anchor.
    fn close(
        &mut self,
        content: fn(Vec<Value>) -> Result<Content, String>,
    ) -> Result<(Value, usize), String> {
        let open = self.open.pop().expect("the parser closes what it opened");
        let value = Value {
            line: open.line,
            value_count: 1 + open.items.iter().map(|item| item.value_count).sum::<usize>(),
            depth: 1 + open.items.iter().map(|item| item.depth).max().unwrap_or(0),
            content: content(open.items)?,
        };
        Ok((value, open.anchor))
    }
}

fn build_scalar(text: String, style: ScalarStyle, tag: Option<&Tag>, line: usize) -> Value {
    let is_null = matches!(style, ScalarStyle::Plain { .. })
        && tag.is_none_or(|tag| tag.original() == "!!null")
        && matches!(text.as_str(), "" | "~" | "null" | "Null" | "NULL");
    Value {
        line,
        value_count: 1 + text.len() / TEXT_BYTES_PER_VALUE,
        depth: 0,
        content: if is_null { Content::Null } else { Content::Text(text) },
    }
}

/// Builds a map from alternating keys and values. The key `<<` merges other maps into it.
fn build_map(items: Vec<Value>) -> Result<Content, String> {
    let mut fields = HashMap::new();
    let mut merged = Vec::new();
    let mut items = items.into_iter();
    while let (Some(key), Some(value)) = (items.next(), items.next()) {
        let name = key.text()?;
        if name == "<<" {
            merged.push(value);
        } else if fields.insert(name.clone(), value).is_some() {
            return Err(format!("the key {name:?} of line {} is repeated", key.line));
        }
    }
    for from in merged {
        merge(&mut fields, from)?;
    }
    Ok(Content::Map(fields))
}

/// Adds the fields of a map, or of a list of maps, that are not there yet.
fn merge(fields: &mut HashMap<String, Value>, from: Value) -> Result<(), String> {
    match from.content {
        Content::Null => Ok(()),
        Content::Text(_) => Err("<< merges maps, as in \"<<: *defaults\"".to_owned()),
        Content::List(items) => items.into_iter().try_for_each(|item| merge(fields, item)),
        Content::Map(others) => {
            for (key, value) in others {
                fields.entry(key).or_insert(value);
            }
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(document: &str, key: &str) -> Option<String> {
        parse(document).unwrap().optional(key, Value::text).unwrap()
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
        let number = |text: &str| parse(text).unwrap().number().ok();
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
        let error = document.or_default("a", |outer| outer.or_default("b", Value::texts));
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
            ("a: 1\na: 2", "is repeated"),
            ("&a [*a]", "its own anchor"),
            (&("[".repeat(DEPTH_MAX + 1) + &"]".repeat(DEPTH_MAX + 1)), "nested deeper"),
            (&chain(DEPTH_MAX, 1), "nested deeper"),
            (&chain(9, 9), "values, including"),
            (&repeated_text, "values, including"),
        ] {
            let error = parse(document).map(drop).unwrap_err();
            assert!(error.contains(problem), "{problem}: {error}");
        }
    }
}
