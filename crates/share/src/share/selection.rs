//! Decides which paths of a folder belong to a share.

use std::path::Path;

use althing_client::logging;
use althing_engine_api::{Error, ErrorKind};
use ignore::gitignore::{Gitignore, GitignoreBuilder};

/// The default has every path, and keeps links as they are.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    excluded: Option<Gitignore>,
    follows_links: bool,
}

impl Selection {
    /// Takes patterns as [`Share::exclude`](super::Share::exclude) does.
    ///
    /// # Errors
    /// A pattern is invalid.
    pub fn new(patterns: &[String], follows_links: bool) -> Result<Self, Error> {
        let invalid = |error| {
            Error::new(ErrorKind::Input, "a pattern of --exclude is invalid")
                .with_source(error)
                .with_hint("write it as a line of .gitignore, such as `.venv` or `*.log`")
        };

        let mut builder = GitignoreBuilder::new(".");
        for pattern in patterns {
            // For Git, these two match nothing, and the files would travel.
            let line = match pattern.strip_prefix("./") {
                Some(rest) => format!("/{rest}"),
                None if pattern.starts_with('#') => format!("\\{pattern}"),
                None => pattern.clone(),
            };
            builder.add_line(None, &line).map_err(invalid)?;
        }

        let excluded =
            Some(builder.build().map_err(invalid)?).filter(|patterns| !patterns.is_empty());
        Ok(Self { excluded, follows_links })
    }

    /// Returns whether a link stands for what it leads to.
    pub const fn follows_links(&self) -> bool {
        self.follows_links
    }

    /// Returns whether the path `inner` of the shared folder is left out, alone or with a folder.
    pub fn excludes(&self, inner: &Path, is_folder: bool) -> bool {
        inner
            .ancestors()
            .any(|path| self.matches_exclude_pattern(path, || is_folder || path != inner))
    }

    /// Like [`Self::excludes`], for a path whose folder is in the share.
    pub(super) fn matches_exclude_pattern(
        &self,
        inner: &Path,
        is_folder: impl FnOnce() -> bool,
    ) -> bool {
        let patterns = self.excluded.as_ref().filter(|_| !inner.as_os_str().is_empty());
        patterns.is_some_and(|patterns| patterns.matched(inner, is_folder()).is_ignore())
    }
}

/// Warns of patterns that start with the shared `path`, as a shell completes them. It blocks.
pub(super) fn warn_of_mistaken_patterns(patterns: &[String], path: &Path) {
    let path = path.strip_prefix(".").unwrap_or(path);
    let absolute = std::path::absolute(Path::new(".").join(path)).unwrap_or_default();

    for pattern in patterns {
        if pattern.contains(',') && !pattern.contains('{') {
            logging::warn!("{pattern:?} is one pattern; repeat --exclude for several");
        }
        let path = if pattern.starts_with('/') { &absolute } else { path };
        if let Ok(inner) = Path::new(pattern.trim_start_matches("./")).strip_prefix(path)
            && ![path, inner].contains(&Path::new(""))
            && (path.is_absolute() || !path.join(path).exists())
        {
            let meant = Path::new("/").join(inner);
            logging::warn!(
                "{pattern:?} excludes nothing: patterns start inside {path:?}, as in {meant:?}"
            );
        }
    }
}
