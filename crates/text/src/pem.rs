//! Reads PEM files. Errors never quote the input, because any PEM file can contain a private key.

use std::path::{Path, PathBuf};

use rustls_pki_types::pem::{Error, PemObject};
pub use rustls_pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};

/// Why a file contains no usable section.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PemError {
    /// No section has the wanted type.
    Missing,
    /// The file is binary, or UTF-16 without a byte order mark.
    Encoding,
    /// The key has a passphrase.
    Encrypted,
    /// The line breaks were lost or escaped, as in a variable.
    LineBreaks,
    /// A section is damaged.
    Base64,
}

impl std::fmt::Display for PemError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Missing => "the file has no such section",
            Self::Encoding => "the file has an unknown encoding; save it as PEM in UTF-8",
            Self::Encrypted => "the key is encrypted; decrypt it with `openssl pkey`",
            Self::LineBreaks => {
                "the BEGIN and END markers must each be on a separate line, with real line breaks"
            }
            Self::Base64 => "a section is not valid base64",
        })
    }
}

impl std::error::Error for PemError {}

/// Returns the text of a file. What stands between the sections may have any 8-bit encoding.
pub fn text(file: &[u8]) -> String {
    let (text, ..) = encoding_rs::UTF_8.decode(file);
    text.replace(crate::MARK, "")
}

/// Returns all sections of type `T`. The result is never empty.
pub fn sections<T: PemObject>(file: &[u8]) -> Result<Vec<T>, PemError> {
    let text = text(file);
    let found: Result<Vec<T>, Error> = T::pem_slice_iter(text.as_bytes()).collect();
    Err(match found {
        Ok(found) if !found.is_empty() => return Ok(found),
        _ if text.contains("-----\\n") || text.contains("-----\\r") => PemError::LineBreaks,
        _ if text.contains("BEGIN ENCRYPTED") || text.contains("4,ENCRYPTED") => {
            PemError::Encrypted
        }
        _ if text.contains('\0') => PemError::Encoding,
        Ok(_) => PemError::Missing,
        Err(Error::Base64Decode(_)) => PemError::Base64,
        Err(_) => PemError::LineBreaks,
    })
}

/// Returns the first section of type `T`.
pub fn first_section<T: PemObject>(file: &[u8]) -> Result<T, PemError> {
    Ok(sections(file)?.swap_remove(0))
}

/// Returns the path to show in an error. Users sometimes pass the key instead of its file name.
pub fn redacted_path(path: &Path) -> PathBuf {
    if path.to_string_lossy().contains("-----BEGIN") {
        return "(PEM text instead of a file name)".into();
    }
    path.to_owned()
}
