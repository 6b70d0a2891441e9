//! How a command ends when it has no error to print.

/// The result of a command that has no error to print.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// Exit with 0.
    Done,
    /// A transaction ran its failure branch. Exit with 4.
    CompareFailed,
    /// Exit with this code, such as a child command's, or 128 + N after signal N.
    Exit(u8),
}
