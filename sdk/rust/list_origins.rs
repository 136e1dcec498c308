// SPDX-License-Identifier: Apache-2.0
//! Decides which stored element of a list each element of an update comes from. Only their values can tell. A wrong
//! origin would give an element the unknown fields of another, so an element in doubt has none. docs/rust.md states
//! the rule for users.

use crate::probe::Probe;
use crate::wire::{self, Fields, Record};
use std::collections::{BTreeMap, BTreeSet};

/// For each new element, the position of the old element that it continues.
pub(crate) type Origins = Vec<Option<usize>>;

/// `known` has the elements of `stored` without their unknown fields. `element` is their type.
pub(crate) fn find(element: &Probe, stored: &[Record], known: &[Record], new: &[Record]) -> Option<Origins> {
    let is_appended = new.len() >= known.len() && wire::are_equal(&new[..known.len()], known);
    if is_appended {
        return Some((0..new.len()).map(|at| (at < known.len()).then_some(at)).collect());
    }

    let mut origins = vec![None; new.len()];
    match_unchanged(stored, known, new, &mut origins);
    if origins.contains(&None) {
        match_changed(element, &parse_all(known)?, &parse_all(new)?, &mut origins);
    }
    Some(origins)
}

/// Equal elements are paired in their order. If their number has changed, nobody knows which of them remain. That does
/// not matter if some were removed, and all have the same unknown fields.
fn match_unchanged(stored: &[Record], known: &[Record], new: &[Record], origins: &mut Origins) {
    for (before, after) in group(known, new, |element| element.payload) {
        let is_like_first = |&at: &usize| stored[at].payload == stored[before[0]].payload;
        let are_interchangeable = after.len() < before.len() && before.iter().all(is_like_first);

        if after.len() == before.len() || are_interchangeable {
            for (old_at, new_at) in before.into_iter().zip(after) {
                origins[new_at] = Some(old_at);
            }
        }
    }
}

/// A changed element is recognized by its first field and its first string, if no other element has the same ones.
fn match_changed(element: &Probe, known: &[Fields], new: &[Fields], origins: &mut Origins) {
    let first_numbers = known.iter().chain(new).filter_map(|fields| fields.0.keys().next());
    let first_field = first_numbers.min().copied();
    let first_string = find_first_string(element, known);
    let identify = |fields: &Fields| [first_field, first_string].map(|number| Some(wire::join(fields.get(number?))));

    // A number may be a quantity instead of an id. So without a string, an element must not resemble another one.
    let lost_values = match first_string {
        Some(_) => Values::new(),
        None => values_of_unmatched(known, origins),
    };

    for (before, after) in group(known, new, identify) {
        if let (&[old_at], &[new_at]) = (&before[..], &after[..]) {
            let mut gained_values = values(&new[new_at]).filter(|value| !has_value(&known[old_at], value));
            if !gained_values.any(|value| lost_values.contains(&value)) {
                origins[new_at] = Some(old_at);
            }
        }
    }
}

fn find_first_string(element: &Probe, elements: &[Fields]) -> Option<u64> {
    let records = elements.iter().flat_map(|fields| fields.0.values());
    let tags: BTreeMap<_, _> = records.map(|records| (records[0].tag.number, records[0].tag)).collect();
    tags.into_values()
        .find(|&tag| element.is_string(tag))
        .map(|tag| tag.number)
}

/// A field's number with its records.
type Value = (u64, Vec<u8>);
type Values = BTreeSet<Value>;

fn values<'fields>(fields: &'fields Fields) -> impl Iterator<Item = Value> + 'fields {
    fields.0.iter().map(|(&number, records)| (number, wire::join(records)))
}

fn has_value(fields: &Fields, (number, records): &Value) -> bool {
    wire::join(fields.get(*number)) == *records
}

fn values_of_unmatched(known: &[Fields], origins: &Origins) -> Values {
    let matched: BTreeSet<_> = origins.iter().flatten().copied().collect();
    let unmatched = (0..known.len()).filter(|at| !matched.contains(at));
    unmatched.flat_map(|at| values(&known[at])).collect()
}

/// For each key, the positions of the old and of the new elements that have it.
fn group<Element, Key: Ord>(
    old: &[Element],
    new: &[Element],
    key_of: impl Fn(&Element) -> Key,
) -> impl Iterator<Item = (Vec<usize>, Vec<usize>)> {
    let mut groups = BTreeMap::<Key, (Vec<_>, Vec<_>)>::new();
    for (at, element) in old.iter().enumerate() {
        groups.entry(key_of(element)).or_default().0.push(at);
    }
    for (at, element) in new.iter().enumerate() {
        groups.entry(key_of(element)).or_default().1.push(at);
    }
    groups.into_values()
}

fn parse_all<'bytes>(elements: &[Record<'bytes>]) -> Option<Vec<Fields<'bytes>>> {
    elements.iter().map(|element| Fields::parse(element.payload)).collect()
}
