//! Paths from one folder to another.

use std::path::{Path, PathBuf};

use crate::stored::Text;

/// Returns the relative path from the folder `start` to `path`.
pub(crate) fn relative_path(path: &Path, start: &Path) -> Text {
    let common = path.iter().zip(start).take_while(|(own, start)| own == start).count();
    let up = start.iter().skip(common).map(|_| "..".as_ref());
    let relative = Text::of_path(PathBuf::from_iter(up.chain(path.iter().skip(common))));
    if relative.0.is_empty() { Text::of_path(".") } else { relative }
}
