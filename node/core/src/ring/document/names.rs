//! Small values of the cluster document that need their own text form in JSON.
//!
//! A bucket name may contain any bytes, so it is escaped. Secrets and seeds are hexadecimal. Each
//! value has exactly one text form, because the document's hash is computed over the text.

use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};
use std::fmt;

/// 1 to 255 arbitrary bytes. In JSON, `%` and bytes outside printable ASCII are written as `%XX`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BucketName(Box<[u8]>);

/// The buckets that Redis clients can select, indexed by database number.
pub const DATABASES: [&str; 16] = [
    "redis-0", "redis-1", "redis-2", "redis-3", "redis-4", "redis-5", "redis-6", "redis-7",
    "redis-8", "redis-9", "redis-10", "redis-11", "redis-12", "redis-13", "redis-14", "redis-15",
];

/// The key of the journal of the Redis databases, in the bucket with the empty name.
pub const JOURNAL_KEY: &[u8] = b"j\0";
/// In that bucket, the key of a page begins with this byte and the number of its database.
pub const PAGE_TAG: u8 = b'p';

/// Returns the bucket whose clears and usage a record belongs to. For a page, that is its database.
pub fn accounted_bucket<'a>(bucket: &'a [u8], key: &[u8]) -> &'a [u8] {
    match (bucket, key) {
        ([], [PAGE_TAG, database, ..]) => {
            DATABASES.get(usize::from(*database)).map_or(bucket, |name| name.as_bytes())
        }
        _ => bucket,
    }
}

impl std::borrow::Borrow<[u8]> for BucketName {
    fn borrow(&self) -> &[u8] {
        &self.0
    }
}

impl BucketName {
    /// Returns `None` if `bytes` is empty or longer than 255 bytes.
    pub fn new(bytes: &[u8]) -> Option<Self> {
        (1..=255).contains(&bytes.len()).then(|| Self(bytes.into()))
    }

    /// Whether Redis clients can select this bucket.
    pub fn is_database(&self) -> bool {
        DATABASES.iter().any(|name| *name.as_bytes() == *self.0)
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    fn parse(text: &str) -> Option<Self> {
        let name = Self::new(&Vec::from_iter(percent_encoding::percent_decode_str(text)))?;
        (name.to_string() == text).then_some(name)
    }
}

impl fmt::Display for BucketName {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for &byte in &self.0 {
            if (byte.is_ascii_graphic() || byte == b' ') && byte != b'%' {
                write!(out, "{}", byte as char)?;
            } else {
                write!(out, "%{byte:02X}")?;
            }
        }
        Ok(())
    }
}

impl fmt::Debug for BucketName {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "\"{self}\"")
    }
}

impl Serialize for BucketName {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for BucketName {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        Self::parse(&text).ok_or_else(|| {
            D::Error::custom("a bucket name must be 1 to 255 bytes, escaped as %XX outside ASCII")
        })
    }
}

/// The key that signs causal context tokens. Hexadecimal in JSON, and never shown in logs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TokenSecret(pub [u8; 32]);

impl fmt::Debug for TokenSecret {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("TokenSecret(hidden)")
    }
}

impl Serialize for TokenSecret {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&hex::encode(self.0))
    }
}

impl<'de> Deserialize<'de> for TokenSecret {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        from_hex(&text).map(Self).ok_or_else(|| D::Error::custom("expected 64 hexadecimal digits"))
    }
}

/// Serializes the ring's seed as 16 hexadecimal digits, since JSON floats would lose precision.
pub(crate) mod hex_u64 {
    use super::*;

    pub fn serialize<S: Serializer>(value: &u64, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&hex::encode(value.to_be_bytes()))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
        let text = String::deserialize(deserializer)?;
        from_hex(&text)
            .map(u64::from_be_bytes)
            .ok_or_else(|| D::Error::custom("expected 16 hexadecimal digits"))
    }
}

/// Decodes exactly `2 * N` lower-case hexadecimal digits.
pub(crate) fn from_hex<const N: usize>(text: &str) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    hex::decode_to_slice(text, &mut bytes).ok()?;
    (!text.contains(char::is_uppercase)).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn bucket_names_have_one_text_form() {
        assert!(serde_json::from_str::<BucketName>("\"a%2fb\"").is_err(), "lower-case escape");
        assert!(serde_json::from_str::<BucketName>("\"%41\"").is_err(), "needless escape");
        assert!(serde_json::from_str::<BucketName>("\"\"").is_err());
        assert!(serde_json::from_str::<BucketName>("\"%4\"").is_err());
        assert_eq!(BucketName::new(b"a%\xff/").unwrap().to_string(), "a%25%FF/");
        assert_eq!(BucketName::new(&[0; 256]), None);
    }

    #[test]
    fn secrets_stay_out_of_debug_output() {
        assert!(!format!("{:?}", TokenSecret([7; 32])).contains("07"));
    }

    proptest! {
        #[test]
        fn bucket_names_round_trip(bytes in prop::collection::vec(any::<u8>(), 1..=255)) {
            let name = BucketName::new(&bytes).unwrap();
            let text = serde_json::to_string(&name).unwrap();
            prop_assert_eq!(serde_json::from_str::<BucketName>(&text).unwrap(), name);
        }

        #[test]
        fn hex_round_trips(bytes: [u8; 32]) {
            prop_assert_eq!(from_hex::<32>(&hex::encode(bytes)), Some(bytes));
        }
    }
}
