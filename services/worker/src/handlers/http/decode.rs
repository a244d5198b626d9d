//! Decodes the compression and charset of a response body.

use std::borrow::Cow;
use std::io::Read;

use encoding_rs::{Encoding, UTF_8};
use flate2::read::{MultiGzDecoder, ZlibDecoder};
use reqwest::header::{CONTENT_ENCODING, CONTENT_TYPE, HeaderMap};

/// Decompresses at most `limit + 1` bytes, so that the caller can detect an oversized body.
///
/// A corrupt body or an unknown encoding is returned unchanged: the request itself has succeeded,
/// and failing it could repeat a side effect.
pub(super) async fn decompress(headers: &HeaderMap, body: Vec<u8>, limit: usize) -> Vec<u8> {
    let Some(encoding) = headers.get(CONTENT_ENCODING) else { return body };
    let encoding = encoding.as_bytes().to_ascii_lowercase();
    let decoding = tokio::task::spawn_blocking(move || {
        let (mut plain, most) = (Vec::new(), limit as u64 + 1);
        let read = match encoding.as_slice() {
            b"gzip" | b"x-gzip" => MultiGzDecoder::new(&*body).take(most).read_to_end(&mut plain),
            b"deflate" => ZlibDecoder::new(&*body).take(most).read_to_end(&mut plain),
            _ => return body,
        };
        if read.is_ok() { plain } else { body }
    });
    decoding.await.expect("decompression does not panic")
}

/// Decodes text by its byte order mark, else its declared charset, else as UTF-8. Returns `None`
/// if the body is not valid in that encoding.
pub(super) fn text<'a>(headers: &HeaderMap, body: &'a [u8]) -> Option<Cow<'a, str>> {
    let declared = charset(headers).unwrap_or(UTF_8);
    // Servers often label UTF-8 as Latin-1, and real Latin-1 is almost never valid UTF-8.
    let is_mislabeled = declared.is_single_byte() && std::str::from_utf8(body).is_ok();
    let (text, _, has_errors) = if is_mislabeled { UTF_8 } else { declared }.decode(body);
    (!has_errors).then_some(text)
}

fn charset(headers: &HeaderMap) -> Option<&'static Encoding> {
    let content_type = headers.get(CONTENT_TYPE)?.to_str().ok()?.to_ascii_lowercase();
    // Some frameworks add a default charset to every response, including images and archives.
    let media_type = content_type.split(';').next()?.trim();
    let endings = ["json", "xml", "yaml", "csv", "javascript", "urlencoded"];
    if !media_type.starts_with("text/") && !endings.iter().any(|it| media_type.ends_with(it)) {
        return None;
    }
    let label = content_type.split(';').find_map(|it| it.trim().strip_prefix("charset="))?;
    Encoding::for_label_no_replacement(label.trim_matches('"').as_bytes())
}
