//! Arguments and result rows of database routines.

use std::time::Duration;

use althing_engine_api::engine::Token;
use althing_engine_api::{Error, ErrorKind};

/// An argument or result value of a routine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Value {
    Null,
    Flag(bool),
    Number(i64),
    Text(String),
    Bytes(Vec<u8>),
    /// A list. Lists are only arguments, of the routines of message queues or on PostgreSQL.
    Numbers(Vec<i64>),
    Texts(Vec<Option<String>>),
    Blobs(Vec<Option<Vec<u8>>>),
}

impl Value {
    /// Returns the number of elements if this is a list.
    pub(crate) const fn list_length(&self) -> Option<usize> {
        match self {
            Self::Numbers(list) => Some(list.len()),
            Self::Texts(list) => Some(list.len()),
            Self::Blobs(list) => Some(list.len()),
            _ => None,
        }
    }
}

impl From<i64> for Value {
    fn from(number: i64) -> Self {
        Self::Number(number)
    }
}

impl From<Duration> for Value {
    fn from(time: Duration) -> Self {
        Self::Number(super::microseconds(time))
    }
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

impl From<String> for Value {
    fn from(text: String) -> Self {
        Self::Text(text)
    }
}

impl From<Vec<u8>> for Value {
    fn from(bytes: Vec<u8>) -> Self {
        Self::Bytes(bytes)
    }
}

/// A result row. An unexpected column is an error, because it means that the routines were
/// modified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Row(pub(crate) Vec<Value>);

impl Row {
    pub(crate) fn is_null(&self, column: usize) -> bool {
        matches!(self.0.get(column), Some(Value::Null))
    }

    pub(crate) fn flag(&self, column: usize) -> Result<bool, Error> {
        match self.0.get(column) {
            Some(Value::Flag(flag)) => Ok(*flag),
            _ => Err(self.unexpected_value_error(column)),
        }
    }

    pub(crate) fn number(&self, column: usize) -> Result<i64, Error> {
        match self.0.get(column) {
            Some(Value::Number(number)) => Ok(*number),
            _ => Err(self.unexpected_value_error(column)),
        }
    }

    /// Reads a number that cannot be negative.
    pub(crate) fn count(&self, column: usize) -> Result<u64, Error> {
        self.number(column)?.try_into().map_err(|_| self.unexpected_value_error(column))
    }

    pub(crate) fn token(&self, column: usize) -> Result<Token, Error> {
        let number = u64::try_from(self.number(column)?).ok();
        number.and_then(Token::new).ok_or_else(|| self.unexpected_value_error(column))
    }

    /// Reads a duration in microseconds. A negative value becomes zero.
    pub(crate) fn duration(&self, column: usize) -> Result<Duration, Error> {
        self.number(column).map(|time| Duration::from_micros(time.try_into().unwrap_or(0)))
    }

    /// Reads a text column. Some databases return text as bytes.
    pub(crate) fn text(&self, column: usize) -> Result<String, Error> {
        match self.0.get(column) {
            Some(Value::Text(text)) => Ok(text.clone()),
            Some(Value::Bytes(bytes)) => {
                String::from_utf8(bytes.clone()).map_err(|_| self.unexpected_value_error(column))
            }
            _ => Err(self.unexpected_value_error(column)),
        }
    }

    pub(crate) fn bytes(&self, column: usize) -> Result<Vec<u8>, Error> {
        match self.0.get(column) {
            Some(Value::Bytes(bytes)) => Ok(bytes.clone()),
            _ => Err(self.unexpected_value_error(column)),
        }
    }

    pub(crate) fn optional_text(&self, column: usize) -> Result<Option<String>, Error> {
        if self.is_null(column) { Ok(None) } else { self.text(column).map(Some) }
    }

    /// Like [`Self::bytes`], but moves them out of the row.
    pub(crate) fn take_bytes(&mut self, column: usize) -> Result<Vec<u8>, Error> {
        match self.0.get_mut(column) {
            Some(Value::Bytes(bytes)) => Ok(std::mem::take(bytes)),
            _ => Err(self.unexpected_value_error(column)),
        }
    }

    fn unexpected_value_error(&self, column: usize) -> Error {
        let found = self.0.get(column);
        let message =
            format!("the database returned the unexpected value {found:?} in column {column}");
        Error::new(ErrorKind::Server, message)
            .with_hint("check whether Althing's tables or routines were modified")
    }
}
