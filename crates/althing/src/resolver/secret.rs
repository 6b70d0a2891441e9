//! A password as a flag, a variable or the file of engines gives it.

use std::path::Path;

use super::engines_file::read_first_line;
use crate::{Error, PasswordSource};

#[derive(Clone)]
pub(super) enum Secret {
    Text(String),
    /// The first line of a file, for an engine that takes no source.
    File(String, PasswordSource),
    Command(PasswordSource),
}

impl Secret {
    pub(super) fn read(path: &Path) -> Result<Self, Error> {
        Ok(Self::of_file(read_first_line(path)?, path))
    }

    /// A pipe cannot be read again.
    pub(super) fn of_file(line: String, path: &Path) -> Self {
        if path.is_file() { Self::File(line, PasswordSource::file(path)) } else { Self::Text(line) }
    }

    pub(super) fn of_command(script: &str) -> Self {
        Self::Command(PasswordSource::command(script))
    }

    pub(super) fn text(&self) -> &str {
        match self {
            Self::Text(text) | Self::File(text, _) => text,
            Self::Command(_) => "",
        }
    }

    pub(super) const fn source(&self) -> Option<&PasswordSource> {
        match self {
            Self::Text(_) => None,
            Self::File(_, source) | Self::Command(source) => Some(source),
        }
    }
}
