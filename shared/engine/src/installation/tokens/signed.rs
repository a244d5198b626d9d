//! Tokens that carry their content and its HMAC, and are not stored: `PREFIX` `CONTENT.HMAC`.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Serialize;
use serde::de::DeserializeOwned;
use subtle::ConstantTimeEq;

use super::TokenService;
use crate::EngineError;
use crate::installation::hmac::hmac_sha256;

/// Starts a scoped token. The HMAC covers the prefix, so no token can stand in for another kind.
pub const SCOPED_PREFIX: &str = "sfs_";

impl TokenService {
    pub async fn sign(
        &self,
        prefix: &str,
        content: &impl Serialize,
    ) -> Result<String, EngineError> {
        let json = serde_json::to_vec(content).expect("plain data");
        let signed = format!("{prefix}{}", URL_SAFE_NO_PAD.encode(json));
        Ok(format!("{signed}.{}", self.signature(&signed).await?))
    }

    /// Returns the content of a token, if this installation has signed it.
    pub async fn open<T: DeserializeOwned>(
        &self,
        prefix: &str,
        token: &str,
    ) -> Result<Option<T>, EngineError> {
        let Some((signed, found)) = token.split_once('.') else { return Ok(None) };
        let is_valid = bool::from(self.signature(signed).await?.as_bytes().ct_eq(found.as_bytes()));
        let content = signed.strip_prefix(prefix).filter(|_| is_valid);
        let json = content.and_then(|it| URL_SAFE_NO_PAD.decode(it).ok());
        Ok(json.and_then(|it| serde_json::from_slice(&it).ok()))
    }

    async fn signature(&self, signed: &str) -> Result<String, EngineError> {
        let key = self.signatures.key(&self.engine).await?;
        Ok(URL_SAFE_NO_PAD.encode(hmac_sha256(&key, signed.as_bytes())))
    }
}
