//! Text tables. Pipes and files receive the columns of Docker. On a terminal, no row wraps:
//!
//! 1. Empty columns are left out, and an error gets lines of its own below its row.
//! 2. If the table is still too wide, the columns in `DISPENSABLE` are left out, one by one.
//! 3. Then images lose their registries, which `…` marks.
//! 4. Then the longest cells move below their rows, so no other text is ever cut.
//!
//! Other rows are not padded to a very long cell, which would multiply its size by their number.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use super::{terminal_width, wrap};

/// The columns whose sentences are too long for a row.
const SENTENCES: [&str; 2] = ["ERROR", "REASON"];
/// The columns that identify a row. Their cells never move.
const NAMES: [&str; 7] =
    ["NAME", "NAMES", "HOSTNAME", "REPOSITORY", "ROUTE", "TASK", "VOLUME NAME"];
/// The columns that a row with a name needs least.
const DISPENSABLE: [&str; 8] =
    ["DESIRED STATE", "COMMAND", "ID", "CONTAINER ID", "NETWORK ID", "MODE", "IMAGE ID", "CREATED"];
/// The columns whose cells move last.
const STATES: [&str; 3] = ["STATE", "STATUS", "CURRENT STATE"];

/// Whether the command has the flag `--no-trunc`, with which no column is left out.
pub static KEEPS_COLUMNS: AtomicBool = AtomicBool::new(false);

const NARROW_PADDING: usize = 2;
const PADDING: usize = 3;
/// Minimum width of a column, including padding.
const WIDTH_MIN: usize = 10;
/// The length of the longest text with which others are aligned.
const ALIGNED_CHARS_MAX: usize = 1000;

/// A text followed by spaces up to `width`, within a limit. `format!` panics above a width of 65,535.
pub fn padded(text: &str, width: usize) -> String {
    format!("{text:<0$}", width.min(ALIGNED_CHARS_MAX))
}

/// Formats rows for standard output. The first row is the header.
pub fn table(rows: &[Vec<String>]) -> String {
    table_with_min_width(rows, WIDTH_MIN)
}

/// Like [`table`], with this minimum width of columns in pipes, including padding.
pub fn table_with_min_width(rows: &[Vec<String>], width_min: usize) -> String {
    terminal_width().map_or_else(|| aligned(rows, width_min), |width| fitted(rows, width))
}

/// The table for pipes and files.
pub(crate) fn plain(rows: &[Vec<String>]) -> String {
    aligned(rows, WIDTH_MIN)
}

fn aligned(rows: &[Vec<String>], width_min: usize) -> String {
    let mut widths = vec![width_min; rows.iter().map(Vec::len).max().unwrap_or_default()];
    for row in rows {
        for (cell, width) in row.iter().zip(&mut widths) {
            let length = cell.chars().count();
            if length <= ALIGNED_CHARS_MAX {
                *width = (length + PADDING).max(*width);
            }
        }
    }
    let mut out = String::new();
    for row in rows {
        let mut line = String::new();
        for (cell, width) in row.iter().zip(&widths) {
            line += &padded(cell, width.saturating_sub(PADDING));
            line += &" ".repeat(PADDING);
        }
        out.push_str(line.trim_end());
        out.push('\n');
    }
    out
}

/// The table for a terminal with `width` columns.
pub(crate) fn fitted(rows: &[Vec<String>], width: usize) -> String {
    let Some((header, body)) = rows.split_first() else { return String::new() };
    let mut columns: Vec<Column<'_>> =
        header.iter().enumerate().map(|(index, title)| Column::new(title, index, body)).collect();
    columns.retain(|column| body.is_empty() || !column.lengths.is_empty());
    let total = |columns: &[Column<'_>], padding: usize| {
        let widths = columns.iter().filter(|column| column.is_in_row);
        widths.map(|column| column.width() + padding).sum::<usize>().saturating_sub(padding)
    };
    // Two nodes can have the same hostname, and then need their IDs.
    let identifies = |column: &Column<'_>| {
        let cells = || body.iter().map(|row| row.get(column.index)).collect::<HashSet<_>>();
        column.is_name() && (column.title != "HOSTNAME" || cells().len() == body.len())
    };
    let has_name = columns.iter().any(identifies);
    for title in DISPENSABLE {
        if has_name && !KEEPS_COLUMNS.load(Relaxed) && total(&columns, NARROW_PADDING) > width {
            columns.retain(|column| column.title != title);
        }
    }
    if !KEEPS_COLUMNS.load(Relaxed)
        && total(&columns, NARROW_PADDING) > width
        && let Some(shortened) = without_registries(rows)
    {
        return fitted(&shortened, width);
    }
    while total(&columns, NARROW_PADDING) > width {
        let movable = columns.iter_mut().filter(|column| column.is_in_row && !column.is_name());
        let Some(widest) =
            movable.max_by_key(|column| (!STATES.contains(&column.title), column.width()))
        else {
            break;
        };
        widest.shrink();
    }
    let padding = if total(&columns, PADDING) <= width { PADDING } else { NARROW_PADDING };
    let mut out = String::new();
    for (number, row) in rows.iter().enumerate() {
        let mut line = String::new();
        let mut below = vec![];
        for column in &columns {
            let cell = row.get(column.index).map_or("", String::as_str);
            let fits = column.is_in_row && cell.chars().count() <= column.width();
            if column.is_in_row {
                let shown = if fits { cell } else { "↓" };
                line += &(padded(shown, column.width()) + &" ".repeat(padding));
            }
            if !fits && number > 0 && !cell.is_empty() {
                below.push((column.title, cell));
            }
        }
        // At the end of a row, the line below follows the cell's place anyway.
        out += &(wrap(line.trim_end_matches([' ', '↓']), width) + &lines_below(&below, width));
    }
    out
}

/// The cells that have moved below a row, with their titles. Short ones share a line.
fn lines_below(cells: &[(&str, &str)], width: usize) -> String {
    let mut lines: Vec<String> = vec![];
    let mut may_join = false;
    for (title, cell) in cells {
        let text = format!("    {}: {cell}", title.to_lowercase());
        let is_sentence = SENTENCES.contains(title);
        match lines.last_mut().filter(|_| may_join && !is_sentence) {
            Some(line) if line.chars().count() + text.chars().count() <= width => *line += &text,
            _ => lines.push(text),
        }
        may_join = !is_sentence;
    }
    lines.iter().map(|line| wrap(line, width)).collect()
}

/// The rows with `…/web:1` for `registry.example.com/team/web:1`; `None` if no image has a registry.
fn without_registries(rows: &[Vec<String>]) -> Option<Vec<Vec<String>>> {
    let index = rows.first()?.iter().position(|title| title == "IMAGE")?;
    let shorten = |word: &str| match (word.split_once('/'), word.rsplit_once('/')) {
        (Some((host, _)), Some((_, name))) if host.contains(['.', ':']) => format!("…/{name}"),
        _ => word.to_owned(),
    };
    let mut shortened = rows.to_vec();
    for cell in shortened.iter_mut().filter_map(|row| row.get_mut(index)) {
        // During an update, a cell has two images.
        *cell = cell.split(' ').map(shorten).collect::<Vec<_>>().join(" ");
    }
    (shortened != rows).then_some(shortened)
}

struct Column<'a> {
    title: &'a str,
    index: usize,
    /// The lengths of the cells that stay in their rows, in ascending order, without 0.
    lengths: Vec<usize>,
    /// The number of cells that are not empty.
    cell_count: usize,
    /// Otherwise all of its cells are below their rows.
    is_in_row: bool,
}

impl<'a> Column<'a> {
    fn new(title: &'a str, index: usize, body: &[Vec<String>]) -> Self {
        let cells = body.iter().filter_map(|row| row.get(index));
        let mut lengths: Vec<usize> = cells.map(|cell| cell.chars().count()).collect();
        lengths.retain(|length| *length > 0);
        lengths.sort_unstable();
        Self {
            title,
            index,
            cell_count: lengths.len(),
            lengths,
            is_in_row: !SENTENCES.contains(&title),
        }
    }

    fn is_name(&self) -> bool {
        NAMES.contains(&self.title)
    }

    fn width(&self) -> usize {
        self.lengths.last().copied().unwrap_or_default().max(self.title.chars().count())
    }

    /// Moves the longest cells below their rows, or all if that would not narrow the column, or
    /// would leave more arrows than cells in it.
    fn shrink(&mut self) {
        let before = self.width();
        let longest = self.lengths.last().copied();
        self.lengths.truncate(self.lengths.partition_point(|length| Some(*length) != longest));
        self.is_in_row = 2 * self.lengths.len() >= self.cell_count && self.width() < before;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned() {
        let rows = [["ID", "NAME", "PORTS"], ["abc", "a-long-name…", ""], ["x", "b", "80"]]
            .map(|row| row.map(String::from).to_vec());
        assert_eq!(
            plain(&rows),
            "ID        NAME           PORTS\n\
             abc       a-long-name…\n\
             x         b              80\n"
        );
        assert_eq!(plain(&[]), "");
    }

    #[test]
    fn very_long_cell_stays_whole_and_does_not_widen_other_rows() {
        let long = "é".repeat(100_000);
        for column in 0..3 {
            let mut rows = vec![["NAME", "IMAGE", "PORTS"].map(String::from).to_vec(); 100];
            rows[1][column].clone_from(&long);
            for text in [plain(&rows), fitted(&rows, 80), fitted(&rows, u16::MAX.into())] {
                assert_eq!(text.matches('é').count(), 100_000);
                assert!(text.len() < 2 * long.len(), "{column}: {}", text.len());
            }
        }
        let rows = [vec![long.clone(), "b".to_owned()], vec!["a".to_owned(), "b".to_owned()]];
        assert_eq!(plain(&rows), format!("{long}   b\na         b\n"));
    }

    /// The recording has the cells of each list in a real swarm, during a canary and after the loss
    /// of a node. `SWARM_WRITE_DOCS=1` writes the snapshot again.
    #[test]
    fn recorded_lists_match_their_snapshot_at_each_width() {
        let mut shown = String::new();
        for list in include_str!("table/lists.tsv").split("$ ").skip(1) {
            let (command, cells) = list.split_once('\n').unwrap();
            let split = |line: &str| line.split('\t').map(str::to_owned).collect();
            let rows: Vec<Vec<String>> = cells.lines().map(split).collect();
            for width in [80, 100, 160] {
                let text = fitted(&rows, width);
                assert!(text.lines().all(|line| line.chars().count() <= width), "{text}");
                shown += &format!("$ {command} ({width} columns)\n{text}\n");
            }
        }
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/output/table/lists.snapshot");
        if std::env::var_os("SWARM_WRITE_DOCS").is_some() {
            std::fs::write(path, &shown).unwrap();
        }
        assert_eq!(std::fs::read_to_string(path).unwrap(), shown);
    }

    #[test]
    fn long_names_and_schedules_fit_into_80_columns() {
        let fit = |lines: &[&str]| {
            let split = |line: &&str| line.split('|').map(str::to_owned).collect();
            fitted(&lines.iter().map(split).collect::<Vec<_>>(), 80)
        };
        let tasks = |image: &str| {
            let row = format!("storefront_web.1|{image}|machine-1|Running about a minute ago");
            let short = "storefront_db.1|db:1|machine-2|Running 2 minutes ago";
            fit(&["NAME|IMAGE|NODE|CURRENT STATE", &row, &row, short])
        };
        let with_registry = tasks("registry.example.com/storefront:12");
        assert!(with_registry.contains("…/storefront:12"), "{with_registry}");
        assert_eq!(with_registry.lines().count(), 4, "{with_registry}");
        let without_registry = tasks("example-corporation/storefront:1.2");
        assert!(!without_registry.contains('↓'), "{without_registry}");
        let jobs = fit(&[
            "NAME|SCHEDULE|LAST RUN|NEXT RUN|STATUS",
            "storefront_cleanup|*/5 * * * * Europe/Berlin|About a minute ago|in 3 minutes|\
             running (0/1 completed), last time skipped",
        ]);
        assert_eq!(jobs.lines().count(), 3, "{jobs}");
    }

    #[test]
    fn narrow_terminal_loses_no_character() {
        let rows = [["NAME", "IMAGE", "ERROR"], ["a-long-name", "registry/web:1", "two words"]]
            .map(|row| row.map(String::from).to_vec());
        for width in 0..40 {
            let text = fitted(&rows, width);
            assert!(text.lines().all(|line| line.chars().count() <= width.max(1)), "{text}");
            let joined: String = text.split_whitespace().collect();
            assert!(
                ["a-long-name", "registry/web:1", "twowords"]
                    .iter()
                    .all(|cell| joined.contains(cell))
            );
        }
    }
}
