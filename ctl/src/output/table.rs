//! Text tables with the column spacing of Docker.

const PADDING: usize = 3;
/// Minimum width of a column, including padding.
const WIDTH_MIN: usize = 10;

/// Formats rows, the first of which is the header. Lines have no trailing spaces.
pub(crate) fn table(rows: &[Vec<String>]) -> String {
    table_with_min_width(rows, WIDTH_MIN)
}

/// Like [`table`], with this minimum width of columns, including padding.
pub(crate) fn table_with_min_width(rows: &[Vec<String>], width_min: usize) -> String {
    let column_count = rows.iter().map(Vec::len).max().unwrap_or_default();
    let width_of = |column: usize| {
        let cells = rows.iter().filter_map(|row| row.get(column));
        let longest = cells.map(|cell| cell.chars().count()).max().unwrap_or_default();
        (longest + PADDING).max(width_min)
    };
    let widths: Vec<usize> = (0..column_count).map(width_of).collect();
    let mut out = String::new();
    for row in rows {
        let mut line = String::new();
        for (cell, width) in row.iter().zip(&widths) {
            line.push_str(&format!("{cell:<width$}"));
        }
        out.push_str(line.trim_end());
        out.push('\n');
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned() {
        let rows = [["ID", "NAME", "PORTS"], ["abc", "a-long-name…", ""], ["x", "b", "80"]]
            .map(|row| row.map(String::from).to_vec());
        assert_eq!(
            table(&rows),
            "ID        NAME           PORTS\n\
             abc       a-long-name…\n\
             x         b              80\n"
        );
        assert_eq!(table(&[]), "");
    }
}
