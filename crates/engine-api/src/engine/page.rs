//! A bounded part of a listing that is sorted by name.

use crate::{Error, ErrorKind};

/// Selects the first names that start with a prefix, in the order of their bytes.
///
/// A listing returns fewer than [`Page::limit`] items only at its end. It is no snapshot: a name
/// that comes or goes between two pages can be missed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    prefix: String,
    after: Option<String>,
    limit: usize,
}

impl Page {
    /// Maximum number of items on a page.
    pub const LIMIT_MAX: usize = 1000;

    /// Selects the first page. `limit` is clamped to between 1 and [`Self::LIMIT_MAX`].
    pub fn new(prefix: impl Into<String>, limit: usize) -> Self {
        Self { prefix: prefix.into(), after: None, limit: limit.clamp(1, Self::LIMIT_MAX) }
    }

    /// Continues after `name`, which is usually the last one of the previous page.
    #[must_use]
    pub fn after(self, name: impl Into<String>) -> Self {
        Self { after: Some(name.into()), ..self }
    }

    /// Returns the start of all names.
    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    /// Returns the maximum number of items.
    pub const fn limit(&self) -> usize {
        self.limit
    }

    /// Returns the least name that the page can have.
    pub fn first(&self) -> String {
        // A name has no control characters, so a space is its least character.
        format!("{} ", self.after.as_deref().unwrap_or_default()).max(self.prefix.clone())
    }

    /// Returns the same page of names that are stored with `root` before them.
    #[doc(hidden)]
    #[must_use]
    pub fn under(&self, root: &str) -> Self {
        let after = format!("{root}{}", self.after.as_deref().unwrap_or_default());
        Self::new(format!("{root}{}", self.prefix), self.limit).after(after)
    }

    /// Fails if the prefix or the cursor has a character that no name has.
    #[doc(hidden)]
    pub fn validate(&self) -> Result<(), Error> {
        if self.after.iter().chain([&self.prefix]).any(|it| it.contains(char::is_control)) {
            return Err(Error::new(ErrorKind::Input, "no name has a control character")
                .with_hint("remove it from the prefix or the cursor"));
        }
        Ok(())
    }
}
