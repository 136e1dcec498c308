// SPDX-License-Identifier: Apache-2.0
//! What the crate stores for prost's messages. test_rust.py runs `cargo test` on this file.
//!
//! A check needs a `State`, so it runs as a command of this plugin. Two versions of a message share one table, which
//! stands for a rollback.
use lockstep_state::{key, Index, Message, Refusal, Result, State, Table};
use std::collections::BTreeMap;

macro_rules! version {
    ($version:ident, $choice_tags:literal, { $($member:tt)* }, { $($field:tt)* }) => {
        mod $version {
            use super::BTreeMap;

            #[derive(Clone, PartialEq, prost::Message)]
            pub struct Node {
                #[prost(uint32, tag = "1")]
                pub id: u32,
                #[prost(string, tag = "2")]
                pub name: String,
                #[prost(uint32, tag = "3")]
                pub count: u32,
                #[prost(message, optional, boxed, tag = "4")]
                pub child: Option<Box<Node>>,
                #[prost(message, repeated, tag = "5")]
                pub list: Vec<Node>,
                #[prost(btree_map = "string, message", tag = "6")]
                pub by_name: BTreeMap<String, Node>,
                #[prost(btree_map = "uint32, message", tag = "7")]
                pub by_number: BTreeMap<u32, Node>,
                #[prost(oneof = "Choice", tags = $choice_tags)]
                pub choice: Option<Choice>,
                #[prost(enumeration = "super::Color", tag = "10")]
                pub color: i32,
                #[prost(uint32, repeated, tag = "11")]
                pub numbers: Vec<u32>,
                #[prost(bytes = "vec", tag = "12")]
                pub blob: Vec<u8>,
                #[prost(group, repeated, tag = "13")]
                pub groups: Vec<Node>,
                $($field)*
            }

            #[derive(Clone, PartialEq, prost::Oneof)]
            pub enum Choice {
                #[prost(message, tag = "8")]
                Node(Box<Node>),
                #[prost(string, tag = "9")]
                Word(String),
                $($member)*
            }
        }
    };
}

version!(old, "8, 9", {}, {});
version!(new, "8, 9, 20", { #[prost(string, tag = "20")] Added(String) }, {
    #[prost(string, tag = "21")]
    pub secret: String,
});
use new::{Choice, Node};

#[derive(Clone, Copy, Debug, prost::Enumeration)]
pub enum Color {
    Red = 0,
    Green = 1,
}

const OLD: Table<old::Node> = Table::new("node", "");
const NEW: Table<Node> = Table::new("node", "");

const BY_NAME: Index<Node> = Index::new("name", |node| key!(node.name, i64::MIN + i64::from(node.count)));
const BY_COUNT: Index<Node> = Index::new("count", |node| key!(i64::MIN + i64::from(node.count)));
const FLAGGED: Index<Node> = Index::optional("flagged", |node| (node.id == 1).then(|| key!()));
const INDEXED: Table<Node> = Table::new("indexed", "").indexes(&[BY_NAME, BY_COUNT, FLAGGED]);

/// The message as the old version sees it.
fn as_old(node: &Node) -> old::Node {
    old::Node::from_bytes(&node.to_bytes()).unwrap()
}

/// Let the old version write its part of `edited`, and return what the new version then reads.
fn update_as_old(state: &State, edited: &Node) -> Node {
    OLD.update(state, "a", &as_old(edited)).unwrap();
    NEW.get(state, "a").unwrap()
}

fn named(name: &str, secret: &str) -> Node {
    Node {
        name: name.into(),
        secret: secret.into(),
        ..Node::default()
    }
}

fn parent(child: Node) -> Node {
    Node {
        child: Some(child.into()),
        ..Node::default()
    }
}

// --- properties ---

/// SplitMix64.
struct Random(u64);

impl Random {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ mixed >> 31) as usize % limit
    }

    fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    fn unique_word(&mut self) -> String {
        format!("{:x}", self.below(usize::MAX))
    }

    fn shuffle(&mut self, list: &mut [Node]) {
        (1..list.len()).for_each(|at| list.swap(at, self.below(at + 1)));
    }

    /// A message of the old version. An element of a list needs a name.
    fn fresh(&mut self) -> Node {
        Node {
            id: self.below(1 << 32) as u32,
            count: self.below(3) as u32,
            ..named(&self.unique_word(), "")
        }
    }

    /// A message of the new version.
    fn tree(&mut self, levels: usize) -> Node {
        let mut node = self.fresh();
        node.color = self.below(4) as i32; // 2 and 3 are unknown
        if !self.one_in(4) {
            node.secret = self.unique_word();
        }
        if levels == 0 {
            return node;
        }

        node.blob = named("a message in bytes", &self.unique_word()).to_bytes();
        node.child = self.one_in(2).then(|| self.unnamed_tree(levels - 1).into());
        node.list = (0..self.below(4)).map(|_| self.tree(levels - 1)).collect();
        node.groups = (0..self.below(2)).map(|_| self.tree(levels - 1)).collect();
        for _ in 0..self.below(3) {
            node.by_name
                .insert("k".repeat(self.below(3)), self.unnamed_tree(levels - 1));
        }
        if self.one_in(3) {
            node.by_number
                .insert(self.below(2) as u32, self.unnamed_tree(levels - 1));
        }

        node.choice = match self.below(4) {
            0 => Some(Choice::Node(self.unnamed_tree(levels - 1).into())),
            1 => Some(Choice::Word(self.unique_word())),
            2 => Some(Choice::Added(self.unique_word())),
            _ => None,
        };
        node
    }

    /// The old version may see an empty message.
    fn unnamed_tree(&mut self, levels: usize) -> Node {
        match self.below(3) {
            0 => named("", &self.unique_word()),
            _ => self.tree(levels),
        }
    }

    /// Change only what the old version knows, as a library that keeps unknown fields in the message would.
    fn edit(&mut self, node: &mut Node) {
        if self.one_in(4) {
            return;
        }

        node.count = self.below(3) as u32;
        node.numbers = (0..self.below(3)).map(|_| self.below(200) as u32).collect();
        if self.one_in(3) {
            node.blob = named(&self.unique_word(), "").to_bytes();
        }

        match (&mut node.child, self.one_in(6)) {
            (Some(child), false) => self.edit(child),
            (Some(_), true) => node.child = None,
            (None, true) => node.child = Some(self.fresh().into()),
            (None, false) => {}
        }

        self.edit_list(&mut node.list);
        self.edit_list(&mut node.groups);
        let name = "k".repeat(self.below(3));
        self.edit_map(&mut node.by_name, name);
        let number = self.below(2) as u32;
        self.edit_map(&mut node.by_number, number);
        self.edit_choice(&mut node.choice);
    }

    fn edit_list(&mut self, list: &mut Vec<Node>) {
        // A removal with an insertion could be a change, so it may fail.
        let length = list.len();
        list.retain(|_| !self.one_in(5));
        let may_insert = list.len() == length;

        for element in list.iter_mut() {
            // In a mixture of edits, an element is recognized by its strings and bytes.
            let before = element.clone();
            self.edit(element);
            element.blob = before.blob;
            if [&before.choice, &element.choice]
                .iter()
                .any(|choice| matches!(choice, Some(Choice::Word(_))))
            {
                element.choice = before.choice;
            }
        }
        while may_insert && self.one_in(4) {
            list.insert(self.below(list.len() + 1), self.fresh());
        }
        if self.one_in(3) {
            self.shuffle(list);
        }
    }

    fn edit_map<Key: Ord>(&mut self, map: &mut BTreeMap<Key, Node>, key: Key) {
        let is_added = !map.contains_key(&key) && self.one_in(3);
        map.retain(|_, _| !self.one_in(5));
        map.values_mut().for_each(|value| self.edit(value));
        if is_added {
            map.insert(key, self.fresh());
        }
    }

    /// A member that has replaced an unknown one is not cleared, because the unknown one would return.
    fn edit_choice(&mut self, choice: &mut Option<Choice>) {
        match (&mut *choice, self.below(4)) {
            (Some(Choice::Word(word)), _) if word == "replacement" => {}
            (Some(Choice::Added(_)), 0) => *choice = Some(Choice::Word("replacement".into())),
            (Some(Choice::Added(_)), _) => {}
            (_, 0) => *choice = None,
            (_, 1) => *choice = Some(Choice::Word(self.unique_word())),
            (Some(Choice::Node(node)), _) => self.edit(node),
            (_, 2) => *choice = Some(Choice::Node(self.fresh().into())),
            _ => {}
        }
    }
}

fn edit_a_tree(state: &State, random: &mut Random) -> Result {
    let mut expected = random.tree(3);
    NEW.replace(state, "a", &expected)?;

    for _ in 0..3 {
        random.edit(&mut expected);
        assert_eq!(update_as_old(state, &expected), expected);
    }
    Ok(())
}

/// What the old version knows of the elements.
const SHAPES: [&str; 5] = ["sku+quantity", "text+author", "id+quantity", "kind+day", "seat"];

/// The first five are the ordinary ones.
const EDITS: [&str; 13] = [
    "change",
    "append",
    "insert",
    "remove",
    "sort",
    "change-all",
    "rename",
    "rename+sort",
    "remove+append",
    "queue",
    "change+append",
    "change+remove",
    "change+sort",
];

/// A list before and after an edit. The secret is an element's true identity, and a new element has none.
fn edited_list(shape: &str, edits: &str, random: &mut Random) -> (Node, Node) {
    let mut serial = 0;
    let mut element = |random: &mut Random| {
        serial += 1 + random.below(2) as u32;
        let quantity = 1 + random.below(4) as u32;
        let (id, name, count, blob) = match shape {
            "sku+quantity" => (quantity, random.unique_word(), 0, vec![]),
            "text+author" => (0, format!("author {quantity}"), 0, random.unique_word().into()),
            "id+quantity" => (100 + serial, String::new(), quantity, vec![]),
            "kind+day" => (0, "visit".into(), serial, vec![]),
            _ => (0, String::new(), serial, vec![]),
        };
        Node {
            id,
            name,
            count,
            blob,
            ..Node::default()
        }
    };
    let change = |element: &mut Node| match shape {
        "sku+quantity" => element.id += 1,
        _ => element.count += 1,
    };

    let mut before = Node::default();
    for identity in 0..1 + random.below(6) {
        before.list.push(Node {
            secret: identity.to_string(),
            ..element(random)
        });
    }

    let mut after = before.clone();
    let list = &mut after.list;
    for edit in edits.split('+') {
        let at = random.below(list.len().max(1));
        match edit {
            "change" => change(&mut list[at]),
            "change-all" => list.iter_mut().for_each(change),
            "rename" => list[at].name = random.unique_word(),
            "append" => list.push(element(random)),
            "insert" => list.insert(at, element(random)),
            "remove" => _ = list.remove(at),
            "sort" => random.shuffle(list),
            _ => {
                list.remove(0);
                list.push(element(random));
            }
        }
    }
    (before, after)
}

/// Reply with the row after the old version has made the edit.
fn edit_a_list(state: &State, (before, after): (Node, Node)) -> Result {
    NEW.replace(state, "a", &before)?;
    OLD.update(state, "a", &as_old(&after))?;
    state.reply(state.get("node/a").unwrap())
}

// --- examples ---

/// Each element is "ID NAME COUNT SECRET", with "-" for an empty string.
fn list_of(text: &str) -> Node {
    let element = |text: &str| {
        let words: Vec<_> = text.split(' ').map(|word| word.trim_matches('-')).collect();
        Node {
            id: words[0].parse().unwrap(),
            count: words[2].parse().unwrap(),
            ..named(words[1], words[3])
        }
    };
    Node {
        list: text.split(", ").map(element).collect(),
        ..Node::default()
    }
}

/// A list before and after an edit, whose secrets the update must keep exactly so.
const CLEAR_EDITS: [(&str, &str); 14] = [
    ("0 a 1 x", "0 a 2 x"),                                     // changed
    ("1 a 0 x", "2 a 0 x"),                                     // the first field is a quantity
    ("1 - 1 x", "1 a 1 x"),                                     // the string was empty
    ("0 a 1 x, 0 b 2 y", "0 a 2 x, 0 b 1 y"),                   // the counts are swapped
    ("1 - 0 x, 5 - 0 y", "2 - 0 x, 6 - 0 y"),                   // all seats move to free ones
    ("0 a 1 x, 0 b 2 y", "0 b 2 y, 0 c 3 -"),                   // a bounded queue
    ("0 a 1 x, 0 b 2 y", "0 c 5 -, 0 b 4 y, 0 a 3 x"),          // changed, sorted and inserted
    ("0 a 1 x", "0 a 1 x, 0 a 1 -"),                            // an equal element is appended
    ("0 a 1 x, 0 a 1 y, 0 b 1 z", "0 a 1 x, 0 a 1 y"),          // equal elements stay
    ("0 a 1 x, 0 a 1 y", "0 a 1 x, 0 a 2 y"),                   // one of them is changed
    ("0 a 1 x, 0 a 1 x", "0 a 1 x"),                            // either of them is removed
    ("0 - 0 x, 0 - 0 y, 0 a 1 z", "0 a 1 z, 0 - 0 x, 0 - 0 y"), // nothing of them is known
    ("1 - 0 -, 2 - 0 -", "2 - 0 -, 3 - 0 -"),                   // nothing is at stake
    ("0 a 1 -, 0 b 2 y", "0 c 1 -, 0 b 2 y"),                   // nothing is at stake in the element in doubt
];

/// Each of these fits two edits that would leave different secrets.
const UNCLEAR_EDITS: [(&str, &str); 10] = [
    ("1 - 0 x, 2 - 0 y, 3 - 0 z", "2 - 0 -, 3 - 0 -, 4 - 0 -"), // shifted, or a queue
    ("0 a 1 x, 0 a 2 y, 0 a 9 z", "0 a 2 -, 0 a 3 -, 0 a 10 -"),
    ("0 - 0 x, 5 - 0 y", "6 - 0 -, 0 - 0 -"), // a default is a value too
    ("0 a 1 x", "0 b 1 -"),                   // renamed, or replaced
    ("0 a 1 x", "0 b 2 -"),
    ("7 - 1 x", "8 - 2 -"),
    ("7 a 0 x, 8 b 0 y", "8 b 0 -, 7 c 0 -"), // renamed and sorted, or a queue
    ("7 a 0 x, 8 b 0 y", "7 b 0 -, 8 a 0 -"), // the names are swapped, or the numbers
    ("0 a 1 x, 0 a 1 y", "0 a 1 -"),          // either is removed
    ("0 a 1 x, 0 b 1 y", "0 a 1 -, 0 a 1 -, 0 b 1 -"), // either is new
];

/// Another library may write a default, and order the fields differently. Neither is an unknown field.
fn shift_seats_of_another_library(state: &State, nested_field: u8) -> Result {
    let seat = |seat| [0x2a, 10, 0x18, 0, 0x22, 2, nested_field << 3, 0, 0x12, 0, 0x08, seat];
    state.put("node/a", [seat(1), seat(2)].concat());
    OLD.update(state, "a", &as_old(&list_of("2 - 0 -, 3 - 0 -")))
}

fn shift_nested_seats(state: &State) -> Result {
    let (before, after) = UNCLEAR_EDITS[0];
    edit_a_list(state, (parent(list_of(before)), parent(list_of(after))))
}

/// The call must fail, although `State::update` returns nothing.
fn shift_seats_in_the_map(state: &State) -> Result {
    let (before, after) = UNCLEAR_EDITS[0];
    state.put("seats", list_of(before).to_bytes());
    state.update("seats", &as_old(&list_of(after)));
    Ok(())
}

fn shift_seats_in_steps(state: &State) -> Result {
    NEW.replace(state, "a", &list_of("1 - 0 x, 2 - 0 y"))?;
    for step in ["2 - 0 x, 2 - 0 y", "2 - 0 x, 3 - 0 y"] {
        assert_eq!(update_as_old(state, &list_of(step)), list_of(step));
    }
    Ok(())
}

/// Other libraries write the default key of a map, and may split a message.
fn edit_other_encodings(state: &State) -> Result {
    let record = |tag: u8, payload: &[u8]| [&[tag, payload.len() as u8], payload].concat();
    let value = record(0x12, &named("a", "x").to_bytes());
    let stored = [
        record(0x32, &[&value[..], &[0x0a, 0]].concat()),
        record(0x3a, &[&[0x08, 0], &value[..]].concat()),
        parent(named("", "y")).to_bytes(),
        parent(named("b", "")).to_bytes(),
    ];
    state.put("node/a", stored.concat());

    let mut node = NEW.get(state, "a").unwrap();
    node.by_name.get_mut("").unwrap().count = 1;
    node.by_number.get_mut(&0).unwrap().name.clear();
    node.child.as_mut().unwrap().count = 1;
    assert_eq!(update_as_old(state, &node), node);
    Ok(())
}

fn clear_a_oneof_after_the_upgrade(state: &State) -> Result {
    let with = |choice| Node {
        choice,
        ..named("a", "x")
    };
    NEW.replace(state, "a", &with(Some(Choice::Added("first".into()))))?;
    update_as_old(state, &with(Some(Choice::Word("second".into()))));

    // A third version has added the field 30, which must outlast both members.
    let newest: &[u8] = &[0xf0, 0x01, 7];
    state.put("node/a", [state.get("node/a").unwrap(), newest].concat());

    NEW.update(state, "a", &with(None))?;
    assert_eq!(state.get("node/a").unwrap(), [newest, &with(None).to_bytes()].concat());
    Ok(())
}

/// Stores any bytes as a row, as a plugin of lockstep 0.6 could.
struct Unchecked(Vec<u8>);

impl Message for Unchecked {
    fn to_bytes(&self) -> Vec<u8> {
        self.0.clone()
    }

    fn from_bytes(bytes: &[u8]) -> Result<Self> {
        Ok(Self(bytes.into()))
    }
}

#[allow(deprecated)]
fn write_in_each_way(state: &State) -> Result {
    let with = |name, secret, nested_secret| Node {
        secret: String::from(secret),
        ..parent(named(name, nested_secret))
    };
    let edited = as_old(&with("b", "", ""));
    let writes: [(&dyn Fn() -> Result, Node); 5] = [
        (&|| OLD.update(state, "a", &edited), with("b", "x", "y")),
        (&|| OLD.replace(state, "a", &edited), with("b", "", "")),
        (&|| OLD.put(state, "a", &edited), with("b", "x", "")),
        (&|| Ok(state.update("node/a", &edited)), with("b", "x", "y")),
        (&|| Ok(state.put("node/a", edited.to_bytes())), with("b", "", "")),
    ];

    for (write, expected) in writes {
        NEW.replace(state, "a", &with("a", "x", "y"))?;
        write()?;
        assert_eq!(NEW.get(state, "a"), Some(expected));

        // A row that cannot be read can be overwritten.
        let too_deep = Unchecked(prost::Message::encode_to_vec(&nested("child", 101)));
        Table::new("node", "").replace(state, "a", &too_deep)?;
        write()?;
        assert_eq!(OLD.get(state, "a").as_ref(), Some(&edited));
    }
    Ok(())
}

fn find_rows(state: &State) -> Result {
    INDEXED.replace(state, "a", &named("ann", ""))?;
    let finds = |index, key| INDEXED.find(state, index, key).unwrap().is_some();

    assert!(finds(&BY_NAME, key!("ann")) && finds(&BY_NAME, key!("ann", i64::MIN)));
    for key in [key!(), key!(""), key!("an"), key!("ann", 0), key!("ann", i64::MIN, "")] {
        assert!(!finds(&BY_NAME, key));
    }
    assert!(!finds(&BY_COUNT, key!()) && !finds(&FLAGGED, key!()));
    assert!(INDEXED.get(state, "").is_none() && !INDEXED.contains(state, "") && !INDEXED.delete(state, ""));

    INDEXED.replace(
        state,
        "b",
        &Node {
            id: 1,
            ..Node::default()
        },
    )?;
    assert!(finds(&FLAGGED, key!()));
    Ok(())
}

// --- depth ---

/// A message with this many levels below it. An entry of a map is a level of its own.
fn nested(field: &str, levels: usize) -> Node {
    let mut node = Node::default();
    match (field, levels) {
        (_, 0) => {}
        ("map", 2..) => {
            _ = node.by_number.insert(
                0,
                Node {
                    count: 1,
                    ..nested(field, levels - 2)
                },
            )
        }
        ("list", _) => node.list = vec![named("a", ""), nested(field, levels - 1)],
        ("group", _) => node.groups = vec![nested(field, levels - 1)],
        ("bytes", _) => node.blob = prost::Message::encode_to_vec(&nested("child", levels)),
        _ => node.child = Some(nested(field, levels - 1).into()),
    }
    node
}

/// A message of another library, which may fail for any reason.
struct Foreign(bool);

impl Message for Foreign {
    fn to_bytes(&self) -> Vec<u8> {
        vec![0x08, self.0.into()]
    }

    fn from_bytes(bytes: &[u8]) -> Result<Self> {
        (bytes == [0x08, 1])
            .then_some(Self(true))
            .ok_or(Refusal::new(3, "the flag is required"))
    }
}

/// The call must fail even if the error is ignored.
#[allow(deprecated)]
fn store(state: &State, place: &str, node: &Node) {
    match place {
        "update" => _ = INDEXED.update(state, "deep", node),
        "replace" => _ = INDEXED.replace(state, "deep", node),
        "put" => _ = NEW.put(state, "deep", node),
        "value" => state.update("deep", node),
        "bytes" => state.put("deep", node.to_bytes()),
        "timer" => state.set_timer("deep", u64::MAX / 2, node.to_bytes()),
        _ => _ = state.job("deep", node.to_bytes()),
    }
}

/// The row has as many levels as prost reads. The last one cannot have an unknown field.
fn edit_a_deep_message(state: &State) -> Result {
    let deep = |count| {
        let wrap = |node, level| Node {
            count: if level == 12 { count } else { 0 },
            secret: "x".into(),
            ..parent(node)
        };
        (0..100).rev().fold(Node::default(), wrap)
    };

    NEW.replace(state, "a", &deep(1))?;
    assert!(update_as_old(state, &deep(2)) == deep(2));
    Ok(())
}

fn apply(state: &State, command: &[u8]) -> Result {
    let words: Vec<_> = std::str::from_utf8(command).unwrap().split(' ').collect();
    match words[..] {
        ["tree", seed] => edit_a_tree(state, &mut Random(seed.parse().unwrap())),
        ["edit", shape, edit, seed] => edit_a_list(state, edited_list(shape, edit, &mut Random(seed.parse().unwrap()))),
        ["list", ..] => {
            let text = words[1..].join(" ");
            let (before, after) = text.split_once(" => ").unwrap();
            edit_a_list(state, (list_of(before), list_of(after)))
        }
        ["shift"] => shift_nested_seats(state),
        ["shift", "value"] => shift_seats_in_the_map(state),
        ["shift", "steps"] => shift_seats_in_steps(state),
        ["shift", field] => shift_seats_of_another_library(state, field.parse().unwrap()),
        ["encodings"] => edit_other_encodings(state),
        ["oneof"] => clear_a_oneof_after_the_upgrade(state),
        ["ways"] => write_in_each_way(state),
        ["find"] => find_rows(state),
        ["deep"] => edit_a_deep_message(state),
        ["foreign", flag] => Table::new("node", "").replace(state, "a", &Foreign(flag == "true")),
        ["store", place, field, levels] => Ok(store(state, place, &nested(field, levels.parse().unwrap()))),
        _ => write!(state, "{} {} ", state.new_id(), state.new_id()),
    }
}

lockstep_state::machine! { name: "rows", version: "1", apply: apply, on_timer: |_, _, _| Ok(()), schema: &[&NEW, &INDEXED] }

#[cfg(test)]
mod tests {
    use super::*;
    use lockstep_state::testing::TestMachine;

    fn check(command: &str) {
        TestMachine::start().propose(command).unwrap();
    }

    /// SEEDS in the environment lengthens the test.
    fn seeds(count: u64) -> std::ops::Range<u64> {
        0..std::env::var("SEEDS").map_or(count, |text| text.parse().unwrap())
    }

    #[test]
    fn unknown_fields_stay_with_their_message_through_any_edits() {
        let mut machine = TestMachine::start();
        for seed in seeds(100) {
            let result = machine.propose(format!("tree {seed}"));
            assert!(result.is_ok(), "the seed {seed} fails: {result:?}");
        }
    }

    /// Whether a single ordinary edit gives the same values as this mixture, so that no rule could notice the mixture.
    fn has_a_simpler_explanation(edit: &str, before: &Node, after: &Node) -> bool {
        let (old, new) = (as_old(before).list, as_old(after).list);
        let count = |list: &[old::Node], element| list.iter().filter(|&other| other == element).count();
        let is_subset = new.iter().all(|element| count(&new, element) <= count(&old, element));

        let differences = |(old, new): (&old::Node, &old::Node)| {
            let fields = [
                old.id != new.id,
                old.name != new.name,
                old.count != new.count,
                old.blob != new.blob,
            ];
            fields.into_iter().filter(|&differs| differs).count()
        };
        let is_one_change = old.len() == new.len() && old.iter().zip(&new).map(differences).sum::<usize>() == 1;

        (edit.contains('+') || edit == "queue") && (is_subset || is_one_change)
    }

    /// `cargo test -- --nocapture` shows how often each edit fails.
    #[test]
    fn an_edit_of_a_list_fails_or_leaves_each_element_its_own_unknown_fields() {
        let mut machine = TestMachine::start();
        for (shape, edit) in SHAPES.into_iter().flat_map(|shape| EDITS.map(|edit| (shape, edit))) {
            let (mut failed, mut disguised) = (0, 0);
            for seed in seeds(20) {
                let command = format!("edit {shape} {edit} {seed}");
                let (before, after) = edited_list(shape, edit, &mut Random(seed));

                match machine.propose(&command).map(|row| Node::from_bytes(&row).unwrap()) {
                    Ok(row) if row == after => {}
                    Ok(row) => {
                        let is_disguised = has_a_simpler_explanation(edit, &before, &after);
                        assert!(is_disguised, "{command}: {before:?} became {row:?}");
                        disguised += 1;
                    }
                    Err(refusal) => {
                        let is_named = shape == "sku+quantity" && edit.starts_with("change");
                        let may_fail = !EDITS[..5].contains(&edit) && !is_named;
                        assert!(may_fail && refusal.code() == 1002, "{command}: {refusal:?}");
                        failed += 1;
                    }
                }
            }
            println!("{shape} {edit}: {failed} failed, {disguised} taken for a simpler edit");
        }
    }

    #[test]
    fn a_clear_edit_of_a_list_succeeds() {
        let mut machine = TestMachine::start();
        for (before, after) in CLEAR_EDITS {
            let row = machine.propose(format!("list {before} => {after}")).expect(before);
            assert_eq!(Node::from_bytes(&row).unwrap(), list_of(after), "{before}");
        }
    }

    #[test]
    fn an_unclear_edit_fails_only_if_unknown_fields_are_at_stake_and_can_be_made_in_steps() {
        let mut machine = TestMachine::start();
        let mut code = |command: &str| machine.propose(command).err().map(|refusal| refusal.code());
        for (before, after) in UNCLEAR_EDITS {
            assert_eq!(
                code(&format!("list {before} => {after}")),
                Some(1002),
                "{before} => {after}"
            );
        }

        assert_eq!(code("shift value"), Some(1002));
        assert_eq!(code("shift 14"), Some(1002)); // no version declares the field 14
        assert_eq!(code("shift 3"), None);
        assert_eq!(code("shift steps"), None);
    }

    #[test]
    fn the_encodings_of_other_libraries_keep_their_unknown_fields() {
        check("encodings");
    }

    #[test]
    fn a_replaced_member_of_a_oneof_does_not_return_after_the_upgrade() {
        check("oneof");
    }

    #[test]
    fn each_way_to_write_keeps_what_it_promises_and_overwrites_an_unreadable_row() {
        check("ways");
    }

    #[test]
    fn a_lookup_finds_only_what_matches() {
        check("find");
    }

    #[test]
    fn an_update_of_the_deepest_row_stays_readable_and_complete() {
        check("deep");
    }

    #[test]
    fn exactly_the_messages_that_prost_can_read_are_stored() {
        let mut machine = TestMachine::start();
        for field in ["child", "list", "map", "group", "bytes"] {
            for levels in [100, 101] {
                let is_readable = levels == 100 || field == "bytes";
                let bytes = prost::Message::encode_to_vec(&nested(field, levels));
                assert_eq!(Node::from_bytes(&bytes).is_ok(), is_readable, "{field} {levels}");

                for place in ["update", "replace", "put", "value", "bytes", "timer", "job"] {
                    let command = format!("store {place} {field} {levels}");
                    let code = machine.propose(&command).err().map(|refusal| refusal.code());
                    assert_eq!(code, (!is_readable).then_some(1002), "{command}");
                }
            }
        }
    }

    #[test]
    fn a_short_row_of_another_library_is_checked_too() {
        let mut machine = TestMachine::start();
        assert!(machine.propose("foreign true").is_ok());
        assert_eq!(machine.propose("foreign false").unwrap_err().code(), 1002);
    }

    #[test]
    fn ids_increase_within_and_between_calls() -> Result {
        let mut machine = TestMachine::start();
        let text = String::from_utf8([machine.propose("ids")?, machine.propose("ids")?].concat()).unwrap();

        let ids: Vec<_> = text.split_whitespace().collect();
        assert!(ids.len() == 4 && ids.windows(2).all(|pair| pair[0] < pair[1]), "{text}");
        Ok(())
    }
}
