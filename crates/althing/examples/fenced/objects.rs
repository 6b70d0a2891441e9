//! An account in an S3-like object store. Each version of an object has an ETag, and a write can
//! require one (`If-Match`). That is enough for fencing: the object stores the highest token, and a
//! write succeeds only on the version that was read.
//!
//! A folder stands in for the object store.

use std::fs;
use std::path::PathBuf;

use althing::Token;

use crate::{Account, Result};

/// A bucket with conditional writes.
struct Bucket {
    folder: PathBuf,
}

/// The version of an object.
type ETag = u64;

impl Bucket {
    /// Returns an object and its ETag; an empty body and 0 if it does not exist.
    fn get(&self, name: &str) -> Result<(String, ETag)> {
        let text = fs::read_to_string(self.folder.join(name)).unwrap_or_default();
        let (etag, body) = text.split_once('\n').unwrap_or(("0", ""));
        Ok((body.to_owned(), etag.parse()?))
    }

    /// Writes an object if it still has this ETag. `false` corresponds to S3's 412 Precondition
    /// Failed.
    fn put_if_match(&self, name: &str, etag: ETag, body: &str) -> Result<bool> {
        let lock_file = fs::File::create(self.folder.join("lock"))?;
        lock_file.lock()?;
        if self.get(name)?.1 != etag {
            return Ok(false);
        }
        let new = self.folder.join("new");
        fs::write(&new, format!("{}\n{body}", etag + 1))?;
        fs::rename(new, self.folder.join(name))?;
        Ok(true)
    }
}

pub(crate) struct Objects {
    bucket: Bucket,
}

impl Objects {
    pub(crate) fn new(folder: &str) -> Result<Self> {
        fs::create_dir_all(folder)?;
        Ok(Self { bucket: Bucket { folder: folder.into() } })
    }

    /// Returns the balance, the highest token that has written it, and the object's ETag.
    fn read(&self) -> Result<(i64, u64, ETag)> {
        let (body, etag) = self.bucket.get("account")?;
        let (balance, token) = body.split_once(' ').unwrap_or(("0", "0"));
        Ok((balance.parse()?, token.parse()?, etag))
    }
}

impl Account for Objects {
    async fn balance(&mut self) -> Result<i64> {
        Ok(self.read()?.0)
    }

    async fn set(&mut self, balance: i64, token: Option<Token>) -> Result<bool> {
        loop {
            let (_, greatest, etag) = self.read()?;
            let token = token.map_or(greatest, Token::number);
            if token < greatest {
                return Ok(false);
            }
            if self.bucket.put_if_match("account", etag, &format!("{balance} {token}"))? {
                return Ok(true);
            }
        }
    }
}
