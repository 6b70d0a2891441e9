//! Stores a user's values as MessagePack with names, so that another version never misreads them.

use std::io::{self, Read, Write};

use serde::de::DeserializeOwned;
use serde::{Deserializer, Serialize};

use crate::digest;

/// Returns a value's bytes and its digest. It refuses one that would not be read as it is, because
/// such a command or snapshot would stop every node.
pub fn encode<T: Serialize + DeserializeOwned>(value: &T) -> io::Result<(Vec<u8>, u64)> {
    let fingerprint = digest(value)?;
    let bytes = rmp_serde::to_vec_named(value).map_err(io::Error::other)?;
    let unreadable = |error| io::Error::other(format!("it cannot be read back: {error}"));
    if digest(&decode::<T>(&bytes).map_err(unreadable)?)? != fingerprint {
        return Err(io::Error::other("it is another value after decoding"));
    }
    Ok((bytes, fingerprint))
}

pub(crate) fn write(value: &impl Serialize, writer: &mut dyn Write) -> io::Result<()> {
    rmp_serde::encode::write_named(writer, value).map_err(|error| match error {
        rmp_serde::encode::Error::InvalidValueWrite(cause) => cause.into(),
        error => io::Error::other(error),
    })
}

pub(crate) fn read<T: DeserializeOwned>(reader: &mut dyn Read) -> io::Result<T> {
    whole(&mut rmp_serde::Deserializer::new(reader))
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    whole(&mut rmp_serde::Deserializer::from_read_ref(bytes))
}

/// A version that passed over a field would diverge from those that know it.
fn whole<'a, T: DeserializeOwned>(deserializer: impl Deserializer<'a>) -> io::Result<T> {
    let mut unknown = None;
    let value = serde_ignored::deserialize(deserializer, |path| {
        if let serde_ignored::Path::Map { key, .. } = path {
            unknown = Some(key);
        }
    });
    match unknown {
        Some(field) => Err(io::Error::other(format!("unknown field `{field}`"))),
        None => value.map_err(|error| io::Error::other(error.to_string())),
    }
}
