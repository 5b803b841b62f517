//! Random valid messages, encoded from the table of messages without the code of the crate.

use std::sync::LazyLock;

use bytes::Bytes;

use crate::{
    messages::MessageType,
    table::{Field, Table},
};

static TABLE: LazyLock<Table> = LazyLock::new(Table::read);

/// A generator of random numbers (SplitMix64), so that every run tests the same messages.
pub(crate) struct Random(pub(crate) u64);

impl Random {
    pub(crate) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut bits = self.0;
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        bits ^ (bits >> 31)
    }

    /// Returns a number less than `end`.
    pub(crate) fn below(&mut self, end: usize) -> usize {
        (self.next() % end as u64) as usize
    }
}

impl MessageType {
    /// Returns a random message, without tagged fields that have their default.
    pub(crate) fn sample(&self, version: i16, seed: u64) -> Bytes {
        self.encode_sample(version, seed, false)
    }

    /// Returns the same message with an unknown tagged field in each struct.
    pub(crate) fn sample_with_unknown_tags(&self, version: i16, seed: u64) -> Bytes {
        self.encode_sample(version, seed, true)
    }

    fn encode_sample(&self, version: i16, seed: u64, unknown_tags: bool) -> Bytes {
        let flexible = self.api.is_flexible(version);
        let mut sampler =
            Sampler { version, flexible, unknown_tags, random: Random(seed), message: Vec::new() };
        sampler.put_struct(&self.name);
        sampler.message.into()
    }
}

struct Sampler {
    version: i16,
    flexible: bool,
    unknown_tags: bool,
    random: Random,
    message: Vec<u8>,
}

impl Sampler {
    fn put_struct(&mut self, name: &str) {
        let present = |field: &&Field| field.versions.as_ref().is_none_or(|v| v.contains(&self.version));
        let fields: Vec<&Field> = TABLE.structs[name].iter().filter(present).collect();
        for field in fields.iter().filter(|field| field.tag.is_none()) {
            self.put_field(field);
        }
        if self.flexible {
            self.put_tags(fields.into_iter().filter(|field| field.tag.is_some()).collect());
        }
    }

    fn put_tags(&mut self, mut fields: Vec<&Field>) {
        const UNKNOWN: [u8; 5] = [100, 3, 0xff, 0xff, 0xff];
        fields.retain(|_| self.random.below(2) == 0);
        fields.sort_by_key(|field| field.tag);
        self.put_varint(fields.len() + usize::from(self.unknown_tags));
        for field in fields {
            let before = std::mem::take(&mut self.message);
            self.put_field(field);
            let value = std::mem::replace(&mut self.message, before);
            self.put_varint(field.tag.expect("tagged") as usize);
            self.put_varint(value.len());
            self.message.extend(value);
        }
        if self.unknown_tags {
            self.message.extend(UNKNOWN);
        }
    }

    /// Writes a random value. A tagged field gets one that is not its default, because encoders omit defaults.
    fn put_field(&mut self, field: &Field) {
        let tagged = field.tag.is_some();
        let nullable = field.nullable.as_ref().is_some_and(|versions| versions.contains(&self.version));
        let null = nullable && !tagged && self.random.below(4) == 0;
        let is_struct = !field.array && TABLE.structs.contains_key(&field.kind);
        match field.kind.as_str() {
            _ if is_struct && nullable => self.message.push(if null { 0xff } else { 1 }),
            "string" if null && !field.array => self.put_length(None, 2),
            _ if null => self.put_length(None, 4),
            _ => {}
        }
        if null {
            return;
        }
        if field.array {
            let count = self.random.below(3) + usize::from(tagged);
            self.put_length(Some(count), 4);
            for _ in 0..count {
                self.put_value(&field.kind, tagged);
            }
        } else {
            self.put_value(&field.kind, tagged);
        }
    }

    fn put_value(&mut self, kind: &str, tagged: bool) {
        let bits = self.random.next();
        match kind {
            "bool" => self.message.push(u8::from(tagged || bits.is_multiple_of(2))),
            "int8" => self.message.push(bits as u8),
            // Not a known error code: `ErrorCode` prints those by name.
            "int16" => self.message.extend((bits as i16 & !0x2000 | 0x1000).to_be_bytes()),
            "int32" => self.message.extend((bits as i32).to_be_bytes()),
            "int64" => self.message.extend(bits.to_be_bytes()),
            "float64" => self.message.extend(f64::from(bits as i32).to_be_bytes()),
            "uuid" => (0..2).for_each(|_| self.message.extend(self.random.next().to_be_bytes())),
            "string" => {
                let string = "aé".repeat(self.random_length(100));
                self.put_length(Some(string.len()), 2);
                self.message.extend(string.as_bytes());
            }
            "bytes" | "records" | "batches" => {
                let length = self.random_length(700) + usize::from(kind == "batches");
                self.put_length(Some(length), 4);
                self.message.extend((0..length).map(|_| bits as u8));
            }
            name => self.put_struct(name),
        }
    }

    /// Returns a small number, or sometimes a large one, whose varint has two bytes.
    fn random_length(&mut self, large: usize) -> usize {
        if self.random.below(20) == 0 { large } else { self.random.below(4) }
    }

    /// Writes a length, which has `size` bytes if it is not a varint. `None` is null.
    fn put_length(&mut self, length: Option<usize>, size: usize) {
        if self.flexible {
            return self.put_varint(length.map_or(0, |length| length + 1));
        }
        let length = length.map_or(-1, |length| length as i32).to_be_bytes();
        self.message.extend(&length[4 - size..]);
    }

    fn put_varint(&mut self, mut value: usize) {
        while value >= 0x80 {
            self.message.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.message.push(value as u8);
    }
}
