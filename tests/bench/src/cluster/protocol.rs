//! The interface between the load generator and a wire protocol: HTTP/1.1 for Kvasir, gRPC for
//! etcd. Both implementations are written for this workload, so that neither server is measured
//! through a heavier client.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Request {
    /// Whether this is a put rather than a get.
    pub put: bool,
    /// The put is a compare-and-set, on the condition that the key exists.
    pub conditional: bool,
    pub key: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reply {
    /// A put was acknowledged, or a get returned the value of its key.
    Done,
    Failed,
}

/// The client side of a protocol on one connection, without I/O.
pub trait Protocol {
    /// Writes the connection preface.
    fn open(&mut self, out: &mut Vec<u8>);

    /// Appends a request to `out`, and returns the tag that its reply will carry.
    fn encode_request(&mut self, request: Request, value: &[u8], out: &mut Vec<u8>) -> u32;

    /// Decodes the complete messages at the front of `input` into `replies`, and returns the number
    /// of bytes consumed. Protocol messages to the server, such as acknowledgements, go to `out`.
    /// An error ends the connection.
    fn decode_replies(
        &mut self,
        input: &[u8],
        out: &mut Vec<u8>,
        replies: &mut Vec<(u32, Reply)>,
    ) -> Result<usize, String>;
}

pub const KEY_BYTES: usize = 16;

/// Formats a key: `k` and fifteen digits.
pub fn key(number: u64) -> [u8; KEY_BYTES] {
    let (mut key, mut rest) = ([b'0'; KEY_BYTES], number);
    key[0] = b'k';
    for digit in key[1..].iter_mut().rev() {
        *digit = b'0' + (rest % 10) as u8;
        rest /= 10;
    }
    key
}

/// Whether `found` has the expected length and starts with the key's number, as its values do.
pub fn is_value_of(number: u64, length: usize, found: &[u8]) -> bool {
    found.len() == length && found.starts_with(&number.to_be_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_have_fixed_length_and_values_are_recognized() {
        assert_eq!(&key(0), b"k000000000000000");
        assert_eq!(&key(1_234_567), b"k000000001234567");
        let value = [&77u64.to_be_bytes()[..], &[9; 4]].concat();
        assert!(is_value_of(77, 12, &value));
        assert!(!is_value_of(78, 12, &value) && !is_value_of(77, 13, &value));
    }
}
