// SPDX-License-Identifier: Apache-2.0
//! Decides which stored element of a list each element of an update comes from. Only their values can tell, and they
//! may fit several edits. Such an element is reported as being in doubt. docs/rust.md states the rule for users.

use crate::probe::Probe;
use crate::wire::{self, Fields, Record, Tag};
use std::collections::{BTreeMap, BTreeSet};

pub(crate) struct Origins {
    /// For each new element, the position of the old element that it continues.
    pub(crate) positions: Vec<Option<usize>>,
    /// The positions of the old elements whose fate is not clear.
    pub(crate) in_doubt: Vec<usize>,
}

/// A field's number with its records.
type Value = (u64, Vec<u8>);
type Values = BTreeSet<Value>;

/// The known fields that are set in an element.
struct Element {
    at: usize,
    strings: Values,
    others: Values,
}

impl Element {
    fn values(&self) -> impl Iterator<Item = &Value> {
        self.strings.iter().chain(&self.others)
    }
}

type Pairs<'list> = Vec<(&'list Element, &'list Element)>;

/// `known` has the elements of `stored` without their unknown fields. `element` is their type.
pub(crate) fn find(element: &Probe, stored: &[Record], known: &[Record], new: &[Record]) -> Option<Origins> {
    let mut origins = Origins {
        positions: (0..new.len()).map(|at| (at < known.len()).then_some(at)).collect(),
        in_doubt: Vec::new(),
    };
    let is_appended = new.len() >= known.len() && wire::are_equal(&new[..known.len()], known);
    if is_appended {
        return Some(origins);
    }

    let (old, new) = (parse(element, known)?, parse(element, new)?);
    let (old, new) = (Vec::from_iter(&old), Vec::from_iter(&new));
    if pair_in_place(&old, &new).is_some() {
        return Some(origins);
    }

    origins.positions.fill(None);
    for (before, after) in group(&old, &new, |element| &element.strings) {
        match pair_in_place(&before, &after).or_else(|| pair_unchanged(stored, &before, &after)) {
            Some(pairs) => pairs
                .iter()
                .for_each(|(old, new)| origins.positions[new.at] = Some(old.at)),
            None => origins.in_doubt.extend(before.iter().map(|element| element.at)),
        }
    }

    origins.in_doubt.extend(find_renamed(&old, &new, &origins.positions));
    Some(origins)
}

/// Pair the elements in their order, unless one looks replaced, or a value may have moved with its element.
fn pair_in_place<'list>(old: &[&'list Element], new: &[&'list Element]) -> Option<Pairs<'list>> {
    if old.len() != new.len() {
        return None;
    }

    let pairs: Pairs = old.iter().copied().zip(new.iter().copied()).collect();
    let (mut lost, mut gained) = (BTreeSet::new(), BTreeSet::new());
    for (old, new) in &pairs {
        let before: BTreeMap<_, _> = old.values().map(|(number, records)| (number, records)).collect();
        let after: BTreeMap<_, _> = new.values().map(|(number, records)| (number, records)).collect();
        let numbers = before.keys().chain(after.keys()).copied();
        let changed: BTreeSet<_> = numbers.filter(|at| before.get(at) != after.get(at)).collect();

        let is_recognizable = match old.strings.is_empty() {
            true => changed.len() <= 1 || !old.others.is_disjoint(&new.others),
            false => !old.strings.is_disjoint(&new.strings),
        };
        if !is_recognizable {
            return None;
        }

        lost.extend(changed.iter().map(|&number| (number, before.get(number).copied())));
        gained.extend(changed.iter().map(|&number| (number, after.get(number).copied())));
    }
    lost.is_disjoint(&gained).then_some(pairs)
}

/// Pair equal elements, unless some have gone and others have come, which could be changes.
fn pair_unchanged<'list>(stored: &[Record], old: &[&'list Element], new: &[&'list Element]) -> Option<Pairs<'list>> {
    let mut pairs = Pairs::new();
    for (before, after) in group(old, new, |element| (&element.strings, &element.others)) {
        // If the number of equal elements has changed, nobody knows which of them remain.
        let is_like_first = |element: &&Element| stored[element.at].payload == stored[before[0].at].payload;
        let are_interchangeable = after.len() < before.len() && before.iter().all(is_like_first);
        if !(before.is_empty() || after.is_empty() || after.len() == before.len() || are_interchangeable) {
            return None;
        }
        pairs.extend(before.into_iter().zip(after));
    }
    (pairs.len() == old.len().min(new.len())).then_some(pairs)
}

/// The old elements that may continue with other strings.
fn find_renamed(old: &[&Element], new: &[&Element], positions: &[Option<usize>]) -> Vec<usize> {
    // The elements may have stayed where they were, and exchanged their strings.
    let may_have_stayed = old.iter().map(|old| &old.others).eq(new.iter().map(|new| &new.others));

    let mut renamed = Vec::new();
    let mut survivors = BTreeSet::new();
    let mut added_values = BTreeSet::new();
    let mut added_places = BTreeSet::new(); // a place is the number of survivors before an element

    for (element, &origin) in new.iter().zip(positions) {
        if let Some(origin) = origin {
            if may_have_stayed && old[origin].others != element.others {
                renamed.push(origin);
            }
            survivors.insert(origin);
        } else {
            added_values.extend(element.values());
            added_places.insert(survivors.len());
        }
    }

    let mut place = 0;
    for element in old {
        if survivors.contains(&element.at) {
            place += 1;
        } else if added_places.contains(&place) || element.values().any(|value| added_values.contains(value)) {
            renamed.push(element.at);
        }
    }
    renamed
}

/// For each key, the old and the new elements that have it.
fn group<'list, Key: Ord>(
    old: &[&'list Element],
    new: &[&'list Element],
    key_of: impl Fn(&'list Element) -> Key,
) -> impl Iterator<Item = (Vec<&'list Element>, Vec<&'list Element>)> {
    let mut groups = BTreeMap::<Key, (Vec<_>, Vec<_>)>::new();
    for &element in old {
        groups.entry(key_of(element)).or_default().0.push(element);
    }
    for &element in new {
        groups.entry(key_of(element)).or_default().1.push(element);
    }
    groups.into_values()
}

fn parse(element: &Probe, records: &[Record]) -> Option<Vec<Element>> {
    let mut probed = BTreeMap::new();
    let mut is_string = |tag: Tag| *probed.entry(tag.number).or_insert_with(|| element.is_string(tag));

    let mut elements = Vec::new();
    for (at, record) in records.iter().enumerate() {
        let (mut strings, mut others) = (Values::new(), Values::new());
        for (number, records) in Fields::parse(record.payload)?.0 {
            let values = if is_string(records[0].tag) {
                &mut strings
            } else {
                &mut others
            };
            values.insert((number, wire::join(&records)));
        }
        elements.push(Element { at, strings, others });
    }
    Some(elements)
}
