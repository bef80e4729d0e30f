//! `--format`, and the output of lists and objects.

use std::str::FromStr;

use itertools::Itertools as _;
use serde::Serialize;
use serde_json::{Map, Value};
use template::{Template, TemplateError};
use types::{Labels, escape};

use crate::error::Error;
use crate::output;
use crate::output::table::{plain, table};

#[derive(Clone, Debug)]
pub enum Format {
    /// `table`, or `table {{…}}\t{{…}}`.
    Table(Option<Template>),
    /// `json`: one object per line.
    Json,
    /// Any other text: a template with one line per object.
    Template(Template),
}

impl FromStr for Format {
    type Err = TemplateError;

    fn from_str(text: &str) -> Result<Self, TemplateError> {
        match text.strip_prefix("table") {
            Some("") => return Ok(Self::Table(None)),
            // A backslash begins the sequence `\t`, which stands for a tab.
            Some(rest) if rest.starts_with([' ', '\t', '\\']) => {
                return Ok(Self::Table(Some(parse(rest.trim_start())?)));
            }
            Some(_) | None => {}
        }
        if text == "json" { Ok(Self::Json) } else { parse(text).map(Self::Template) }
    }
}

/// Parses a template. Converts the sequences `\t` and `\n` to a tab and a line break, because
/// shells pass them unchanged.
fn parse(text: &str) -> Result<Template, TemplateError> {
    Template::parse(&text.replace("\\t", "\t").replace("\\n", "\n"))
}

/// A row of a list: values by their template names.
pub type Row = Map<String, Value>;

/// Column of a list: template name, table header and visibility.
pub struct Column {
    pub name: &'static str,
    pub header: &'static str,
    visibility: Visibility,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Visibility {
    Everywhere,
    TableOnly,
    TemplatesOnly,
}

/// A column for the default table, for JSON and for templates.
pub const fn shown(name: &'static str, header: &'static str) -> Column {
    Column { name, header, visibility: Visibility::Everywhere }
}

/// A column for the default table only, which combines other columns.
pub const fn table_only(name: &'static str, header: &'static str) -> Column {
    Column { name, header, visibility: Visibility::TableOnly }
}

/// A column for JSON and templates, which the default table omits.
pub const fn hidden(name: &'static str, header: &'static str) -> Column {
    Column { name, header, visibility: Visibility::TemplatesOnly }
}

/// Creates a row from columns and their values, in the same order.
pub fn row<const N: usize>(columns: &[Column; N], values: [Value; N]) -> Row {
    let pairs = columns.iter().map(|column| column.name.to_owned()).zip(values);
    // The keys of a JSON row are sorted, as in Docker.
    pairs.sorted_by(|(left, _), (right, _)| left.cmp(right)).collect()
}

/// Labels in a list: `name=value,name=value`.
pub fn labels(labels: &Labels) -> Value {
    labels.iter().map(|(name, value)| format!("{name}={value}")).join(",").into()
}

/// Prints a list: only the IDs or names, with the given format, or as a table.
pub fn print_list(
    columns: &[Column],
    rows: Vec<Row>,
    format: Option<&Format>,
    quiet: bool,
) -> Result<(), Error> {
    Ok(output::write(&list_for_stdout(columns, rows, format, quiet)?)?)
}

/// Prints the list of a command without `--quiet`: with the given format, or as a table.
pub fn print_rows(
    columns: &[Column],
    rows: Vec<Row>,
    format: Option<&Format>,
) -> Result<(), Error> {
    let quiet = false;
    print_list(columns, rows, format, quiet)
}

/// Whether a list is printed as the default table. Only that contains [`table_only`] columns.
pub fn is_default_table(format: Option<&Format>) -> bool {
    matches!(format, None | Some(Format::Table(None)))
}

/// Whether a list is the default table on a terminal. Only then may its cells differ from Docker's.
pub fn is_for_people(format: Option<&Format>) -> bool {
    format.is_none() && output::terminal_width().is_some()
}

pub fn list_for_stdout(
    columns: &[Column],
    rows: Vec<Row>,
    format: Option<&Format>,
    quiet: bool,
) -> Result<String, Error> {
    list_with(columns, rows, format, quiet, if format.is_none() { table } else { plain })
}

/// The list as a pipe receives it, for the tests of commands.
pub fn list(
    columns: &[Column],
    rows: Vec<Row>,
    format: Option<&Format>,
    quiet: bool,
) -> Result<String, Error> {
    list_with(columns, rows, format, quiet, plain)
}

fn list_with(
    columns: &[Column],
    mut rows: Vec<Row>,
    format: Option<&Format>,
    quiet: bool,
    write_table: fn(&[Vec<String>]) -> String,
) -> Result<String, Error> {
    if !is_default_table(format) {
        for column in columns.iter().filter(|column| column.visibility == Visibility::TableOnly) {
            rows.iter_mut().for_each(|row| drop(row.shift_remove(column.name)));
        }
    }
    if !matches!(format, Some(Format::Json)) {
        // A line break or tab in a value must not look like another row or column.
        for value in rows.iter_mut().flat_map(Row::values_mut) {
            if let Value::String(text) = value {
                *text = escape::value(text).into_owned();
            }
        }
    }
    if quiet {
        let has_column = |name: &&str| columns.iter().any(|column| column.name == *name);
        // `--quiet` prints the ID, or else the name, or else the first column.
        let first_column = columns.first().map_or("", |column| column.name);
        let key = ["ID", "Name"].into_iter().find(has_column).unwrap_or(first_column);
        return Ok(join_lines(rows.iter().map(|row| cell(row, key)).collect()));
    }
    render_rows(columns, rows, format, write_table)
}

fn render_rows(
    columns: &[Column],
    rows: Vec<Row>,
    format: Option<&Format>,
    write_table: fn(&[Vec<String>]) -> String,
) -> Result<String, Error> {
    match format {
        None | Some(Format::Table(None)) => {
            let visible =
                || columns.iter().filter(|column| column.visibility != Visibility::TemplatesOnly);
            let mut cells = vec![visible().map(|column| column.header.to_owned()).collect()];
            for row in &rows {
                cells.push(visible().map(|column| cell(row, column.name)).collect());
            }
            Ok(write_table(&cells))
        }
        Some(Format::Table(Some(template))) => {
            let headers: Row = columns
                .iter()
                .map(|column| (column.name.to_owned(), Value::from(column.header)))
                .collect();
            let mut cells = vec![];
            for row in std::iter::once(headers).chain(rows) {
                let line = template.execute(&Value::Object(row))?;
                cells.push(line.split('\t').map(str::to_owned).collect());
            }
            Ok(write_table(&cells))
        }
        Some(Format::Json) => {
            Ok(join_lines(rows.into_iter().map(|row| Value::Object(row).to_string()).collect()))
        }
        Some(Format::Template(template)) => {
            let executed = rows.into_iter().map(|row| template.execute(&Value::Object(row)));
            Ok(join_lines(executed.collect::<Result<_, _>>()?))
        }
    }
}

fn cell(row: &Row, name: &str) -> String {
    match row.get(name) {
        Some(Value::String(text)) => text.clone(),
        Some(Value::Null) | None => String::new(),
        Some(other) => other.to_string(),
    }
}

fn join_lines(lines: Vec<String>) -> String {
    lines.into_iter().map(|line| line + "\n").collect()
}

/// Prints each object with the given format, or else a JSON array with an indent of four spaces.
pub fn print_objects(values: &[Value], format: Option<&Format>) -> Result<(), Error> {
    Ok(output::write(&objects(values, format)?)?)
}

/// JSON with one field in each line.
pub fn indented(value: &(impl Serialize + ?Sized), indent: &str) -> String {
    let mut text = vec![];
    let formatter = serde_json::ser::PrettyFormatter::with_indent(indent.as_bytes());
    let mut serializer = serde_json::Serializer::with_formatter(&mut text, formatter);
    value.serialize(&mut serializer).expect("JSON values can be serialized");
    String::from_utf8_lossy(&text).into_owned()
}

pub fn objects(values: &[Value], format: Option<&Format>) -> Result<String, Error> {
    let lines = match format {
        None => vec![indented(values, "    ")],
        Some(Format::Json) => values.iter().map(Value::to_string).collect(),
        Some(Format::Template(template)) => {
            values.iter().map(|value| template.execute(value)).collect::<Result<_, _>>()?
        }
        Some(Format::Table(_)) => {
            return Err(Error::Usage(
                "table format is not available for objects: use json or a template".to_owned(),
            ));
        }
    };
    Ok(join_lines(lines))
}

/// An object as JSON, with the field names of Docker's API.
pub fn json(object: impl Serialize) -> Value {
    serde_json::to_value(object).expect("all map keys are strings")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const COLUMNS: [Column; 3] =
        [shown("ID", "ID"), shown("Name", "NAME"), hidden("Leader", "LEADER")];

    fn rows() -> Vec<Row> {
        vec![
            row(&COLUMNS, ["a1".into(), "web".into(), true.into()]),
            row(&COLUMNS, ["b2".into(), "api".into(), false.into()]),
        ]
    }

    fn show(format: &str) -> String {
        let quiet = false;
        match format.parse::<Format>() {
            Ok(format) => list(&COLUMNS, rows(), Some(&format), quiet)
                .unwrap_or_else(|error| format!("! {error}")),
            Err(error) => format!("! {error}"),
        }
    }

    #[test]
    fn lists_follow_format() {
        let plain = "ID        NAME\na1        web\nb2        api\n";
        let quiet = false;
        assert_eq!(list(&COLUMNS, rows(), None, quiet).unwrap(), plain);
        for (format, expected) in [
            ("table", plain),
            (
                "table {{.Name}}\\t{{.Leader}}",
                "NAME      LEADER\nweb       true\napi       false\n",
            ),
            (
                "json",
                "{\"ID\":\"a1\",\"Leader\":true,\"Name\":\"web\"}\n\
                 {\"ID\":\"b2\",\"Leader\":false,\"Name\":\"api\"}\n",
            ),
            ("{{.Name}}\\t{{.ID}}", "web\ta1\napi\tb2\n"),
            (
                "{{.Nope}}",
                "! template: no field .Nope: valid fields are ID, Leader, Name (at character 3)",
            ),
            ("{{", "! template: \"{{\" is not closed by \"}}\" (at character 1)"),
        ] {
            assert_eq!(show(format), expected, "{format}");
        }
    }

    #[test]
    fn quiet_lists_have_ids_or_names() {
        let quiet = true;
        let keys = |columns: &[Column]| list(columns, rows(), None, quiet).unwrap();
        assert_eq!(keys(&COLUMNS), "a1\nb2\n");
        assert_eq!(keys(&COLUMNS[1..]), "web\napi\n");
        assert_eq!(keys(&COLUMNS[2..]), "true\nfalse\n");
    }

    #[test]
    fn objects_keep_field_order() {
        let object = [json!({"ID": "a", "Agent": {"B": 1, "A": []}})];
        assert_eq!(
            objects(&object, None).unwrap(),
            "[\n    {\n        \"ID\": \"a\",\n        \"Agent\": {\n            \"B\": 1,\n            \
             \"A\": []\n        }\n    }\n]\n"
        );
        let format = "{{.Agent.B}}".parse().unwrap();
        assert_eq!(objects(&object, Some(&format)).unwrap(), "1\n");
        assert_eq!(
            objects(&object, Some(&Format::Json)).unwrap(),
            "{\"ID\":\"a\",\"Agent\":{\"B\":1,\"A\":[]}}\n"
        );
        assert!(objects(&object, Some(&Format::Table(None))).is_err());
    }
}
