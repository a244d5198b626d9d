//! Compresses a small task. Most of it is field names, which a preset dictionary supplies.

use std::io::Read;

use flate2::bufread::{ZlibDecoder, ZlibEncoder};
use flate2::{Compress, Compression, Decompress};
use sha2::{Digest, Sha256};

/// Part of the storage format. Any change makes stored tasks unreadable.
const DICTIONARY: &[u8] = include_bytes!("dictionary.txt");
const CHECKSUM_BYTES: usize = 8;

/// Returns a checksum, followed by a raw DEFLATE stream.
pub(super) fn compress(bytes: &[u8]) -> Vec<u8> {
    let mut state = Compress::new(Compression::default(), false);
    state.set_dictionary(DICTIONARY).expect("the stream is new");
    let mut compressed = Sha256::digest(bytes)[..CHECKSUM_BYTES].to_vec();
    let mut encoder = ZlibEncoder::new_with_compress(bytes, state);
    encoder.read_to_end(&mut compressed).expect("reading from memory does not fail");
    compressed
}

/// Returns `None` if the bytes are damaged.
pub(super) fn decompress(compressed: &[u8]) -> Option<Vec<u8>> {
    let (checksum, stream) = compressed.split_at_checked(CHECKSUM_BYTES)?;
    let mut state = Decompress::new(false);
    state.set_dictionary(DICTIONARY).ok()?;
    let mut bytes = Vec::new();
    ZlibDecoder::new_with_decompress(stream, state).read_to_end(&mut bytes).ok()?;
    Sha256::digest(&bytes).starts_with(checksum).then_some(bytes)
}
