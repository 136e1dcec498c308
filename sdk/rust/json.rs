// SPDX-License-Identifier: Apache-2.0
//! Reads the lines of JSON that `lockstep` and `cargo` print, so that the crate needs no dependency for its test
//! support. It is not meant for other input.

use std::iter::Peekable;
use std::str::Chars;

#[derive(Debug)]
pub enum Json {
    /// A string, or the text of a number, `true`, `false` or `null`.
    Text(String),
    Array(Vec<Json>),
    Object(Vec<(String, Json)>),
}

type Input<'a> = Peekable<Chars<'a>>;

impl Json {
    pub fn parse(line: &str) -> Option<Json> {
        read_value(&mut line.chars().peekable())
    }

    pub fn get(&self, name: &str) -> Option<&Json> {
        match self {
            Json::Object(members) => members.iter().find(|member| member.0 == name).map(|member| &member.1),
            _ => None,
        }
    }

    /// Like the following functions, this returns the default for a missing member.
    pub fn text(&self, name: &str) -> &str {
        self.get(name).map_or("", Json::as_text)
    }

    pub fn number(&self, name: &str) -> u64 {
        self.text(name).parse().unwrap_or(0)
    }

    pub fn list(&self, name: &str) -> &[Json] {
        match self.get(name) {
            Some(Json::Array(items)) => items,
            _ => &[],
        }
    }

    /// lockstep prints bytes that are not UTF-8 under `NAME_base64`.
    pub fn bytes(&self, name: &str) -> Vec<u8> {
        match self.get(&format!("{name}_base64")) {
            Some(encoded) => decode_base64(encoded.as_text()),
            None => self.text(name).into(),
        }
    }

    pub fn as_text(&self) -> &str {
        match self {
            Json::Text(text) => text,
            _ => "",
        }
    }
}

/// Skip white space, and consume this character if it comes next.
fn take(input: &mut Input, wanted: char) -> bool {
    while input.next_if(char::is_ascii_whitespace).is_some() {}
    input.next_if_eq(&wanted).is_some()
}

fn read_value(input: &mut Input) -> Option<Json> {
    if take(input, '"') {
        read_string(input).map(Json::Text)
    } else if take(input, '[') {
        read_items(input, ']', read_value).map(Json::Array)
    } else if take(input, '{') {
        read_items(input, '}', read_member).map(Json::Object)
    } else {
        let word: String = std::iter::from_fn(|| input.next_if(|letter| !",]} \n".contains(*letter))).collect();
        (!word.is_empty()).then_some(Json::Text(word))
    }
}

fn read_items<T>(input: &mut Input, end: char, read_item: fn(&mut Input) -> Option<T>) -> Option<Vec<T>> {
    let mut items = Vec::new();
    while !take(input, end) {
        items.push(read_item(input)?);
        take(input, ',');
    }
    Some(items)
}

fn read_member(input: &mut Input) -> Option<(String, Json)> {
    let name = read_value(input)?.as_text().to_owned();
    take(input, ':').then_some(())?;
    Some((name, read_value(input)?))
}

/// Collects UTF-16, because an escape may be half of a surrogate pair.
fn read_string(input: &mut Input) -> Option<String> {
    let mut units = Vec::new();
    loop {
        match input.next()? {
            '"' => return Some(String::from_utf16_lossy(&units)),
            '\\' => units.push(read_escape(input)?),
            letter => units.extend_from_slice(letter.encode_utf16(&mut [0; 2])),
        }
    }
}

fn read_escape(input: &mut Input) -> Option<u16> {
    let letter = match input.next()? {
        'u' => return u16::from_str_radix(&input.take(4).collect::<String>(), 16).ok(),
        'b' => '\x08',
        'f' => '\x0c',
        'n' => '\n',
        'r' => '\r',
        't' => '\t',
        other => other,
    };
    Some(letter as u16)
}

fn decode_base64(text: &str) -> Vec<u8> {
    const DIGITS: &str = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let mut bytes = Vec::new();
    let mut bits = 0;
    let mut bit_count = 0;

    for digit in text.chars().filter_map(|letter| DIGITS.find(letter)) {
        bits = bits << 6 | digit;
        bit_count += 6;
        if bit_count >= 8 {
            bit_count -= 8;
            bytes.push((bits >> bit_count) as u8);
        }
    }
    bytes
}
