// SPDX-License-Identifier: Apache-2.0
//! The state machine of table_cases.py, which describes its commands. It does without prost, so that rustc can build it.
use lockstep_state::{key, Index, Key, Message, Refusal, Result, State, Table, View};

/// Stored as the words of the command `put`. Its decoder reads only ASCII.
struct Item {
    id: String,
    rank: usize,
    email: String,
    tags: Vec<String>,
}

impl Message for Item {
    fn to_bytes(&self) -> Vec<u8> {
        format!("{} {} {} {}", self.id, self.rank, self.email, self.tags.join(" ")).into()
    }

    fn from_bytes(bytes: &[u8]) -> Result<Self> {
        let text = String::from_utf8_lossy(bytes);
        match &text.split_whitespace().collect::<Vec<_>>()[..] {
            [id, rank, email, tags @ ..] if text.is_ascii() => Ok(Item {
                id: id.to_string(),
                rank: rank.parse().unwrap(),
                email: email.to_string(),
                tags: tags.iter().map(|tag| tag.to_string()).collect(),
            }),
            _ => Err(Refusal::new(3, "malformed")),
        }
    }
}

const BY_RANK: Index<Item> = Index::new("rank", |item| key!(item.rank as u64));
const BY_TAG: Index<Item> = Index::repeated("tag", |item| item.tags.iter().map(|tag| key!(tag)).collect());
const BY_EMAIL: Index<Item> = Index::<Item>::optional("email", |item| email_key(&item.email)).unique();
const ITEMS: Table<Item> = Table::new("item", "").indexes(&[BY_RANK, BY_TAG, BY_EMAIL]);
const LINES: Table<Item> = Table::new("line", "").emit_changes();

fn email_key(email: &str) -> Option<Key> {
    (email != "-").then(|| key!(email))
}

fn item_of(id: impl ToString, rank: usize, email: &str) -> Item {
    Item {
        id: id.to_string(),
        rank,
        email: email.into(),
        tags: Vec::new(),
    }
}

fn save(state: &State, item: Item) -> Result {
    ITEMS.replace(state, &item.id, &item)
}

fn scan<'call>(state: &'call State, order: &str) -> Box<dyn Iterator<Item = (&'call [u8], Item)> + 'call> {
    match order {
        "rank" => Box::new(ITEMS.scan_index(state, &BY_RANK)),
        "tag" => Box::new(ITEMS.scan_index(state, &BY_TAG)),
        _ => Box::new(ITEMS.scan(state)),
    }
}

fn act(state: &State, mut item: Item, action: &[&str]) -> Result {
    match action {
        ["nest"] => {
            state.reply("(")?;
            walk(state, "rank", &["raise"])?;
            return state.reply(")");
        }
        ["drop", other] => {
            ITEMS.delete(state, other);
            return Ok(());
        }
        ["push", other] => {
            item = ITEMS.get(state, other).unwrap();
            item.rank += 100;
        }
        ["retag"] => item.tags.iter_mut().for_each(|tag| tag.insert(0, 'z')),
        ["copy"] => item = item_of(item.id + "+", item.rank + 10, "-"),
        _ => item.rank += 10,
    }
    save(state, item)
}

fn walk(state: &State, order: &str, action: &[&str]) -> Result {
    for (_, item) in scan(state, order).take(20) {
        write!(state, "{},", item.id)?;
        act(state, item, action)?;
    }
    Ok(())
}

fn page(state: &State, token: &str) -> Result {
    let page = ITEMS.scan_index(state, &BY_RANK).page(token, 2)?;
    for item in page.rows {
        write!(state, "{},", item.id)?;
    }
    state.reply(page.next_page_token)
}

fn first(state: &State, order: &str, is_reverse: bool) -> Result {
    let found = match (order, is_reverse) {
        ("id", false) => ITEMS.scan(state).first()?,
        ("id", true) => ITEMS.scan(state).rev().first()?,
        (_, false) => ITEMS.scan_index(state, &BY_RANK).first()?,
        (_, true) => ITEMS.scan_index(state, &BY_RANK).rev().first()?,
    };
    state.reply(found.map_or(&b"none"[..], |(id, _)| id))
}

fn line_text(word: &str) -> String {
    word.replace('0', "\0").replace('1', "\x01")
}

fn put_line(state: &State, text: &str, number: &str, kibibytes: &str) -> Result {
    let filler = "x".repeat(1 + (kibibytes.parse::<usize>().unwrap() << 10));
    let id = key!(line_text(text), number.parse::<i64>().unwrap());
    LINES.replace(state, id, &item_of(filler, 0, "-"))
}

fn list_lines(state: &View, prefix: &Key, token: &str) -> Result {
    write!(state, "{},", LINES.scan(state).prefix(prefix).count())?;

    let page = LINES.scan(state).prefix(prefix).page_with_ids(token, 10)?;
    for (id, _) in page.rows {
        let (text, number): (String, i64) = Key::decode(id);
        write!(state, "{}/{number},", text.replace('\0', "0").replace('\x01', "1"))?;
    }
    state.reply(page.next_page_token)
}

fn query(view: &View, query: &[u8]) -> Result {
    let query = String::from_utf8_lossy(query);
    let (text, token) = query.split_once(' ').unwrap_or((&query, ""));
    list_lines(view, &key!(line_text(text)), token)
}

fn decode(shape: &str, key: Key) -> i64 {
    match shape {
        "byte" => Key::decode::<(String, u8)>(key).1.into(),
        "rest" => Key::decode(Key::decode::<(Vec<u8>, Key)>(key).1),
        "short" => Key::decode::<String>(key).len() as i64,
        "long" => Key::decode::<(String, i64, i64)>(key).1,
        _ => Key::decode::<(i64, String)>(key).0,
    }
}

fn apply(state: &State, command: &[u8]) -> Result {
    let text = String::from_utf8_lossy(command);

    match &text.split(' ').collect::<Vec<_>>()[..] {
        ["put", ..] => save(state, Item::from_bytes(&command[4..])?)?,
        ["list", order] => {
            return scan(state, order).try_for_each(|(_, item)| write!(state, "{}:{},", item.id, item.rank))
        }
        ["find", email] => {
            let found = ITEMS.find(state, &BY_EMAIL, email_key(email).unwrap_or_default())?;
            return state.reply(found.map_or("none".into(), |item| item.id));
        }
        ["require", id] => return write!(state, "{}", ITEMS.require(state, id)?.rank),
        ["raise", id] => return write!(state, "{}", ITEMS.modify(state, id, |item| item.rank += 10)?.rank),
        ["first", order, reverse @ ..] => return first(state, order, !reverse.is_empty()),
        ["line", text, number, size @ ..] => put_line(state, text, number, size.first().unwrap_or(&"0"))?,
        ["lines", text, token @ ..] => return list_lines(state, &key!(line_text(text)), token.first().unwrap_or(&"")),
        ["decode", shape, text, number] => {
            return write!(state, "{}", decode(shape, key!(text, number.parse::<i64>().unwrap())))
        }
        ["walk", order, action @ ..] => return walk(state, order, action),
        ["store", "row", flaw] => save(state, item_of("x", 0, if *flaw == "text" { "ü" } else { "-" }))?,
        ["read"] => _ = ITEMS.get(state, "x").unwrap(),
        ["renew", count] => {
            for number in 0..count.parse::<u32>().unwrap() {
                state.set_timer(number.to_string(), state.time_ns() + 1, "");
            }
        }
        ["page", token @ ..] => return page(state, token.first().unwrap_or(&"")),
        _ => return Err(Refusal::new(1, "the verb is unknown")),
    }
    state.reply("ok")
}

lockstep_state::machine! {
    name: "cases",
    version: "1",
    apply: apply,
    query: query,
    on_timer: |state, _, _| save(state, item_of(state.new_id(), ITEMS.scan(state).count(), "-")),
    schema: &[&ITEMS, &LINES],
}
