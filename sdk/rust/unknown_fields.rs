// SPDX-License-Identifier: Apache-2.0
//! Keeps the fields of a stored message that its type does not declare. prost drops them, so after a rollback each
//! update would erase what the newer version has stored.
//!
//! A merge compares three encodings: `stored` is in the map, `known` is the same without the unknown fields, and `new`
//! is the update. Where `known` equals `new`, nothing was changed, and the stored bytes remain.

use crate::list_origins;
use crate::probe::{Probe, Reencode};
use crate::wire::{self, Fields, Record, Tag};
use crate::Message;
use std::collections::BTreeMap;

const MAP_KEY: u64 = 1;
const MAP_VALUE: Tag = Tag {
    number: 2,
    wire_type: wire::DELIMITED,
};

enum Failure {
    /// The bytes are not what protobuf would write, so there is nothing to keep.
    Malformed,
    /// It is not clear which elements of the list with these field numbers own the unknown fields.
    InDoubt(String),
}

type Merged = Result<Vec<u8>, Failure>;
type Merge = fn(&Probe, stored: &[u8], known: &[u8], new: &[u8]) -> Merged;

/// Return `new` with the unknown fields of `stored`, at any depth. An unreadable message has nothing to keep. The error
/// continues a sentence about the message.
pub(crate) fn keep<M: Message>(stored: Option<&[u8]>, new: Vec<u8>) -> Result<Vec<u8>, String> {
    match try_merge(reencode::<M>, merge_message, stored, &new) {
        Some(Err(Failure::InDoubt(path))) => Err(format!(
            "has unknown fields in the list in field {path} of {}, and update() cannot tell which elements they now \
             belong to; change, remove and add elements in separate update() calls, or erase the unknown fields with \
             replace()",
            std::any::type_name::<M>()
        )),
        merged => Ok(merged.and_then(Result::ok).unwrap_or(new)),
    }
}

/// Like [`keep`], but a changed field loses the unknown fields within it. This is what `Table::put` does.
pub(crate) fn keep_shallow<M: Message>(stored: Option<&[u8]>, new: Vec<u8>) -> Vec<u8> {
    // The dry run of an upgrade looks for these bytes in the plugin, to learn that it may erase nested fields.
    let mark: &[u8] = b"lockstep:shallow-update";
    unsafe { std::ptr::read_volatile(&mark) };

    let merged = try_merge(reencode::<M>, merge_shallow, stored, &new);
    merged.and_then(Result::ok).unwrap_or(new)
}

/// Returns `None` if `new` should be written as it is.
fn try_merge(reencode: Reencode, merge: Merge, stored: Option<&[u8]>, new: &[u8]) -> Option<Merged> {
    let stored = stored?;
    let known = reencode(stored)?;
    if known == stored {
        return None;
    }

    // The result must be readable, and a kept field must not change what this version reads.
    match merge(&Probe::Row(reencode), stored, &known, new) {
        Ok(merged) if reencode(&merged)? != new => None,
        result => Some(result),
    }
}

fn parse(bytes: &[u8]) -> Result<Fields<'_>, Failure> {
    Fields::parse(bytes).ok_or(Failure::Malformed)
}

fn reencode<M: Message>(bytes: &[u8]) -> Option<Vec<u8>> {
    M::from_bytes(bytes).ok().map(|message| message.to_unchecked_bytes())
}

fn merge_shallow(_: &Probe, stored: &[u8], known: &[u8], new: &[u8]) -> Merged {
    let known = parse(known)?;
    let mut fields = parse(new)?;

    for (number, records) in parse(stored)?.0 {
        if wire::are_equal(fields.get(number), known.get(number)) {
            fields.0.insert(number, records);
        }
    }
    Ok(fields.0.values().flat_map(|records| wire::join(records)).collect())
}

fn merge_message(message: &Probe, stored: &[u8], known: &[u8], new: &[u8]) -> Merged {
    if stored == known {
        return Ok(new.to_vec());
    }
    if new == known {
        return Ok(stored.to_vec());
    }

    let mut merged = Vec::with_capacity(stored.len().max(new.len()));
    let stored = parse(stored)?;
    let known = parse(known)?;
    let new = parse(new)?;

    // The last member of a oneof wins, so the unknown fields come first. A member that has lost in this way is also
    // missing from `known`, but it is not unknown, and must not return when the oneof is cleared.
    for (&number, records) in &stored.0 {
        if known.get(number).is_empty() && new.get(number).is_empty() && message.ignores(records) {
            merged.extend(wire::join(records));
        }
    }

    for (&number, records) in &new.0 {
        merged.extend(merge_field(message, stored.get(number), known.get(number), records)?);
    }
    Ok(merged)
}

/// `new` has at least one record.
fn merge_field(message: &Probe, stored: &[Record], known: &[Record], new: &[Record]) -> Merged {
    let tag = new[0].tag;
    if known.is_empty() || stored.is_empty() || wire::are_equal(stored, known) {
        return Ok(wire::join(new));
    }
    if wire::are_equal(new, known) {
        return Ok(wire::join(stored));
    }
    if !message.is_message(tag) {
        return Ok(wire::join(new));
    }

    let nested = Probe::Nested(message, tag);
    if message.is_list(tag) {
        return merge_list(&nested, stored, known, new);
    }

    let sample = known.iter().chain(new).find(|record| !record.payload.is_empty());
    if message.is_map(*sample.ok_or(Failure::Malformed)?) {
        return merge_map(&nested, stored, known, new);
    }

    let merged = merge_message(&nested, &join_payloads(stored), known[0].payload, new[0].payload)?;
    Ok(tag.record(&merged))
}

fn merge_list(element: &Probe, stored: &[Record], known: &[Record], new: &[Record]) -> Merged {
    if stored.len() != known.len() {
        return Err(Failure::Malformed);
    }

    // Another library may encode known fields differently, so a difference alone does not prove an unknown field.
    let origins = list_origins::find(element, stored, known, new).ok_or(Failure::Malformed)?;
    let is_at_stake = |&at: &usize| stored[at].payload != known[at].payload && element.has_unknown(stored[at].payload);
    if origins.in_doubt.iter().any(is_at_stake) {
        return Err(Failure::InDoubt(element.path()));
    }

    let mut merged = Vec::new();
    for (record, origin) in new.iter().zip(origins.positions) {
        match origin {
            Some(at) => {
                let payload = merge_message(element, stored[at].payload, known[at].payload, record.payload)?;
                merged.extend(record.tag.record(&payload));
            }
            None => merged.extend_from_slice(record.bytes),
        }
    }
    Ok(merged)
}

/// An entry is a message with a key and a value, and may omit either if it is the default.
fn merge_map(entry: &Probe, stored: &[Record], known: &[Record], new: &[Record]) -> Merged {
    if !entry.is_message(MAP_VALUE) {
        return Ok(wire::join(new));
    }

    let value = Probe::Nested(entry, MAP_VALUE);
    let stored: BTreeMap<_, _> = stored.iter().map(parse_entry).collect::<Result<_, _>>()?;
    let known: BTreeMap<_, _> = known.iter().map(parse_entry).collect::<Result<_, _>>()?;

    let mut merged = Vec::new();
    for record in new {
        let (key, new_value) = parse_entry(record)?;
        match (stored.get(key), known.get(key)) {
            (Some(stored_value), Some(known_value)) if stored_value != known_value => {
                let payload = merge_message(&value, stored_value, known_value, &new_value)?;
                merged.extend(record.tag.record(&[key, &MAP_VALUE.record(&payload)].concat()));
            }
            _ => merged.extend_from_slice(record.bytes),
        }
    }
    Ok(merged)
}

/// The record of an entry's key, which is empty for the default key; and the message that is its value.
fn parse_entry<'bytes>(entry: &Record<'bytes>) -> Result<(&'bytes [u8], Vec<u8>), Failure> {
    let is_default = |key: &&Record| match key.tag.wire_type {
        wire::DELIMITED => key.payload.is_empty(),
        _ => key.payload.iter().all(|&byte| byte == 0),
    };

    let fields = parse(entry.payload)?;
    let key = fields.get(MAP_KEY).last().filter(|key| !is_default(key));
    let value = join_payloads(fields.get(MAP_VALUE.number));
    Ok((key.map_or(&[], |key| key.bytes), value))
}

/// A message that occurs several times is read like the concatenation of its occurrences.
fn join_payloads(records: &[Record]) -> Vec<u8> {
    Vec::from_iter(records.iter().map(|record| record.payload)).concat()
}
