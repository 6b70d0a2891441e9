//! Binary encoding of commands: a version, a tag, and the fields in order.

use althing_core::codec::{DecodeError, Reader, Writer};
use althing_core::{Entry, NodeId};
use bytes::Bytes;

use super::{
    Command, Compare, CompareResult, CompareTarget, DeleteRange, Member, NESTING_MAX,
    OPERATIONS_MAX, Operation, Put, Txn,
};
use crate::auth::{
    decode_change, decode_principal, decode_sign_in, encode_change, encode_principal,
    encode_sign_in, is_server_command,
};
use crate::{
    Alarm, AlarmKind, Key, LEASES_PER_COMMAND_MAX, Principal, Range, SortOrder, SortTarget, Value,
};

/// Encoding version without a principal, the only version before authentication existed. An unknown
/// version is a decode error.
const VERSION: u8 = 1;
/// Encoding version in which the principal precedes the command.
const VERSION_WITH_PRINCIPAL: u8 = 2;

/// The tag of `Command::Compact`.
const COMPACT_TAG: u8 = 4;

/// Maximum size of a key or value in bytes. The request size limit is stricter and is checked
/// elsewhere.
const KEY_OR_VALUE_SIZE_MAX: usize = Entry::PAYLOAD_SIZE_MAX;
const NAME_SIZE_MAX: usize = 1024;
const URLS_MAX: usize = 64;
const URL_SIZE_MAX: usize = 2048;

impl Command {
    /// Appends the command to `buffer` with the anonymous principal, which has no permissions while
    /// authentication is enabled. Servers propose an
    /// [`AuthorizedCommand`](crate::AuthorizedCommand) command instead.
    pub fn encode(&self, buffer: &mut Vec<u8>) {
        self.encode_with_principal(&Principal::Anonymous, buffer);
    }

    /// Appends the command to `buffer` with its principal.
    pub(crate) fn encode_with_principal(&self, principal: &Principal, buffer: &mut Vec<u8>) {
        let mut writer = Writer(buffer);
        match principal {
            Principal::Anonymous => writer.u8(VERSION),
            // The principal is implied, because only servers issue this command.
            Principal::Server if is_server_command(self) => writer.u8(VERSION),
            Principal::User { .. } | Principal::Server => {
                writer.u8(VERSION_WITH_PRINCIPAL);
                encode_principal(principal, &mut writer);
            }
        }
        self.encode_fields(&mut writer);
    }

    fn encode_fields(&self, writer: &mut Writer<'_>) {
        match self {
            Self::Put(put) => {
                writer.u8(1);
                encode_put(put, writer);
            }
            Self::DeleteRange(delete) => {
                writer.u8(2);
                encode_delete(delete, writer);
            }
            Self::Txn(txn) => {
                writer.u8(3);
                encode_txn(txn, writer);
            }
            Self::Compact { revision } => {
                writer.u8(COMPACT_TAG);
                writer.i64(*revision);
            }
            Self::PublishMember(member) => {
                writer.u8(5);
                encode_member(member, writer);
            }
            Self::LeaseGrant { id, ttl } => {
                writer.u8(6);
                writer.i64(*id);
                writer.i64(*ttl);
            }
            Self::LeaseRevoke { id } => {
                writer.u8(7);
                writer.i64(*id);
            }
            Self::LeaseExpire { ids } => {
                writer.u8(8);
                encode_count(ids.len(), writer);
                ids.iter().for_each(|id| writer.i64(*id));
            }
            Self::LeaseCheckpoint { remaining } => {
                writer.u8(9);
                encode_count(remaining.len(), writer);
                for (id, seconds) in remaining {
                    writer.i64(*id);
                    writer.i64(*seconds);
                }
            }
            Self::Auth(change) => {
                writer.u8(10);
                encode_change(change, writer);
            }
            Self::SignIn(sign_in) => {
                writer.u8(11);
                encode_sign_in(sign_in, writer);
            }
            Self::Alarm { alarm, is_raised } => {
                writer.u8(12);
                encode_alarm(*alarm, writer);
                writer.bool(*is_raised);
            }
            Self::LargeTxn(txn) => {
                writer.u8(13);
                encode_txn(txn, writer);
            }
        }
    }

    /// Returns whether an encoded command, with or without a principal, is a [`Self::Compact`].
    /// Decodes only the header and the tag.
    pub fn is_compaction(bytes: &[u8]) -> bool {
        let mut reader = Reader::new(bytes);
        decode_header(&mut reader).is_ok() && reader.u8() == Ok(COMPACT_TAG)
    }

    /// Decodes a command that fills all of `bytes`, and discards its principal.
    ///
    /// # Errors
    /// The bytes are truncated or have trailing data, a length, count or nesting depth exceeds its
    /// limit, or a version or tag is unknown.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        Self::decode_with_principal(&Bytes::copy_from_slice(bytes)).map(|(_, command)| command)
    }

    /// Decodes a command and its principal. The values of its puts are slices of `bytes`.
    pub(crate) fn decode_with_principal(bytes: &Bytes) -> Result<(Principal, Self), DecodeError> {
        let mut reader = Reader::new(bytes);
        let principal = decode_header(&mut reader)?;
        let command = Self::decode_fields(&mut reader, bytes)?;
        reader.finish()?;
        let principal = match principal {
            Principal::Anonymous if is_server_command(&command) => Principal::Server,
            principal => principal,
        };
        Ok((principal, command))
    }

    fn decode_fields(reader: &mut Reader<'_>, buffer: &Bytes) -> Result<Self, DecodeError> {
        Ok(match reader.u8()? {
            1 => Self::Put(decode_put(reader, buffer)?),
            2 => Self::DeleteRange(decode_delete(reader)?),
            3 => Self::Txn(decode_txn(reader, buffer, TxnBounds::of(OPERATIONS_MAX))?),
            COMPACT_TAG => Self::Compact { revision: reader.i64()? },
            5 => Self::PublishMember(decode_member(reader)?),
            6 => Self::LeaseGrant { id: reader.i64()?, ttl: reader.i64()? },
            7 => Self::LeaseRevoke { id: reader.i64()? },
            8 => Self::LeaseExpire {
                ids: decode_list(reader, LEASES_PER_COMMAND_MAX, |reader| reader.i64())?,
            },
            9 => Self::LeaseCheckpoint {
                remaining: decode_list(reader, LEASES_PER_COMMAND_MAX, |reader| {
                    Ok((reader.i64()?, reader.i64()?))
                })?,
            },
            10 => Self::Auth(decode_change(reader)?),
            11 => Self::SignIn(decode_sign_in(reader)?),
            12 => Self::Alarm { alarm: decode_alarm(reader)?, is_raised: reader.bool()? },
            13 => Self::LargeTxn(decode_txn(reader, buffer, TxnBounds::of(usize::MAX))?),
            tag => return Err(DecodeError::UnknownTag { what: "command", tag }),
        })
    }
}

pub(crate) fn encode_alarm(alarm: Alarm, writer: &mut Writer<'_>) {
    writer.u8(alarm.kind as u8);
    writer.u64(alarm.member);
}

pub(crate) fn decode_alarm(reader: &mut Reader<'_>) -> Result<Alarm, DecodeError> {
    let number = reader.u8()?;
    let unknown = DecodeError::UnknownTag { what: "alarm", tag: number };
    Ok(Alarm { kind: AlarmKind::from_number(number).ok_or(unknown)?, member: reader.u64()? })
}

/// Decodes the version and the principal. A version without a principal yields the anonymous one.
fn decode_header(reader: &mut Reader<'_>) -> Result<Principal, DecodeError> {
    match reader.u8()? {
        VERSION => Ok(Principal::Anonymous),
        VERSION_WITH_PRINCIPAL => decode_principal(reader),
        tag => Err(DecodeError::UnknownTag { what: "command version", tag }),
    }
}

fn encode_put(put: &Put, writer: &mut Writer<'_>) {
    writer.bytes(put.key.as_bytes());
    writer.bytes(put.value.as_bytes());
    writer.i64(put.lease);
    writer.bool(put.ignore_value);
    writer.bool(put.ignore_lease);
    writer.bool(put.prev_kv);
}

fn decode_put(reader: &mut Reader<'_>, buffer: &Bytes) -> Result<Put, DecodeError> {
    Ok(Put {
        key: decode_key(reader)?,
        value: Value::slice_of(buffer, reader.bytes(KEY_OR_VALUE_SIZE_MAX)?),
        lease: reader.i64()?,
        ignore_value: reader.bool()?,
        ignore_lease: reader.bool()?,
        prev_kv: reader.bool()?,
    })
}

fn encode_delete(delete: &DeleteRange, writer: &mut Writer<'_>) {
    writer.bytes(delete.key.as_bytes());
    writer.bytes(delete.range_end.as_bytes());
    writer.bool(delete.prev_kv);
}

fn decode_delete(reader: &mut Reader<'_>) -> Result<DeleteRange, DecodeError> {
    Ok(DeleteRange {
        key: decode_key(reader)?,
        range_end: decode_key(reader)?,
        prev_kv: reader.bool()?,
    })
}

fn encode_txn(txn: &Txn, writer: &mut Writer<'_>) {
    encode_count(txn.compare.len(), writer);
    for compare in &txn.compare {
        encode_compare(compare, writer);
    }
    for operations in [&txn.success, &txn.failure] {
        encode_count(operations.len(), writer);
        for operation in operations {
            encode_operation(operation, writer);
        }
    }
}

/// What a transaction may hold.
#[derive(Clone, Copy)]
struct TxnBounds {
    /// The remaining nesting depth, including this transaction.
    levels: usize,
    list_length: usize,
}

impl TxnBounds {
    const fn of(list_length: usize) -> Self {
        Self { levels: NESTING_MAX, list_length }
    }
}

fn decode_txn(
    reader: &mut Reader<'_>,
    buffer: &Bytes,
    bounds: TxnBounds,
) -> Result<Txn, DecodeError> {
    let too_deep = DecodeError::Invalid { what: "transactions nested too deep" };
    let inner = TxnBounds { levels: bounds.levels.checked_sub(1).ok_or(too_deep)?, ..bounds };
    let operation = |reader: &mut Reader<'_>| decode_operation(reader, buffer, inner);
    Ok(Txn {
        compare: decode_list(reader, bounds.list_length, decode_compare)?,
        success: decode_list(reader, bounds.list_length, operation)?,
        failure: decode_list(reader, bounds.list_length, operation)?,
    })
}

fn encode_operation(operation: &Operation, writer: &mut Writer<'_>) {
    match operation {
        Operation::Range(range) => {
            writer.u8(1);
            encode_range(range, writer);
        }
        Operation::Put(put) => {
            writer.u8(2);
            encode_put(put, writer);
        }
        Operation::DeleteRange(delete) => {
            writer.u8(3);
            encode_delete(delete, writer);
        }
        Operation::Txn(txn) => {
            writer.u8(4);
            encode_txn(txn, writer);
        }
    }
}

fn decode_operation(
    reader: &mut Reader<'_>,
    buffer: &Bytes,
    bounds: TxnBounds,
) -> Result<Operation, DecodeError> {
    Ok(match reader.u8()? {
        1 => Operation::Range(decode_range(reader)?),
        2 => Operation::Put(decode_put(reader, buffer)?),
        3 => Operation::DeleteRange(decode_delete(reader)?),
        4 => Operation::Txn(decode_txn(reader, buffer, bounds)?),
        tag => return Err(DecodeError::UnknownTag { what: "operation", tag }),
    })
}

fn encode_compare(compare: &Compare, writer: &mut Writer<'_>) {
    writer.bytes(compare.key.as_bytes());
    writer.bytes(compare.range_end.as_bytes());
    writer.u8(match compare.result {
        CompareResult::Equal => 1,
        CompareResult::Greater => 2,
        CompareResult::Less => 3,
        CompareResult::NotEqual => 4,
    });
    let (tag, number) = match &compare.target {
        CompareTarget::Version(number) => (1, number),
        CompareTarget::CreateRevision(number) => (2, number),
        CompareTarget::ModRevision(number) => (3, number),
        CompareTarget::Lease(number) => (4, number),
        CompareTarget::Value(value) => {
            writer.u8(5);
            return writer.bytes(value.as_bytes());
        }
    };
    writer.u8(tag);
    writer.i64(*number);
}

fn decode_compare(reader: &mut Reader<'_>) -> Result<Compare, DecodeError> {
    Ok(Compare {
        key: decode_key(reader)?,
        range_end: decode_key(reader)?,
        result: match reader.u8()? {
            1 => CompareResult::Equal,
            2 => CompareResult::Greater,
            3 => CompareResult::Less,
            4 => CompareResult::NotEqual,
            tag => return Err(DecodeError::UnknownTag { what: "comparison", tag }),
        },
        target: match reader.u8()? {
            1 => CompareTarget::Version(reader.i64()?),
            2 => CompareTarget::CreateRevision(reader.i64()?),
            3 => CompareTarget::ModRevision(reader.i64()?),
            4 => CompareTarget::Lease(reader.i64()?),
            5 => CompareTarget::Value(decode_value(reader)?),
            tag => return Err(DecodeError::UnknownTag { what: "comparison target", tag }),
        },
    })
}

fn encode_range(range: &Range, writer: &mut Writer<'_>) {
    writer.bytes(range.key.as_bytes());
    writer.bytes(range.range_end.as_bytes());
    writer.i64(range.limit);
    writer.i64(range.revision);
    writer.u8(match range.sort_order {
        SortOrder::None => 0,
        SortOrder::Ascend => 1,
        SortOrder::Descend => 2,
    });
    writer.u8(match range.sort_target {
        SortTarget::Key => 0,
        SortTarget::Version => 1,
        SortTarget::CreateRevision => 2,
        SortTarget::ModRevision => 3,
        SortTarget::Value => 4,
    });
    writer.bool(range.serializable);
    writer.bool(range.keys_only);
    writer.bool(range.count_only);
    writer.i64(range.min_mod_revision);
    writer.i64(range.max_mod_revision);
    writer.i64(range.min_create_revision);
    writer.i64(range.max_create_revision);
}

fn decode_range(reader: &mut Reader<'_>) -> Result<Range, DecodeError> {
    Ok(Range {
        key: decode_key(reader)?,
        range_end: decode_key(reader)?,
        limit: reader.i64()?,
        revision: reader.i64()?,
        sort_order: match reader.u8()? {
            0 => SortOrder::None,
            1 => SortOrder::Ascend,
            2 => SortOrder::Descend,
            tag => return Err(DecodeError::UnknownTag { what: "sort order", tag }),
        },
        sort_target: match reader.u8()? {
            0 => SortTarget::Key,
            1 => SortTarget::Version,
            2 => SortTarget::CreateRevision,
            3 => SortTarget::ModRevision,
            4 => SortTarget::Value,
            tag => return Err(DecodeError::UnknownTag { what: "sort target", tag }),
        },
        serializable: reader.bool()?,
        keys_only: reader.bool()?,
        count_only: reader.bool()?,
        min_mod_revision: reader.i64()?,
        max_mod_revision: reader.i64()?,
        min_create_revision: reader.i64()?,
        max_create_revision: reader.i64()?,
    })
}

pub(crate) fn encode_member(member: &Member, writer: &mut Writer<'_>) {
    writer.u64(member.id.number());
    writer.bytes(member.name.as_bytes());
    for urls in [&member.peer_urls, &member.client_urls] {
        encode_count(urls.len(), writer);
        for url in urls {
            writer.bytes(url.as_bytes());
        }
    }
}

pub(crate) fn decode_member(reader: &mut Reader<'_>) -> Result<Member, DecodeError> {
    let url = |reader: &mut Reader<'_>| reader.string(URL_SIZE_MAX);
    Ok(Member {
        id: NodeId::new(reader.u64()?).ok_or(DecodeError::Invalid { what: "member ID zero" })?,
        name: reader.string(NAME_SIZE_MAX)?,
        peer_urls: decode_list(reader, URLS_MAX, url)?,
        client_urls: decode_list(reader, URLS_MAX, url)?,
    })
}

fn encode_count(count: usize, writer: &mut Writer<'_>) {
    writer.u32(u32::try_from(count).expect("lists are limited far below 2^32"));
}

fn decode_list<T>(
    reader: &mut Reader<'_>,
    count_max: usize,
    mut decode: impl FnMut(&mut Reader<'_>) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    let count = reader.u32()? as usize;
    if count > count_max {
        return Err(DecodeError::Invalid { what: "list exceeds its length limit" });
    }
    // A hostile count must not reserve much.
    let mut list = Vec::with_capacity(count.min(OPERATIONS_MAX));
    for _ in 0..count {
        list.push(decode(reader)?);
    }
    Ok(list)
}

fn decode_key(reader: &mut Reader<'_>) -> Result<Key, DecodeError> {
    reader.bytes(KEY_OR_VALUE_SIZE_MAX).map(Key::from)
}

fn decode_value(reader: &mut Reader<'_>) -> Result<Value, DecodeError> {
    reader.bytes(KEY_OR_VALUE_SIZE_MAX).map(Value::from)
}
