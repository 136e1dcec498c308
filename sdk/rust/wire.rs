// SPDX-License-Identifier: Apache-2.0
//! Reads and writes the protobuf wire format, without knowing the type of the message.

use std::collections::BTreeMap;

const VARINT: u64 = 0;
const FIXED64: u64 = 1;
pub(crate) const DELIMITED: u64 = 2;
const GROUP: u64 = 3;
const GROUP_END: u64 = 4;
const FIXED32: u64 = 5;

/// One occurrence of a field: a value, an element of a list, a packed list, or an entry of a map.
#[derive(Clone, Copy)]
pub(crate) struct Record<'bytes> {
    pub(crate) tag: Tag,
    pub(crate) payload: &'bytes [u8], // without the tag, the length, and the end of a group
    pub(crate) bytes: &'bytes [u8],   // the whole record
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Tag {
    pub(crate) number: u64,
    pub(crate) wire_type: u64,
}

impl Tag {
    /// Whether the payload may be a message.
    pub(crate) fn can_nest(self) -> bool {
        matches!(self.wire_type, DELIMITED | GROUP)
    }

    /// A record with this tag, whose value is not the default of any type.
    pub(crate) fn sample(self) -> Vec<u8> {
        self.record(match self.wire_type {
            FIXED64 => &[1; 8],
            FIXED32 => &[1; 4],
            GROUP => &[],
            _ => &[1],
        })
    }

    /// Encode a record with this tag.
    pub(crate) fn record(self, payload: &[u8]) -> Vec<u8> {
        let mut record = Vec::with_capacity(payload.len() + 10);
        append_varint(&mut record, self.number << 3 | self.wire_type);
        if self.wire_type == DELIMITED {
            append_varint(&mut record, payload.len() as u64);
        }

        record.extend_from_slice(payload);
        if self.wire_type == GROUP {
            append_varint(&mut record, self.number << 3 | GROUP_END);
        }
        record
    }
}

/// The records of a message, by field number.
pub(crate) struct Fields<'bytes>(pub(crate) BTreeMap<u64, Vec<Record<'bytes>>>);

impl<'bytes> Fields<'bytes> {
    /// Fails for a malformed message.
    pub(crate) fn parse(mut rest: &'bytes [u8]) -> Option<Self> {
        let mut fields = BTreeMap::<_, Vec<_>>::new();
        while !rest.is_empty() {
            let record = take_record(&mut rest)?;
            fields.entry(record.tag.number).or_default().push(record);
        }
        Some(Self(fields))
    }

    /// The result is empty if the field is absent.
    pub(crate) fn get(&self, number: u64) -> &[Record<'bytes>] {
        self.0.get(&number).map_or(&[], Vec::as_slice)
    }
}

/// Concatenate whole records.
pub(crate) fn join(records: &[Record]) -> Vec<u8> {
    Vec::from_iter(records.iter().map(|record| record.bytes)).concat()
}

pub(crate) fn are_equal(first: &[Record], second: &[Record]) -> bool {
    let first = first.iter().map(|record| record.bytes);
    first.eq(second.iter().map(|record| record.bytes))
}

/// Whether the message may have this many levels of messages below it. A string can look like a message, so only the
/// answer `false` is certain.
#[cfg(feature = "prost")]
pub(crate) fn may_nest(mut message: &[u8], levels: usize) -> bool {
    // Each level takes at least two bytes, so most messages are not read at all.
    while levels > 0 && message.len() >= 2 * levels {
        match take_record(&mut message) {
            Some(record) if record.tag.can_nest() && may_nest(record.payload, levels - 1) => return true,
            Some(_) => {}
            None => break,
        }
    }
    levels == 0
}

fn take_record<'bytes>(rest: &mut &'bytes [u8]) -> Option<Record<'bytes>> {
    let start = *rest;
    let tag = take_tag(rest)?;
    let payload = match tag.wire_type {
        GROUP => take_group(rest)?,
        wire_type => take_value(rest, wire_type)?,
    };

    let bytes = &start[..start.len() - rest.len()];
    Some(Record { tag, payload, bytes })
}

fn take_tag(rest: &mut &[u8]) -> Option<Tag> {
    take_varint(rest).map(|tag| Tag {
        number: tag >> 3,
        wire_type: tag & 7,
    })
}

fn take_value<'bytes>(rest: &mut &'bytes [u8], wire_type: u64) -> Option<&'bytes [u8]> {
    let size = match wire_type {
        VARINT => 1 + rest.iter().take(10).position(|byte| byte & 0x80 == 0)?,
        FIXED64 => 8,
        DELIMITED => usize::try_from(take_varint(rest)?).ok()?,
        FIXED32 => 4,
        _ => return None,
    };

    let value = rest.get(..size)?;
    *rest = &rest[size..];
    Some(value)
}

/// A group of proto2 has no length, and ends with a tag.
fn take_group<'bytes>(rest: &mut &'bytes [u8]) -> Option<&'bytes [u8]> {
    let start = *rest;
    let mut open_groups = 1_usize;

    loop {
        let payload = &start[..start.len() - rest.len()];
        match take_tag(rest)?.wire_type {
            GROUP => open_groups += 1,
            GROUP_END if open_groups == 1 => return Some(payload),
            GROUP_END => open_groups -= 1,
            wire_type => _ = take_value(rest, wire_type)?,
        }
    }
}

fn take_varint(rest: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for (at, byte) in rest.iter().take(10).enumerate() {
        value |= u64::from(byte & 0x7f) << (7 * at);
        if byte & 0x80 == 0 {
            *rest = &rest[at + 1..];
            return Some(value);
        }
    }
    None
}

fn append_varint(bytes: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        bytes.push(value as u8 | 0x80);
        value >>= 7;
    }
    bytes.push(value as u8);
}
