//! HMAC (RFC 2104) with SHA-256.

use sha2::{Digest, Sha256};

/// Bytes of a block of SHA-256, to which the key is padded.
const BLOCK: usize = 64;

/// HMAC with SHA-256; the key has at most a block.
pub(crate) fn hmac_sha256(key: &[u8], data: &[u8]) -> [u8; 32] {
    assert!(key.len() <= BLOCK, "longer keys would have to be hashed first");
    let pad = |with: u8| {
        let mut block = [with; BLOCK];
        block.iter_mut().zip(key).for_each(|(byte, key)| *byte ^= key);
        block
    };
    let inner = Sha256::new().chain_update(pad(0x36)).chain_update(data).finalize();
    Sha256::new().chain_update(pad(0x5c)).chain_update(inner).finalize().into()
}
