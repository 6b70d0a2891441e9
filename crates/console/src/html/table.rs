//! Tables. On a phone, each row becomes a card whose cells have labels.

use maud::{Html, html};

use super::format::digest;
use crate::view::View;

#[derive(Clone, Copy)]
pub(crate) struct Column {
    english: &'static str,
    chinese: &'static str,
    class: &'static str,
}

/// A column of short words.
pub(crate) const fn word(english: &'static str, chinese: &'static str) -> Column {
    Column { english, chinese, class: "word" }
}

/// A column of users' text, which can be long.
pub(crate) const fn text(english: &'static str, chinese: &'static str) -> Column {
    Column { english, chinese, class: "text" }
}

pub(crate) const fn figure(english: &'static str, chinese: &'static str) -> Column {
    Column { english, chinese, class: "figure" }
}

/// The last column, which has the buttons of a row.
pub(crate) const BUTTONS: Column =
    Column { english: "Actions", chinese: "操作", class: "buttons" };

/// A row's ID keeps the focus on its button when an update moves the row.
pub(crate) struct Row<const N: usize>(String, [Html; N]);

impl<const N: usize> Row<N> {
    pub(crate) fn new(identity: impl std::hash::Hash, cells: [Html; N]) -> Self {
        Self(format!("row-{}", digest(identity)), cells)
    }
}

/// Renders each value as a cell.
macro_rules! cells {
    ($($cell:expr),* $(,)?) => { [$(maud::ToHtml::to_html(&$cell)),*] };
}
pub(crate) use cells;

/// Leaves out the columns that are empty in all rows.
pub(crate) fn table<const N: usize>(
    view: &View,
    columns: [Column; N],
    rows: impl IntoIterator<Item = Row<N>>,
) -> Html {
    let rows: Vec<_> = rows.into_iter().collect();
    let is_used = |index: &usize| rows.iter().any(|row| !super::parts::is_empty(&row.1[*index]));
    let used: Vec<_> = (0..N).filter(is_used).collect();
    let label = |index: usize| view.language.pick(columns[index].english, columns[index].chinese);
    html! {
        @if !rows.is_empty() {
            table {
                thead { tr { @for &index in &used {
                    th class=(columns[index].class) scope="col" { span { (label(index)) } }
                } } }
                tbody { @for Row(id, cells) in &rows {
                    tr id=(id) { @for &index in &used {
                        td class=(columns[index].class) data-label=(label(index)) { (cells[index]) }
                    } }
                } }
            }
        }
    }
}
