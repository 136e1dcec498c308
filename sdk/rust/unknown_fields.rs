// SPDX-License-Identifier: Apache-2.0
//! Keeps the fields of a row that its message does not declare. prost drops them, so after a rollback each update would
//! erase what the newer version has stored.

use crate::Message;
use std::collections::BTreeMap;

/// The records of a message, with their tags, by field number.
type Fields = BTreeMap<u64, Vec<u8>>;

/// Return `new` with the stored bytes of each field that the update has not changed. That includes the unknown fields,
/// and those within an unchanged message. Returns `None` if `new` should be written as it is.
pub(crate) fn keep<Row: Message>(stored: &[u8], new: &[u8]) -> Option<Vec<u8>> {
    let known = reencode::<Row>(stored)?;
    if known == stored {
        return None;
    }

    let known = split(&known)?;
    let mut fields = split(new)?;
    for (number, records) in split(stored)? {
        if fields.get(&number) == known.get(&number) {
            fields.insert(number, records);
        }
    }

    // A kept field must not change what this version reads, as a second member of a oneof would.
    let merged: Vec<u8> = fields.into_values().flatten().collect();
    (reencode::<Row>(&merged)? == new).then_some(merged)
}

fn reencode<Row: Message>(bytes: &[u8]) -> Option<Vec<u8>> {
    Row::from_bytes(bytes).ok().map(|row| row.to_bytes())
}

/// Fails for a truncated message, and for the groups of proto2.
fn split(mut rest: &[u8]) -> Option<Fields> {
    let mut fields = Fields::new();

    while !rest.is_empty() {
        let record = rest;
        let tag = take_varint(&mut rest)?;
        let size = match tag & 7 {
            0 => take_varint(&mut rest).and(Some(0))?,
            1 => 8,
            2 => usize::try_from(take_varint(&mut rest)?).ok()?,
            5 => 4,
            _ => return None,
        };
        rest = rest.get(size..)?;

        let record = &record[..record.len() - rest.len()];
        fields.entry(tag >> 3).or_default().extend_from_slice(record);
    }
    Some(fields)
}

fn take_varint(rest: &mut &[u8]) -> Option<u64> {
    let size = 1 + rest.iter().take(10).position(|byte| byte & 0x80 == 0)?;
    let (bytes, after) = rest.split_at(size);
    *rest = after;

    let digits = bytes.iter().rev().map(|byte| u64::from(byte & 0x7f));
    digits.reduce(|value, digit| value << 7 | digit)
}
