//! Input shorthands and response encodings.

use std::io::Read;

use flate2::Compression;
use flate2::read::{GzEncoder, ZlibEncoder};

use super::*;

const JSON: &str = "content-type: application/json\r\n";
const GZIP: &str = "content-encoding: gzip\r\n";

fn read_all(mut encoder: impl Read) -> Vec<u8> {
    let mut bytes = Vec::new();
    encoder.read_to_end(&mut bytes).unwrap();
    bytes
}

fn gzip(plain: &[u8]) -> Vec<u8> {
    read_all(GzEncoder::new(plain, Compression::default()))
}

#[tokio::test]
async fn compression_charsets_and_byte_order_marks_are_decoded() {
    let latin1 = "content-type: text/plain; Charset=\"ISO-8859-1\"\r\n";
    let deflated = read_all(ZlibEncoder::new(&b"hi"[..], Compression::default()));
    let cases: [(&str, &[u8], Value); 8] = [
        (&format!("{JSON}{GZIP}"), &gzip(b"[1]"), json!([1])),
        ("content-encoding: deflate\r\n", &deflated, json!("hi")),
        (GZIP, b"not compressed", json!("not compressed")),
        (latin1, b"caf\xe9", json!("café")),
        (latin1, "café".as_bytes(), json!("café")),
        (JSON, b"\xef\xbb\xbf[1]", json!([1])),
        (JSON, b"\xff\xfe[\x001\x00]\x00", json!([1])),
        ("content-type: image/png; charset=latin1\r\n", b"\x89PNG", Value::Null),
    ];
    for (headers, body, expected) in cases {
        let server = HttpTestServer::fixed("200", headers, body).await;
        let output = succeeded(run(json!({ "url": server.base_url })).await).output;
        assert_eq!(output["body"], expected, "{headers}");
    }
}

#[tokio::test]
async fn the_response_limit_applies_after_decompression() {
    let server = HttpTestServer::fixed("200", GZIP, &gzip(&[b'a'; 10_000])).await;
    let with_limit = |limit: u32| run(json!({ "url": server.base_url, "response_limit": limit }));
    assert_eq!(succeeded(with_limit(10_000).await).output["body"], "a".repeat(10_000));
    failed(with_limit(9_999).await, HandlerFailureClass::Permanent, "more than 9999 bytes");
}

#[tokio::test]
async fn error_responses_are_decoded() {
    let server = HttpTestServer::fixed("400", GZIP, &gzip(b"unknown account")).await;
    let report = run(json!({ "url": server.base_url })).await;
    let failure = failed(report, HandlerFailureClass::Permanent, "400");
    assert_eq!(failure.output.unwrap()["body"], "unknown account");
}

#[tokio::test]
async fn shorthands_are_sent_like_their_long_forms() {
    let server = HttpTestServer::fixed("404", "", b"").await;
    let input = json!({
        "url": server.base_url, "method": "post", "expect_status": 404,
        "query": { "all": true }, "headers": { "x-version": 2 },
    });
    assert_eq!(HttpHandler::new(true).unwrap().effect(&input), Ok(EffectClass::Irreversible));
    succeeded(run(input).await);
    let request = &server.requests()[0];
    assert!(request.starts_with("POST /?all=true ") && request.contains("x-version: 2\r\n"));
}
