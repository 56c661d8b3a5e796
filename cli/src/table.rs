//! Renders plain text tables with aligned columns.

use console::Style;

use crate::styles;

/// A table cell: its text, and its style.
#[derive(Debug, Clone, Default)]
pub(crate) struct Cell {
    text: String,
    style: Style,
}

impl Cell {
    pub fn of(text: impl ToString) -> Self {
        Self { text: text.to_string(), style: styles::PLAIN }
    }

    pub fn styled(style: Style, text: impl ToString) -> Self {
        Self { text: text.to_string(), style }
    }

    /// Returns a cell with the value, or with `?` if the value is unknown.
    pub fn known(text: Option<impl ToString>) -> Self {
        text.map_or_else(|| Self::styled(styles::FAINT, "?"), Self::of)
    }

    fn width(&self) -> usize {
        self.text.chars().count()
    }
}

/// A table with a header row, in which each column is as wide as its widest cell.
pub(crate) struct Table {
    header: Vec<Cell>,
    rows: Vec<Vec<Cell>>,
}

impl Table {
    pub fn new<const N: usize>(header: [&str; N]) -> Self {
        let header = header.map(|name| Cell::styled(styles::HEADING, name)).into();
        Self { header, rows: Vec::new() }
    }

    pub fn row<const N: usize>(&mut self, cells: [Cell; N]) {
        self.rows.push(cells.into());
    }

    pub fn render(&self) -> String {
        let lines = || std::iter::once(&self.header).chain(&self.rows);
        let width = |column: usize| lines().filter_map(|line| line.get(column)).map(Cell::width).max();
        let widths: Vec<usize> = (0..self.header.len()).map(|column| width(column).unwrap_or(0)).collect();
        lines().map(|line| render_line(line, &widths)).collect()
    }
}

/// Renders one row, without padding after its last non-empty cell.
fn render_line(cells: &[Cell], widths: &[usize]) -> String {
    let message = cells.iter().rposition(|cell| !cell.text.is_empty()).map_or(0, |last| last + 1);
    let mut line = String::new();
    for (column, (cell, width)) in cells.iter().zip(widths).take(message).enumerate() {
        if column > 0 {
            line.push_str("  ");
        }
        line.push_str(&cell.style.apply_to(&cell.text).to_string());
        if column + 1 < message {
            line.extend(std::iter::repeat_n(' ', width - cell.width()));
        }
    }
    line.push('\n');
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned() {
        console::set_colors_enabled(false);
        let mut table = Table::new(["id", "name", "last"]);
        table.row([Cell::of(1), Cell::of("long cell"), Cell::default()]);
        table.row([Cell::of(22), Cell::known(None::<u8>), Cell::of("x")]);
        assert_eq!(table.render(), "id  name       last\n1   long cell\n22  ?          x\n");
    }
}
