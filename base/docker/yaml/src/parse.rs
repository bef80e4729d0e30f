//! Parses YAML with limits on size, depth and aliases, so that no file can exhaust memory.

use std::cell::Cell;
use std::collections::HashMap;
use std::sync::Arc;

use granit_parser::{ErrorKind, Event, Marker, Parser, ScalarStyle, ScanError, options};

use crate::node::{Map, Node, Position, SourceFile, Tag, Value};

/// Maximum depth of nested maps and lists. Applications need about ten.
const DEPTH_MAX: usize = 64;

/// The anchor ID that the parser reports for a value without an anchor.
const NO_ANCHOR: usize = 0;

/// A text costs one more value per this many bytes. So the limit on values also limits the memory
/// of texts that aliases repeat.
pub const TEXT_BYTES_PER_VALUE: usize = 64;

/// The number of values that a group of files can still have.
pub struct Budget {
    available: Cell<usize>,
    limit: usize,
}

impl Budget {
    pub fn new(limit: usize) -> Self {
        Self { available: Cell::new(limit), limit }
    }

    /// Deducts values from the budget. Fails, and empties the budget, if it does not suffice.
    pub fn spend(&self, values: usize) -> Result<(), String> {
        let available = self.available.get();
        self.available.set(available.saturating_sub(values));
        if values <= available {
            return Ok(());
        }
        let limit = self.limit;
        Err(format!("the files have more than {limit} values, including those that aliases repeat"))
    }
}

/// Parses the documents of a file. `None` if it is not valid YAML or exceeds a limit. `report`
/// receives the reason, and also errors after which the file can be read on, such as a repeated key.
pub fn documents(
    text: &str,
    file: &Arc<SourceFile>,
    budget: &Budget,
    report: &dyn Fn(&Position, &str),
) -> Option<Vec<Node>> {
    let mut builder = Builder {
        file,
        budget,
        report,
        frames: vec![],
        anchors: HashMap::new(),
        documents: vec![],
    };
    let options = options! { emit_comments: false };
    for event in Parser::new_from_str_with_options(text, options) {
        let failure = match event {
            Ok((event, span)) => {
                let position = builder.position(span.start);
                builder.handle_event(event, &position).err().map(|error| (position, error))
            }
            Err(error) => Some((builder.position(*error.marker()), explain(text, &error))),
        };
        if let Some((position, message)) = failure {
            report(&position, &message);
            return None;
        }
    }
    Some(builder.documents)
}

/// The cause of a syntax error in the words of a user.
fn explain(text: &str, error: &ScanError) -> String {
    // The parser may notice a mistake one line late, so this also looks at the previous line.
    // The parser counts lines from 1.
    let skipped_lines = error.marker().line().saturating_sub(2);
    let mut lines = text.lines().skip(skipped_lines).take(2);
    let is_unusual_space = |symbol: char| symbol.is_whitespace() && !symbol.is_ascii();
    if lines.clone().any(|line| line.contains(is_unusual_space)) {
        return "replace the non-breaking space here or in the line before by a normal one"
            .to_owned();
    }
    if lines.any(|line| line.starts_with("```")) {
        return "remove the lines with ```, which belong to the text around the file".to_owned();
    }
    match error.kind() {
        ErrorKind::TabNotAllowed
        | ErrorKind::TabInBlockIndentation
        | ErrorKind::TabInIndentation => "indent with spaces instead of tabs".to_owned(),
        ErrorKind::MappingValueNotAllowed => {
            "a colon is not allowed here: check the indentation, and quote values that contain \": \""
                .to_owned()
        }
        ErrorKind::SimpleKeyExpected | ErrorKind::InvalidSimpleKey => {
            "expected a key with a colon, such as \"image: nginx\"".to_owned()
        }
        ErrorKind::UnknownAnchor => {
            "the alias has no anchor: define it before with &".to_owned()
        }
        ErrorKind::RecursionLimitExceeded => too_deep(),
        kind => format!("invalid YAML: {kind}"),
    }
}

fn too_deep() -> String {
    format!("values are nested deeper than {DEPTH_MAX} levels")
}

struct Builder<'a> {
    file: &'a Arc<SourceFile>,
    budget: &'a Budget,
    report: &'a dyn Fn(&Position, &str),
    /// Maps and lists that are not complete yet.
    frames: Vec<Frame>,
    /// The values that aliases can repeat, by the ID of their anchor.
    anchors: HashMap<usize, Subtree>,
    documents: Vec<Node>,
}

/// A value with all that it contains.
#[derive(Clone)]
struct Subtree {
    node: Node,
    /// Its cost in the [`Budget`].
    cost: usize,
    /// Levels of maps and lists.
    height: usize,
}

/// A map or list that is still open, and becomes a [`Subtree`] at its end.
struct Frame {
    position: Position,
    tag: Tag,
    anchor: usize,
    content: Content,
    cost: usize,
    height: usize,
}

enum Content {
    List(Vec<Node>),
    Map {
        map: Map,
        /// The key whose value follows.
        key: Option<Key>,
        /// The values of the merge key `<<`, whose entries are added when the map is closed.
        merged: Vec<Node>,
    },
}

enum Key {
    Named(String, Position),
    Merge,
}

impl Builder<'_> {
    fn position(&self, marker: Marker) -> Position {
        let to_u32 = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
        // The parser counts lines from 1, but columns from 0.
        let column = to_u32(marker.col()).saturating_add(1);
        Position { file: self.file.clone(), line: to_u32(marker.line()), column }
    }

    fn handle_event(&mut self, event: Event, position: &Position) -> Result<(), String> {
        match event {
            Event::Scalar { value, style, anchor_id, tag, .. } => {
                types::text_file::check_value(&value)?;
                let is_plain = matches!(style, ScalarStyle::Plain { .. });
                // A standard tag keeps the value a text, as in `!!str null`.
                let is_typed = tag.as_deref().is_some_and(granit_parser::Tag::is_yaml_core_schema);
                if is_plain && value == "<<" && self.expects_key() {
                    self.set_key(Key::Merge);
                    return Ok(());
                }
                let is_null = matches!(&*value, "" | "~" | "null" | "Null" | "NULL");
                let value = if is_plain && !is_typed && is_null {
                    Value::Null
                } else {
                    Value::Text(value.into_owned())
                };
                let tag = file_merge_tag(tag.as_deref())?;
                let node = Node {
                    position: position.clone(),
                    tag,
                    value,
                    is_plain: is_plain && !is_typed,
                };
                let cost = node.cost();
                self.budget.spend(cost)?;
                self.attach(Subtree { node, cost, height: 0 }, anchor_id)
            }
            Event::SequenceStart { anchor_id, tag, .. } => {
                self.open(position, tag.as_deref(), anchor_id, Content::List(vec![]))
            }
            Event::MappingStart { anchor_id, tag, .. } => {
                let content = Content::Map { map: Map::new(), key: None, merged: vec![] };
                self.open(position, tag.as_deref(), anchor_id, content)
            }
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } => self.close(),
            Event::Alias { anchor_id, .. } => {
                let anchored = self.anchors.get(&anchor_id).cloned();
                let mut target = anchored.ok_or("the alias is part of its own anchor")?;
                self.budget.spend(target.cost)?;
                target.node.position.clone_from(position);
                self.attach(target, NO_ANCHOR)
            }
            // The other events carry no values.
            _ => Ok(()),
        }
    }

    fn open(
        &mut self,
        position: &Position,
        tag: Option<&granit_parser::Tag>,
        anchor: usize,
        content: Content,
    ) -> Result<(), String> {
        self.budget.spend(1)?;
        self.frames.push(Frame {
            position: position.clone(),
            tag: file_merge_tag(tag)?,
            anchor,
            content,
            cost: 1,
            height: 1,
        });
        self.check_depth(0)
    }

    /// Fails if a value with `height` levels of its own would be too deep inside the open frames.
    fn check_depth(&self, height: usize) -> Result<(), String> {
        if self.frames.len() + height > DEPTH_MAX { Err(too_deep()) } else { Ok(()) }
    }

    fn close(&mut self) -> Result<(), String> {
        let frame = self.frames.pop().expect("the parser closes what it opened");
        let value = match frame.content {
            Content::List(items) => Value::List(items),
            Content::Map { mut map, merged, .. } => {
                for source in merged {
                    self.merge(&mut map, source)?;
                }
                Value::Map(map)
            }
        };
        let node = Node { position: frame.position, tag: frame.tag, value, is_plain: false };
        let subtree = Subtree { node, cost: frame.cost, height: frame.height };
        self.attach(subtree, frame.anchor)
    }

    /// Adds the keys of a map, or of a list of maps, that are not there yet.
    fn merge(&self, map: &mut Map, source: Node) -> Result<(), String> {
        match source.value {
            Value::Map(entries) => {
                for (key, node) in entries {
                    map.entry(key).or_insert(node);
                }
                Ok(())
            }
            Value::List(items) => items.into_iter().try_for_each(|item| self.merge(map, item)),
            Value::Null | Value::Text(_) => {
                let message =
                    "<< merges the keys of a map: use an alias, such as \"<<: *defaults\"";
                (self.report)(&source.position, message);
                Ok(())
            }
        }
    }

    /// Adds a complete value to the map or list that contains it.
    fn attach(&mut self, mut value: Subtree, anchor: usize) -> Result<(), String> {
        self.check_depth(value.height)?;
        if anchor != NO_ANCHOR {
            // The copy for later aliases takes memory too.
            self.budget.spend(value.cost)?;
            self.anchors.insert(anchor, value.clone());
        }
        let Some(frame) = self.frames.last_mut() else {
            self.documents.push(value.node);
            return Ok(());
        };
        frame.cost += value.cost;
        frame.height = frame.height.max(value.height + 1);
        let (map, key, merged) = match &mut frame.content {
            Content::List(items) => {
                items.push(value.node);
                return Ok(());
            }
            Content::Map { map, key, merged } => (map, key, merged),
        };
        match key.take() {
            None => {
                let Value::Text(name) = value.node.value else {
                    return Err("a key must be a text: quote it if it is one".to_owned());
                };
                *key = Some(Key::Named(name, value.node.position));
            }
            Some(Key::Merge) => merged.push(value.node),
            Some(Key::Named(name, position)) => {
                if let Some(first) = map.get(&name) {
                    let line = first.position.line;
                    let message = format!("key {name:?} is already defined in line {line}");
                    (self.report)(&position, &message);
                    return Ok(());
                }
                // Messages point to the key, because its value can start in a later line.
                value.node.position = position;
                map.insert(name, value.node);
            }
        }
        Ok(())
    }

    fn expects_key(&self) -> bool {
        let content = self.frames.last().map(|frame| &frame.content);
        matches!(content, Some(Content::Map { key: None, .. }))
    }

    fn set_key(&mut self, next_key: Key) {
        if let Some(Frame { content: Content::Map { key, .. }, .. }) = self.frames.last_mut() {
            *key = Some(next_key);
        }
    }
}

/// How a YAML tag merges its value with earlier files. Standard tags like `!!str` keep the default.
fn file_merge_tag(tag: Option<&granit_parser::Tag>) -> Result<Tag, String> {
    match tag.map(granit_parser::Tag::original).as_deref() {
        Some("!reset") => Ok(Tag::Reset),
        Some("!override") => Ok(Tag::Override),
        None | Some("!") => Ok(Tag::Merge),
        Some(name) if name.starts_with("!!") => Ok(Tag::Merge),
        Some(name) => Err(format!("unknown tag {name:?}: use !reset or !override")),
    }
}
