// SPDX-License-Identifier: Apache-2.0
//! Finds out how a message declares a field, by decoding small messages and encoding them again. prost has no
//! reflection, and a table need not have descriptors.

use crate::wire::{self, Fields, Record, Tag};

/// Decodes a message, and encodes it again, which drops its unknown fields. Fails for a malformed message.
pub(crate) type Reencode = fn(&[u8]) -> Option<Vec<u8>>;

/// A record of the field 19000. protobuf reserves that number, so no message declares it.
const UNKNOWN_RECORD: &[u8] = &[0xc0, 0xa3, 0x09, 0];

/// The type of a row, or of a message that is nested in it.
#[derive(Clone, Copy)]
pub(crate) enum Probe<'outer> {
    Row(Reencode),
    Nested(&'outer Probe<'outer>, Tag),
}

impl Probe<'_> {
    /// Whether the records have no effect on the decoded message.
    pub(crate) fn ignores(&self, records: &[Record]) -> bool {
        self.read(&wire::join(records)) == self.read(&[])
    }

    /// Whether the field holds messages, or is a map. Only a message drops the content of an unknown record.
    pub(crate) fn is_message(&self, tag: Tag) -> bool {
        tag.can_nest() && self.reads_alike(&tag.record(UNKNOWN_RECORD), &tag.record(&[]))
    }

    /// Whether a field of messages is a list. A second record adds no message to any other field.
    pub(crate) fn is_list(&self, tag: Tag) -> bool {
        let empty = tag.record(&[]);
        !self.reads_alike(&empty.repeat(2), &empty)
    }

    /// Whether a field of messages that is no list is a map. An empty record changes no message, but sets an entry.
    /// `record` must hold a known field.
    pub(crate) fn is_map(&self, record: Record) -> bool {
        !self.reads_alike(&[record.bytes, &record.tag.record(&[])].concat(), record.bytes)
    }

    /// Whether the field is a single string, or single bytes.
    pub(crate) fn is_string(&self, tag: Tag) -> bool {
        let record = tag.record(b"a");
        tag.wire_type == wire::DELIMITED && self.reads_alike(&record.repeat(2), &record)
    }

    /// Whether a message of this type has a field that is not declared, at any depth.
    pub(crate) fn has_unknown(&self, message: &[u8]) -> bool {
        let is_or_has_unknown = |&Record { tag, payload, .. }: &Record| {
            !self.declares(tag) || (self.is_message(tag) && Probe::Nested(self, tag).has_unknown(payload))
        };
        Fields::parse(message).map_or(false, |fields| fields.0.values().flatten().any(is_or_has_unknown))
    }

    /// The numbers of the fields that lead from the row to this message, such as "4.2".
    pub(crate) fn path(&self) -> String {
        match self {
            Probe::Row(_) => String::new(),
            Probe::Nested(Probe::Row(_), tag) => tag.number.to_string(),
            Probe::Nested(outer, tag) => format!("{}.{}", outer.path(), tag.number),
        }
    }

    /// A declared field either keeps a value that is not the default, or rejects it.
    fn declares(&self, tag: Tag) -> bool {
        self.read(&tag.sample()) != self.read(&[])
    }

    fn reads_alike(&self, first: &[u8], second: &[u8]) -> bool {
        let first = self.read(first);
        first.is_some() && first == self.read(second)
    }

    /// Reencode a row that has only this message.
    fn read(&self, message: &[u8]) -> Option<Vec<u8>> {
        match self {
            Probe::Row(reencode) => reencode(message),
            Probe::Nested(outer, tag) => outer.read(&tag.record(message)),
        }
    }
}
