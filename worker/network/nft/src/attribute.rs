//! Encoding and decoding of nested netlink attributes. Each has a header of four bytes (its length
//! including the header, then its type), a value, and padding to a multiple of four.

/// Flag in the type of attributes that contain attributes.
const NESTED: u16 = 0x8000;

/// Appends attributes to a message.
pub(crate) struct Attributes<'a>(pub(crate) &'a mut Vec<u8>);

impl Attributes<'_> {
    /// Appends raw bytes, padded to a multiple of four.
    pub(crate) fn bytes(&mut self, kind: u16, value: &[u8]) -> &mut Self {
        let length = u16::try_from(value.len() + 4).expect("attributes are chunked to 64 KiB");
        self.0.extend_from_slice(&length.to_ne_bytes());
        self.0.extend_from_slice(&kind.to_ne_bytes());
        self.0.extend_from_slice(value);
        self.0.resize(self.0.len().next_multiple_of(4), 0);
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
        let length = u16::try_from(self.0.len() - start).expect("attributes are chunked to 64 KiB");
        self.0[start..start + 2].copy_from_slice(&length.to_ne_bytes());
        self
    }
}

/// Iterates over attributes. A truncated attribute ends the iteration.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl<'a> Iterator for Reader<'a> {
    type Item = (u16, &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        let length = usize::from(u16::from_ne_bytes(*self.0.first_chunk::<2>()?));
        let kind = u16::from_ne_bytes(*self.0.get(2..)?.first_chunk::<2>()?);
        let value = self.0.get(4..length)?;
        self.0 = self.0.get(length.next_multiple_of(4)..).unwrap_or_default();
        // The two highest bits of the type are flags.
        Some((kind & 0x3fff, value))
    }
}

impl<'a> Reader<'a> {
    /// Returns the first attribute of this type.
    pub(crate) fn find(mut self, kind: u16) -> Option<&'a [u8]> {
        Iterator::find(&mut self, |(found, _)| *found == kind).map(|(_, value)| value)
    }

    /// Returns a number of this type.
    pub(crate) fn number(self, kind: u16) -> Option<u32> {
        self.find(kind)?.first_chunk::<4>().map(|bytes| u32::from_be_bytes(*bytes))
    }

    /// Returns a string of this type without its terminating zero.
    pub(crate) fn string(self, kind: u16) -> Option<&'a str> {
        let bytes = self.find(kind)?;
        let end = bytes.iter().position(|byte| *byte == 0);
        std::str::from_utf8(&bytes[..end.unwrap_or(bytes.len())]).ok()
    }

    /// Returns the attributes in the attribute of this type.
    pub(crate) fn nested(self, kind: u16) -> Option<Reader<'a>> {
        self.find(kind).map(Reader)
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
        assert_eq!(inner.find(1), Some(&[1, 2, 3, 4, 5][..]));
        assert_eq!(reader.find(4), None);
    }

    #[test]
    fn truncated_attributes_are_detected() {
        let mut bytes = Vec::new();
        Attributes(&mut bytes).string(1, "web").string(2, "database");
        // The second attribute is only found if nothing but its three bytes of padding is cut off.
        for end in 0..bytes.len() {
            assert!(Reader(&bytes[..end]).count() <= 1 || end >= bytes.len() - 3);
        }
        assert_eq!(Reader(&[0, 0, 1, 0]).count(), 0, "the length must cover the header");
    }
}
