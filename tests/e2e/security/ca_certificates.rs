//! HTTPS on a machine without CA certificates, such as a slim container image.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection, crypto};
use serde_json::json;
use standfast_tests::binary;
use standfast_tests::processes::output_text;

/// A certificate for 127.0.0.1 that signs itself, and its key; both are for this test alone.
const CERTIFICATE: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/certificates/certificate.pem");
const KEY: &[u8] = include_bytes!("../../fixtures/certificates/key.pem");

/// What `standfast-http-client` says.
const REASON: &str = "this machine has no CA certificates: install the package ca-certificates, or \
                      set SSL_CERT_FILE to a CA bundle";

/// Answers every `https` request with an empty object, for as long as the tests run.
pub fn serve() -> SocketAddr {
    let certificate = CertificateDer::from_pem_file(CERTIFICATE).unwrap();
    let provider = Arc::new(crypto::aws_lc_rs::default_provider());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate], PrivateKeyDer::from_pem_slice(KEY).unwrap());
    let config = Arc::new(config.unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for socket in listener.incoming().map_while(Result::ok) {
            // Whoever does not trust the certificate hangs up.
            let _ = answer(socket, ServerConnection::new(Arc::clone(&config)).unwrap());
        }
    });
    address
}

fn answer(mut socket: TcpStream, mut connection: ServerConnection) -> std::io::Result<()> {
    let mut stream = rustls::Stream::new(&mut connection, &mut socket);
    let read = stream.read(&mut [0; 4096])?;
    assert!(read > 0, "a request");
    let head = "HTTP/1.1 200 OK\r\nstandfast-protocol: 1\r\ncontent-length: 2";
    write!(stream, "{head}\r\nconnection: close\r\n\r\n{{}}")?;
    stream.conn.send_close_notify();
    stream.flush()
}

/// Lets a process find the authorities of a file, and no others.
fn trusting(mut command: Command, directory: &Path, file: &Path) -> Command {
    let folder = directory.join("no-certificates");
    std::fs::create_dir_all(&folder).unwrap();
    command.env("SSL_CERT_FILE", file).env("SSL_CERT_DIR", folder);
    command
}

#[test]
fn https_reports_missing_ca_certificates() {
    let (place, url) = (tempfile::tempdir().unwrap(), format!("https://{}", serve()));
    let directory = place.path();
    let none = directory.join("none.pem");
    std::fs::write(&none, "").unwrap();
    let step = json!({ "id": "ask", "uses": "http", "with": { "url": url } });
    let plan = json!({ "kind": "ask", "steps": [step] });
    std::fs::write(directory.join("plan.json"), plan.to_string()).unwrap();
    let run = ["run", "plan.json", "--allow-private-addresses"];
    let list = ["list", "--url", &url];

    for (arguments, code) in [(&run[..], 4), (&list[..], 1)] {
        let mut command = trusting(binary::command(directory), directory, &none);
        let output = command.args(arguments).output().unwrap();
        let text = output_text(&output).split_whitespace().collect::<Vec<_>>().join(" ");
        assert_eq!(output.status.code(), Some(code), "{text}");
        assert!(text.contains(REASON), "{text}");
    }
    let mut worker = Command::new(env!("CARGO_BIN_EXE_standfast-test-worker"));
    worker.env("STANDFAST_URL", &url).env("QUEUE", "default");
    let output = trusting(worker, directory, &none).output().unwrap();
    assert!(
        !output.status.success() && output_text(&output).contains(REASON),
        "{}",
        output_text(&output)
    );

    let mut command = trusting(binary::command(directory), directory, Path::new(CERTIFICATE));
    let output = command.args(run).output().unwrap();
    assert_eq!(output.status.code(), Some(0), "{}", output_text(&output));
}
