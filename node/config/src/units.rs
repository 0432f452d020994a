//! Human-readable durations and sizes: `500ms`, `2s`, `5m`, `4MiB`, `64KiB`.
//!
//! `humantime` is not used. It would accept `1M` as a month and `500us` as less than any timer here
//! can wait, and it prints `1h 30m`, which the schema's pattern and the operator do not accept.

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};

/// A whole number and `ms`, `s`, `m`, `h` or `d`. A bare number is seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Duration(pub std::time::Duration);

/// A whole number and `B`, `KiB`, `MiB` or `GiB`. A bare number is bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Size(pub u64);

const DURATION_UNITS: [(&str, u64); 5] =
    [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000)];
const SIZE_UNITS: [(&str, u64); 4] =
    [("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10), ("B", 1)];

impl Duration {
    pub const fn from_millis(ms: u64) -> Self {
        Self(std::time::Duration::from_millis(ms))
    }

    pub fn as_millis(self) -> u64 {
        u64::try_from(self.0.as_millis()).unwrap_or(u64::MAX)
    }
}

impl Size {
    /// Returns the size as a `usize`, saturating.
    pub fn bytes(self) -> usize {
        usize::try_from(self.0).unwrap_or(usize::MAX)
    }
}

fn parse(text: &str, units: &[(&str, u64)]) -> Option<u64> {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let (number, unit) = text.split_at(digits);
    let (_, factor) = units.iter().find(|(name, _)| *name == unit.trim())?;
    number.parse::<u64>().ok()?.checked_mul(*factor)
}

impl FromStr for Duration {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let bare = text.bytes().all(|byte| byte.is_ascii_digit());
        let ms = if bare {
            parse(&format!("{text}s"), &DURATION_UNITS)
        } else {
            parse(text, &DURATION_UNITS)
        };
        ms.map(Self::from_millis).ok_or_else(|| {
            format!(
                "`{text}` is not a duration: use a whole number with ms, s, m, h or d, as in \
                 500ms; the default unit is seconds"
            )
        })
    }
}

impl FromStr for Size {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let bare = text.parse::<u64>().ok();
        bare.or_else(|| parse(text, &SIZE_UNITS)).map(Self).ok_or_else(|| {
            format!(
                "`{text}` is not a size: use a whole number with B, KiB, MiB or GiB, as in 4MiB"
            )
        })
    }
}

fn format_with_unit(
    value: u64,
    units: impl Iterator<Item = (&'static str, u64)>,
) -> Option<String> {
    units
        .into_iter()
        .find(|(_, f)| value.is_multiple_of(*f) && value > 0)
        .map(|(u, f)| format!("{}{u}", value / f))
}

impl fmt::Display for Duration {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = format_with_unit(self.as_millis(), DURATION_UNITS.into_iter().rev());
        out.write_str(&text.unwrap_or_else(|| "0ms".to_string()))
    }
}

impl fmt::Display for Size {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(
            &format_with_unit(self.0, SIZE_UNITS.into_iter()).unwrap_or_else(|| "0B".to_string()),
        )
    }
}

macro_rules! text_form {
    ($name:ident, $title:literal, $pattern:literal) => {
        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                #[derive(Deserialize)]
                #[serde(untagged)]
                enum Form {
                    Number(u64),
                    Text(String),
                }
                let text = match Form::deserialize(deserializer)
                    .map_err(|_| D::Error::custom(concat!("expected a ", $title)))?
                {
                    Form::Number(number) => number.to_string(),
                    Form::Text(text) => text,
                };
                text.parse().map_err(D::Error::custom)
            }
        }

        impl JsonSchema for $name {
            fn schema_name() -> Cow<'static, str> {
                stringify!($name).into()
            }

            fn json_schema(_: &mut SchemaGenerator) -> Schema {
                json_schema!({ "type": "string", "pattern": $pattern, "title": $title })
            }
        }
    };
}

text_form!(Duration, "duration such as 500ms", r"^[0-9]+ ?(ms|s|m|h|d)?$");
text_form!(Size, "size such as 4MiB", r"^[0-9]+ ?(B|KiB|MiB|GiB)?$");

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_round_trip_through_text() {
        for text in ["500ms", "2s", "5m", "1h", "0ms"] {
            assert_eq!(text.parse::<Duration>().unwrap().to_string(), text);
        }
        for text in ["4MiB", "1KiB", "3B", "2GiB", "0B"] {
            assert_eq!(text.parse::<Size>().unwrap().to_string(), text);
        }
        assert_eq!("1024".parse::<Size>().unwrap(), Size(1024));
        assert_eq!("60000ms".parse::<Duration>().unwrap().to_string(), "1m");
        assert_eq!("90".parse::<Duration>().unwrap().to_string(), "90s");
        assert_eq!("7d".parse::<Duration>().unwrap().to_string(), "7d");
    }

    #[test]
    fn invalid_units_are_rejected_with_an_example() {
        for text in ["", "ms", "-1s", "1.5s", "99999999999999999999s", "18446744073709551615h"] {
            assert!(text.parse::<Duration>().unwrap_err().contains("500ms"), "{text}");
        }
        for text in ["", "MiB", "4MB", "1e3", "18446744073709551615GiB"] {
            assert!(text.parse::<Size>().unwrap_err().contains("4MiB"), "{text}");
        }
    }
}
