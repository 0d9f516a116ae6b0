//! The JSON forms of IDs, bytes and times.

use base64::{Engine, engine::general_purpose::STANDARD};
use jiff::{
    Timestamp,
    tz::{Offset, TimeZone},
};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};
use std::fmt;

/// The SHA-256 hash that names a blob or an object. Its text has 64 hexadecimal digits.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Id(pub(crate) [u8; 32]);

impl Id {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        hex::FromHex::from_hex(text).ok().map(Self)
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Serialize for Id {
    fn serialize<S: Serializer>(&self, output: S) -> Result<S::Ok, S::Error> {
        output.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Id {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        Self::parse(&String::deserialize(input)?).ok_or_else(|| D::Error::custom("invalid ID"))
    }
}

/// Bytes as base64 text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Base64(pub(crate) Vec<u8>);

impl Serialize for Base64 {
    fn serialize<S: Serializer>(&self, output: S) -> Result<S::Ok, S::Error> {
        output.serialize_str(&STANDARD.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Base64 {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        STANDARD.decode(String::deserialize(input)?).map(Self).map_err(D::Error::custom)
    }
}

/// A time as RFC 3339 text with the offset of this machine's time zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Time(pub(crate) Timestamp);

impl Time {
    fn in_zone(self, zone: &TimeZone) -> impl fmt::Display + use<> {
        // RFC 3339 cannot express the seconds that some offsets had until 1972.
        let offset = Some(zone.to_offset(self.0)).filter(|offset| offset.seconds() % 60 == 0);
        self.0.display_with_offset(offset.unwrap_or(Offset::UTC))
    }
}

impl Serialize for Time {
    fn serialize<S: Serializer>(&self, output: S) -> Result<S::Ok, S::Error> {
        output.collect_str(&self.in_zone(&TimeZone::system()))
    }
}

impl<'de> Deserialize<'de> for Time {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        String::deserialize(input)?.parse().map(Self).map_err(D::Error::custom)
    }
}

/// `restic` writes some empty values as `null`.
pub(crate) fn empty_if_null<'de, D, T>(input: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de> + Default,
{
    Ok(Option::deserialize(input)?.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_is_exactly_64_hexadecimal_digits() {
        let id = Id(std::array::from_fn(|at| at as u8 * 8));
        let text = "0008101820283038404850586068707880889098a0a8b0b8c0c8d0d8e0e8f0f8";
        assert_eq!((id.to_string().as_str(), Id::parse(text)), (text, Some(id)));
        for other in [&text[1..], &text[2..], &format!("{text}00"), &text.replacen('0', "+", 1)] {
            assert_eq!(Id::parse(other), None, "{other}");
        }
    }

    #[test]
    fn time_has_the_local_offset_unless_that_has_seconds() {
        let time = Time(Timestamp::new(0, 120_000_000).unwrap());
        for (seconds, text) in [
            (0, "1970-01-01T00:00:00.12+00:00"),
            (19_800, "1970-01-01T05:30:00.12+05:30"),
            (-2_670, "1970-01-01T00:00:00.12+00:00"),
        ] {
            let zone = TimeZone::fixed(Offset::from_seconds(seconds).unwrap());
            assert_eq!(time.in_zone(&zone).to_string(), text);
            assert_eq!(serde_json::from_value::<Time>(text.into()).unwrap(), time);
        }
    }
}
