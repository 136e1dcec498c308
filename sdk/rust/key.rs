// SPDX-License-Identifier: Apache-2.0
//! The keys of indexes. Their encoding is stored, and must stay that of lockstep/table.h.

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
