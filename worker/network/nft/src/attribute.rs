//! Encoding and decoding of nested netlink attributes. Each has a header of four bytes (its length
//! including the header, then its type), a value, and padding to a multiple of four.

const HEADER_BYTES: usize = 4;
const ALIGNMENT: usize = 4;

/// Flag in the type of attributes that contain attributes.
const NESTED: u16 = 0x8000;
/// The bits of a type that are not flags.
const TYPE_MASK: u16 = 0x3fff;

/// Defines a constant for each `NAME = type`.
macro_rules! attribute_types {
    ($($name:ident = $kind:literal,)+) => { $(pub(crate) const $name: u16 = $kind;)+ };
}
pub(crate) use attribute_types;

/// The types `NFTA_*` of `linux/netfilter/nf_tables.h`, where a map is called a set. In every
/// message, the name of the table has the type of `TABLE_NAME`.
pub(crate) mod nfta {
    super::attribute_types! {
        TABLE_NAME = 1, TABLE_FLAGS = 2,
        CHAIN_NAME = 3, CHAIN_HOOK = 4, CHAIN_POLICY = 5, CHAIN_TYPE = 7,
        HOOK_HOOKNUM = 1, HOOK_PRIORITY = 2, HOOK_DEV = 3, HOOK_DEVS = 4, DEVICE_NAME = 1,
        RULE_CHAIN = 2, RULE_EXPRESSIONS = 4, RULE_USERDATA = 7,
        SET_NAME = 2, SET_FLAGS = 3, SET_KEY_TYPE = 4, SET_KEY_LEN = 5, SET_DATA_TYPE = 6,
        SET_DATA_LEN = 7, SET_ID = 10,
        SET_ELEM_LIST_SET = 2, SET_ELEM_LIST_ELEMENTS = 3, SET_ELEM_KEY = 1, SET_ELEM_DATA = 2,
        LIST_ELEM = 1, DATA_VALUE = 1, DATA_VERDICT = 2, VERDICT_CODE = 1, VERDICT_CHAIN = 2,
        GEN_ID = 1,
    }
}

/// Appends attributes to a message.
pub(crate) struct Attributes<'a>(pub(crate) &'a mut Vec<u8>);

impl Attributes<'_> {
    /// Appends raw bytes, padded to a multiple of four.
    pub(crate) fn bytes(&mut self, kind: u16, value: &[u8]) -> &mut Self {
        self.0.extend_from_slice(&encode_length(HEADER_BYTES + value.len()));
        self.0.extend_from_slice(&kind.to_ne_bytes());
        self.0.extend_from_slice(value);
        self.0.resize(self.0.len().next_multiple_of(ALIGNMENT), 0);
        self
    }

    /// Appends attributes that are already encoded.
    pub(crate) fn nested_bytes(&mut self, kind: u16, value: &[u8]) -> &mut Self {
        self.bytes(kind | NESTED, value)
    }

    /// Appends a string with its terminating zero.
    pub(crate) fn string(&mut self, kind: u16, value: &str) -> &mut Self {
        self.bytes(kind, &[value.as_bytes(), &[0]].concat())
    }

    /// Appends bytes in the wrapper that nftables uses for keys, values and constants.
    pub(crate) fn data(&mut self, kind: u16, value: &[u8]) -> &mut Self {
        self.nest(kind, |wrapper| {
            wrapper.bytes(nfta::DATA_VALUE, value);
        })
    }

    /// Appends a number in network byte order, as netfilter requires.
    pub(crate) fn number(&mut self, kind: u16, value: u32) -> &mut Self {
        self.bytes(kind, &value.to_be_bytes())
    }

    /// Appends an attribute that contains attributes. Its length is filled in after them.
    pub(crate) fn nest(&mut self, kind: u16, write: impl FnOnce(&mut Attributes<'_>)) -> &mut Self {
        let start = self.0.len();
        self.0.extend_from_slice(&[0; 2]);
        self.0.extend_from_slice(&(kind | NESTED).to_ne_bytes());
        write(&mut Attributes(self.0));
        let length = encode_length(self.0.len() - start);
        self.0[start..start + 2].copy_from_slice(&length);
        self
    }
}

fn encode_length(bytes: usize) -> [u8; 2] {
    u16::try_from(bytes).expect("callers split lists into parts below 64 KiB").to_ne_bytes()
}

/// Iterates over the types and values of attributes. A truncated attribute ends the iteration.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl<'a> Iterator for Reader<'a> {
    type Item = (u16, &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        let length = usize::from(u16::from_ne_bytes(*self.0.first_chunk::<2>()?));
        let kind = u16::from_ne_bytes(*self.0.get(2..)?.first_chunk::<2>()?);
        let value = self.0.get(HEADER_BYTES..length)?;
        self.0 = self.0.get(length.next_multiple_of(ALIGNMENT)..).unwrap_or_default();
        Some((kind & TYPE_MASK, value))
    }
}

impl<'a> Reader<'a> {
    /// Returns the value of the first attribute of this type.
    pub(crate) fn bytes(mut self, kind: u16) -> Option<&'a [u8]> {
        self.find(|(found, _)| *found == kind).map(|(_, value)| value)
    }

    /// Returns the number in the attribute of this type.
    pub(crate) fn number(self, kind: u16) -> Option<u32> {
        self.bytes(kind)?.first_chunk::<4>().map(|bytes| u32::from_be_bytes(*bytes))
    }

    /// Returns the string in the attribute of this type, without its terminating zero.
    pub(crate) fn string(self, kind: u16) -> Option<&'a str> {
        let bytes = self.bytes(kind)?;
        let end = bytes.iter().position(|byte| *byte == 0);
        std::str::from_utf8(&bytes[..end.unwrap_or(bytes.len())]).ok()
    }

    /// Returns the attributes in the attribute of this type.
    pub(crate) fn nested(self, kind: u16) -> Option<Reader<'a>> {
        self.bytes(kind).map(Reader)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attributes_roundtrip() {
        let mut bytes = Vec::new();
        Attributes(&mut bytes).string(1, "web").number(2, 0xdead_beef).nest(3, |inner| {
            inner.bytes(1, &[1, 2, 3, 4, 5]);
        });
        let reader = Reader(&bytes);
        assert_eq!(reader.string(1), Some("web"));
        assert_eq!(reader.number(2), Some(0xdead_beef));
        let inner = reader.nested(3).expect("nested");
        assert_eq!(inner.bytes(1), Some(&[1, 2, 3, 4, 5][..]));
        assert_eq!(reader.bytes(4), None);
    }

    #[test]
    fn truncated_attributes_are_detected() {
        let mut bytes = Vec::new();
        Attributes(&mut bytes).string(1, "web").string(2, "database");
        // "database" and its zero have nine bytes, which three bytes pad to twelve.
        let without_padding = bytes.len() - 3;
        for end in 0..without_padding {
            assert!(Reader(&bytes[..end]).count() <= 1, "{end}");
        }
        for end in without_padding..bytes.len() {
            assert_eq!(Reader(&bytes[..end]).count(), 2, "the last padding is optional: {end}");
        }
        assert_eq!(Reader(&[0, 0, 1, 0]).count(), 0, "the length must cover the header");
    }
}
