//! Reads the text files that a command line names.

use std::fs::File;
use std::io;
use std::path::Path;

use althing_text::{pem, read_decoded, read_text};

/// Maximum size of an input file, in bytes.
const BYTES_MAX: u64 = 64 << 20;

pub(crate) fn read_file(path: &Path) -> io::Result<String> {
    read_text(File::open(path)?, BYTES_MAX)
}

/// Reads certificates or a key.
pub(crate) fn read_pem(path: &Path) -> io::Result<String> {
    Ok(pem::text(&read_decoded(File::open(path)?, BYTES_MAX)?))
}

/// Reads a file, or the standard input if the path is `-`.
pub(crate) fn read_file_or_stdin(path: &Path) -> io::Result<String> {
    if path.as_os_str() == "-" { read_text(io::stdin().lock(), BYTES_MAX) } else { read_file(path) }
}
