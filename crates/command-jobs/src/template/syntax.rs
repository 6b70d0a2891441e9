//! The options that change how a command's replacement strings are read.

use serde::{Deserialize, Serialize};

/// A job stores these options, so their defaults must never change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Syntax {
    /// What stands for the input instead of `{}`.
    pub replace: Option<String>,
    pub strings: Strings,
    /// The name of each column.
    pub names: Vec<String>,
    /// Whether the columns in `a{}b` become words of their own. Otherwise spaces join them.
    pub splits_columns: bool,
    /// Whether `{2}` is the second value of a batch. Otherwise it is a column of each input.
    pub counts_across_batch: bool,
    /// Whether a command without a replacement string gets no input.
    pub ignores_input: bool,
}

/// The replacement strings that exist. Each set includes the ones before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Strings {
    #[default]
    Basic,
    /// `{..}` and `{= =}`
    Edits,
    /// Those of `--plus`.
    Plus,
}

impl Strings {
    /// Returns the smallest set that has the replacement strings of `words`, without `--plus`.
    pub fn least_for(words: &[Vec<u8>]) -> Self {
        let has = |mark: &[u8]| {
            words.iter().any(|word| word.windows(mark.len()).any(|window| window == mark))
        };
        if has(b"..}") || has(b"{=") { Self::Edits } else { Self::Basic }
    }
}
