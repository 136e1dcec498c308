// SPDX-License-Identifier: Apache-2.0
//! The state machine of table_cases.py, which describes its commands. It does without prost, so that rustc can build it.
use lockstep_state::{key, Index, Key, Message, Refusal, Result, State, Table};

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
    on_timer: |state, _, _| save(state, item_of(state.new_id(), ITEMS.scan(state).count(), "-")),
    schema: &[&ITEMS],
}
