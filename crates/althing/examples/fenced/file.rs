//! An account in a file that stores the highest fencing token next to the balance.

use std::fs;
use std::path::PathBuf;

use althing::Token;

use crate::{Account, Result};

pub(crate) struct File {
    path: PathBuf,
}

impl File {
    pub(crate) fn new(path: &str) -> Self {
        Self { path: path.into() }
    }

    /// Returns the balance and the highest token that has written it.
    fn read(&self) -> Result<(i64, u64)> {
        let Ok(text) = fs::read_to_string(&self.path) else { return Ok((0, 0)) };
        let (balance, token) = text.split_once(' ').ok_or("the account file is malformed")?;
        Ok((balance.parse()?, token.parse()?))
    }
}

impl Account for File {
    async fn balance(&mut self) -> Result<i64> {
        Ok(self.read()?.0)
    }

    async fn set(&mut self, balance: i64, token: Option<Token>) -> Result<bool> {
        // The file lock makes the comparison and the write atomic.
        let lock_file = fs::File::create(self.path.with_extension("lock"))?;
        lock_file.lock()?;
        let greatest = self.read()?.1;
        let token = token.map_or(greatest, Token::number);
        if token < greatest {
            return Ok(false);
        }
        let new = self.path.with_extension("new");
        fs::write(&new, format!("{balance} {token}"))?;
        fs::rename(new, &self.path)?;
        Ok(true)
    }
}
