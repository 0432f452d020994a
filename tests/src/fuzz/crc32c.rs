//! A bitwise CRC-32C, written from its definition, so that the fuzzer's checksum repair shares no
//! code with the checksum verification under test.

pub fn checksum(bytes: &[u8]) -> u32 {
    !bytes.iter().fold(u32::MAX, |register, byte| {
        (0..8).fold(register ^ u32::from(*byte), |register, _| {
            (register >> 1) ^ if register & 1 == 1 { 0x82f6_3b78 } else { 0 }
        })
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn crc32c_matches_standard_check_value() {
        assert_eq!(super::checksum(b"123456789"), 0xe306_9283);
    }
}
