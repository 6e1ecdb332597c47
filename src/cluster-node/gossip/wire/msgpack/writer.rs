//! Encodes values, each in its smallest form.

/// The variant of msgpack to write, which depends on the receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flavour {
    /// For other members: the old specification, which has one type for text and bytes (markers `a0`, `da`, `db`).
    Gossip,
    /// For clients of the RPC: the current specification, which adds `str 8` (marker `d9`) and the `bin` types (`c4`,
    /// `c5`, `c6`).
    Rpc,
}

pub trait Pack: Sync {
    fn pack(&self, out: &mut Writer);

    /// Encodes a list: as an array, or as bytes for `u8`.
    fn pack_all(items: &[Self], out: &mut Writer)
    where
        Self: Sized,
    {
        out.array(items.len());
        items.iter().for_each(|item| item.pack(out));
    }
}

/// Encodes values into a buffer.
#[derive(Clone, Debug)]
pub struct Writer {
    flavour: Flavour,
    out: Vec<u8>,
}

impl Writer {
    pub const fn new(flavour: Flavour) -> Writer {
        Writer { flavour, out: Vec::new() }
    }

    /// Reserves memory for this many more bytes.
    pub fn reserve(&mut self, more: usize) {
        self.out.reserve_exact(more);
    }

    pub fn into_bytes(self) -> Vec<u8> {
        self.out
    }

    /// Appends bytes unchanged: a type byte, or an encoded value.
    pub fn put(&mut self, bytes: &[u8]) {
        self.out.extend_from_slice(bytes);
    }

    pub fn nil(&mut self) {
        self.out.push(0xc0);
    }

    pub fn bool(&mut self, yes: bool) {
        self.out.push(if yes { 0xc3 } else { 0xc2 });
    }

    pub fn uint(&mut self, number: u64) {
        match number {
            0..=0x7f => self.out.push(number as u8),
            0x80..=0xff => self.put(&[0xcc, number as u8]),
            0x100..=0xffff => self.put_marked(0xcd, &(number as u16).to_be_bytes()),
            0x1_0000..=0xffff_ffff => self.put_marked(0xce, &(number as u32).to_be_bytes()),
            _ => self.put_marked(0xcf, &number.to_be_bytes()),
        }
    }

    pub fn int(&mut self, number: i64) {
        match number {
            0.. => self.uint(number as u64),
            -0x20..=-1 => self.out.push(number as i8 as u8),
            -0x80..=-0x21 => self.put_marked(0xd0, &(number as i8).to_be_bytes()),
            -0x8000..=-0x81 => self.put_marked(0xd1, &(number as i16).to_be_bytes()),
            -0x8000_0000..=-0x8001 => self.put_marked(0xd2, &(number as i32).to_be_bytes()),
            _ => self.put_marked(0xd3, &number.to_be_bytes()),
        }
    }

    pub fn float(&mut self, number: f64) {
        self.put_marked(0xcb, &number.to_be_bytes());
    }

    pub fn text(&mut self, text: &[u8]) {
        match (text.len(), self.flavour) {
            (length @ 0..32, _) => self.out.push(0xa0 | length as u8),
            (length @ 32..0x100, Flavour::Rpc) => self.put(&[0xd9, length as u8]),
            (length, _) => self.put_length(length, 0xda, 0xdb),
        }
        self.put(text);
    }

    /// Writes bytes. Empty ones do not become nil.
    pub fn bytes(&mut self, bytes: &[u8]) {
        match (bytes.len(), self.flavour) {
            (_, Flavour::Gossip) => return self.text(bytes),
            (length @ 0..0x100, Flavour::Rpc) => self.put(&[0xc4, length as u8]),
            (length, Flavour::Rpc) => self.put_length(length, 0xc5, 0xc6),
        }
        self.put(bytes);
    }

    /// Writes the head of an array with `count` values.
    pub fn array(&mut self, count: usize) {
        match count {
            0..16 => self.out.push(0x90 | count as u8),
            _ => self.put_length(count, 0xdc, 0xdd),
        }
    }

    /// Writes the head of a map with `count` pairs.
    pub fn map(&mut self, count: usize) {
        match count {
            0..16 => self.out.push(0x80 | count as u8),
            _ => self.put_length(count, 0xde, 0xdf),
        }
    }

    /// Writes a struct as a map of its fields, sorted by name.
    pub fn fields(&mut self, fields: &mut [(&str, &dyn Pack)]) {
        fields.sort_unstable_by_key(|(name, _)| *name);
        self.map(fields.len());
        for (name, value) in fields {
            self.text(name.as_bytes());
            value.pack(self);
        }
    }

    /// Writes a type byte, and the bytes that belong to it.
    fn put_marked(&mut self, marker: u8, bytes: &[u8]) {
        self.out.push(marker);
        self.put(bytes);
    }

    /// Writes a type byte and a length: `short` with 16 bits, or `long` with 32 bits. No message is as long as 4 GiB.
    fn put_length(&mut self, length: usize, short: u8, long: u8) {
        match u16::try_from(length) {
            Ok(length) => self.put_marked(short, &length.to_be_bytes()),
            Err(_) => self.put_marked(long, &(length as u32).to_be_bytes()),
        }
    }
}
