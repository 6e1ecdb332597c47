//! Decodes values in any form of msgpack, not only the shortest. No memory is reserved for announced lengths.

use std::borrow::Cow;

use super::Malformed;
use super::head::{Head, head};

/// Maximum number of list and map items that one reader returns. An item can need much more memory than it has bytes.
pub const MAX_ITEMS: usize = 65_536;

/// A type that can be decoded; its default stands for nil.
pub trait Unpack: Default {
    /// Decodes a value. The caller has checked that it is not nil.
    fn unpack(reader: &mut Reader<'_>) -> Result<Self, Malformed>;

    /// Decodes a list: from an array, or from bytes for `u8`.
    fn unpack_all(reader: &mut Reader<'_>) -> Result<Vec<Self>, Malformed> {
        let count = reader.array()?;
        // No memory is reserved, since the count is untrusted.
        let mut items = Vec::new();
        for _ in 0..count {
            reader.item()?;
            items.push(reader.get()?);
        }
        Ok(items)
    }
}

/// Decodes complete values. Bytes that end within a value are [`Malformed`]; for a stream, [`super::Objects`] waits for
/// the rest.
#[derive(Clone, Debug)]
pub struct Reader<'a> {
    bytes: &'a [u8],
    /// Number of list and map items that may still be decoded.
    items: usize,
}

const TRUNCATED: Malformed = Malformed("it ends in the middle of a value");

impl<'a> Reader<'a> {
    pub const fn new(bytes: &'a [u8]) -> Reader<'a> {
        Reader { bytes, items: MAX_ITEMS }
    }

    /// The bytes that are not decoded yet.
    pub const fn rest(&self) -> &'a [u8] {
        self.bytes
    }

    /// Decodes the next value. Nil becomes the default of the type.
    pub fn get<T: Unpack>(&mut self) -> Result<T, Malformed> {
        if self.nil() { Ok(T::default()) } else { T::unpack(self) }
    }

    /// Skips a nil. Returns whether there was one.
    pub fn nil(&mut self) -> bool {
        let Some(rest) = self.bytes.strip_prefix(&[0xc0]) else { return false };
        self.bytes = rest;
        true
    }

    pub fn bool(&mut self) -> Result<bool, Malformed> {
        match self.head()? {
            Head::Bool(yes) => Ok(yes),
            _ => Err(Malformed("something else where yes or no is due")),
        }
    }

    pub fn uint(&mut self) -> Result<u64, Malformed> {
        match self.head()? {
            Head::Uint(number) => Ok(number),
            Head::Int(number) => u64::try_from(number).map_err(|_| Malformed("a negative number")),
            _ => Err(Malformed("something else where a number is due")),
        }
    }

    pub fn int(&mut self) -> Result<i64, Malformed> {
        match self.head()? {
            Head::Uint(number) => i64::try_from(number).map_err(|_| Malformed("a number that is too large")),
            Head::Int(number) => Ok(number),
            _ => Err(Malformed("something else where a number is due")),
        }
    }

    /// Decodes a floating-point number or an integer.
    pub fn float(&mut self) -> Result<f64, Malformed> {
        match self.head()? {
            Head::Float(number) => Ok(number),
            Head::Uint(number) => Ok(number as f64),
            Head::Int(number) => Ok(number as f64),
            _ => Err(Malformed("something else where a number is due")),
        }
    }

    /// Decodes text or bytes, in any form. An array of numbers counts as bytes, too.
    pub fn raw(&mut self) -> Result<Cow<'a, [u8]>, Malformed> {
        match self.head()? {
            Head::Raw(length) => self.take(length).map(Cow::Borrowed),
            Head::Array(count) => {
                let numbers = (0..count).map(|_| self.get::<u8>());
                numbers.collect::<Result<Vec<u8>, Malformed>>().map(Cow::Owned)
            }
            Head::Nil => Ok(Cow::Borrowed(&[])),
            _ => Err(Malformed("something else where text or bytes are due")),
        }
    }

    /// Decodes the head of an array, and returns the number of its values.
    pub fn array(&mut self) -> Result<u32, Malformed> {
        match self.head()? {
            Head::Array(count) => Ok(count),
            Head::Nil => Ok(0),
            _ => Err(Malformed("something else where a list is due")),
        }
    }

    /// Decodes the head of a map, and returns the number of its pairs.
    pub fn map(&mut self) -> Result<u32, Malformed> {
        match self.head()? {
            Head::Map(count) => Ok(count),
            Head::Nil => Ok(0),
            _ => Err(Malformed("something else where a map is due")),
        }
    }

    /// Counts an item of a list or map. Call it before decoding the item.
    pub fn item(&mut self) -> Result<(), Malformed> {
        self.items = self.items.checked_sub(1).ok_or(Malformed("more items than a message has"))?;
        Ok(())
    }

    /// Decodes a struct from a map or an array. For each field it calls `each`, which must decode the value or
    /// [`skip`](Self::skip) it. Fields of a map that are not in `names` are skipped. The values of an array belong to
    /// `names` in their order.
    pub fn fields(
        &mut self,
        names: &[&'static str],
        mut each: impl FnMut(&'static str, &mut Reader<'a>) -> Result<(), Malformed>,
    ) -> Result<(), Malformed> {
        match self.head()? {
            Head::Nil => Ok(()),
            Head::Map(count) => (0..count).try_for_each(|_| {
                let key = self.raw()?;
                match names.iter().find(|name| name.as_bytes() == &*key) {
                    Some(name) => each(name, self),
                    None => self.skip(),
                }
            }),
            Head::Array(count) => (0..count as usize).try_for_each(|at| match names.get(at) {
                Some(name) => each(name, self),
                None => self.skip(),
            }),
            _ => Err(Malformed("something else where a struct is due")),
        }
    }

    /// Skips the next value.
    pub fn skip(&mut self) -> Result<(), Malformed> {
        let mut extent = super::Extent::default();
        let end = extent.end(self.bytes)?.ok_or(TRUNCATED)?;
        self.bytes = self.bytes.get(end..).ok_or(TRUNCATED)?;
        Ok(())
    }

    /// Skips the next value, and returns its encoded bytes.
    pub fn value(&mut self) -> Result<&'a [u8], Malformed> {
        let before = self.bytes;
        self.skip()?;
        before.get(..before.len() - self.bytes.len()).ok_or(TRUNCATED)
    }

    /// Removes and returns the next `count` bytes, without decoding them.
    pub fn take(&mut self, count: u32) -> Result<&'a [u8], Malformed> {
        let (taken, rest) = self.bytes.split_at_checked(count as usize).ok_or(TRUNCATED)?;
        self.bytes = rest;
        Ok(taken)
    }

    /// Decodes the head of the next value.
    fn head(&mut self) -> Result<Head, Malformed> {
        let (head, length) = head(self.bytes)?.ok_or(TRUNCATED)?;
        self.bytes = self.bytes.get(length..).ok_or(TRUNCATED)?;
        Ok(head)
    }
}
