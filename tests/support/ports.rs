//! Reserves ports for the servers that tests start and restart.

use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::Range;

/// Below the ephemeral range, so that the kernel does not give a port to another socket while its
/// server is down.
const PORTS: Range<u16> = 20_000..25_000;

/// Returns an unused TCP port that no other test gets until this process exits.
pub fn free_port() -> u16 {
    let offset = std::process::id() as usize % PORTS.len();
    let mut ports = PORTS.cycle().skip(offset).take(PORTS.len());
    ports.find(|port| reserve(*port).is_ok()).expect("all test ports are in use")
}

/// Uses the UDP port with the same number as a lock between processes.
fn reserve(port: u16) -> std::io::Result<()> {
    let lock = UdpSocket::bind((Ipv4Addr::LOCALHOST, port))?;
    TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
    std::mem::forget(lock);
    Ok(())
}
