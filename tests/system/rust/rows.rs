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
            node.blob = named("another message in bytes", "").to_bytes();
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
        list.retain(|_| !self.one_in(5));
        list.iter_mut().for_each(|element| self.edit(element));
        while self.one_in(4) {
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

fn edit_a_list_of_similar_elements(state: &State, random: &mut Random) -> Result {
    let similar = |random: &mut Random, secret: &str| Node {
        count: random.below(2) as u32,
        ..named(["a", "b", "c"][random.below(3)], secret)
    };
    let mut node = Node::default();
    node.list = (0..random.below(6))
        .map(|at| similar(random, &at.to_string()))
        .collect();
    NEW.replace(state, "a", &node)?;

    let list = &mut node.list;
    let edit = random.below(4);
    match edit {
        0 => list.retain(|_| random.one_in(2)),
        1 => list
            .iter_mut()
            .for_each(|element| element.count += 2 * random.below(2) as u32),
        2 => list.insert(random.below(list.len() + 1), similar(random, "")),
        _ => random.shuffle(list),
    }

    // A list in which equal elements have changed places is the same list to the old version.
    for (actual, expected) in update_as_old(state, &node).list.iter().zip(&node.list) {
        let has_changed_places = edit >= 2 && node.list.contains(actual);
        assert_eq!(as_old(actual), as_old(expected));
        assert!(
            actual.secret.is_empty() || actual == expected || has_changed_places,
            "{actual:?} in {node:?}"
        );
    }
    Ok(())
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

fn edit_lists(state: &State) -> Result {
    for (before, after) in [
        ("0 a 1 x", "0 a 2 x"),                                     // changed
        ("0 a 1 x", "0 b 1 -"),                                     // replaced
        ("1 a 1 x", "2 a 1 -"),                                     // the first field differs
        ("1 a 1 x", "1 b 1 -"),                                     // the first string differs
        ("1 - 1 x", "1 a 1 x"),                                     // the first string was empty
        ("0 a 1 x, 0 b 2 y", "0 a 2 x, 0 b 1 y"),                   // the counts are swapped
        ("7 - 1 x, 8 - 1 y", "8 - 2 y, 7 - 3 x"),                   // ids are numbers
        ("1 - 100 x, 2 - 200 y", "2 - 100 -, 3 - 200 -"),           // the first field is a quantity
        ("0 a 1 x, 0 a 2 y", "0 a 2 y, 0 a 3 -"),                   // a history of one author
        ("0 a 1 x", "0 a 1 x, 0 a 1 -"),                            // an equal element is appended
        ("0 a 1 x, 0 a 1 y, 0 b 1 z", "0 a 1 x, 0 a 1 y"),          // equal elements stay
        ("0 a 1 x, 0 a 1 y", "0 a 1 -"),                            // one of them is removed
        ("0 a 1 x, 0 a 1 x", "0 a 1 x"),                            // either of them is removed
        ("0 - 0 x, 0 - 0 y, 0 a 1 z", "0 a 1 z, 0 - 0 x, 0 - 0 y"), // nothing of them is known
    ] {
        NEW.replace(state, "a", &list_of(before))?;
        assert_eq!(update_as_old(state, &list_of(after)), list_of(after), "{before}");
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
        state.put("node/a", prost::Message::encode_to_vec(&nested("child", 101)));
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
        ["similar", seed] => edit_a_list_of_similar_elements(state, &mut Random(seed.parse().unwrap())),
        ["lists"] => edit_lists(state),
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
    fn check_seeds(property: &str, count: u64) {
        let mut machine = TestMachine::start();
        for seed in 0..std::env::var("SEEDS").map_or(count, |text| text.parse().unwrap()) {
            let result = machine.propose(format!("{property} {seed}"));
            assert!(result.is_ok(), "the seed {seed} fails: {result:?}");
        }
    }

    #[test]
    fn unknown_fields_stay_with_their_message_through_any_edits() {
        check_seeds("tree", 100);
    }

    #[test]
    fn unknown_fields_never_move_to_a_similar_element() {
        check_seeds("similar", 500);
    }

    #[test]
    fn an_element_is_recognized_unless_it_is_in_doubt() {
        check("lists");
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
