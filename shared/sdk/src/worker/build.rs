//! Names the version of the code that a worker runs.

use std::io::Read;

use sha2::{Digest, Sha256};

use crate::Error;

const VARIABLE: &str = "STANDFAST_BUILD";
const BYTES_MAX: usize = 128;
const DIGEST_BYTES: usize = 6;
/// The part of the executable that is hashed. It has the linker's ID of the whole file.
const HEADER_BYTES: u64 = 64 << 10;

/// Returns the chosen build, the one in the environment, or else a digest of the executable.
pub(super) fn resolve(chosen: Option<String>) -> Result<Option<String>, Error> {
    let from_environment = || Some(std::env::var(VARIABLE).ok()?.trim().to_owned());
    let Some(build) = chosen.or_else(|| from_environment().filter(|it| !it.is_empty())) else {
        return Ok(executable_digest().ok());
    };
    if (1..=BYTES_MAX).contains(&build.len()) && build.bytes().all(|it| it.is_ascii_graphic()) {
        return Ok(Some(build));
    }
    Err(Error::Setup(format!(
        "use {build:?} as a build; expected 1 to {BYTES_MAX} ASCII characters without spaces"
    )))
}

fn executable_digest() -> std::io::Result<String> {
    let file = std::fs::File::open(std::env::current_exe()?)?;
    let mut content = file.metadata()?.len().to_le_bytes().to_vec();
    file.take(HEADER_BYTES).read_to_end(&mut content)?;
    Ok(hex::encode(&Sha256::digest(content)[..DIGEST_BYTES]))
}
