//! Tables whose cells are always escaped.

use comfy_table::CellAlignment;

use super::printable;

/// A text table that escapes every cell.
pub(crate) struct Table(comfy_table::Table);

impl Table {
    pub(crate) fn add_row(&mut self, cells: impl IntoIterator<Item: AsRef<str>>) {
        self.0.add_row(cells.into_iter().map(|cell| printable(cell.as_ref().as_bytes())));
    }

    pub(crate) fn add_rows(
        &mut self,
        rows: impl IntoIterator<Item: IntoIterator<Item: AsRef<str>>>,
    ) {
        rows.into_iter().for_each(|row| self.add_row(row));
    }

    /// Aligns a column of numbers. Columns count from zero.
    pub(crate) fn align_right(&mut self, column: usize) {
        let column = self.0.column_mut(column).expect("the column has a heading");
        column.set_cell_alignment(CellAlignment::Right);
    }
}

/// Returns an empty table with these column headings. It has no borders, so it is easy to paste.
pub(crate) fn table(headings: &[&str]) -> Table {
    let mut table = comfy_table::Table::new();
    table.load_style(comfy_table::presets::NOTHING);
    table.set_header(headings.iter().map(|heading| heading.to_uppercase()));
    Table(table)
}

/// Renders the table without leading and trailing padding.
pub(crate) fn table_text(table: &Table) -> String {
    let trim = |line: String| format!("{}\n", line.strip_prefix(' ').unwrap_or(&line).trim_end());
    table.0.lines().map(trim).collect()
}

/// Formats a tab-separated line. Cells are escaped, so they cannot add a row or a column.
pub(crate) fn tab_separated_row(cells: &[String]) -> String {
    let cells: Vec<String> = cells.iter().map(|cell| printable(cell.as_bytes())).collect();
    cells.join("\t") + "\n"
}
