//! Counts the rows of a row event. A row has no length of its own, so each value is skipped by the
//! type that the table map gives. The module is pure.

use super::input::{Input, invalid};
use std::io::{self, BufRead};

/// The limit of both servers.
const COLUMNS_MAX: u64 = 4096;

/// The encoding of a column's values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Width {
    Fixed(u8),
    /// A length of this many bytes precedes the value.
    Prefixed(u8),
    /// MySQL's JSON, whose changes can be logged in place of the value.
    Json,
}

/// The content of a table map event.
pub(super) struct TableMap {
    pub database: String,
    pub table: String,
    /// `None` if a column has an unknown encoding.
    columns: Option<Vec<Width>>,
}

/// The row images that an event has for each row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Images {
    Before,
    Both,
    /// The second image can have partial JSON values.
    Partial,
}

/// The columns that the images of an event have.
pub(super) struct Layout {
    images: Vec<Vec<Width>>,
    /// The number of JSON columns of the table, in an event with partial values.
    json_columns: Option<usize>,
}

impl TableMap {
    /// Reads the event after its table ID and flags.
    pub fn read(input: &mut impl BufRead) -> io::Result<Self> {
        let (database, table) = (input.name()?, input.name()?);
        let count = input.packed()?;
        let types = input.bytes_up_to(count, COLUMNS_MAX)?;
        let length = input.packed()?;
        let metadata = input.bytes_up_to(length, 2 * COLUMNS_MAX)?;
        let mut metadata = metadata.into_iter();
        let columns = types.into_iter().map(|kind| width(kind, &mut metadata)).collect();
        Ok(Self { database, table, columns })
    }

    /// Reads the column bitmaps of a row event.
    pub fn layout(&self, input: &mut impl BufRead, images: Images) -> io::Result<Layout> {
        let columns = self.columns.as_ref().ok_or_else(|| invalid("unknown column type"))?;
        if input.packed()? != columns.len() as u64 {
            return Err(invalid("wrong number of columns"));
        }
        let mut image = || {
            let bitmap = input.bytes_up_to(columns.len().div_ceil(8) as u64, COLUMNS_MAX)?;
            let present = columns.iter().enumerate().filter(|(at, _)| is_set(&bitmap, *at));
            io::Result::Ok(present.map(|(_, width)| *width).collect())
        };
        let count = if images == Images::Before { 1 } else { 2 };
        let json_columns = columns.iter().filter(|width| **width == Width::Json).count();
        Ok(Layout {
            images: (0..count).map(|_| image()).collect::<io::Result<_>>()?,
            json_columns: (images == Images::Partial).then_some(json_columns),
        })
    }
}

impl Layout {
    /// Counts the rows up to the end of the input.
    pub fn count(&self, input: &mut impl BufRead) -> io::Result<u64> {
        if self.images.iter().all(Vec::is_empty) {
            return Err(invalid("rows without columns"));
        }
        let (mut rows, mut nulls) = (0, Vec::new());
        while !input.fill_buf()?.is_empty() {
            for (index, columns) in self.images.iter().enumerate() {
                if let (1, Some(json_columns)) = (index, self.json_columns)
                    && input.packed()? & 1 != 0
                {
                    input.pass(json_columns.div_ceil(8) as u64)?;
                }
                nulls.resize(columns.len().div_ceil(8), 0);
                input.read_exact(&mut nulls)?;
                for (_, width) in columns.iter().enumerate().filter(|(at, _)| !is_set(&nulls, *at))
                {
                    let length = match *width {
                        Width::Fixed(bytes) => bytes.into(),
                        Width::Prefixed(bytes) => input.number(bytes.into())?,
                        Width::Json => input.number(4)?,
                    };
                    input.pass(length)?;
                }
            }
            rows += 1;
        }
        Ok(rows)
    }
}

fn is_set(bitmap: &[u8], at: usize) -> bool {
    bitmap[at / 8] >> (at % 8) & 1 != 0
}

/// Takes the metadata of one column. `TIMESTAMP`, `TIME` and `DATETIME` in the format before
/// MariaDB 10.1 are unknown, because the log lacks their precision.
fn width(kind: u8, metadata: &mut impl Iterator<Item = u8>) -> Option<Width> {
    let mut pair = || Some((metadata.next()?, metadata.next()?));
    let prefixed = |is_long: bool| Width::Prefixed(1 + u8::from(is_long));
    let decimal = |digits: u8| digits / 9 * 4 + (digits % 9).div_ceil(2);
    Some(match kind {
        // NULL; TINYINT and YEAR; SMALLINT; MEDIUMINT and DATE; INT; BIGINT.
        6 => Width::Fixed(0),
        1 | 13 => Width::Fixed(1),
        2 => Width::Fixed(2),
        9 | 10 | 14 => Width::Fixed(3),
        3 => Width::Fixed(4),
        8 => Width::Fixed(8),
        // VARCHAR, also compressed.
        15 | 141 | 253 => prefixed(pair()?.1 > 0),
        // BIT.
        16 => pair().map(|(bits, bytes)| Width::Fixed(bytes.saturating_add(bits.min(1))))?,
        // DECIMAL.
        246 => {
            let (precision, scale) = pair()?;
            Width::Fixed(decimal(precision.checked_sub(scale)?) + decimal(scale))
        }
        // ENUM and SET, or CHAR with the high bits of its length inverted in the type.
        247 | 248 | 254 => match pair()? {
            (247 | 248, bytes) => Width::Fixed(bytes),
            (real, _) => prefixed(real & 0x30 != 0x30),
        },
        // FLOAT and DOUBLE.
        4 | 5 => Width::Fixed(metadata.next()?),
        // TIMESTAMP, DATETIME and TIME.
        17 => Width::Fixed(4 + metadata.next()?.div_ceil(2)),
        18 => Width::Fixed(5 + metadata.next()?.div_ceil(2)),
        19 => Width::Fixed(3 + metadata.next()?.div_ceil(2)),
        245 => metadata.next().map(|_| Width::Json)?,
        // Compressed BLOB, VECTOR, BLOB and TEXT, GEOMETRY.
        140 | 242 | 249..=252 | 255 => Width::Prefixed(metadata.next().filter(|n| *n <= 4)?),
        _ => return None,
    })
}
