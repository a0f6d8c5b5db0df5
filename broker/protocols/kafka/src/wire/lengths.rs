//! Checks every length in a request without allocating.
//!
//! The codec reserves memory for an array before it reads the elements, so a frame of a few bytes could abort the
//! process. The scanner must read each field at the same offset as the codec does.

/// The most array elements and tagged fields in one request. A decoded element takes about 100 bytes.
pub(crate) const ELEMENTS_MAX: usize = 200_000;

/// The fields of a structure, in wire order.
pub(crate) type Layout = &'static [Field];

#[derive(Clone, Copy, Debug)]
pub(crate) enum Field {
    Bool,
    I8,
    I16,
    I32,
    I64,
    Uuid,
    /// A string or null.
    Text,
    /// Bytes or null.
    Data,
    Array(&'static Field),
    Struct(Layout),
    /// An array of structures.
    Structs(Layout),
    /// A byte, followed by the field if it is 1.
    Optional(&'static Field),
    /// A tagged field that the codec decodes. The codec ignores its declared size.
    Tag(usize, &'static Field),
    /// A field that exists from this version on.
    Since(i16, &'static Field),
    /// A field that exists up to and including this version.
    Until(i16, &'static Field),
}

impl Field {
    /// The field without its version bounds, if it exists in this version.
    pub(crate) fn in_version(self, version: i16) -> Option<Self> {
        match self {
            Self::Since(first, field) => field.in_version(version).filter(|_| version >= first),
            Self::Until(last, field) => field.in_version(version).filter(|_| version <= last),
            field => Some(field),
        }
    }
}

type Scan<T = ()> = Result<T, &'static str>;

pub(crate) struct Scanner<'a> {
    rest: &'a [u8],
    version: i16,
    /// Lengths are varints, and every structure ends with tagged fields.
    is_flexible: bool,
    elements_left: usize,
}

impl<'a> Scanner<'a> {
    /// `rest` starts after the correlation id.
    pub(crate) fn new(rest: &'a [u8], version: i16, is_flexible: bool) -> Self {
        Self { rest, version, is_flexible, elements_left: ELEMENTS_MAX }
    }

    /// Reads the rest of the header and returns the client id.
    pub(crate) fn header(&mut self) -> Scan<&'a [u8]> {
        let length = self.fixed_length(2)?;
        let client_id = self.take(length)?;
        self.structure(&[]).map(|()| client_id)
    }

    /// Checks the body and returns its bytes.
    pub(crate) fn body(&mut self, layout: Layout) -> Scan<&'a [u8]> {
        let start = self.rest;
        self.structure(layout)?;
        Ok(&start[..start.len() - self.rest.len()])
    }

    fn take(&mut self, length: usize) -> Scan<&'a [u8]> {
        self.rest.split_off(..length).ok_or("a length exceeds the frame")
    }

    fn varint(&mut self) -> Scan<usize> {
        let before = self.rest.len();
        let value = prost::encoding::decode_varint(&mut self.rest).map_err(|_| "a varint is incomplete")?;
        // The decoder stops after five bytes, so it would read the following fields from another place.
        if before - self.rest.len() > 5 {
            return Err("a varint is too long");
        }
        u32::try_from(value).map(|value| value as usize).map_err(|_| "a varint is too large")
    }

    /// Reads a signed length of `width` bytes. Null counts as 0.
    fn fixed_length(&mut self, width: usize) -> Scan<usize> {
        match self.take(width)? {
            bytes if bytes[0] < 0x80 => {
                Ok(bytes.iter().fold(0, |length, byte| length << 8 | usize::from(*byte)))
            }
            bytes if bytes.iter().all(|byte| *byte == 0xff) => Ok(0),
            _ => Err("a length is negative"),
        }
    }

    fn length(&mut self, width: usize) -> Scan<usize> {
        if self.is_flexible { Ok(self.varint()?.saturating_sub(1)) } else { self.fixed_length(width) }
    }

    fn count_elements(&mut self, count: usize) -> Scan {
        self.elements_left = self.elements_left.checked_sub(count).ok_or("too many array elements")?;
        Ok(())
    }

    fn field(&mut self, field: Field) -> Scan {
        let length = match field {
            Field::Bool | Field::I8 => 1,
            Field::I16 => 2,
            Field::I32 => 4,
            Field::I64 => 8,
            Field::Uuid => 16,
            Field::Text => {
                Some(self.length(2)?).filter(|n| *n <= i16::MAX as usize).ok_or("a string is too long")?
            }
            Field::Data => self.length(4)?,
            Field::Tag(..) => 0,
            Field::Array(element) => return self.array(*element),
            Field::Structs(layout) => return self.array(Field::Struct(layout)),
            Field::Struct(layout) => return self.structure(layout),
            Field::Optional(field) => return if self.take(1)? == [1] { self.field(*field) } else { Ok(()) },
            Field::Since(..) | Field::Until(..) => {
                return field.in_version(self.version).map_or(Ok(()), |field| self.field(field));
            }
        };
        self.take(length).map(drop)
    }

    fn array(&mut self, element: Field) -> Scan {
        let count = self.length(4)?;
        self.count_elements(count)?;
        (0..count).try_for_each(|_| self.field(element))
    }

    fn structure(&mut self, layout: Layout) -> Scan {
        layout.iter().try_for_each(|field| self.field(*field))?;
        let tags = if self.is_flexible { self.varint()? } else { 0 };
        self.count_elements(tags)?;
        for _ in 0..tags {
            let tag = self.varint()?;
            let size = self.varint()?;
            let before = self.rest.len();
            let known = layout.iter().find_map(|field| match field.in_version(self.version) {
                Some(Field::Tag(known, field)) if known == tag => Some(*field),
                _ => None,
            });
            match known {
                Some(field) => self.field(field)?,
                None => self.take(size).map(drop)?,
            }
            if before - self.rest.len() != size {
                return Err("a tagged field has the wrong size");
            }
        }
        Ok(())
    }
}
