// SPDX-License-Identifier: Apache-2.0
//! The keys of indexes. Their encoding is stored, and must stay that of lockstep/table.h.

const NUMBER_BYTES: usize = 9;

/// A tuple of strings and integers, ordered by its parts. Create one with [`key!`](crate::key!). A key also serves as a
/// composite id.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key(pub(crate) Vec<u8>);

/// Create a [`Key`] from parts, which are only borrowed: `key!(user.team, user.age)`.
#[macro_export]
macro_rules! key {
    ($($part:expr),* $(,)?) => {
        $crate::Key::default()$(.with(&$part))*
    };
}

impl Key {
    /// Append a part.
    #[must_use]
    pub fn with(mut self, part: &(impl KeyPart + ?Sized)) -> Self {
        part.append_to(&mut self);
        self
    }

    /// The parts of a key or a composite id: `let (order, number): (String, u32) = Key::decode(id);`
    ///
    /// Panics if the parts do not match these types, as reading an invalid row does.
    #[track_caller]
    pub fn decode<Parts: FromKey>(encoded: impl AsRef<[u8]>) -> Parts {
        let mut rest = encoded.as_ref();
        match Parts::take_from(&mut rest) {
            Some(parts) if rest.is_empty() => parts,
            _ => panic!("the parts of a key do not match the types that it is decoded into"),
        }
    }
}

impl AsRef<[u8]> for Key {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// A string, bytes, an integer, a `bool`, or all parts of another key. Equal numbers are equal parts, whatever their
/// types are. For a variant of a protobuf enum, write `Status::Paid as i32`.
pub trait KeyPart {
    /// Append the part to a key.
    fn append_to(&self, key: &mut Key);
}

impl KeyPart for [u8] {
    fn append_to(&self, key: &mut Key) {
        key.0.reserve(self.len() + 2);
        key.0.push(b's');

        // A zero ends the part, so 0 and 1 are escaped, in a way that keeps their order.
        for &byte in self {
            match byte {
                0 | 1 => key.0.extend([1, byte + 1]),
                _ => key.0.push(byte),
            }
        }
        key.0.push(0);
    }
}

impl<const COUNT: usize> KeyPart for [u8; COUNT] {
    fn append_to(&self, key: &mut Key) {
        self.as_slice().append_to(key);
    }
}

impl KeyPart for Key {
    fn append_to(&self, key: &mut Key) {
        key.0.extend(&self.0);
    }
}

impl<Part: KeyPart + ?Sized> KeyPart for &Part {
    fn append_to(&self, key: &mut Key) {
        (**self).append_to(key);
    }
}

/// What [`Key::decode`] returns: a `String`, a `Vec<u8>`, an integer, a `bool`, or a tuple of up to eight of those. A
/// [`Key`] takes all remaining parts.
pub trait FromKey: Sized {
    /// Remove the next parts from `rest`. Returns `None` if they do not match the type.
    fn take_from(rest: &mut &[u8]) -> Option<Self>;
}

impl FromKey for Vec<u8> {
    fn take_from(rest: &mut &[u8]) -> Option<Self> {
        let mut bytes = rest.strip_prefix(b"s")?.iter();
        let mut text = Vec::new();
        loop {
            match *bytes.next()? {
                0 => break,
                1 => text.push(bytes.next().filter(|escaped| matches!(escaped, 1 | 2))? - 1),
                byte => text.push(byte),
            }
        }

        *rest = bytes.as_slice();
        Some(text)
    }
}

impl FromKey for String {
    fn take_from(rest: &mut &[u8]) -> Option<Self> {
        String::from_utf8(Vec::take_from(rest)?).ok()
    }
}

impl FromKey for bool {
    fn take_from(rest: &mut &[u8]) -> Option<Self> {
        u8::take_from(rest)
            .filter(|&number| number <= 1)
            .map(|number| number == 1)
    }
}

impl FromKey for Key {
    fn take_from(rest: &mut &[u8]) -> Option<Self> {
        Some(Key(std::mem::take(rest).to_vec()))
    }
}

fn take_number(rest: &mut &[u8]) -> Option<i128> {
    let bits = u64::from_be_bytes(rest.get(1..NUMBER_BYTES)?.try_into().ok()?);
    let number = match rest[0] {
        b'm' if (bits as i64) < 0 => i128::from(bits as i64),
        b'n' => i128::from(bits),
        _ => return None,
    };

    *rest = &rest[NUMBER_BYTES..];
    Some(number)
}

macro_rules! numbers_from_key {
    ($($number:ty),*) => {$(
        impl FromKey for $number {
            fn take_from(rest: &mut &[u8]) -> Option<Self> {
                take_number(rest)?.try_into().ok()
            }
        }
    )*};
}

macro_rules! tuples_from_key {
    () => {};
    ($first:ident $($other:ident)*) => {
        impl<$first: FromKey, $($other: FromKey),*> FromKey for ($first, $($other),*) {
            fn take_from(rest: &mut &[u8]) -> Option<Self> {
                Some(($first::take_from(rest)?, $($other::take_from(rest)?),*))
            }
        }
        tuples_from_key!($($other)*);
    };
}

macro_rules! text_parts {
    ($($text:ty),*) => {$(
        impl KeyPart for $text {
            fn append_to(&self, key: &mut Key) {
                AsRef::<[u8]>::as_ref(self).append_to(key);
            }
        }
    )*};
}

macro_rules! number_parts {
    ($($number:ty),*) => {$(
        impl KeyPart for $number {
            fn append_to(&self, key: &mut Key) {
                let number = *self as i128;
                key.0.push(if number < 0 { b'm' } else { b'n' });
                key.0.extend((number as u64).to_be_bytes());
            }
        }
    )*};
}

text_parts!(str, String, Vec<u8>);
number_parts!(bool, i8, i16, i32, i64, isize, u8, u16, u32, u64, usize);
numbers_from_key!(i8, i16, i32, i64, isize, u8, u16, u32, u64, usize);
tuples_from_key!(A B C D E F G H);
