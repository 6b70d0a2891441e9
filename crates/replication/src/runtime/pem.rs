//! Parses PEM files. Errors never quote the input, because any PEM file can contain a private key.

use std::path::{Path, PathBuf};

use rustls_pki_types::pem::{Error, PemObject};
use zeroize::Zeroizing;

/// The UTF-8 byte order mark.
pub const BOM: &[u8] = b"\xef\xbb\xbf";

/// Why a file contains no usable section.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PemError {
    #[error("the file has no such section")]
    Missing,
    #[error("the file is UTF-16; save it as UTF-8")]
    Utf16,
    #[error("the key is encrypted; decrypt it with `openssl pkey`")]
    Encrypted,
    #[error("the line breaks are written as `\\n`; replace them with real line breaks")]
    EscapedLineBreaks,
    #[error("the BEGIN and END markers must both be present, each on a separate line")]
    Markers,
    #[error("a section is not valid base64")]
    Base64,
}

/// Returns all sections of type `T`. The result is never empty.
pub fn sections<T: PemObject>(file: &[u8]) -> Result<Vec<T>, PemError> {
    let found: Result<Vec<T>, Error> = T::pem_slice_iter(&without_boms(file)).collect();
    match found {
        Ok(found) if found.is_empty() => Err(diagnose(file, &Error::NoItemsFound)),
        found => found.map_err(|error| diagnose(file, &error)),
    }
}

/// Returns the first section of type `T`.
pub fn first_section<T: PemObject>(file: &[u8]) -> Result<T, PemError> {
    T::from_pem_slice(&without_boms(file)).map_err(|error| diagnose(file, &error))
}

/// Whether the file starts with ASCII text in UTF-16. A byte order mark alone is no proof, because
/// a random secret can start with the same two bytes.
pub fn is_utf16(file: &[u8]) -> bool {
    let Some(start) = file.get(2..18) else { return false };
    let (pairs, _) = start.as_chunks::<2>();
    pairs.iter().all(|pair| matches!(pair, [1..=127, 0]))
        || pairs.iter().all(|pair| matches!(pair, [0, 1..=127]))
}

/// Returns the path to show in an error. Users sometimes pass the key instead of its file name.
pub fn redacted_path(path: &Path) -> PathBuf {
    if path.to_string_lossy().contains("-----BEGIN") {
        return "(PEM text instead of a file name)".into();
    }
    path.to_owned()
}

/// Concatenated files have byte order marks in the middle, so every line is checked.
fn without_boms(file: &[u8]) -> Zeroizing<Vec<u8>> {
    let mut text = Zeroizing::new(Vec::with_capacity(file.len()));
    for line in file.split_inclusive(|byte| *byte == b'\n') {
        text.extend_from_slice(line.strip_prefix(BOM).unwrap_or(line));
    }
    text
}

fn diagnose(file: &[u8], error: &Error) -> PemError {
    let has = |text: &[u8]| file.windows(text.len()).any(|window| window == text);
    match error {
        _ if is_utf16(file) => PemError::Utf16,
        _ if has(b"-----\\n") || has(b"-----\\r") => PemError::EscapedLineBreaks,
        _ if has(b"BEGIN ENCRYPTED") || has(b"4,ENCRYPTED") => PemError::Encrypted,
        Error::NoItemsFound => PemError::Missing,
        Error::Base64Decode(_) => PemError::Base64,
        _ => PemError::Markers,
    }
}
